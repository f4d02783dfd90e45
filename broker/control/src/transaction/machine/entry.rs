//! One transactional id in a coordinator's memory: the cached copy of its record in the registry, and the
//! requests that wait for it.
//!
//! The cache may be stale, because another broker may have coordinated the id meanwhile. So a request gets
//! its response only after a compare-and-set or a read of the id's znode that began after the request
//! arrived. All waiting requests share one such access.

use std::time::{Duration, Instant};

use loggos_protocol::ids::{ProducerId, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::TransactionState::{Complete, Ongoing, Prepare};
use loggos_protocol::registry::transaction::{Marker, Participant, TransactionRecord};
use loggos_registry::{StoredTransaction, TransactionWrite};

use super::event::{
    MarkerDelivery, ReadResult, TransactionAction, TransactionNotice, TransactionReply, TransactionRequest,
    TransactionTicket, TransactionTime, WriteResult,
};
use super::ongoing::{EndTxnAdmission, OngoingTransaction};
use super::transition::{TransactionTransition, TransitionError};
use crate::quarantine::CaughtPanic;

/// The most requests that may wait for one transactional id.
const WAITERS_MAX: usize = 4096;
/// The backoff after a failed access to the registry.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// How long the write of a transaction's `Complete` state is delayed. If the producer begins its next
/// transaction in that time, that write replaces it, which saves a registry write.
const COMPLETE_AFTER: Duration = Duration::from_secs(1);
/// How long an unused record stays cached.
const CACHED_FOR: Duration = Duration::from_secs(30);
/// A warning is logged if a transaction's markers are still not all delivered after this time.
const STUCK_AFTER: Duration = Duration::from_secs(30);

/// The effects that the transactional ids' entries have requested: registry reads and writes, markers and
/// replies.
#[derive(Default)]
pub(super) struct TransactionEffects {
    pub reads: Vec<TransactionalId>,
    pub writes: Vec<TransactionWrite>,
    pub markers: Vec<MarkerDelivery>,
    pub actions: Vec<TransactionAction>,
}

impl TransactionEffects {
    pub(super) fn append(&mut self, other: Self) {
        self.reads.extend(other.reads);
        self.writes.extend(other.writes);
        self.markers.extend(other.markers);
        self.actions.extend(other.actions);
    }
}

struct Waiter {
    ticket: TransactionTicket,
    request: TransactionRequest,
    arrived: Instant,
    /// When the waiting request must be looked at again: its wait for the previous transaction's markers
    /// times out, or the delay of a suspect EndTxn ends.
    deadline: Instant,
    /// Whether a read or write of the id's znode has begun since the request arrived. Only then may the
    /// request get its response, since the cached record may be stale.
    is_covered: bool,
    /// The request's response, if the write in flight succeeds.
    reply: Option<TransactionReply>,
}

/// What a transactional id's entry is waiting for: a registry read or write, a new producer id, or the end of
/// a backoff.
enum PendingAccess {
    Read,
    Write { record: Box<TransactionRecord>, timed_out: bool },
    ProducerId,
    Retry(Instant),
}

/// One transactional id's cached record, and the requests that wait for it.
pub(super) struct TransactionEntry {
    id: TransactionalId,
    /// The cached record and version of the id's znode. Partitions and groups that have acknowledged their
    /// marker are removed from this copy, without a write.
    stored: Option<StoredTransaction>,
    must_read: bool,
    pending: Option<PendingAccess>,
    waiters: Vec<Waiter>,
    ongoing: Option<OngoingTransaction>,
    spare: Option<ProducerId>,
    /// When to write the transaction's `Complete` state to the registry. Set while that state exists only in
    /// the cached record.
    complete_at: Option<Instant>,
    stuck_at: Option<Instant>,
    evict_at: Instant,
}

impl TransactionEntry {
    pub(super) const fn new(id: TransactionalId, now: Instant) -> Self {
        Self {
            id,
            stored: None,
            must_read: true,
            pending: None,
            waiters: Vec::new(),
            ongoing: None,
            spare: None,
            complete_at: None,
            stuck_at: None,
            evict_at: now,
        }
    }

    /// After a panic: fails the waiting requests, and discards the cached state. The id's znode is read again
    /// at `reload_at` even if no request comes, because its transaction may need markers or have to time out.
    pub(super) fn reset(&mut self, reload_at: Instant, out: &mut TransactionEffects) {
        self.fail(CaughtPanic.into(), out);
        *self = Self::new(self.id.clone(), reload_at);
        self.pending = Some(PendingAccess::Retry(reload_at));
    }

    pub(super) const fn has_access_in_flight(&self) -> bool {
        matches!(
            self.pending,
            Some(PendingAccess::Read | PendingAccess::Write { .. } | PendingAccess::ProducerId)
        )
    }

    pub(super) fn record(&self) -> Option<&TransactionRecord> {
        self.stored.as_ref().map(|stored| &stored.record)
    }

    pub(super) fn enqueue(
        &mut self,
        now: Instant,
        ticket: TransactionTicket,
        request: TransactionRequest,
        out: &mut TransactionEffects,
    ) {
        if self.waiters.len() >= WAITERS_MAX {
            out.actions.push(TransactionAction::Reply(ticket, Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)));
            return;
        }

        let deadline = now + request.max_wait;
        self.waiters.push(Waiter { ticket, request, arrived: now, deadline, is_covered: false, reply: None });
    }

    pub(super) const fn invalidate(&mut self) {
        self.must_read = true;
    }

    pub(super) fn on_read(&mut self, now: TransactionTime, result: ReadResult, out: &mut TransactionEffects) {
        let pending = self.pending.take();
        assert!(
            matches!(pending, Some(PendingAccess::Read)),
            "{}: a result without a read in flight",
            self.id
        );

        // The cached record is current if the znode has the same version and producer. The version alone
        // isn't enough: a znode that was deleted and recreated may repeat a version, but has a different
        // producer id.
        let identity = |stored: &StoredTransaction| (stored.version, stored.record.producer);
        match result {
            Ok(stored) if stored.as_ref().map(identity) == self.stored.as_ref().map(identity) => {}
            Ok(stored) => self.adopt(now, stored, out),
            Err(code) if code.retriable() => self.back_off(now.instant, out),
            Err(code) => {
                self.adopt(now, None, out);
                self.fail(code, out);
            }
        }
    }

    pub(super) fn on_written(
        &mut self,
        now: TransactionTime,
        result: WriteResult,
        out: &mut TransactionEffects,
    ) {
        let Some(PendingAccess::Write { record, timed_out }) = self.pending.take() else {
            unreachable!("{}: a result without a write in flight", self.id)
        };

        match result {
            WriteResult::Durable => {
                self.report(&record, timed_out, out);
                // The znode's new version is known without a read. The write was conditional on the cached
                // version and raised it by one, or it created the znode with version 0.
                let version = self.stored.as_ref().map_or(0, |stored| stored.version.wrapping_add(1));
                self.adopt(now, Some(StoredTransaction { record: *record, version }), out);
                self.send_replies(out);
            }
            // A znode had changed, so nothing was written. Read the id's record again. The requests keep
            // waiting, and `evaluate` then computes their responses anew.
            WriteResult::Conflict => self.must_read = true,
            WriteResult::Unknown => self.back_off(now.instant, out),
        }
    }

    pub(super) fn on_allocated(
        &mut self,
        now: Instant,
        producer: Option<ProducerId>,
        out: &mut TransactionEffects,
    ) {
        let pending = self.pending.take();
        assert!(
            matches!(pending, Some(PendingAccess::ProducerId)),
            "{}: an unrequested producer id",
            self.id
        );
        self.spare = producer;
        if producer.is_none() {
            self.back_off(now, out);
        }
    }

    pub(super) fn on_delivered(&mut self, marker: Marker, participant: &Participant) {
        if let Some(stored) = self.stored.as_mut().filter(|stored| stored.record.state == Prepare(marker)) {
            stored.record.participants.remove(participant);
        }
    }

    /// Sends the responses that are ready, and begins the next access to the registry if one is needed.
    pub(super) fn advance(&mut self, now: TransactionTime, out: &mut TransactionEffects) {
        self.pending.take_if(|pending| matches!(pending, PendingAccess::Retry(at) if *at <= now.instant));
        if self.pending.is_some() {
            return;
        }
        if self.must_read {
            self.read(out);
            return;
        }

        self.check_markers(now.instant, out);
        let mut draft = self.record().cloned();
        let is_ongoing = draft.as_ref().is_some_and(|record| record.state == Ongoing);
        assert_eq!(
            self.ongoing.is_some(),
            is_ongoing,
            "{}: only an ongoing transaction has a timeout",
            self.id
        );

        let timed_out = self.ongoing.as_ref().is_some_and(|ongoing| ongoing.expires <= now.instant);
        let needs_producer_id = self.evaluate(now, &mut draft, timed_out);
        let is_changed =
            draft.as_ref() != self.record() || self.complete_at.is_some_and(|at| at <= now.instant);
        if is_changed && let Some(mut record) = draft {
            record.updated = now.wall;
            self.write(record, timed_out, out);
            return;
        }

        self.send_replies(out);
        if needs_producer_id {
            self.pending = Some(PendingAccess::ProducerId);
            out.actions.push(TransactionAction::AllocateProducerId(self.id.clone()));
        } else if self.waiters.iter().any(|waiter| waiter.reply.is_some()) {
            // A response is ready, but rests only on the cached record, which may be stale. Read the id's
            // znode before sending it.
            self.read(out);
        }
    }

    /// When `advance` must run even if no event comes.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self.pending {
            Some(PendingAccess::Retry(at)) => Some(at),
            Some(_) => None,
            None if self.is_idle() => Some(self.evict_at),
            None => {
                let timers =
                    [self.ongoing.as_ref().map(|ongoing| ongoing.expires), self.complete_at, self.stuck_at];
                self.waiters.iter().map(|waiter| waiter.deadline).chain(timers.into_iter().flatten()).min()
            }
        }
    }

    /// Whether the entry can be dropped from memory.
    pub(super) fn is_expired(&self, now: Instant) -> bool {
        self.is_idle() && (self.stored.is_none() || self.evict_at <= now)
    }

    fn is_idle(&self) -> bool {
        let is_finished = self.record().is_none_or(|record| !record.state.is_unfinished());
        is_finished && self.pending.is_none() && self.waiters.is_empty() && self.complete_at.is_none()
    }

    /// Applies the waiting requests to `draft`, a working copy of the id's record, and sets their responses.
    /// With `timed_out`, aborts the ongoing transaction first. Returns whether a new producer id must be
    /// allocated before the work can continue.
    fn evaluate(
        &mut self,
        now: TransactionTime,
        draft: &mut Option<TransactionRecord>,
        timed_out: bool,
    ) -> bool {
        let mut transition = TransactionTransition { now: now.wall, spare: &mut self.spare };
        for waiter in &mut self.waiters {
            waiter.reply = None;
        }

        if timed_out && let Some(record) = draft.as_mut() {
            // Abort the transaction that has timed out. That bumps the producer epoch, and fails only if the
            // epochs are exhausted and no new producer id has been allocated yet. Returning true asks for
            // one.
            let aborted = transition.time_out(record);
            if aborted.is_err() {
                return true;
            }
        }

        let mut needs_producer_id = false;
        for waiter in &mut self.waiters {
            let ongoing = self.ongoing.as_ref();
            let request = &waiter.request;
            let admission =
                OngoingTransaction::admit(ongoing, draft.as_ref(), request, waiter.arrived, now.instant);
            let result = match admission {
                EndTxnAdmission::Accept => transition.apply(draft, &waiter.request.operation),
                EndTxnAdmission::Reject => Err(ErrorCode::CONCURRENT_TRANSACTIONS.into()),
                EndTxnAdmission::HoldUntil(until) => {
                    waiter.deadline = until;
                    continue;
                }
            };

            needs_producer_id |= result == Err(TransitionError::AwaitsProducerId);
            waiter.reply = match result {
                Ok(granted) => Some(Ok(granted)),
                Err(TransitionError::Error(code)) => Some(Err(code)),
                Err(TransitionError::AwaitsMarkers) if waiter.deadline <= now.instant => {
                    Some(Err(ErrorCode::CONCURRENT_TRANSACTIONS))
                }
                Err(TransitionError::AwaitsMarkers | TransitionError::AwaitsProducerId) => None,
            };
        }
        needs_producer_id
    }

    /// Moves a transaction from `Prepare` to `Complete` once all its partitions and groups have acknowledged
    /// their marker. Reports a marker that has been undelivered for too long.
    fn check_markers(&mut self, now: Instant, out: &mut TransactionEffects) {
        let Some(StoredTransaction { record, .. }) = &mut self.stored else { return };
        let Prepare(marker) = record.state else { return };
        let Some(unmarked) = record.participants.iter().next() else {
            // Set `Complete` only in the cache, and write it later. If it is lost, the next coordinator reads
            // `Prepare` and repeats the markers, which is harmless.
            record.state = Complete(marker.outcome);
            self.complete_at = Some(now + COMPLETE_AFTER);
            self.stuck_at = None;
            return;
        };

        if self.stuck_at.take_if(|at| *at <= now).is_some() {
            out.actions.push(TransactionAction::Report(self.id.clone(), TransactionNotice::Stuck(unmarked)));
        }
    }

    /// Caches a record that was just read from or written to the registry. Starts the timeout of an `Ongoing`
    /// transaction, or sends the markers of one in `Prepare`. Markers are sent only from here, so none is
    /// sent for a decision that isn't durable.
    fn adopt(
        &mut self,
        now: TransactionTime,
        stored: Option<StoredTransaction>,
        out: &mut TransactionEffects,
    ) {
        let known = self.ongoing.take();
        let before = std::mem::replace(&mut self.stored, stored);
        self.complete_at = None;
        self.stuck_at = None;
        self.evict_at = now.instant + CACHED_FOR;

        let Some(StoredTransaction { record, .. }) = &self.stored else { return };
        if record.state == Ongoing {
            let new = || OngoingTransaction::new(now, before.as_ref().map(|stored| &stored.record), record);
            self.ongoing = Some(known.filter(|ongoing| ongoing.is_of(record)).unwrap_or_else(new));
        } else if let Prepare(marker) = record.state {
            self.stuck_at = Some(now.instant + STUCK_AFTER);
            for participant in record.participants.iter() {
                out.markers.push(MarkerDelivery { id: self.id.clone(), marker, participant });
            }
        }
    }

    fn report(&self, written: &TransactionRecord, timed_out: bool, out: &mut TransactionEffects) {
        let report = match written.state {
            _ if self.stored.is_none() => TransactionNotice::Created,
            _ if timed_out => TransactionNotice::TimedOut(written.timeout_ms),
            Prepare(marker) => TransactionNotice::Decided(marker.outcome),
            _ => return,
        };
        out.actions.push(TransactionAction::Report(self.id.clone(), report));
    }

    fn read(&mut self, out: &mut TransactionEffects) {
        self.must_read = false;
        out.reads.push(self.id.clone());
        self.begin(PendingAccess::Read);
    }

    fn write(&mut self, record: TransactionRecord, timed_out: bool, out: &mut TransactionEffects) {
        let awaits_markers = self.record().is_some_and(|stored| matches!(stored.state, Prepare(_)));
        assert!(
            !awaits_markers,
            "{}: a decision is overwritten before all its markers are delivered",
            self.id
        );

        let expected = self.stored.as_ref().map(|stored| stored.version);
        out.writes.push(TransactionWrite { id: self.id.clone(), record: record.clone(), expected });
        self.begin(PendingAccess::Write { record: Box::new(record), timed_out });
    }

    fn begin(&mut self, access: PendingAccess) {
        assert!(self.pending.is_none(), "{}: two registry accesses in flight", self.id);
        self.pending = Some(access);
        for waiter in &mut self.waiters {
            waiter.is_covered = true;
        }
    }

    fn send_replies(&mut self, out: &mut TransactionEffects) {
        assert!(self.pending.is_none(), "{}: a reply before its registry access has completed", self.id);
        for waiter in self.waiters.extract_if(.., |waiter| waiter.is_covered && waiter.reply.is_some()) {
            let is_current_producer =
                matches!(waiter.reply, Some(Ok(_) | Err(ErrorCode::CONCURRENT_TRANSACTIONS)));
            if is_current_producer
                && let Some(ongoing) = &mut self.ongoing
                && let Some(connection) = waiter.request.connection
            {
                ongoing.note_response(connection);
            }
            out.actions.extend(waiter.reply.map(|reply| TransactionAction::Reply(waiter.ticket, reply)));
        }
    }

    /// Fails the waiting requests after a registry error. After a backoff the id's znode is read again even
    /// if no request comes: a failed write may have stored a commit or abort, whose markers must be sent.
    fn back_off(&mut self, now: Instant, out: &mut TransactionEffects) {
        self.must_read = true;
        self.pending = Some(PendingAccess::Retry(now + RETRY_BACKOFF));
        self.fail(ErrorCode::COORDINATOR_NOT_AVAILABLE, out);
    }

    fn fail(&mut self, code: ErrorCode, out: &mut TransactionEffects) {
        out.actions
            .extend(self.waiters.drain(..).map(|waiter| TransactionAction::Reply(waiter.ticket, Err(code))));
    }
}

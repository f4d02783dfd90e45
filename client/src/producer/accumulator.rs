//! Collects records into batches, and decides when each is sent, retried or failed. Pure.
//!
//! Each partition has one open batch and a queue of closed ones, oldest first. A batch stays in the queue
//! until its records are resolved; in flight, its bytes are with the sender, which returns them for a retry.
//! Two rules keep the order: a retry is sent only from the head of the queue, and a producer without
//! idempotence has one batch per partition in flight.
//!
//! Brokers detect duplicates only among a producer's last five batches. So at most five are sent from the
//! oldest unacknowledged one on, including those acknowledged since: a stalled leader may have written it,
//! and it is sent again to the new leader.
//!
//! Idempotent batches keep their sequence numbers over retries. After a sequence error, or when a batch
//! leaves the queue unwritten, the partition starts over once nothing is in flight: the next producer epoch,
//! sequences from 0. A batch that may have been written in the old epoch fails with `OutcomeUnknown` instead
//! of being written twice.
//!
//! A transactional producer can't choose its epoch. Its first failure fails all records, until
//! [`Accumulator::restart`].
//!
//! A batch that is too large for its topic is split in half; only a single record fails for its size.
//!
//! Times are durations since any fixed moment.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use loggos_protocol::batch::{BatchBuilder, BatchOptions, Compression, RecordView};
use loggos_protocol::ids::{Offset, ProducerEpoch, ProducerId, TopicPartition};

use super::batch_queue::{BatchQueue, Entry, GivenOffset};
use crate::error::ClientError;

pub use super::batch_queue::{Failure, OutgoingBatch};

/// The accumulator's settings.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The codec.
    pub compression: Compression,
    /// Its level.
    pub level: Option<i32>,
    /// How long an open batch waits to be filled.
    pub linger: Duration,
    /// A batch is full at this size.
    pub batch_bytes: usize,
    /// No record may be larger.
    pub record_limit: usize,
    /// Bytes of unresolved records.
    pub buffer_bytes: usize,
    /// Batches of one partition in flight.
    pub in_flight: usize,
    /// Whether batches carry sequence numbers.
    pub idempotent: bool,
    /// Whether they belong to transactions.
    pub transactional: bool,
    /// How long a record may stay here.
    pub delivery_timeout: Duration,
    /// The first pause after a failed attempt.
    pub backoff: Duration,
    /// The longest that `backoff` grows to.
    pub backoff_max: Duration,
}

/// Why a record was not accepted. The waiter is returned.
#[derive(Debug)]
pub enum Rejected<W> {
    /// The buffer is full; retry when space is freed.
    Full(W),
    /// The record exceeds the size limit.
    TooLarge(W, ClientError),
    /// The transaction has failed.
    Failed(ClientError),
}

/// The result of adding a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pushed {
    /// The record's number, counted over all partitions.
    pub number: u64,
    /// Whether to wake the senders, because a batch was opened or filled.
    pub wake: bool,
}

/// The result of `drain`.
#[derive(Debug)]
pub struct Drained<W> {
    /// Batches to be sent in one request, one per partition.
    pub outgoing_batches: Vec<OutgoingBatch>,
    /// Records that will not be sent any more.
    pub failed: Vec<(W, ClientError)>,
}

/// The batches of all partitions. `W` is the handle that receives a record's outcome.
#[derive(Debug)]
pub struct Accumulator<W> {
    settings: Settings,
    queues: BTreeMap<TopicPartition, BatchQueue<W>>,
    /// Queues whose batches are all written. They keep their sequences here, where the senders don't scan
    /// them.
    idle: BTreeMap<TopicPartition, BatchQueue<W>>,
    identity: Option<(ProducerId, ProducerEpoch)>,
    used: usize,
    pushed: u64,
    flush_to: u64,
    /// A caller waits for buffer space, so open batches don't linger.
    is_exhausted: bool,
    batches: u64,
    /// Why the transaction has failed.
    failure: Option<ClientError>,
}

impl<W> Accumulator<W> {
    pub const fn new(settings: Settings) -> Self {
        Self {
            settings,
            queues: BTreeMap::new(),
            idle: BTreeMap::new(),
            identity: None,
            used: 0,
            pushed: 0,
            flush_to: 0,
            is_exhausted: false,
            batches: 0,
            failure: None,
        }
    }

    /// Sets the producer id and epoch. An idempotent producer sends nothing before.
    pub const fn set_identity(&mut self, id: ProducerId, epoch: ProducerEpoch) {
        self.identity = Some((id, epoch));
    }

    /// Begins a transactional producer's next epoch, with sequences from 0. All earlier records must be
    /// resolved.
    pub fn restart(&mut self, id: ProducerId, epoch: ProducerEpoch) {
        assert!(self.is_resolved_to(self.pushed), "a record of the last epoch is unresolved");
        (self.queues, self.idle, self.failure) = Default::default();
        self.set_identity(id, epoch);
    }

    /// Why the transaction has failed, if it has.
    pub const fn failure(&self) -> Option<&ClientError> {
        self.failure.as_ref()
    }

    /// Fails the transaction, with all records that are not in flight. The others follow unless they are
    /// written.
    pub fn fail_transaction(&mut self, why: ClientError) -> Vec<(W, ClientError)> {
        let why = self.failure.get_or_insert(why).clone();
        self.fail_all(&why)
    }

    pub const fn is_idempotent(&self) -> bool {
        self.settings.idempotent
    }

    /// Disables idempotence, for brokers without it. Allowed only before the first batch is sent.
    pub const fn disable_idempotence(&mut self) {
        self.settings.idempotent = false;
        self.settings.in_flight = 1;
    }

    /// Whether an idempotent producer still lacks its producer id.
    pub const fn lacks_identity(&self) -> bool {
        self.settings.idempotent && self.identity.is_none()
    }

    /// Appends a record. With a given offset, it is written at that offset or not at all.
    pub fn push(
        &mut self,
        now: Duration,
        (partition, at): (&TopicPartition, Option<GivenOffset>),
        record: &RecordView<'_>,
        waiter: W,
    ) -> Result<Pushed, Rejected<W>> {
        if let Some(error) = &self.failure {
            return Err(Rejected::Failed(error.clone()));
        }
        let options = self.batch_options();
        let empty = BatchBuilder::new(options);
        let alone = empty.len() + empty.record_len(record);
        if alone > self.settings.record_limit {
            let error = ClientError::RecordTooLarge { bytes: alone, limit: self.settings.record_limit };
            return Err(Rejected::TooLarge(waiter, error));
        }
        // A record larger than the whole buffer goes through alone.
        if self.used > 0 && self.used + alone > self.settings.buffer_bytes {
            self.is_exhausted = true;
            return Err(Rejected::Full(waiter));
        }
        self.is_exhausted = false;
        let queue = match self.queues.get_mut(partition) {
            Some(queue) => queue,
            None => self
                .queues
                .entry(partition.clone())
                .or_insert(self.idle.remove(partition).unwrap_or_default()),
        };
        let batch_bytes = queue.batch_bytes(self.settings.batch_bytes);
        let mut wake = queue.close_unless_fits(record, at, batch_bytes);
        if queue.open.is_none() {
            self.batches += 1;
            queue.open =
                Some(Entry::new(self.batches, empty, now, self.pushed + 1, at.map(GivenOffset::start)));
            wake = true;
        }
        let open = queue.open.as_mut().expect("opened just now");
        self.used += open.push(record, at, waiter);
        if open.is_full(batch_bytes) {
            queue.close();
            wake = true;
        }
        self.pushed += 1;
        Ok(Pushed { number: self.pushed, wake })
    }

    fn batch_options(&self) -> BatchOptions {
        let Settings { compression, level, transactional, .. } = self.settings;
        BatchOptions { compression, level, transactional, ..BatchOptions::default() }
    }

    /// Takes one batch from each partition that a broker `leads`, up to `max_bytes` in all but at least one.
    /// `cursor` holds where the last drain ended, so that no partition is starved.
    pub fn drain(
        &mut self,
        now: Duration,
        leads: &dyn Fn(&TopicPartition) -> bool,
        max_bytes: usize,
        cursor: &mut Option<TopicPartition>,
    ) -> Drained<W> {
        let mut drained = Drained { outgoing_batches: Vec::new(), failed: Vec::new() };
        if self.lacks_identity() {
            return drained;
        }
        let mut total = 0;
        for partition in self.ready(now, leads, max_bytes, cursor.as_ref()) {
            let queue = self.queues.get_mut(&partition).expect("found ready just now");
            if queue.restart {
                let failed = queue.start_over(&partition);
                self.used -= failed.iter().map(|entry| entry.bytes).sum::<usize>();
                drained.failed.extend(failed.into_iter().flat_map(Entry::into_failed));
            }
            let producer = if self.settings.idempotent { self.identity } else { None };
            if let Some(outgoing) = queue.take(&partition, producer) {
                total += outgoing.bytes;
                drained.outgoing_batches.push(outgoing);
                *cursor = Some(partition);
            }
            if total >= max_bytes {
                break;
            }
        }
        drained
    }

    /// The partitions with something to send, in round-robin order after the cursor.
    fn ready(
        &self,
        now: Duration,
        leads: &dyn Fn(&TopicPartition) -> bool,
        max_bytes: usize,
        cursor: Option<&TopicPartition>,
    ) -> Vec<TopicPartition> {
        let (after, before) = match cursor {
            None => (self.queues.range::<TopicPartition, _>(..), None),
            Some(at) => (
                self.queues.range::<TopicPartition, _>((Bound::Excluded(at), Bound::Unbounded)),
                Some(self.queues.range::<TopicPartition, _>(..=at)),
            ),
        };
        let mut total = 0;
        let mut found = Vec::new();
        for (partition, queue) in after.chain(before.into_iter().flatten()) {
            let Some(bytes) = self.sendable(queue, now) else { continue };
            if !leads(partition) {
                continue;
            }
            total += bytes;
            if total > max_bytes && !found.is_empty() {
                break;
            }
            found.push(partition.clone());
        }
        found
    }

    /// The size of the batch that `queue` may send now.
    fn sendable(&self, queue: &BatchQueue<W>, now: Duration) -> Option<usize> {
        let in_flight = queue.in_flight();
        let limit = if queue.proven || !self.settings.idempotent { self.settings.in_flight } else { 1 };
        let blocked = now < queue.not_before || queue.window() >= limit || (queue.restart && in_flight > 0);
        if blocked {
            return None;
        }
        match queue.first_waiting() {
            Some((index, entry)) => (entry.attempts == 0 || index == 0).then_some(entry.bytes),
            None => queue.open.as_ref().filter(|open| self.is_ready(open, now)).map(|open| open.bytes),
        }
    }

    fn is_ready(&self, open: &Entry<W>, now: Duration) -> bool {
        self.is_exhausted || open.first_record <= self.flush_to || now >= open.created + self.settings.linger
    }

    /// The next time after `now` at which a batch may become ready.
    pub fn next_wake(&self, now: Duration) -> Option<Duration> {
        let linger = self.settings.linger;
        let times = self.queues.values().flat_map(|queue| {
            let lingering = queue.open.as_ref().map(|open| (open.created + linger).max(queue.not_before));
            let waiting = queue.first_waiting().map(|_| queue.not_before);
            [lingering, waiting]
        });
        times.flatten().filter(|&time| time > now).min()
    }

    /// Resolves a batch that was written at `base` (negative if unknown). Returns each waiter with its
    /// record's offset.
    pub fn acknowledged(&mut self, partition: &TopicPartition, batch: u64, base: Offset) -> Vec<(W, Offset)> {
        let Some(queue) = self.queues.get_mut(partition) else { return Vec::new() };
        let Some(entry) = queue.written(batch) else { return Vec::new() };
        queue.not_before = Duration::ZERO;
        queue.proven = true;
        if queue.oldest_record().is_none() {
            self.idle.extend(self.queues.remove_entry(partition));
        }
        self.used -= entry.bytes;
        let offset = |index: usize| {
            let given =
                entry.offsets.get(index).zip(entry.base).map(|(offset, start)| offset.raw() - start.raw());
            if base < Offset::ZERO { base } else { base.plus(given.unwrap_or(index as i64)) }
        };
        entry.waiters.into_iter().enumerate().map(|(index, waiter)| (waiter, offset(index))).collect()
    }

    /// Handles a failed attempt: the batch is queued for a retry, or its waiters are returned.
    pub fn failed(
        &mut self,
        now: Duration,
        outgoing: OutgoingBatch,
        failure: Failure,
    ) -> Vec<(W, ClientError)> {
        if !self.settings.transactional {
            return self.requeue(now, outgoing, failure);
        }
        let (partition, error) = (outgoing.partition.clone(), failure.error().clone());
        let mut failed = self.requeue(now, outgoing, failure);
        if self.failure.is_some() || self.queues.get(&partition).is_some_and(|queue| queue.restart) {
            failed.extend(self.fail_transaction(error));
        }
        failed
    }

    fn requeue(&mut self, now: Duration, outgoing: OutgoingBatch, failure: Failure) -> Vec<(W, ClientError)> {
        let options = self.batch_options();
        let Some(queue) = self.queues.get_mut(&outgoing.partition) else { return Vec::new() };
        if matches!(failure, Failure::TooLarge(_)) {
            self.batches += 1;
            if let Some(bytes) = queue.split(&outgoing, options, self.batches) {
                self.used = self.used - outgoing.bytes + bytes;
                return Vec::new();
            }
        }
        let idempotent = self.settings.idempotent;
        let is_moved = matches!(failure, Failure::Moved(_));
        match queue.requeue(outgoing, failure, idempotent) {
            Some(entry) => {
                self.used -= entry.bytes;
                entry.into_failed()
            }
            None if is_moved => {
                queue.not_before = now;
                Vec::new()
            }
            None => {
                let attempts = queue.first_waiting().map_or(1, |(_, entry)| entry.attempts);
                let doubled = self.settings.backoff.saturating_mul(1 << attempts.saturating_sub(1).min(16));
                queue.not_before = now + doubled.min(self.settings.backoff_max);
                Vec::new()
            }
        }
    }

    /// Fails the records that have passed the delivery timeout and are not in flight.
    pub fn expire(&mut self, now: Duration) -> Vec<(W, ClientError)> {
        let after = self.settings.delivery_timeout;
        let mut expired = Vec::new();
        for (partition, queue) in &mut self.queues {
            for entry in queue.expire(now, after) {
                self.used -= entry.bytes;
                let last = entry.last.as_ref().map(ToString::to_string);
                let error = ClientError::Undelivered { partition: partition.clone(), after, last };
                expired.extend(entry.failed_with(error).into_failed());
            }
        }
        if let Some(error) =
            expired.first().filter(|_| self.settings.transactional).map(|(_, error)| error.clone())
        {
            expired.extend(self.fail_transaction(error));
        }
        expired
    }

    /// Fails all records that are not in flight.
    pub fn fail_all(&mut self, why: &ClientError) -> Vec<(W, ClientError)> {
        let mut failed = Vec::new();
        for queue in self.queues.values_mut() {
            for entry in queue.expire(Duration::MAX, Duration::ZERO) {
                self.used -= entry.bytes;
                failed.extend(entry.failed_with(why.clone()).into_failed());
            }
        }
        failed
    }

    /// Ends the linger of all records so far. Returns the number to wait for with
    /// [`is_resolved_to`](Self::is_resolved_to).
    pub const fn flush(&mut self) -> u64 {
        self.flush_to = self.pushed;
        self.flush_to
    }

    /// Whether each record up to number `to` is written or failed.
    pub fn is_resolved_to(&self, to: u64) -> bool {
        self.queues.values().all(|queue| queue.oldest_record().is_none_or(|oldest| oldest > to))
    }

    /// Partitions that have something to send.
    pub fn waiting_partitions(&self) -> impl Iterator<Item = &TopicPartition> {
        let waits = |queue: &BatchQueue<W>| queue.open.is_some() || queue.first_waiting().is_some();
        self.queues.iter().filter(move |(_, queue)| waits(queue)).map(|(partition, _)| partition)
    }

    /// The last error of some batch that is being retried.
    pub fn last_error(&self) -> Option<&ClientError> {
        self.queues.values().find_map(BatchQueue::last_error)
    }

    /// The bytes of unresolved records.
    pub const fn used(&self) -> usize {
        self.used
    }
}

//! Reads a partition's batches for a share fetch, and acquires their records. The share partition's state is
//! locked for one batch at a time, and never during a disk read.
//!
//! A *claim* is a group's delivery state of one partition, which this leader has taken over from the
//! registry. If a claim ends, the next claim delivers the acquired records again.

use std::ops::Range;
use std::sync::Arc;

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::{LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::fetch_response::Part;
use loggos_share::{Acquired, LogBatch, Offer, Portion, SharePartition, len};

use super::claim::{LOST, SharePartitionClaim};
use super::excerpts::BatchExcerpt;
use super::{SharePartitionManager, ShareSession, now};
use crate::config::IsolationLevel;
use crate::log::{AbortedTransaction, LogSlice};
use crate::partition::remote_log::cold::{ColdReads, RemoteReadError};
use crate::partition::{FetchOrigin, LogReadResult, Partition, ReadRequest};
use crate::planted::Bug;

/// The most bytes that one read of the log returns. The limit bounds the delay from verifying the batches'
/// checksums before they are delivered.
const READ_BYTES: usize = 1 << 20;
/// The most reads for one response. Each read may keep a segment's file open.
const READS_MAX: usize = 128;

/// The records, bytes and reads that a ShareFetch response may still use.
pub struct ShareFetchBudget {
    pub(super) portion: Portion,
    /// The request's `batch_size`: an acquired range with this many records is not extended by a further
    /// batch.
    batch_size: i64,
    max_bytes: usize,
    /// The bytes of the records acquired so far.
    pub bytes: usize,
    reads: usize,
    /// Whether the member gets no more records in this response, because it holds a suspected poison record
    /// or must finish its other records to get one. A crash on that record then harms no other record.
    pub(super) is_withheld: bool,
    /// Whether the fetch must return without waiting for more records. Set when the broker needs the member's
    /// acknowledgements, which clients don't send while their fetch is outstanding.
    pub must_respond_soon: bool,
}

impl ShareFetchBudget {
    pub const fn new(max_records: i32, batch_size: i32, is_strict: bool, max_bytes: usize) -> Self {
        let batch_size = if is_strict || batch_size <= 0 { i64::MAX } else { batch_size as i64 };
        Self {
            portion: Portion::new(max_records as i64, is_strict),
            batch_size,
            max_bytes,
            bytes: 0,
            reads: 0,
            is_withheld: false,
            must_respond_soon: false,
        }
    }

    pub(super) const fn withhold(&mut self) {
        self.is_withheld = true;
        self.must_respond_soon = true;
    }

    /// Begins another pass of a waiting fetch over the session's partitions. A member that was denied further
    /// records because of a suspected poison record is checked anew, since it may have acknowledged its
    /// records since the last pass.
    pub const fn begin_round(&mut self) {
        self.is_withheld = false;
    }

    pub const fn is_spent(&self) -> bool {
        self.portion.is_full() || self.bytes >= self.max_bytes || self.reads >= READS_MAX
    }
}

/// The acquired records of one partition in a ShareFetch response.
#[derive(Default)]
pub struct ShareDelivery {
    pub records: Vec<Part<LogSlice>>,
    pub acquired: Vec<Acquired>,
    /// The share partition in which these records are locked for the member.
    pub(super) claim: Option<Arc<SharePartitionClaim>>,
}

/// Where `walk`, which acquires records from the batches of one log read, puts its results: the acquired
/// offset ranges, and the byte ranges of the batches to send.
struct WalkOutput<'a> {
    acquired: &'a mut Vec<Acquired>,
    pieces: &'a mut Vec<AcquiredBatches>,
}

/// The batches from one read of the log at `offset`, with their checksums verified. If the first batch begins
/// after `offset`, the offsets in between have no record.
pub(super) struct ReadWindow {
    pub offset: Offset,
    pub slice: LogSlice,
    aborted: Vec<AbortedTransaction>,
}

/// Consecutive batches with acquired records.
struct AcquiredBatches {
    bytes: Range<usize>,
    /// Set if this is a single batch of which only the acquired records are sent.
    excerpt: Option<BatchExcerpt>,
}

/// Reads from the local log or remote storage, as a consumer does. The slice's checksums are not verified
/// yet.
pub(super) fn read(
    cold: &ColdReads,
    claim: &SharePartitionClaim,
    offset: Offset,
    max_bytes: usize,
    read_committed: bool,
) -> Result<LogReadResult, RemoteReadError> {
    let request = ReadRequest {
        offset,
        last_epoch: LeaderEpoch::NONE,
        is_ahead: false,
        log_start: Offset::new(-1),
        max_bytes,
        at_least_one: true,
        origin: FetchOrigin::Consumer,
        read_committed,
    };
    match cold.read(&claim.partition, request, claim.epoch()) {
        Ok(read) if !read.is_pending => Ok(read),
        Ok(_) | Err(ErrorCode::FENCED_LEADER_EPOCH) => Err(RemoteReadError::Pending),
        Err(code) => Err(code.into()),
    }
}

impl SharePartitionManager {
    /// Acquires a partition's records for a share session, lowest offsets first. An error is returned only if
    /// no record was acquired; otherwise the next fetch meets the error again. Before sending the records,
    /// the caller must call [`SharePartitionManager::wait_for_locks`], which waits until a key-ordered
    /// group's record locks are stored.
    pub async fn acquire(
        &self,
        session: &ShareSession,
        partition: &Arc<Partition>,
        budget: &mut ShareFetchBudget,
    ) -> Result<ShareDelivery, RemoteReadError> {
        let claim = self.ready_claim(session, partition)?;
        self.configure(&claim);
        let now = now();
        claim.touch(now);
        budget.portion.session_age_ms = now.ms_since(session.opened_at);

        let mut delivery = ShareDelivery::default();
        if self.is_draining(&claim) {
            budget.must_respond_soon = true;
            return Ok(delivery);
        }

        let bytes_before = budget.bytes;
        // For a key-ordered group, `prepare` reads the keys of further records. Even if that fails, deliver
        // the records that are already available.
        let prepared = self.prepare(&claim, budget).await;
        let filled = self.fill_isolating_suspects(session, &claim, budget, &mut delivery).await;
        if delivery.acquired.is_empty() {
            return match filled.and(prepared) {
                // The share partition's state was dropped, but this broker still leads. Let the fetch retry,
                // which loads the state again, instead of returning an error to the client.
                Err(RemoteReadError::Failed(LOST)) if claim.is_current() => Err(RemoteReadError::Pending),
                result => result.map(|()| delivery),
            };
        }

        // Undo the acquisition if, during this call, the partition has stopped delivering for a leadership
        // handover or a shutdown, or the session has ended and released its records.
        let is_too_late = self.is_draining(&claim) || session.has_ended();
        delivery.claim = Some(claim);
        if is_too_late {
            delivery.take_back(session);
            return Ok(delivery);
        }
        partition.traffic.fetched(budget.bytes - bytes_before, false);
        Ok(delivery)
    }

    /// For a key-ordered group, reads the keys of further records, so that the fetch finds records whose keys
    /// aren't locked. Also sets how many of the available records this fetch may take, given the other
    /// sessions on the partition.
    async fn prepare(
        &self,
        claim: &Arc<SharePartitionClaim>,
        budget: &mut ShareFetchBudget,
    ) -> Result<(), RemoteReadError> {
        let sessions = claim.sessions();
        let (share, unread) =
            claim.change(|state| (state.share_of(sessions), state.next_unread(&budget.portion, sessions)))?;
        budget.portion.share = share;
        if unread.is_none() {
            return Ok(());
        }

        let read = self.read_ahead(claim, sessions, budget).await;
        budget.portion.share = claim.change(|state| state.share_of(sessions))?;
        read
    }

    pub(super) async fn fill(
        &self,
        session: &ShareSession,
        claim: &Arc<SharePartitionClaim>,
        budget: &mut ShareFetchBudget,
        delivery: &mut ShareDelivery,
    ) -> Result<(), RemoteReadError> {
        let mut from = Some(Offset::ZERO);
        while let Some(at_least) = from
            && !budget.is_spent()
            && let Some(window) = self.window(claim, budget, |state| state.next_offset(at_least)).await?
        {
            let mut pieces = Vec::new();
            let output = WalkOutput { acquired: &mut delivery.acquired, pieces: &mut pieces };
            let walked = self.walk(&window, session, claim, budget, output).await;
            for AcquiredBatches { bytes, excerpt } in pieces {
                let slice = window.slice.narrow(bytes);
                let excerpt = match excerpt {
                    Some(excerpt) => self.excerpts.encode(&claim.partition, &slice, &excerpt).await,
                    None => None,
                };
                delivery.records.push(excerpt.map_or(Part::Records(slice), Part::Bytes));
            }
            from = walked?;
        }
        Ok(())
    }

    /// Reads batches from the log and verifies their checksums. `next` chooses the start offset from the
    /// share partition's state. Returns `None` if there is nothing to read.
    pub(super) async fn window(
        &self,
        claim: &Arc<SharePartitionClaim>,
        budget: &mut ShareFetchBudget,
        next: impl Fn(&SharePartition) -> Option<Offset>,
    ) -> Result<Option<ReadWindow>, RemoteReadError> {
        let partition = &claim.partition;
        let now = now();
        let log_start = partition.log_start();
        let mut offset = claim.change(|state| {
            state.advance(now);
            next(state)
        })?;
        if offset.is_some_and(|offset| offset < log_start) {
            claim.advance();
            offset = claim.change(|state| next(state))?;
        }
        let Some(offset) = offset.filter(|offset| *offset < partition.high_watermark()) else {
            return Ok(None);
        };

        let read_committed =
            matches!(claim.account.config(&self.table).share_isolation_level, IsolationLevel::ReadCommitted);
        let LogReadResult { slice, aborted, .. } =
            match read(&self.cold, claim, offset, READ_BYTES, read_committed) {
                // Retention has just deleted this offset. Let the fetch wait: the change of the log start
                // offset wakes it, and it then reads from the new start.
                Err(RemoteReadError::Failed(ErrorCode::OFFSET_OUT_OF_RANGE)) => {
                    return Err(RemoteReadError::Pending);
                }
                read => read?,
            };
        let Some(mut slice) = slice else { return Ok(None) };
        budget.reads += 1;

        if !slice.trim() {
            let partition = Arc::clone(partition);
            let is_backlog = slice.has_more();
            let device = partition.log().device();
            let check = move || partition.check(&mut slice).map(|()| slice);
            let checked = if is_backlog {
                loggos_scheduler::spawn_reading(device, check)
            } else {
                tokio::task::spawn_blocking(check)
            };
            slice = checked.await.or(Err(ErrorCode::KAFKA_STORAGE_ERROR))??;
            // Verifying may have taken long. Check that this broker still has its lease, without which
            // another broker may have become the leader.
            claim.partition.leader.check_leased(claim.epoch()).or(Err(RemoteReadError::Pending))?;
        }
        Ok(Some(ReadWindow { offset, slice, aborted }))
    }

    /// Goes through the batches in `window`, the result of one log read, and acquires their available records
    /// for the session's member. Returns the offset for the next read, or `None` if the fetch should stop.
    async fn walk(
        &self,
        window: &ReadWindow,
        session: &ShareSession,
        claim: &Arc<SharePartitionClaim>,
        budget: &mut ShareFetchBudget,
        WalkOutput { acquired, pieces }: WalkOutput<'_>,
    ) -> Result<Option<Offset>, ErrorCode> {
        let mut position = window.offset;
        let mut now = now();
        for batch in window.slice.batches() {
            let (header, bytes) = batch.map_err(|_| window.invalidate())?;
            if budget.bytes > 0 && budget.bytes + bytes.len() > budget.max_bytes {
                return Ok(None);
            }

            let offsets = header.base_offset..header.next_offset();
            let leader_epoch = header.leader_epoch;
            let is_deliverable = window.is_deliverable(&header);
            // Mark offsets without a record, transaction markers and aborted records as done here, since no
            // member will ever acknowledge them.
            let skipped = position..if is_deliverable { offsets.start } else { offsets.end };
            let batch = LogBatch { offsets: offsets.clone(), leader_epoch };

            // For a key-ordered group, decode which offsets compaction has removed from inside this batch, so
            // that they aren't acquired. librdkafka never acknowledges such an offset, so it would stay
            // locked and block later records with its key.
            let mut decoded = None;
            if is_deliverable && i64::from(header.record_count) < len(&offsets) && claim.is_ordered() {
                let slice = window.slice.narrow(bytes.clone());
                decoded = self.excerpts.decode_gaps(&claim.partition, &slice, &header).await;
                now = super::now();
            }
            let gaps = decoded.as_ref().map_or(&[][..], |decoded| decoded.gaps());

            let mut taken = Vec::new();
            let (next, is_ordered) = claim.change(|state| {
                let is_ordered = state.policy().is_ordered;
                if !skipped.is_empty() {
                    if is_ordered {
                        state.finish_removed(skipped);
                    } else {
                        state.skip(&LogBatch { offsets: skipped, leader_epoch });
                    }
                }

                let goes_on = if is_deliverable {
                    let offer = Offer { batch: &batch, gaps };
                    state.acquire(&session.member, offer, &mut budget.portion, &mut taken, now)
                } else {
                    true
                };
                let next = if goes_on { state.next_offset(offsets.end) } else { None };
                (next, is_ordered)
            })?;

            if !taken.is_empty() {
                let is_sparse = is_ordered && !Bug::SendsWholeBatches.is_planted();
                let excerpt =
                    BatchExcerpt::of(header, taken.iter().map(|taken| taken.offsets.clone()), is_sparse);
                budget.bytes += excerpt.as_ref().map_or(bytes.len(), BatchExcerpt::estimated_len);
                match pieces.last_mut() {
                    Some(last)
                        if last.bytes.end == bytes.start && last.excerpt.is_none() && excerpt.is_none() =>
                    {
                        last.bytes.end = bytes.end;
                    }
                    _ => pieces.push(AcquiredBatches { bytes, excerpt }),
                }
            }

            for range in taken {
                match acquired.last() {
                    Some(last) if len(&last.offsets) >= budget.batch_size => acquired.push(range),
                    _ => range.append_to(acquired),
                }
            }

            position = offsets.end;
            if next != Some(position) {
                return Ok(next);
            }
        }
        Ok(Some(position))
    }
}

impl ReadWindow {
    /// Called when the batches can't be parsed. Marks their bytes as unverified, so that the next read checks
    /// them and reports the corruption. Returns the error for the current read.
    pub fn invalidate(&self) -> ErrorCode {
        self.slice.invalidate();
        ErrorCode::KAFKA_STORAGE_ERROR
    }

    pub fn is_deliverable(&self, header: &BatchHeader) -> bool {
        let is_its_own = |aborted: &AbortedTransaction| {
            aborted.producer_id == header.producer_id
                && aborted.overlaps(&(header.base_offset..header.next_offset()))
        };
        let is_aborted = header.is_transactional() && self.aborted.iter().any(is_its_own);
        header.record_count > 0 && !header.is_control() && !is_aborted
    }
}

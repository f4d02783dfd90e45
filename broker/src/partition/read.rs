//! Reads slices of a partition's log for consumers and followers.

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::FetchPartition;
use loggos_registry::clock;

use super::divergence::{self, EpochValidation, FetchOffset, LogBounds};
use super::pipelining::FetchCursor;
use super::replica::check_epoch;
use super::replication::FollowerPosition;
use super::{Partition, code_of};
use crate::log::{AbortedTransaction, Log, LogError, LogSlice};
use crate::planted::Bug;

loggos_metrics::declare! {
    NEAR_FETCHES: Counter(Count) = "loggos_broker_near_fetches_total",
        "Consumers that were sent to a replica in their own rack";
}

/// The result of reading a partition for a fetch.
#[derive(Debug)]
pub struct LogReadResult {
    pub slice: Option<LogSlice>,
    /// The high watermark. Consumers see only the offsets below it.
    pub high_watermark: Offset,
    /// The last stable offset. Every transaction below it has ended.
    pub last_stable_offset: Offset,
    /// The aborted transactions in the slice, for `read_committed`.
    pub aborted: Vec<AbortedTransaction>,
    /// The first offset that the fetcher can read. For a follower, that is the local log start offset.
    pub log_start: Offset,
    /// If the fetcher's log diverges: the largest leader epoch that both logs may have, and its end offset.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// Whether the read needs data from remote storage; see
    /// [`ColdReads::read`](super::remote_log::cold::ColdReads::read).
    pub is_pending: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchOrigin {
    /// A consumer that fetches from the leader.
    Consumer,
    /// A consumer that may be served by any replica (KIP-392).
    RackConsumer,
    /// A tool that compares the replicas, and so may read out-of-sync replicas too.
    Verifier,
    /// A broker that fetches records to repair its corrupt log, from a leader or a follower.
    Repairer,
    /// A follower, with its broker epoch.
    Follower(BrokerId, loggos_protocol::ids::BrokerEpoch),
}

impl FetchOrigin {
    pub const fn is_consumer(self) -> bool {
        matches!(self, Self::Consumer | Self::RackConsumer | Self::Verifier)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    pub offset: Offset,
    /// The epoch of the last fetched record; `NONE` if the request has none.
    pub last_epoch: LeaderEpoch,
    /// Whether this is a pipelined read that continues where the last response to a follower ended. `offset`
    /// then doesn't say how far the follower has flushed.
    pub is_ahead: bool,
    /// A follower's log start offset.
    pub log_start: Offset,
    /// The size limit.
    pub max_bytes: usize,
    /// Whether the first batch is returned even if it exceeds the limit.
    pub at_least_one: bool,
    pub origin: FetchOrigin,
    pub read_committed: bool,
}

impl ReadRequest {
    /// A read of zero bytes that only reports a follower's fetch offset. As in any other read, the offset is
    /// checked for divergence, and may advance the high watermark.
    pub fn report(origin: FetchOrigin, entry: &FetchPartition) -> Self {
        Self {
            offset: Offset::new(entry.fetch_offset),
            last_epoch: LeaderEpoch::new(entry.last_fetched_epoch),
            is_ahead: false,
            log_start: Offset::new(entry.log_start_offset),
            max_bytes: 0,
            at_least_one: false,
            origin,
            read_committed: false,
        }
    }

    /// Moves this read to where the last pipelined response ended, if `cursor` has such a position. That
    /// position needs no leader epoch check, because this leader sent the preceding records.
    pub fn at(self, cursor: FetchCursor) -> Self {
        let ahead = |offset| Self { offset, last_epoch: LeaderEpoch::NONE, is_ahead: true, ..self };
        let last_epoch =
            if Bug::IgnoresDivergence.is_planted() { LeaderEpoch::NONE } else { self.last_epoch };
        cursor.position().map_or(Self { last_epoch, ..self }, ahead)
    }
}

impl LogBounds for Log {
    fn start(&self) -> Offset {
        self.log_start()
    }

    fn end(&self) -> Offset {
        self.log_end()
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        Self::epoch_end(self, epoch)
    }
}

impl Partition {
    /// Reads for a consumer or a follower.
    pub fn read(&self, request: ReadRequest, current_epoch: LeaderEpoch) -> Result<LogReadResult, ErrorCode> {
        self.replica.check_responsive()?;
        // Reject consumers while too many threads already wait for this disk. Followers are exempt: they have
        // few connections, and must not fall out of sync because of consumers.
        if request.origin.is_consumer() && self.log.isolation().is_saturated() {
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }

        // The lock keeps role changes and truncations out until the result is complete.
        let _turn = self.replica.shared_turn();
        let leads = match request.origin {
            FetchOrigin::Repairer => return self.read_for_repair(request),
            FetchOrigin::RackConsumer | FetchOrigin::Verifier => {
                self.check_replica(request.origin, current_epoch)?
            }
            FetchOrigin::Consumer | FetchOrigin::Follower(..) => {
                self.leader.check_committed(current_epoch)?;
                true
            }
        };

        let local = self.read_local(request, current_epoch, leads);
        if self.remote.has_head() && !matches!(request.origin, FetchOrigin::Follower(..)) {
            return self.with_history(local, &request, leads);
        }
        local
    }

    /// Adjusts `local`, the result of a consumer's read of the local log, for a tiered partition: an offset
    /// that only remote storage has becomes a pending remote read. The local read comes first, because local
    /// retention could delete the offset between an earlier check and that read.
    fn with_history(
        &self,
        local: Result<LogReadResult, ErrorCode>,
        request: &ReadRequest,
        leads: bool,
    ) -> Result<LogReadResult, ErrorCode> {
        let has_evicted_epoch =
            || request.last_epoch != LeaderEpoch::NONE && self.log.epoch_end(request.last_epoch).is_none();
        let is_cold = match &local {
            Ok(read) if read.slice.is_some() || read.diverging.is_some() => false,
            _ if request.offset < self.log.log_start() => true,
            Err(ErrorCode::OFFSET_OUT_OF_RANGE) => {
                has_evicted_epoch() && (!leads || self.remote.evicted().is_some())
            }
            _ => false,
        };

        let log_start = self.log_start();
        match (leads, is_cold) {
            // The offset isn't local, so send the consumer to the leader. A follower's knowledge of remote
            // storage may be stale, so only the leader can tell what is out of range.
            (false, true) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            (true, _) if request.offset < log_start => Err(ErrorCode::OFFSET_OUT_OF_RANGE),
            (true, true) => Ok(LogReadResult { log_start, is_pending: true, ..self.empty_read() }),
            (_, false) => local.map(|read| LogReadResult { log_start, ..read }),
        }
    }

    fn read_local(
        &self,
        request: ReadRequest,
        current_epoch: LeaderEpoch,
        leads: bool,
    ) -> Result<LogReadResult, ErrorCode> {
        if let FetchOrigin::Follower(broker, _) = request.origin
            && !self.replica.replication().role().replicas.contains(&broker)
        {
            // The fetching broker is no replica according to this leader, whose metadata may be behind.
            // Return an error, because only that makes the follower send its fetch offset again for an idle
            // partition.
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }

        let mut requested = FetchOffset { offset: request.offset, last_epoch: request.last_epoch };
        let is_follower = matches!(request.origin, FetchOrigin::Follower(..));
        // Whether the epoch of the fetcher's last record can be checked although that record precedes the
        // local log. For a consumer, that needs a leader whose remote storage still has the record.
        let can_compare = || is_follower || (leads && self.log_start() < requested.offset);
        if requested.offset == self.log.log_start()
            && (!can_compare() || self.remote.epoch_before(requested.offset) == Some(requested.last_epoch))
        {
            // Skip the epoch check. The fetch is exactly at the local log start, so the fetcher has missed
            // nothing, but its last record is deleted here, and perhaps that record's epoch too.
            requested.last_epoch = LeaderEpoch::NONE;
        }

        let verdict = divergence::validate(requested, self.log.as_ref());
        if leads {
            self.check_verdict(verdict, &request, current_epoch)?;
        }
        match verdict {
            EpochValidation::Serve => {}
            EpochValidation::Diverging { epoch, end } if leads => {
                return Ok(LogReadResult { diverging: Some((epoch, end)), ..self.empty_read() });
            }
            // A follower doesn't report a divergence to a consumer: the consumer may have read records from
            // the leader that this follower has yet to copy.
            EpochValidation::Diverging { .. } => return Err(ErrorCode::OFFSET_NOT_AVAILABLE),
            EpochValidation::OutOfRange if !leads && request.offset > self.log.log_end() => {
                return Err(ErrorCode::OFFSET_NOT_AVAILABLE);
            }
            EpochValidation::OutOfRange => return Err(ErrorCode::OFFSET_OUT_OF_RANGE),
        }

        if let FetchOrigin::Follower(broker, broker_epoch) = request.origin {
            let by = FollowerPosition { broker, broker_epoch, end: request.offset };
            if self.cleaner.must_copy_anew(by, request.log_start) {
                let epoch = request.last_epoch.max(LeaderEpoch::new(0));
                return Ok(LogReadResult {
                    diverging: Some((epoch, divergence::COPY_ANEW)),
                    ..self.empty_read()
                });
            }
            // The fetch offset advances the high watermark, and so acknowledges produces. The offset counts
            // only now that the logs are known to agree below it, and only if the follower has reported it:
            // records that were merely sent may not be flushed yet.
            if !request.is_ahead || Bug::CountsSentRecords.is_planted() {
                self.replica.progress.change(|replication| {
                    replication.fetched(by, clock::moment());
                    replication.starts_at(by, request.log_start);
                });
            }
        }

        self.log.note_fetch();
        let read = self.empty_read();
        let limit = (request.max_bytes, request.at_least_one);
        let found = if is_follower {
            self.log.read(request.offset, self.log.log_end(), limit).map(|slice| (slice, Vec::new()))
        } else if request.read_committed {
            self.log.read_committed(request.offset, read.last_stable_offset, limit)
        } else {
            self.log.read_records(request.offset, read.high_watermark, limit).map(|slice| (slice, Vec::new()))
        };
        let (slice, aborted) = found.map_err(|error| self.read_error(&error))?;

        if !leads && slice.is_some() {
            NEAR_FETCHES.increment(1);
        }
        Ok(LogReadResult { slice, aborted, ..read })
    }

    /// Serves a replica that is repairing its corrupt log, with the records that are flushed here (or
    /// appended, with `loggos.expose=appended`). Leaders and followers may both serve this, because the
    /// repairing replica accepts only batches that its own log had.
    fn read_for_repair(&self, request: ReadRequest) -> Result<LogReadResult, ErrorCode> {
        let end = self.follower.reportable_end();

        // The offset is in this log, but not flushed yet. Return an error rather than no records, because a
        // leader that repairs its log may take an empty response to mean that the records are lost.
        if (end..self.log.log_end()).contains(&request.offset) {
            return Err(ErrorCode::OFFSET_NOT_AVAILABLE);
        }

        let slice = self.log.read(request.offset, end, (request.max_bytes, true));
        Ok(LogReadResult { slice: slice.map_err(|error| code_of(&error))?, ..self.empty_read() })
    }

    /// Rejects a fetch at or beyond this leader's log end, if another replica may have a longer log. The
    /// fetcher would otherwise truncate, reset its position or wait in vain. `verdict` is the result of the
    /// fetch's divergence check.
    fn check_verdict(
        &self,
        verdict: EpochValidation,
        request: &ReadRequest,
        current_epoch: LeaderEpoch,
    ) -> Result<(), ErrorCode> {
        let is_beyond = verdict != EpochValidation::Serve && request.offset >= self.log.log_start();
        let is_rejected = match request.origin {
            FetchOrigin::Follower(broker, broker_epoch) => {
                let by = FollowerPosition { broker, broker_epoch, end: request.offset };
                is_beyond && self.leader.yields_to(by, request.last_epoch)
            }
            // A consumer is beyond this log's end. Reject the fetch unless this leader is sure to have the
            // latest records: the consumer would reset its position, which a newer leader may be able to
            // serve.
            _ if is_beyond => !self.leader.is_confirmed() || self.leader.awaits_comparison(),
            _ => {
                // Reject a consumer that has nothing more to read here, if this leader may be deposed. That
                // includes a consumer at the last stable offset, because an open transaction would get its
                // marker only on the new leader.
                let is_at_end = request.offset >= self.high_watermark()
                    || (request.read_committed && request.offset >= self.empty_read().last_stable_offset);
                is_at_end && self.leader.check_in_turns(current_epoch).is_err()
            }
        };
        if is_rejected { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) } else { Ok(()) }
    }

    /// A read result with the partition's current high watermark and other offsets, but no records.
    fn empty_read(&self) -> LogReadResult {
        let log_start = self.log.log_start();
        let high_watermark = self.high_watermark();
        let last_stable_offset =
            self.log.producer_store().last_stable_offset(high_watermark).min(high_watermark);
        LogReadResult {
            slice: None,
            high_watermark,
            last_stable_offset,
            aborted: Vec::new(),
            log_start,
            diverging: None,
            is_pending: false,
        }
    }

    /// Checks that a consumer may read this replica, and returns whether the replica is the leader.
    fn check_replica(&self, origin: FetchOrigin, current_epoch: LeaderEpoch) -> Result<bool, ErrorCode> {
        if self.leads() {
            self.leader.check_committed(current_epoch)?;
            return Ok(true);
        }

        let (leader, epoch) = self.replica.leader();
        // A follower serves consumers only while it holds its lease and is in the ISR. A follower that is cut
        // off or lags would keep its consumers waiting without an error.
        let is_current = self.replica.has_lease() && self.replica.is_in_sync();
        if leader == BrokerId::NONE || !(is_current || origin == FetchOrigin::Verifier) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        check_epoch(epoch, current_epoch)?;
        Ok(false)
    }

    /// Verifies a slice that [isn't checked yet](LogSlice::is_checked) against corruption. Waits for the
    /// disk.
    pub fn check(&self, slice: &mut LogSlice) -> Result<(), ErrorCode> {
        slice.check().map_err(|error| self.read_error(&error))
    }

    /// Kafka's code for a failed read. Corruption gets a retriable code if another in-sync replica can take
    /// over.
    fn read_error(&self, error: &LogError) -> ErrorCode {
        match code_of(error) {
            ErrorCode::CORRUPT_MESSAGE if self.replica.role().isr.len() > 1 => ErrorCode::KAFKA_STORAGE_ERROR,
            code => code,
        }
    }
}

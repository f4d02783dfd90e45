//! Reads slices of a partition's log for consumers and followers.

use std::sync::atomic::Ordering;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;

use super::divergence::{self, Asked, Ends, Verdict};
use super::replication::Fetched;
use super::{Partition, check_epoch, code_of};
use crate::log::{AbortedTransaction, Log, LogSlice};

loggos_metrics::declare! {
    NEAR_FETCHES: Counter(Count) = "loggos_broker_near_fetches",
        "Consumers that were sent to a replica in their own rack";
}

/// The result of a read.
#[derive(Debug)]
pub struct Read {
    /// The records, if there are any.
    pub slice: Option<LogSlice>,
    /// Consumers see only the offsets before it.
    pub high_watermark: Offset,
    /// Every transaction before it has ended.
    pub last_stable_offset: Offset,
    /// The aborted transactions in the slice, for `read_committed`.
    pub aborted: Vec<AbortedTransaction>,
    /// The first offset that can be read.
    pub log_start: Offset,
    /// If the fetcher's log diverges: the largest epoch that both may know, and its end offset.
    pub diverging: Option<(LeaderEpoch, Offset)>,
}

/// The sender of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// A consumer that fetches from the leader.
    Consumer,
    /// A consumer that may be served by any replica (KIP-392).
    NearConsumer,
    /// A broker that repairs its log, from a replica in any role.
    Repairer,
    /// A follower, with its broker epoch.
    Follower(BrokerId, loggos_protocol::ids::BrokerEpoch),
}

/// One partition of a fetch request.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    /// The fetch offset.
    pub offset: Offset,
    /// The epoch of the last fetched record; `NONE` if the request has none.
    pub last_epoch: LeaderEpoch,
    /// A follower's log start offset.
    pub log_start: Offset,
    /// The size limit.
    pub max_bytes: usize,
    /// Whether the first batch is returned even if it exceeds the limit.
    pub at_least_one: bool,
    /// The sender.
    pub asker: Asker,
    /// Whether the isolation level is `read_committed`.
    pub read_committed: bool,
}

impl Ends for Log {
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
    ///
    /// # Errors
    /// Kafka's error code.
    pub fn read(&self, wanted: Wanted, believed: LeaderEpoch) -> Result<Read, ErrorCode> {
        // The lock keeps role changes and truncations out until the result is complete.
        let _turn = self.turn.read();
        let leads = match wanted.asker {
            Asker::Repairer => return self.read_flushed(wanted),
            Asker::NearConsumer => self.check_replica(believed)?,
            Asker::Consumer | Asker::Follower(..) => self.check_committed(believed).map(|_| true)?,
        };
        if let Asker::Follower(broker, _) = wanted.asker
            && !self.progress.replication.lock().role().replicas.contains(&broker)
        {
            // Its view may be newer than ours, and only an error makes it repeat the position of an idle
            // partition.
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let mut asked = Asked { offset: wanted.offset, last_epoch: wanted.last_epoch };
        let is_follower = matches!(wanted.asker, Asker::Follower(..));
        if !is_follower && asked.offset == self.log.log_start() {
            // Its last record is deleted, perhaps with its epoch, but it has missed nothing.
            asked.last_epoch = LeaderEpoch::NONE;
        }
        let verdict = divergence::judge(asked, self.log.as_ref());
        if leads {
            self.check_verdict(verdict, &wanted, believed)?;
        }
        match verdict {
            Verdict::Serve => {}
            Verdict::Diverging { epoch, end } if leads => {
                return Ok(Read { diverging: Some((epoch, end)), ..self.empty_read() });
            }
            // The leader may have records that this follower lacks so far.
            Verdict::Diverging { .. } => return Err(ErrorCode::OFFSET_NOT_AVAILABLE),
            Verdict::OutOfRange if !leads && wanted.offset > self.log.log_end() => {
                return Err(ErrorCode::OFFSET_NOT_AVAILABLE);
            }
            Verdict::OutOfRange => return Err(ErrorCode::OFFSET_OUT_OF_RANGE),
        }
        if let Asker::Follower(broker, life) = wanted.asker {
            let by = Fetched { broker, life, end: wanted.offset };
            if self.must_copy_anew(by, wanted.log_start) {
                let epoch = wanted.last_epoch.max(LeaderEpoch::new(0));
                return Ok(Read { diverging: Some((epoch, divergence::COPY_ANEW)), ..self.empty_read() });
            }
            self.progress.change(|replication| {
                replication.fetched(by, clock::moment());
                replication.starts_at(by, wanted.log_start);
            });
        }
        self.log.note_fetch();
        let read = self.empty_read();
        let limit = (wanted.max_bytes, wanted.at_least_one);
        let found = if is_follower {
            self.log.read(wanted.offset, self.log.log_end(), limit).map(|slice| (slice, Vec::new()))
        } else if wanted.read_committed {
            self.log.read_committed(wanted.offset, read.last_stable_offset, limit)
        } else {
            self.log.read_records(wanted.offset, read.high_watermark, limit).map(|slice| (slice, Vec::new()))
        };
        let (slice, aborted) = found.map_err(|error| self.read_error(&error))?;
        if !leads && slice.is_some() {
            NEAR_FETCHES.increment(1);
        }
        Ok(Read { slice, aborted, ..read })
    }

    fn read_flushed(&self, wanted: Wanted) -> Result<Read, ErrorCode> {
        let slice = self.log.read(wanted.offset, self.log.flushed_end(), (wanted.max_bytes, true));
        Ok(Read { slice: slice.map_err(|error| code_of(&error))?, ..self.empty_read() })
    }

    /// Rejects a fetch whose response would reveal the log end, if another replica may have a longer log.
    fn check_verdict(
        &self,
        verdict: Verdict,
        wanted: &Wanted,
        believed: LeaderEpoch,
    ) -> Result<(), ErrorCode> {
        let is_beyond = verdict != Verdict::Serve && wanted.offset >= self.log.log_start();
        let is_refused = match wanted.asker {
            Asker::Follower(broker, life) => {
                is_beyond && self.yields_to(Fetched { broker, life, end: wanted.offset }, wanted.last_epoch)
            }
            // The consumer would reset a position that a successor can serve.
            _ if is_beyond => !self.is_confirmed() || self.awaits_comparison(),
            _ => wanted.offset >= self.high_watermark() && self.check_latest(believed).is_err(),
        };
        if is_refused { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) } else { Ok(()) }
    }

    fn yields_to(&self, by: Fetched, last_epoch: LeaderEpoch) -> bool {
        let end = self.progress.replication.lock().inherited_end();
        let inherited = (self.log.epoch_of(end.plus(-1)).unwrap_or(LeaderEpoch::NONE), end);
        (last_epoch, by.end) > inherited && self.progress.replication.lock().yields_to(by)
    }

    /// The partition's offsets, without records.
    fn empty_read(&self) -> Read {
        let (log_start, high_watermark) = (self.log.log_start(), self.high_watermark());
        let last_stable_offset = self.log.last_stable_offset(high_watermark).min(high_watermark);
        Read {
            slice: None,
            high_watermark,
            last_stable_offset,
            aborted: Vec::new(),
            log_start,
            diverging: None,
        }
    }

    /// Checks that a consumer may read this replica; returns whether it leads.
    fn check_replica(&self, believed: LeaderEpoch) -> Result<bool, ErrorCode> {
        if self.leads() {
            return self.check_committed(believed).map(|_| true);
        }
        let (leader, epoch) = self.leader();
        if leader == BrokerId::NONE {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        check_epoch(epoch, believed)?;
        Ok(false)
    }

    /// Consumers see only the offsets before it.
    pub fn high_watermark(&self) -> Offset {
        Offset::new(self.progress.high_watermark.load(Ordering::Acquire)).max(self.log.log_start())
    }

    /// How many records the slowest follower has yet to flush.
    pub fn replica_lag(&self) -> i64 {
        self.progress.replication.lock().replica_lag()
    }

    /// The in-sync replicas that have everything before `offset`, furthest first.
    pub fn holders_of(&self, offset: Offset) -> Vec<BrokerId> {
        self.progress.replication.lock().holders_of(offset)
    }
}

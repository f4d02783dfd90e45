//! A leader's appends for producers, and their acknowledgement. `transactions` adds transactional batches
//! and markers.

mod transactions;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::admission::Parked;
use super::append_policy::AppendPolicy;
use super::errors::{AppendError, code_of};
use super::leader::Leader;
use super::rejections::{Rejected, Rejections};
use super::remote_log::RemoteLog;
use super::replica::Replica;
use super::waiters::{Acknowledgement, Goal};
use crate::log::{Appended, Log, LogError, SequenceError, TopicConfig};

pub use transactions::{RETRY_BATCH, TransactionalBatch, Verify};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// No response.
    None,
    /// The leader's flush.
    Leader,
    /// The flush of all in-sync replicas.
    All,
}

impl Acks {
    pub const fn from_wire(acks: i16) -> Option<Self> {
        match acks {
            0 => Some(Self::None),
            1 => Some(Self::Leader),
            -1 => Some(Self::All),
            _ => None,
        }
    }
}

/// An accepted append, which is acknowledged when enough replicas have flushed it.
#[derive(Debug)]
pub struct Ticket {
    pub appended: Appended,
    /// The log append time, on topics that use it.
    pub append_time: Timestamp,
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The pending acknowledgement; `None` if there is nothing to wait for.
    pub response: Option<oneshot::Receiver<Acknowledgement>>,
}

impl Ticket {
    /// Waits for the acknowledgement.
    ///
    /// # Errors
    ///
    /// Kafka's error code; `REQUEST_TIMED_OUT` at `deadline`.
    pub async fn acknowledged(&mut self, deadline: Instant) -> Acknowledgement {
        timeout_at(deadline, self.outcome()).await.unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT))
    }

    /// The same for a caller with a timer of its own.
    pub(crate) fn outcome(&mut self) -> impl Future<Output = Acknowledgement> + Unpin + use<> {
        let mut response = self.response.take();
        poll_fn(move |task| match &mut response {
            Some(response) => Pin::new(response)
                .poll(task)
                .map(|sent| sent.unwrap_or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))),
            None => Poll::Ready(Ok(())),
        })
    }
}

pub struct Appender {
    log: Arc<Log>,
    replica: Arc<Replica>,
    remote: Arc<RemoteLog>,
    leader: Arc<Leader>,
    policy: RwLock<AppendPolicy>,
    rejections: Mutex<Rejections>,
    parked: Mutex<Parked<transactions::Pending>>,
}

impl Appender {
    pub(super) fn new(replica: Arc<Replica>, remote: Arc<RemoteLog>, leader: Arc<Leader>) -> Self {
        let log = Arc::clone(&replica.log);
        let policy = RwLock::new(AppendPolicy::new(log.id().topic.as_str(), &replica.config()));
        let (rejections, parked) = (Mutex::default(), Mutex::new(Parked::new()));
        Self { log, replica, remote, leader, policy, rejections, parked }
    }

    pub(super) fn configure(&self, config: &TopicConfig) {
        *self.policy.write() = AppendPolicy::new(self.log.id().topic.as_str(), config);
    }

    pub(crate) fn policy(&self) -> AppendPolicy {
        *self.policy.read()
    }

    /// Appends a producer's batch. The ticket completes when enough replicas have flushed it.
    pub fn append(&self, batch: Batch, acks: Acks, now: Timestamp) -> Result<Ticket, ErrorCode> {
        self.append_in_epoch(batch, acks, LeaderEpoch::NONE, now).map_err(AppendError::code)
    }

    /// The same, provided that the leader epoch is `epoch`; `NONE` stands for any.
    pub(crate) fn append_in_epoch(
        &self,
        mut batch: Batch,
        acks: Acks,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Ticket, AppendError> {
        let (header, config, moment) = (batch.header, self.replica.config(), clock::moment());
        // A copy keeps the append times of its source.
        let restamps = config.uses_append_time() && !header.has_given_offset();
        let append_time = if restamps { now } else { Timestamp::NONE };
        if restamps {
            batch.restamp_append_time(now);
        }
        let mut rejections = self.rejections.lock();
        let predecessor = rejections.predecessor(&header, moment);
        let turn = self.replica.turn.read();
        let is_replicated = || self.replica.replication().role().replicas.len() > 1;
        let has_gap = || is_replicated() && self.log.producers().has_gap_before(&header);
        let writable = self.leader.check_writable(epoch).and_then(|epoch| {
            let is_deferred =
                self.remote.may_repeat_evicted(&header) || rejections.defers(epoch, &header, moment, has_gap);
            if is_deferred { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) } else { Ok(epoch) }
        });
        let mut reject = |code| {
            rejections.rejected(&header, code, moment);
            AppendError::Other(code)
        };
        let epoch = writable.map_err(&mut reject)?;
        // Without a lease, only the followers can prove that a record will outlast this leader.
        let is_leased = self.replica.progress.fencing.lease().holds(moment);
        let acks = if acks == Acks::Leader && !is_leased { Acks::All } else { acks };
        if acks == Acks::All && !self.replica.has_enough_in_sync() {
            return Err(reject(ErrorCode::NOT_ENOUGH_REPLICAS));
        }
        let written = self.log.append_after(predecessor.map(|rejected| rejected.first), batch, epoch, now);
        let appended = match (written, predecessor) {
            (Ok(appended), _) => appended,
            (Err(LogError::Sequence(SequenceError::Overtaking { .. })), Some(Rejected { code, .. })) => {
                rejections.held_back(&header, moment);
                let is_fenced = config.offsets_given() && !header.has_given_offset();
                return Err(if is_fenced { AppendError::Fenced(code) } else { AppendError::Other(code) });
            }
            (Err(error @ LogError::OffsetNotGiven), _) => {
                return Err(AppendError::Fenced(reject(code_of(&error)).code()));
            }
            (Err(error), _) => return Err(reject(code_of(&error))),
        };
        rejections.appended(&header);
        let exposes_appended = self.log.exposes_appended(&config);
        self.replica.progress.change(|replication| {
            replication.expose_appended(exposes_appended);
            replication.appended(appended.end, clock::moment());
            if acks == Acks::Leader {
                replication.acknowledges_alone(appended.end);
            }
        });
        drop(turn);
        self.replica.progress.waiters.appended();
        let response = match acks {
            Acks::None => None,
            Acks::Leader if exposes_appended => None,
            Acks::Leader => self.replica.wait(Goal::Flushed, appended.end),
            Acks::All => self.replica.wait(Goal::Committed, appended.end),
        };
        Ok(Ticket { appended, append_time, log_start: self.remote.log_start(), response })
    }
}

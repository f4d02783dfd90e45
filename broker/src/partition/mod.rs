//! This broker's replica of a topic partition: its log, its role, and the requests that wait for it.
//!
//! [`Partition`] holds the components below, and implements what needs several of them: role changes, reads
//! and repair. Each component uses only the components above it in the table.
//!
//! | File | Part | Its state |
//! |---|---|---|
//! | `replica` | [`LocalReplica`] | The role, the config, the high watermark and the waiting requests |
//! | `remote_log` | [`RemoteLog`] | What remote storage has, has yet to get, and has lost |
//! | `leader` | [`Leader`] | The epoch since which the replica has led; decides what may be served |
//! | `follower_log` | [`FollowerLog`] | The epoch of the last fetch; appends and truncates for the fetcher |
//! | `appender` | [`Appender`] | Transactional batches that wait for verification |
//! | `retention` | [`PartitionRetention`] | The offsets that share groups still need; moves the log start |
//! | `compaction` | [`ReplicaCleaner`] | The running pass and the last failure |
//!
//! The lock order of an append is: the batches that wait for verification, the replica's `turn` lock (which
//! excludes role changes and truncations), the replication state.
//!
//! | File | Job |
//! |---|---|
//! | `append_policy`, `errors` | What the topic requires of a batch (pure); why an append is refused |
//! | `read` | Reads for consumers and followers |
//! | `retention_holds` | How far retention waits for share groups |
//! | `replication` | The high watermark, the ISR and the ELR (pure) |
//! | `fencing` | Whether a leader may act, with or without a lease (pure) |
//! | `failure_detector` | Which followers make no progress (pure) |
//! | `follower_monitor` | Samples the followers' progress, and ends waits when the lease has ended |
//! | `divergence` | Log divergence between a follower and its leader (pure) |
//! | `purgatory`, `ack_ticket` | Parked produces and fetches; one wait for all batches of a request |
//! | `producer_order` | Keeps a producer's batches behind one that it will retry (pure) |
//! | `producer_pauses` | Holds producers back while a leader changes its log directory |
//! | `transaction_verification` | The verification of transactional batches (pure) |
//! | `table`, `changes` | All partitions of this broker; which of them a new view changes |
//! | `creation` | Opens or creates the logs of new replicas |
//! | `replica_fetcher` | The replica fetchers, which copy the partitions that other brokers lead |
//! | `pipelining` | Pipelined fetches on the leader (pure) |
//! | `fetch_arrival` | Applies a pipelined fetch on arrival, before the response |
//! | `repair` | Repair of a corrupt replica |
//! | `isr` | Writes ISR changes to the registry |
//!
//! Calls go only from the partition to the log. The log's results return through futures.

mod ack_ticket;
pub(crate) mod append_policy;
mod appender;
pub mod changes;
mod compaction;
mod creation;
pub mod divergence;
mod errors;
pub mod failure_detector;
pub mod fencing;
pub mod fetch_arrival;
mod follower_log;
pub mod follower_monitor;
pub mod isr;
mod leader;
pub mod pipelining;
mod producer_order;
mod producer_pauses;
pub mod purgatory;
mod read;
pub mod remote_log;
mod repair;
mod replica;
pub mod replica_fetcher;
#[cfg(test)]
mod replica_tests;
pub mod replication;
pub mod retention;
pub mod retention_holds;
pub mod table;
pub mod traffic;
pub mod transaction_verification;
#[cfg(test)]
mod transaction_verification_tests;

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;

use crate::log::{Log, TopicConfig};
use fencing::LeaderFencing;
use purgatory::FetchWatch;
use remote_log::RemoteLog;
use replication::{ReplicaRole, ReplicationState};
use retention::PartitionRetention;

pub use ack_ticket::{AckTicket, AckWaiter, ProduceAck};
pub use appender::{
    Acks, AppendParams, AppendedBatch, Appender, DelayedProduce, RETRY_BATCH, TransactionVerifier,
    TransactionalBatch,
};
pub use compaction::ReplicaCleaner;
pub use errors::{AppendError, code_of};
pub use follower_log::FollowerLog;
pub(crate) use leader::HandoverHold;
pub use leader::Leader;
pub use producer_order::{PartitionOrder, ProducerOrder};
pub use read::{FetchOrigin, LogReadResult, ReadRequest};
pub use repair::{FetchFrom, RepairResponse};
pub use replica::LocalReplica;
pub use table::ReplicaManager;

/// This broker's replica of a topic partition.
pub struct Partition {
    log: Arc<Log>,
    pub replica: Arc<LocalReplica>,
    pub remote: Arc<RemoteLog>,
    pub leader: Arc<Leader>,
    pub follower: FollowerLog,
    pub appender: Arc<Appender>,
    pub retention: PartitionRetention,
    pub cleaner: ReplicaCleaner,
    pub(crate) traffic: traffic::TrafficCounters,
    /// The log start offset at which this leader last looked for share groups whose state still refers to
    /// deleted records. -1 makes the leader look again.
    pub(crate) swept_start: AtomicI64,
    /// If this replica was moved here from another of the broker's log directories, the leader epoch at the
    /// time of the move.
    moved_in: OnceLock<LeaderEpoch>,
    is_closed: AtomicBool,
}

impl Partition {
    pub fn new(
        me: BrokerId,
        log: Arc<Log>,
        config: Arc<TopicConfig>,
        fencing: Arc<LeaderFencing>,
    ) -> Arc<Self> {
        let replica = Arc::new(LocalReplica::new(me, log.clone(), config.clone(), fencing));
        let remote = Arc::new(RemoteLog::new(replica.clone()));
        let leader = Arc::new(Leader::new(replica.clone(), remote.clone()));
        let partition = Self {
            follower: FollowerLog::new(replica.clone(), remote.clone()),
            appender: Arc::new(Appender::new(replica.clone(), remote.clone(), leader.clone())),
            retention: PartitionRetention::new(replica.clone(), remote.clone(), leader.clone()),
            cleaner: ReplicaCleaner::new(replica.clone(), remote.clone()),
            traffic: traffic::TrafficCounters::default(),
            swept_start: AtomicI64::new(-1),
            moved_in: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            log,
            replica,
            remote,
            leader,
        };

        partition.set_config(config);
        Arc::new(partition)
    }

    pub fn topic(&self) -> &TopicName {
        &self.log.id().topic
    }

    pub fn topic_id(&self) -> TopicId {
        self.log.id().topic_id
    }

    pub fn id(&self) -> PartitionId {
        self.log.id().partition
    }

    pub fn key(&self) -> (TopicId, PartitionId) {
        (self.topic_id(), self.id())
    }

    pub const fn log(&self) -> &Arc<Log> {
        &self.log
    }

    pub fn config(&self) -> Arc<TopicConfig> {
        self.replica.config()
    }

    pub fn leads(&self) -> bool {
        self.replica.leads()
    }

    /// The first offset that a consumer can read, in either tier.
    pub fn log_start(&self) -> Offset {
        self.remote.log_start()
    }

    pub fn high_watermark(&self) -> Offset {
        self.replica.high_watermark()
    }

    pub fn set_config(&self, config: Arc<TopicConfig>) {
        self.log.set_config(Arc::clone(&config));
        self.remote.configure(&config);
        self.replica.configure(config);
    }

    pub fn set_role(&self, role: ReplicaRole) {
        self.change_role(|_| Some(role));
    }

    /// Applies the role that `decide` derives from the current role, with no other change in between.
    fn change_role(&self, decide: impl FnOnce(&ReplicationState) -> Option<ReplicaRole>) {
        let turn = self.replica.turn.write();
        let (led, was_in_sync, before, role) = {
            let replication = self.replica.replication();
            let Some(role) = decide(&replication) else { return };
            (replication.leads(), replication.is_in_sync(), replication.role().leader_epoch, role)
        };

        let epoch = role.leader_epoch;
        // Unless this replica led in the preceding epoch, another replica may have led in between.
        if epoch >= before && !(led && epoch.raw() - 1 <= before.raw()) {
            self.leader.interrupted_before(epoch);
            self.swept_start.store(-1, Ordering::Release);
        }

        let is_applied =
            self.replica.progress.change(|replication| replication.set_role(role, clock::moment()));
        if !is_applied {
            return;
        }

        debug_assert!(epoch >= before, "the leader epoch went back");
        let leads = self.leads();
        if leads && epoch > before {
            self.log.begin_epoch(epoch);
            self.remote.begin_epoch(epoch);
        } else if !leads && (led || before == LeaderEpoch::NONE) {
            self.log.end_epoch();
        }
        drop(turn);

        if epoch > before {
            // Flush at each new leader epoch, because a follower fetches only once its whole log is flushed,
            // and a leader answers no ListOffsets until the records of earlier epochs are committed.
            self.log.flush_for_waiter();
        }

        if led && !leads {
            self.replica.progress.fail_waiters(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        } else if !self.replica.has_enough_in_sync() {
            // The ISR is too small for the waiting `acks=all` produces, whose records may or may not survive.
            self.replica.progress.fail_committed(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND);
        }
        if was_in_sync && !self.replica.is_in_sync() {
            // This follower has left the ISR. Wake its waiting consumers, so that they return to the leader.
            self.replica.progress.fetches.moved();
        }
    }

    /// Registers a waiting fetch. When the high watermark advances, `watch` is notified with `token`, the
    /// fetch's own number for this partition. If `follows`, the fetch is a follower's, and is also notified
    /// of appends.
    pub fn watch(&self, watch: &Arc<FetchWatch>, token: u32, follows: bool) {
        self.replica.progress.fetches.watch(watch, token, follows);
    }

    /// Stops the notifications that [`Partition::watch`] has begun.
    pub fn unwatch(&self, watch: &Arc<FetchWatch>, token: u32) {
        self.replica.progress.fetches.unwatch(watch, token);
    }

    /// Closes a replica that has left this broker, and wakes its waiting producers and fetches.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        // Give the replica no leader, and the highest possible state version, so that no late metadata update
        // can make the replica a leader or follower again.
        self.set_role(ReplicaRole { leader: BrokerId::NONE, version: i32::MAX, ..self.replica.role() });
        self.replica.progress.fail_waiters(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }

    /// Whether the replica has left this broker. The `ReplicaManager` may have a new replica of the same
    /// partition.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }
}

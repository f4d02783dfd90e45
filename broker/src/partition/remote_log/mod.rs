//! Tiered storage for one replica (decision 0049). The local log holds the offsets from the *local start* on,
//! and remote storage holds the offsets before the *tiered end*. The leader deletes (*evicts*) local segments
//! only below a tiered end that is stored in the registry. Followers adopt the leader's local start, unless
//! their disks fill.
//!
//! The *head* is the partition's node in the registry. The head says that the object store has the offsets
//! `start..end`, in objects called *parts*, and has a `root` exactly if there are any parts. A new leader
//! serves only once *settled*: the leader has read the head, and made sure that the local log continues the
//! remote log.
//!
//! | file | job |
//! |---|---|
//! | `mod` | [`RemoteLog`]: the head as this replica knows it |
//! | `reconciliation` | a new leader compares its log with the head |
//! | `producers` | the producer state of evicted batches |
//! | `upload` | when the log goes into parts, and making them |
//! | `losses` | what the store has lost, and what of that the log has |
//! | `cold` | reads and lookups before the local start |
//! | `tail` | packs the records after the head, for a snapshot |
//! | `eviction` | deletes the local segments that the tier has |
//!
//! All of it is synchronous. The broker's `tier_tasks` module drives it, and so does the simulation.

pub mod cold;
mod eviction;
#[cfg(test)]
mod leader_tests;
mod losses;
mod producers;
mod reconciliation;
mod tail;
mod upload;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

use loggos_protocol::ids::{LeaderEpoch, Offset};
use loggos_tier::heads::{Leadership, StoredHead};
use loggos_tier::{Head, TierError};
use parking_lot::Mutex;

use super::replica::LocalReplica;
use crate::log::{Log, LogError, LogId, TopicConfig};
use crate::planted::Bug;

pub use eviction::DiskSpace;
pub use reconciliation::{ReconciliationStep, RemoteLogReconciler};
pub use upload::{PartUpload, UploadBacklog, UploadKind};

/// The prefix of messages about a failed read from the object store.
const UNREADABLE: &str = "can't read from the tier";

/// Why tiering of a partition makes no progress.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TieringObstacle {
    /// An object that a consumer needs is missing or corrupt.
    #[error("{UNREADABLE}: {0}")]
    LostObject(TierError),
    /// An upload, local retention, or a new leader's comparison with the remote log fails with this message.
    #[error("{0}")]
    Task(String),
}

#[derive(Debug, thiserror::Error)]
pub enum TieringError {
    #[error(transparent)]
    Tier(#[from] TierError),
    /// An error of the local log; `Closed` if the leader has changed.
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("the log has no intact batch at offset {0}")]
    Unreadable(Offset),
}

/// A leader's compare-and-set of the partition's head, the registry node that says which offsets remote
/// storage has.
#[derive(Debug)]
pub struct HeadCommit {
    pub leader: Leadership,
    /// The expected version of the registry node that this write replaces; `None` if the node doesn't exist
    /// yet.
    pub version: Option<i32>,
    pub head: Head,
}

/// A replica's view of its partition's log in remote storage.
pub struct RemoteLog {
    log: Arc<Log>,
    replica: Arc<LocalReplica>,
    /// Whether the registry may have a head (the node that describes the remote log) for this partition: the
    /// topic is tiered, or its remote log is being deleted.
    has_head: AtomicBool,
    /// The last leader epoch in which this replica, as the leader, verified that its log continues the remote
    /// log. Stored plus 1, so that 0 means never.
    settled: AtomicI32,
    state: Mutex<TierState>,
}

#[derive(Default)]
struct TierState {
    /// The latest known content of the registry node that describes the remote log; `None` until first read.
    head: Option<StoredHead>,
    /// The leader epoch in which this new leader is downloading records from remote storage into its local
    /// log.
    downloading_in: Option<LeaderEpoch>,
    waiting: upload::UntieredRecords,
    losses: losses::LostParts,
    /// Whether the log is being uploaded again, to replace objects that are already in remote storage.
    is_rewriting: bool,
    /// The description of the remote log that this leader has tried to replace with an empty description, to
    /// disable tiered storage. That registry write may have succeeded, so local retention must not rely on
    /// these remote objects.
    emptied: Option<Head>,
    /// Why uploads, local retention, remote reads or a new leader's comparison with the remote log make no
    /// progress.
    obstacle: Option<TieringObstacle>,
}

impl RemoteLog {
    pub(super) fn new(replica: Arc<LocalReplica>) -> Self {
        let (has_head, settled, state) = Default::default();
        Self { log: Arc::clone(&replica.log), replica, has_head, settled, state }
    }

    pub(super) fn configure(&self, config: &TopicConfig) {
        // Keep tracking the remote log while it has objects, even if the config no longer asks for that. Its
        // deletion then finishes, and the old records don't return when tiering is enabled again.
        let has_history = self.state.lock().head.is_some_and(|stored| stored.head.root.is_some());
        let has_head = config.remote_storage_enable || config.remote_log_delete_on_disable || has_history;
        let had_head = self.has_head.swap(has_head, Ordering::AcqRel);
        if had_head && !has_head {
            self.settled.store(0, Ordering::Release);
            *self.state.lock() = TierState::default();
        }
    }

    /// Whether the leader of `epoch` may serve: the partition has no remote log, or the local log was
    /// verified in `epoch` to continue the remote log.
    #[inline]
    pub(super) fn is_settled(&self, epoch: LeaderEpoch) -> bool {
        !self.has_head.load(Ordering::Acquire) || self.settled.load(Ordering::Acquire) == epoch.next().raw()
    }

    /// Lets the first leader of a new partition (epoch 0, empty log) serve at once, since there is no remote
    /// log to compare with. A topic that is forked from another topic does begin with a remote log, but in a
    /// later leader epoch.
    pub(super) fn begin_epoch(&self, epoch: LeaderEpoch) {
        if epoch.raw() == 0 && self.log.log_end() == Offset::ZERO && self.has_head.load(Ordering::Acquire) {
            self.state.lock().head.get_or_insert_default();
            self.settled.store(1, Ordering::Release);
        }
    }

    /// Whether the registry may have a head for this partition. The head is the node that says which offsets
    /// remote storage has.
    #[inline]
    pub fn has_head(&self) -> bool {
        self.has_head.load(Ordering::Acquire)
    }

    /// Whether the partition's log start offset is that of the remote log. After tiering is disabled, that
    /// remains true until the remote log is empty.
    pub fn is_tiered(&self) -> bool {
        self.has_head()
            && (self.replica.config.read().remote_storage_enable
                || self.head().is_some_and(|head| head.root.is_some()))
    }

    /// The partition's head (the registry's record of which offsets remote storage has), as this replica last
    /// saw it. Always present on a tiered partition's serving leader.
    #[inline]
    pub fn head(&self) -> Option<Head> {
        if !self.has_head() {
            return None;
        }
        self.state.lock().head.map(|stored| stored.head)
    }

    /// Remembers `stored`, the registry's record of the remote log as just read or written, unless a later
    /// version is known.
    pub fn learn_head(&self, stored: StoredHead) {
        let mut state = self.state.lock();
        if self.has_head() && state.head.is_none_or(|known| known.version < stored.version) {
            let previous = state.head.replace(stored);
            let has_moved = previous.is_none_or(|known| known.head.start != stored.head.start);
            drop(state);

            if has_moved {
                // The remote log's start has moved, perhaps past an object that was reported lost, so clear
                // that report. If the object is still needed, the next read reports it again.
                if self.lost_object().is_some() {
                    self.set_obstacle(None);
                }
                self.replica.progress.fetches.moved();
            }
        }
    }

    /// The first offset that a consumer can read, in either tier.
    #[inline]
    pub fn log_start(&self) -> Offset {
        // Read the local log start before `head`, which describes the remote log. Local segments are deleted
        // only after a head that covers them is known, so in this order the head is never too old for the
        // local start.
        let local_start = self.log.log_start();
        self.head().filter(|head| head.end >= local_start).map_or(local_start, |head| head.start)
    }

    /// The leader epoch of the record before `offset`, if the local log has that record, or if it is the last
    /// record in remote storage.
    pub(super) fn epoch_before(&self, offset: Offset) -> Option<LeaderEpoch> {
        let tiered = || self.head().filter(|head| head.root.is_some() && head.end == offset);
        self.log.epoch_of(offset.plus(-1)).or_else(|| tiered().map(|head| head.last_epoch))
    }

    /// What an update of the partition's head (the registry node that describes the remote log) is
    /// conditional on: the version of the partition's state, and the last known head. `None` unless this
    /// replica leads and serves in `epoch`.
    pub fn leadership(&self, epoch: LeaderEpoch) -> Option<(Leadership, StoredHead)> {
        let state_version = {
            let replication = self.replica.replication();
            let role = replication.role();
            if !replication.leads() || role.leader_epoch != epoch {
                return None;
            }
            role.version
        };

        let state = self.state.lock();
        let stored = state.head?;
        if !self.is_settled(epoch) {
            return None;
        }
        drop(state);

        let LogId { topic, topic_id, partition, .. } = self.log.id().clone();
        Some((Leadership { topic, topic_id, partition, state_version }, stored))
    }

    /// Prepares a conditional write of the partition's head (the registry node that describes the remote
    /// log), by applying `change` to the last known head. `None` if `change` returns `None`, or this replica
    /// doesn't serve as the leader of `epoch`.
    pub fn propose(
        &self,
        epoch: LeaderEpoch,
        change: impl FnOnce(Head) -> Option<Head>,
    ) -> Option<HeadCommit> {
        let (leader, stored) = self.leadership(epoch)?;
        let head = change(stored.head)?;
        if head.stamp < stored.head.stamp {
            // The stored description of the remote log was written by a later leader. So this leader is
            // deposed, and has not learnt that yet.
            return None;
        }
        assert!(head.start >= stored.head.start, "a head goes back");

        if Bug::EvictsBeforeCommit.is_planted() {
            self.learn_head(StoredHead { head, version: Some(stored.version.map_or(0, |at| at + 1)) });
        }
        Some(HeadCommit { leader, version: stored.version, head })
    }

    /// Ends an attempt to write `commit` to the registry. `latest` is what the registry node holds
    /// afterwards, and is remembered. Returns whether the write took effect.
    pub fn conclude(&self, commit: &HeadCommit, latest: StoredHead) -> bool {
        self.learn_head(latest);
        latest.head == commit.head
    }

    /// The leader epoch and the registry's record of the remote log (the head), if this replica leads and
    /// serves.
    pub fn led_head(&self) -> Option<(LeaderEpoch, Head)> {
        let epoch = self.replica.leader().1;
        self.leadership(epoch).map(|(_, stored)| (epoch, stored.head))
    }

    pub fn obstacle(&self) -> Option<String> {
        self.state.lock().obstacle.as_ref().map(TieringObstacle::to_string)
    }

    /// Records why tiering makes no progress. Returns whether the partition became blocked or unblocked.
    pub fn set_obstacle(&self, obstacle: Option<TieringObstacle>) -> bool {
        let is_obstructed = obstacle.is_some();
        let previous = std::mem::replace(&mut self.state.lock().obstacle, obstacle);
        previous.is_some() != is_obstructed
    }

    /// The error about a missing or corrupt object that a consumer needs, if such an object blocks the
    /// partition.
    pub fn lost_object(&self) -> Option<TierError> {
        match &self.state.lock().obstacle {
            Some(TieringObstacle::LostObject(error)) => Some(error.clone()),
            _ => None,
        }
    }

    /// The registry's record of the remote log (the head) and the local log start offset, if some offsets are
    /// only in remote storage.
    pub(super) fn evicted(&self) -> Option<(Head, Offset)> {
        // Read the local log start before `head`, which describes the remote log. Local segments are deleted
        // only after a head that covers them is known, so in this order the head is never too old.
        let upto = self.log.log_start();
        self.head().filter(|head| head.start < upto && upto <= head.end).map(|head| (head, upto))
    }

    /// The leader epoch, if this replica leads but has yet to verify that its log continues the remote log.
    pub fn unsettled_epoch(&self) -> Option<LeaderEpoch> {
        let epoch = self.replica.leader().1;
        (self.replica.leads() && !self.is_settled(epoch)).then_some(epoch)
    }

    /// Whether the local log reaches the remote log's end, `head.end`, and has the same leader epoch just
    /// before that offset. That proves that the logs match, because a single leader writes each offset of an
    /// epoch once.
    fn continues(&self, head: &Head) -> bool {
        self.log.log_end() >= head.end
            && (head.root.is_none()
                || self.log.log_start() >= head.end
                || self.log.epoch_of(head.end.plus(-1)) == Some(head.last_epoch))
    }
}

#[cfg(test)]
mod tests {
    use loggos_disk_sim::{Faults, SimDisk};
    use loggos_protocol::ids::{PartitionId, TopicId, TopicName};
    use loggos_tier::{Location, PartName, Stamp};

    use super::*;

    #[test]
    fn a_history_is_deleted_even_if_delete_on_disable_is_unset_at_once() {
        let topic_id = TopicId::from_bytes([1; 16]);
        let partition = PartitionId::new(0);
        let part = PartName { topic_id, partition, stamp: Stamp::default(), random: 0 };
        for root in [Some(Location { part, position: 0, len: 0, crc: 0 }), None] {
            let dir = leader_tests::open(Arc::new(SimDisk::new(0, Faults::default())));
            let id = (topic_id, TopicName::new("t"), partition);
            let config = Arc::new(TopicConfig::default());
            let log = dir.create(&[id], &config).unwrap().remove(0);
            let tiering = &leader_tests::lone_leader(log, config, LeaderEpoch::new(1)).remote;
            tiering.configure(&TopicConfig { remote_storage_enable: true, ..TopicConfig::default() });
            tiering.state.lock().head =
                Some(StoredHead { head: Head { root, ..Head::default() }, version: None });
            tiering.configure(&TopicConfig::default());
            assert_eq!(tiering.has_head.load(Ordering::Acquire), root.is_some());
        }
    }
}

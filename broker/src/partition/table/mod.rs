//! The replica manager, which holds all replicas of this broker. `layout` assigns each replica a log
//! directory, `views` keeps each directory in line with the metadata, `moves` changes a replica's directory,
//! and `offline` reports replicas without a log.

mod layout;
mod moves;
mod offline;
mod topic_replicas;
mod views;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use loggos_limits::TokenBucket;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, PartitionId, Timestamp, TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};
use loggos_registry::NewState;
use loggos_registry::clock;
use loggos_registry::lease::Lease;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use super::Partition;
use super::changes::{PartitionSubscribers, PartitionSubscription};
use super::fencing::LeaderFencing;
use super::producer_pauses::ProducerPauses;
use super::replication::ReplicaRole;
use super::retention::expiry_time;
use crate::config::BrokerConfig;
use crate::controller::FailoverProgress;
use crate::log::{DeletionReason, Log};
use crate::log_dirs::{LogDirs, OnlineDirectory, severity};
use crate::metadata::ClusterView;
use layout::ReplicaLayout;
pub use moves::LogDirMove;
use topic_replicas::TopicReplicas;

/// A record timestamp further in the future than this counts as a producer's mistake.
const CLOCK_SKEW_MS: i64 = 60 * 60 * 1000;

/// This broker's replicas of one topic. A change copies the map if a request is still reading it.
type SharedReplicas = Arc<TopicReplicas<Arc<Partition>>>;

/// The replica manager's state for one log directory. Each directory has its own, so that a hung disk delays
/// only its own replicas' changes.
#[derive(Default)]
struct DirectoryReplicas {
    /// Held while the directory's replicas are added or removed.
    applying: Mutex<AppliedView>,
    applied_version: AtomicU64,
    /// Topics with a log that could not be created yet.
    uncreated: Mutex<BTreeSet<TopicId>>,
    /// The logs that are still to be deleted, each with the reason. A deletion must be written to the
    /// directory's journal first, which fails while the journal is full.
    undeleted: Mutex<Vec<(Arc<Log>, DeletionReason)>>,
}

/// The last metadata view that a directory has applied completely, with the configs and the broker epoch at
/// that time.
#[derive(Default)]
struct AppliedView {
    view: Arc<ClusterView>,
    /// The broker configs with which `view` was applied. `None`, as after an error, makes the next view be
    /// applied in full instead of as a difference.
    configs: Option<Arc<BrokerConfig>>,
    epoch: Option<BrokerEpoch>,
}

/// This broker's replicas, as in Kafka's `ReplicaManager`.
pub struct ReplicaManager {
    me: BrokerId,
    dirs: LogDirs,
    /// The state of each log directory, by the directory's index.
    shelves: Vec<DirectoryReplicas>,
    /// Which log directory holds each replica. Locked after a directory's `applying` lock, and never during
    /// I/O.
    layout: Mutex<ReplicaLayout>,
    pub(crate) producer_pauses: ProducerPauses,
    pub(crate) move_requests: watch::Sender<()>,
    topics: RwLock<HashMap<TopicId, SharedReplicas, ahash::RandomState>>,
    /// Keyed by plain text, so that a request can look up a name where it lies.
    names: RwLock<HashMap<Box<str>, (TopicName, TopicId), ahash::RandomState>>,
    configs: RwLock<Arc<BrokerConfig>>,
    epoch: watch::Sender<BrokerEpoch>,
    fencing: Arc<LeaderFencing>,
    /// The replication throttles (KIP-73). Only out-of-sync replicas are throttled, so that a reassignment
    /// shrinks no ISR.
    leader_throttle: Mutex<TokenBucket>,
    follower_throttle: Mutex<TokenBucket>,
    view: RwLock<Arc<ClusterView>>,
    /// Notified when a leader's log start may have moved.
    pub(crate) log_starts: Notify,
    /// The assigned replicas whose logs could not be created or recovered.
    offline: watch::Sender<BTreeSet<(TopicId, PartitionId)>>,
    applied: watch::Sender<u64>,
    disk_health: watch::Sender<DiskHealth>,
    /// For each broker, how many of this broker's partitions it leads.
    leaders: Mutex<BTreeMap<BrokerId, usize>>,
    failover: Mutex<FailoverProgress>,
    subscribers: PartitionSubscribers,
}

impl ReplicaManager {
    pub fn new(me: BrokerId, dirs: impl Into<LogDirs>, configs: BrokerConfig, epoch: BrokerEpoch) -> Self {
        let dirs: LogDirs = dirs.into();
        Self {
            me,
            shelves: dirs.open.iter().map(|_| DirectoryReplicas::default()).collect(),
            layout: Mutex::new(ReplicaLayout::new(&dirs)),
            producer_pauses: ProducerPauses::default(),
            move_requests: watch::Sender::default(),
            dirs,
            topics: RwLock::default(),
            names: RwLock::default(),
            configs: RwLock::new(Arc::new(configs)),
            epoch: watch::Sender::new(epoch),
            fencing: Arc::default(),
            leader_throttle: Mutex::new(TokenBucket::paced(0.0, Instant::now())),
            follower_throttle: Mutex::new(TokenBucket::paced(0.0, Instant::now())),
            view: RwLock::default(),
            log_starts: Notify::new(),
            offline: watch::Sender::default(),
            applied: watch::Sender::new(0),
            disk_health: watch::Sender::default(),
            leaders: Mutex::default(),
            failover: Mutex::default(),
            subscribers: PartitionSubscribers::default(),
        }
    }

    pub fn get(&self, topic: &TopicName, partition: PartitionId) -> Option<Arc<Partition>> {
        let (_, topic_id) = *self.names.read().get(topic.as_str())?;
        self.get_by_id(topic_id, partition)
    }

    /// This broker's replica of a partition, by topic id.
    pub fn get_by_id(&self, topic: TopicId, partition: PartitionId) -> Option<Arc<Partition>> {
        self.topics.read().get(&topic)?.get(partition).cloned()
    }

    #[inline]
    pub(crate) fn replicas_of(&self, topic: TopicId) -> Option<SharedReplicas> {
        self.topics.read().get(&topic).cloned()
    }

    /// The shared name and the id of a topic with replicas on this broker.
    #[inline(always)]
    pub(crate) fn find_topic(&self, name: &str) -> Option<(TopicName, TopicId)> {
        self.names.read().get(name).cloned()
    }

    /// All partitions of which this broker has a replica.
    pub fn all(&self) -> Vec<Arc<Partition>> {
        let topics = self.topics.read();
        topics
            .values()
            .flat_map(|replicas| replicas.iter())
            .map(|(_, partition)| Arc::clone(partition))
            .collect()
    }

    pub fn all_in(&self, dir: &OnlineDirectory) -> Vec<Arc<Partition>> {
        self.all().into_iter().filter(|partition| dir.owns(partition.log())).collect()
    }

    /// The partitions in `dir` whose logs need a repair, and are neither failed nor closed.
    pub fn awaiting_repair(&self, dir: &OnlineDirectory) -> Vec<Arc<Partition>> {
        let logs = dir.logs_to_repair().into_iter().filter(|log| log.failure().is_none() && !log.is_closed());
        let partitions = logs.filter_map(|log| self.get_by_id(log.id().topic_id, log.id().partition));
        partitions.filter(|partition| dir.owns(partition.log())).collect()
    }

    /// The partitions whose disks don't hang. A task that serves all directories may touch only these
    /// partitions.
    pub(crate) fn responsive(&self) -> Vec<Arc<Partition>> {
        self.all().into_iter().filter(|partition| !partition.log().isolation().is_hung()).collect()
    }

    pub fn configs(&self) -> Arc<BrokerConfig> {
        Arc::clone(&self.configs.read())
    }

    /// The latest metadata view, from which the current configs come. Never waits for the disk.
    pub fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.view.read())
    }

    pub const fn dirs(&self) -> &LogDirs {
        &self.dirs
    }

    /// The first open log directory, which also holds the cache for reads from remote storage.
    pub fn dir(&self) -> &OnlineDirectory {
        &self.dirs.open[0]
    }

    /// Publishes the newest metadata version that all log directories have applied. Directories with a
    /// failing disk are ignored, unless all disks are failing.
    fn publish_applied(&self) {
        self.applied.send_modify(|applied| {
            let version =
                |dir: &Arc<OnlineDirectory>| self.shelves[dir.index].applied_version.load(Ordering::Acquire);
            let working = self.dirs.open.iter().filter(|dir| !dir.state().is_sick()).map(version).min();
            let reached = working.or_else(|| self.dirs.open.iter().map(version).max());
            *applied = reached.unwrap_or(0).max(*applied);
        });
    }

    /// The version of the view that was applied last.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Subscribes to all current partitions, and then to the partitions that change.
    /// [`ReplicaManager::applied`] signals the changes.
    pub fn subscribe(&self) -> PartitionSubscription {
        self.subscribers.subscribe(|| {
            let topics = self.topics.read();
            let all = topics.iter().flat_map(|(topic, partitions)| {
                partitions.iter().map(|(id, partition)| ((*topic, *id), Arc::clone(partition)))
            });
            all.collect()
        })
    }

    /// Marks all partitions as changed for the subscribers, after a change that isn't in the cluster
    /// metadata.
    pub fn notify_all(&self) {
        self.notify(&self.all());
    }

    /// Marks these partitions as changed for the subscribers, after a change that isn't in the cluster
    /// metadata.
    pub(crate) fn notify(&self, partitions: &[Arc<Partition>]) {
        self.subscribers.publish(partitions);
        self.applied.send_modify(|_| ());
    }

    /// Begins a shutdown, during which this broker follows only partitions whose ISR includes it, and
    /// acknowledges no record without its followers.
    pub(crate) fn begin_shutdown(&self) {
        self.fencing.begin_stop();
    }

    /// Whether this broker should fetch a partition from its leader. An in-sync replica always fetches. Any
    /// other replica doesn't while the broker is stopping or its disk is failing, and so stays out of the
    /// ISR. The exception is a disk that merely hangs, if the ISR is below `min.insync.replicas`.
    pub fn follows(&self, partition: &Partition) -> bool {
        let disk = self.dirs.of(partition.log()).state();
        let is_fit = !disk.is_sick() || (disk == DiskState::Hung && !partition.replica.has_enough_in_sync());
        (is_fit && !self.fencing.is_stopping()) || partition.replica.is_in_sync()
    }

    pub const fn me(&self) -> BrokerId {
        self.me
    }

    /// The health of the healthiest directory, since the broker is useful while any directory works.
    pub fn disk_health(&self) -> watch::Receiver<DiskHealth> {
        self.disk_health.subscribe()
    }

    /// Sets a directory's health, and returns the previous health. Never waits for the disk.
    pub fn set_disk_health(&self, dir: &OnlineDirectory, health: DiskHealth) -> DiskHealth {
        let before = dir.health.borrow().clone();
        let state = health.state;
        if before != health {
            dir.health.send_replace(health);
            self.disk_health.send_modify(|best| {
                let all = self.dirs.open.iter().map(|dir| dir.health.borrow().clone());
                *best = all.min_by_key(|health| severity(health.state)).unwrap_or_default();
            });
        }

        if before.state != state && (before.state.is_sick() || state.is_sick()) {
            self.subscribers.publish(&self.all_in(dir));
            self.publish_applied();
        }
        before
    }

    /// Begins a new broker epoch, which voids the leaderships of the previous epoch. The next metadata view
    /// sets every replica's role again, and until then each replica acts as if the broker had no lease. Never
    /// waits for the disk.
    pub fn set_epoch(&self, epoch: BrokerEpoch) {
        self.fencing.require(epoch);
        self.epoch.send_replace(epoch);
    }

    pub fn epoch(&self) -> BrokerEpoch {
        *self.epoch.borrow()
    }

    pub(crate) fn epochs(&self) -> watch::Receiver<BrokerEpoch> {
        self.epoch.subscribe()
    }

    /// The broker's lease: the time for which its session in the coordinator can't expire, so that no other
    /// leader can be elected for its partitions.
    pub fn lease(&self) -> &Arc<Lease> {
        self.fencing.lease()
    }

    /// The evidence that this broker still leads: its lease, and its followers' latest fetches.
    pub fn fencing(&self) -> &LeaderFencing {
        &self.fencing
    }

    /// The lowest of a `configured` rate and the throttles of the reassignments in progress.
    fn throttled_rate(&self, configured: i64) -> f64 {
        let view = self.view.read();
        view.move_throttles.values().map(|rate| *rate as f64).fold(configured as f64, f64::min)
    }

    /// Whether the leaders' throttle allows sending more to throttled followers.
    pub fn may_send_throttled(&self) -> bool {
        let rate = self.throttled_rate(self.configs().leader_replication_throttled_rate);
        self.leader_throttle.lock().has_token(rate, Instant::now())
    }

    /// Counts bytes sent to throttled followers.
    pub fn sent_throttled(&self, bytes: usize) {
        self.leader_throttle.lock().take(bytes as f64, Instant::now());
    }

    /// Whether the followers' throttle allows fetching more for throttled replicas.
    pub fn may_fetch_throttled(&self) -> bool {
        let rate = self.throttled_rate(self.configs().follower_replication_throttled_rate);
        self.follower_throttle.lock().has_token(rate, Instant::now())
    }

    /// Counts bytes fetched for throttled replicas.
    pub fn copied(&self, bytes: usize) {
        self.follower_throttle.lock().take(bytes as f64, Instant::now());
    }

    /// The leaders of the partitions that have a replica on this broker.
    pub fn leaders(&self) -> BTreeSet<BrokerId> {
        self.leaders.lock().keys().copied().filter(|leader| *leader != BrokerId::NONE).collect()
    }

    /// Whether a large failover is under way: this broker has many replicas, and some still have a leader
    /// that is no longer registered in `view`, which the controller is replacing.
    pub(crate) fn is_failing_over(&self, view: &ClusterView) -> bool {
        let leaders = self.leaders.lock();
        let is_lost = |leader: BrokerId| leader != BrokerId::NONE && !view.brokers.contains_key(&leader);
        let unelected = leaders.iter().filter(|(leader, _)| is_lost(**leader)).map(|(_, count)| count).sum();
        self.failover.lock().observe(unelected, leaders.values().sum(), Instant::now())
    }

    /// Waits for the end of a large failover. A background task calls this before a pass over all partitions,
    /// so as not to compete with the elections.
    pub(crate) async fn yield_to_failover(&self) {
        while self.is_failing_over(&self.view()) {
            tokio::time::sleep(FailoverProgress::POLL_INTERVAL).await;
        }
    }

    /// Applies partition states that this broker has written to the registry, without waiting for the
    /// metadata update that shows them.
    pub fn learn(&self, states: &[NewState]) {
        for new in states {
            let Some(partition) = self.get_by_id(new.topic_id, new.partition) else { continue };
            if partition.log().isolation().is_hung() {
                // On a hung disk, only fail the waiting produces. The role change would wait for the hung
                // append, and hold up the role changes in other directories.
                partition.replica.progress.fail_waiters(ErrorCode::NOT_LEADER_OR_FOLLOWER);
                continue;
            }

            // Apply the written state only if this replica still leads. The leadership may have ended
            // meanwhile, as it does with a new broker epoch.
            partition.change_role(|replication| {
                replication.leads().then(|| ReplicaRole {
                    leader: new.state.leader,
                    leader_epoch: new.state.leader_epoch,
                    isr: new.state.isr.iter().copied().collect(),
                    elr: new.state.elr.clone(),
                    successor: new.state.successor,
                    unclean_epoch: new.state.unclean_epoch,
                    replicas: replication.role().replicas.clone(),
                    replication_factor: replication.role().replication_factor,
                    // `new.version` was the write's condition, and the write has raised it by one.
                    version: new.version.saturating_add(1),
                })
            });
        }
    }

    /// Applies retention to `partitions`. The caller has already told each partition which records its share
    /// groups still need. Waits for the disk.
    pub fn expire(&self, partitions: Vec<Arc<Partition>>) {
        let horizon = Timestamp::new(clock::now().raw().saturating_add(CLOCK_SKEW_MS));

        let mut blocked = Vec::new();
        for partition in partitions.into_iter().filter(|partition| !partition.is_closed()) {
            partition.retention.expire();
            if let Some(time) = partition.log().retention().retention_blocked_by(horizon) {
                blocked.push((partition, time));
            }
        }
        self.log_starts.notify_one();

        if let Some((first, time)) = blocked.first() {
            tracing::warn!(
                topic = %first.topic(), partition = %first.id(), timestamp = time.raw(), partitions = blocked.len(),
                "a timestamp in the future blocks retention by time: delete those records or set retention.bytes, and bound \
                 message.timestamp.after.max.ms"
            );
        }
    }

    pub fn expire_producers(&self, dir: &OnlineDirectory) {
        self.all_in(dir)
            .iter()
            .for_each(|partition| partition.log().retention().expire_producers(expiry_time()));
    }
}

//! All partitions of this broker. `views` keeps them in line with the metadata, and `offline` reports those
//! without a log.

mod offline;
mod views;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use loggos_limits::TokenBucket;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, PartitionId, Timestamp, TopicId, TopicName};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};
use loggos_registry::NewState;
use loggos_registry::clock;
use loggos_registry::lease::Lease;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use super::Partition;
use super::changes::{Subscribers, Subscription};
use super::fencing::Fencing;
use super::replication::Role;
use super::retention::expiry_time;
use crate::config::BrokerConfig;
use crate::log::{Log, LogDir};
use crate::metadata::View;

/// A timestamp further ahead than this is a mistake of its producer.
const CLOCK_SKEW_MS: i64 = 60 * 60 * 1000;

type OfTopic = BTreeMap<PartitionId, Arc<Partition>>;

/// This broker's replicas, as in Kafka's `ReplicaManager`.
pub struct Table {
    me: BrokerId,
    dir: Arc<LogDir>,
    topics: RwLock<HashMap<TopicId, OfTopic, ahash::RandomState>>,
    names: RwLock<HashMap<TopicName, TopicId, ahash::RandomState>>,
    configs: RwLock<Arc<BrokerConfig>>,
    epoch: Mutex<BrokerEpoch>,
    fencing: Arc<Fencing>,
    /// The replication throttles (KIP-73). Only replicas that are not in sync count, so that a reassignment
    /// shrinks no ISR.
    leader_throttle: Mutex<TokenBucket>,
    follower_throttle: Mutex<TokenBucket>,
    /// The last view that was applied completely. Whoever adds or removes replicas holds this lock.
    applying: Mutex<Arc<View>>,
    view: RwLock<Arc<View>>,
    /// Notified when a leader's log start may have moved.
    pub(crate) log_starts: Notify,
    /// Topics with a log that could not be created yet.
    uncreated: Mutex<BTreeSet<TopicId>>,
    /// The logs of deleted replicas, until the journal has had room for their deletion.
    undeleted: Mutex<Vec<Arc<Log>>>,
    /// The assigned replicas whose logs could not be created or recovered.
    offline: watch::Sender<BTreeSet<(TopicId, PartitionId)>>,
    /// Stray replicas that could not be set aside yet.
    strays: Mutex<Vec<Arc<Log>>>,
    applied: watch::Sender<u64>,
    /// Whether the last view was applied only in part, so that the next can't be applied as a difference.
    is_interrupted: AtomicBool,
    is_retiring: AtomicBool,
    disk_health: watch::Sender<DiskHealth>,
    /// How many of the replicas here each broker leads.
    leaders: Mutex<BTreeMap<BrokerId, usize>>,
    subscribers: Subscribers,
}

impl Table {
    pub fn new(me: BrokerId, dir: Arc<LogDir>, configs: BrokerConfig, epoch: BrokerEpoch) -> Self {
        Self {
            me,
            dir,
            topics: RwLock::default(),
            names: RwLock::default(),
            configs: RwLock::new(Arc::new(configs)),
            epoch: Mutex::new(epoch),
            fencing: Arc::default(),
            leader_throttle: Mutex::new(TokenBucket::paced(0.0, Instant::now())),
            follower_throttle: Mutex::new(TokenBucket::paced(0.0, Instant::now())),
            applying: Mutex::new(Arc::new(View::default())),
            view: RwLock::default(),
            log_starts: Notify::new(),
            uncreated: Mutex::default(),
            undeleted: Mutex::default(),
            offline: watch::Sender::default(),
            strays: Mutex::default(),
            applied: watch::Sender::new(0),
            is_interrupted: AtomicBool::new(false),
            is_retiring: AtomicBool::new(false),
            disk_health: watch::Sender::default(),
            leaders: Mutex::default(),
            subscribers: Subscribers::default(),
        }
    }

    pub fn get(&self, topic: &TopicName, partition: PartitionId) -> Option<Arc<Partition>> {
        self.get_by_id(self.topic_id(topic)?, partition)
    }

    /// This broker's replica of a partition, by topic id.
    pub fn get_by_id(&self, topic: TopicId, partition: PartitionId) -> Option<Arc<Partition>> {
        self.topics.read().get(&topic)?.get(&partition).cloned()
    }

    pub(crate) fn topic_id(&self, topic: &TopicName) -> Option<TopicId> {
        self.names.read().get(topic).copied()
    }

    /// All partitions of which this broker has a replica.
    pub fn all(&self) -> Vec<Arc<Partition>> {
        self.topics.read().values().flat_map(BTreeMap::values).cloned().collect()
    }

    pub fn configs(&self) -> Arc<BrokerConfig> {
        Arc::clone(&self.configs.read())
    }

    /// The view that the configs are from. Never waits for the disk.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.read())
    }

    pub fn dir(&self) -> &LogDir {
        &self.dir
    }

    /// The version of the view that was applied last.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// All partitions, and afterwards those that change. [`Table::applied`] signals the changes.
    pub fn subscribe(&self) -> Subscription {
        self.subscribers.subscribe(|| {
            let topics = self.topics.read();
            let all = topics.iter().flat_map(|(topic, partitions)| {
                partitions.iter().map(|(id, partition)| ((*topic, *id), Arc::clone(partition)))
            });
            all.collect()
        })
    }

    /// Notifies the subscribers of a change that no view shows.
    pub fn notify_all(&self) {
        self.notify(&self.all());
    }

    /// Notifies the subscribers of a change to these partitions that no view shows.
    pub(crate) fn notify(&self, partitions: &[Arc<Partition>]) {
        self.subscribers.publish(partitions);
        self.applied.send_modify(|_| ());
    }

    /// Begins a shutdown, during which this broker follows only where it is in the ISR.
    pub(crate) fn retire(&self) {
        self.is_retiring.store(true, Ordering::Release);
    }

    /// Whether this broker is to replicate a partition that another leads. One that stops or has a sick disk
    /// doesn't catch up, and so joins no ISR; but a hung disk may be better than too few replicas.
    pub fn follows(&self, partition: &Partition) -> bool {
        let disk = self.disk_health.borrow().state;
        let is_fit = !disk.is_sick() || (disk == DiskState::Hung && !partition.replica.has_enough_in_sync());
        (is_fit && !self.is_retiring.load(Ordering::Acquire)) || partition.replica.is_in_sync()
    }

    pub const fn me(&self) -> BrokerId {
        self.me
    }

    pub fn disk_health(&self) -> watch::Receiver<DiskHealth> {
        self.disk_health.subscribe()
    }

    /// Sets the disk's health and returns the previous one. Never waits for the disk.
    pub fn set_disk_health(&self, health: DiskHealth) -> DiskHealth {
        let before = self.disk_health.borrow().clone();
        let state = health.state;
        if before != health {
            self.disk_health.send_replace(health);
        }

        if before.state != state && (before.state.is_sick() || state.is_sick()) {
            self.notify_all();
        }
        before
    }

    /// Begins a new broker epoch, in which the leaderships of the previous one are void.
    pub fn set_epoch(&self, epoch: BrokerEpoch) {
        *self.epoch.lock() = epoch;

        // The next view re-evaluates every role.
        let mut last = self.applying.lock();
        let version = last.version;
        *last = Arc::new(View { version, ..View::default() });
    }

    pub fn epoch(&self) -> BrokerEpoch {
        *self.epoch.lock()
    }

    /// The lease under which this broker acts as a leader.
    pub fn lease(&self) -> &Arc<Lease> {
        self.fencing.lease()
    }

    /// The evidence that this broker still leads, the lease among it.
    pub fn fencing(&self) -> &Fencing {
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

    /// The brokers that lead a partition of which this one has a replica.
    pub fn leaders(&self) -> BTreeSet<BrokerId> {
        self.leaders.lock().keys().copied().filter(|leader| *leader != BrokerId::NONE).collect()
    }

    /// Applies states that this broker has written to the registry, before a view shows them.
    pub fn learn(&self, states: &[NewState]) {
        for new in states {
            let Some(partition) = self.get_by_id(new.topic_id, new.partition) else { continue };
            // They are void once the leadership has ended, as it does with a broker epoch.
            partition.change_role(|replication| {
                replication.leads().then(|| Role {
                    leader: new.state.leader,
                    leader_epoch: new.state.leader_epoch,
                    isr: new.state.isr.iter().copied().collect(),
                    elr: new.state.elr.clone(),
                    replicas: replication.role().replicas.clone(),
                    replication_factor: replication.role().replication_factor,
                    // `new.version` was the write's condition, and the write has raised it by one.
                    version: new.version.saturating_add(1),
                })
            });
        }
    }

    /// Applies retention to partitions whose holds are known. Waits for the disk.
    pub fn expire(&self, partitions: Vec<Arc<Partition>>) {
        let horizon = Timestamp::new(clock::now().raw().saturating_add(CLOCK_SKEW_MS));
        self.dir.expire_strays(expiry_time());

        let mut blocked = Vec::new();
        for partition in partitions.into_iter().filter(|partition| !partition.is_closed()) {
            partition.log().segments().learn_times();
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

    pub fn expire_producers(&self) {
        self.all().iter().for_each(|partition| partition.log().retention().expire_producers(expiry_time()));
    }
}

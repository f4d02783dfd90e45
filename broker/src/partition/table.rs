//! All partitions of this broker, kept in line with the metadata: it adds the replicas that are assigned
//! here, applies roles and configs, and deletes the replicas that no longer are.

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
use tokio::sync::watch;

use super::Partition;
use super::changes::{ChangedTopic, Subscribers, Subscription, changed_topics};
use super::creation::open_or_create;
use super::fencing::Fencing;
use super::replication::Role;
use crate::config::{BrokerConfig, TopicConfig};
use crate::log::{Log, LogDir, LogError};
use crate::metadata::{PartitionView, View};

/// A timestamp further ahead than this is a mistake of its producer.
const CLOCK_SKEW_MS: i64 = 60 * 60 * 1000;

type OfTopic = BTreeMap<PartitionId, Arc<Partition>>;

/// This broker's replicas, as in Kafka's `ReplicaManager`.
pub struct Table {
    me: BrokerId,
    dir: Arc<LogDir>,
    topics: RwLock<HashMap<TopicId, OfTopic>>,
    names: RwLock<HashMap<TopicName, TopicId>>,
    configs: RwLock<Arc<BrokerConfig>>,
    epoch: Mutex<BrokerEpoch>,
    fencing: Arc<Fencing>,
    /// The replication throttles (KIP-73). Only replicas that are not in sync count, so that a reassignment
    /// shrinks no ISR.
    given: Mutex<TokenBucket>,
    copied: Mutex<TokenBucket>,
    applying: Mutex<Arc<View>>,
    /// Topics with a log that could not be created yet.
    uncreated: Mutex<BTreeSet<TopicId>>,
    /// Stray replicas that could not be set aside yet.
    strays: Mutex<Vec<Arc<Log>>>,
    applied: watch::Sender<u64>,
    /// Whether the last view was applied only in part, so that the next can't be applied as a difference.
    is_interrupted: AtomicBool,
    is_retiring: AtomicBool,
    disk_health: watch::Sender<DiskHealth>,
    leaders: Mutex<BTreeSet<BrokerId>>,
    subscribers: Subscribers,
}

impl Table {
    pub fn new(me: BrokerId, dir: Arc<LogDir>, configs: BrokerConfig, epoch: BrokerEpoch) -> Self {
        Self {
            me,
            dir,
            topics: RwLock::new(HashMap::new()),
            names: RwLock::new(HashMap::new()),
            configs: RwLock::new(Arc::new(configs)),
            epoch: Mutex::new(epoch),
            fencing: Arc::default(),
            given: Mutex::new(TokenBucket::paced(0.0, Instant::now())),
            copied: Mutex::new(TokenBucket::paced(0.0, Instant::now())),
            applying: Mutex::new(Arc::new(View::default())),
            uncreated: Mutex::default(),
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

    /// The same by topic id.
    pub fn get_by_id(&self, topic: TopicId, partition: PartitionId) -> Option<Arc<Partition>> {
        self.topics.read().get(&topic)?.get(&partition).cloned()
    }

    pub(crate) fn topic_id(&self, topic: &TopicName) -> Option<TopicId> {
        self.names.read().get(topic).copied()
    }

    /// Those of these partitions that another broker leads, with this one in the ISR.
    pub(crate) fn in_sync_followers(
        &self,
        topic: TopicId,
        ids: impl Iterator<Item = PartitionId>,
    ) -> Vec<Arc<Partition>> {
        let topics = self.topics.read();
        let Some(partitions) = topics.get(&topic) else { return Vec::new() };
        ids.filter_map(|id| partitions.get(&id))
            .filter(|found| !found.leads() && found.is_in_sync())
            .cloned()
            .collect()
    }

    /// All partitions of which this broker has a replica.
    pub fn all(&self) -> Vec<Arc<Partition>> {
        self.topics.read().values().flat_map(BTreeMap::values).cloned().collect()
    }

    pub fn configs(&self) -> Arc<BrokerConfig> {
        Arc::clone(&self.configs.read())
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

    /// The same for some partitions.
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
        let is_fit = !disk.is_sick() || (disk == DiskState::Hung && !partition.has_enough_in_sync());
        (is_fit && !self.is_retiring.load(Ordering::Acquire)) || partition.is_in_sync()
    }

    pub const fn me(&self) -> BrokerId {
        self.me
    }

    pub fn disk_health(&self) -> watch::Receiver<DiskHealth> {
        self.disk_health.subscribe()
    }

    /// Sets the disk's health and returns the previous one. Never waits for the disk.
    pub fn set_disk_health(&self, health: DiskHealth) -> DiskHealth {
        let (before, state) = (self.disk_health.borrow().clone(), health.state);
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

    /// Whether `leader.replication.throttled.rate` allows sending more to throttled followers.
    pub fn may_send_throttled(&self) -> bool {
        self.given.lock().has_token(self.configs().leader_replication_throttled_rate as f64, Instant::now())
    }

    /// Counts bytes sent to throttled followers.
    pub fn sent_throttled(&self, bytes: usize) {
        self.given.lock().take(bytes as f64, Instant::now());
    }

    /// Whether `follower.replication.throttled.rate` allows fetching more for throttled replicas.
    pub fn may_fetch_throttled(&self) -> bool {
        self.copied
            .lock()
            .has_token(self.configs().follower_replication_throttled_rate as f64, Instant::now())
    }

    /// Counts bytes fetched for throttled replicas.
    pub fn copied(&self, bytes: usize) {
        self.copied.lock().take(bytes as f64, Instant::now());
    }

    /// The brokers that lead a partition of which this one has a replica.
    pub fn leaders(&self) -> BTreeSet<BrokerId> {
        self.leaders.lock().clone()
    }

    /// Applies `view` to this broker's partitions. A replica whose directory can't be created blocks no
    /// other, and is left to [`Table::retry`]. Waits for the disk.
    ///
    /// # Errors
    ///
    /// An error that takes the log directory offline, or a full disk; the caller retries.
    pub fn apply(&self, view: &Arc<View>) -> Result<(), LogError> {
        let mut last = self.applying.lock();
        if view.version < last.version {
            // A newer view was applied already.
            return Ok(());
        }
        let began = Instant::now();
        let was_interrupted = self.is_interrupted.swap(true, Ordering::AcqRel);
        let is_whole = self.take_configs(view) || was_interrupted || !is_continuous(&last, view);
        let changed = if is_whole {
            view.topics.values().map(ChangedTopic::whole).collect()
        } else {
            changed_topics(&last, view)
        };
        // Deletions go first, because a new topic of the same name uses the same directories.
        if is_whole || self.loses_replicas(&last, view) {
            self.drop_unassigned(&last, view)?;
        }
        self.dir.set_aside(&mut self.strays.lock())?;
        self.create_missing(&changed)?;
        let (mut taken, mut given) = (0, 0);
        for topic in &changed {
            let led = self.update(topic);
            (taken, given) = (taken + led.0, given + led.1);
        }
        self.note_leaders(view);
        *last = Arc::clone(view);
        self.is_interrupted.store(false, Ordering::Release);
        drop(last);
        if taken + given > 0 {
            let elapsed_ms = began.elapsed().as_millis() as u64;
            tracing::info!(taken, given, elapsed_ms, "partition leadership changed");
        }
        self.applied.send_replace(view.version);
        Ok(())
    }

    /// Retries the logs that could not be created. Waits for the disk.
    pub fn retry(&self) {
        let last = self.applying.lock();
        let uncreated = std::mem::take(&mut *self.uncreated.lock());
        let topics: Vec<_> =
            uncreated.iter().filter_map(|id| last.topic_by_id(*id)).map(ChangedTopic::whole).collect();
        if topics.is_empty() {
            return;
        }
        let freed = self.dir.set_aside(&mut self.strays.lock());
        if let Err(error) = freed.and_then(|()| self.create_missing(&topics)) {
            tracing::warn!(%error, "can't create partition logs; retrying");
            self.uncreated.lock().extend(uncreated);
        }
        for topic in &topics {
            self.update(topic);
        }
        drop(last);
        self.applied.send_modify(|_| ());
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
                    version: new.version.saturating_add(1),
                })
            });
        }
    }

    fn note_leaders(&self, view: &View) {
        let mut leaders = BTreeSet::from([BrokerId::NONE]);
        for partition in view.topics.values().flat_map(|topic| topic.partitions.values()) {
            if !leaders.contains(&partition.leader) && self.is_mine(partition) {
                leaders.insert(partition.leader);
            }
        }
        leaders.remove(&BrokerId::NONE);
        *self.leaders.lock() = leaders;
    }

    fn take_configs(&self, view: &View) -> bool {
        let (broker, cluster_default) = (view.dynamic_configs(Some(self.me)), view.dynamic_configs(None));
        let mut configs = self.configs.write();
        if configs.sources().broker == broker && configs.sources().cluster_default == cluster_default {
            return false;
        }
        *configs = Arc::new(view.broker_config(self.me, &configs.sources().startup));
        true
    }

    fn is_mine(&self, partition: &PartitionView) -> bool {
        partition.replicas.contains(&self.me)
    }

    fn is_assigned(&self, view: &View, topic: TopicId, partition: PartitionId) -> bool {
        let found = view.topic_by_id(topic).and_then(|topic| topic.partitions.get(&partition));
        found.is_some_and(|found| self.is_mine(found))
    }

    fn loses_replicas(&self, last: &View, view: &View) -> bool {
        changed_topics(view, last).iter().any(|ChangedTopic { topic, partitions }| {
            partitions
                .iter()
                .any(|(id, before)| self.is_mine(before) && !self.is_assigned(view, topic.id, **id))
        })
    }

    /// Opens or creates the missing logs of `topics`, and notes the topics for which that failed.
    fn create_missing(&self, topics: &[ChangedTopic<'_>]) -> Result<(), LogError> {
        let mut missing = Vec::new();
        for ChangedTopic { topic, partitions } in topics {
            for &(id, partition) in partitions {
                if self.is_mine(partition) && self.get_by_id(topic.id, *id).is_none() {
                    missing.push((topic.id, topic.name.clone(), *id));
                }
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let (logs, failed) = open_or_create(&self.dir, missing)?;
        self.uncreated.lock().extend(failed);
        let configs = self.configs();
        let of_topics: HashMap<TopicId, Arc<TopicConfig>> = topics
            .iter()
            .map(|ChangedTopic { topic, .. }| {
                (topic.id, Arc::new(TopicConfig::new(&topic.configs, &configs)))
            })
            .collect();
        for log in logs {
            let config = Arc::clone(&of_topics[&log.id().topic_id]);
            let partition = Partition::new(self.me, log, config, Arc::clone(&self.fencing));
            self.names.write().insert(partition.topic().clone(), partition.topic_id());
            self.topics.write().entry(partition.topic_id()).or_default().insert(partition.id(), partition);
        }
        Ok(())
    }

    /// Applies a topic's configs and roles; returns how many leaderships this broker has gained and lost.
    fn update(&self, ChangedTopic { topic, partitions }: &ChangedTopic<'_>) -> (usize, usize) {
        let config = Arc::new(TopicConfig::new(&topic.configs, &self.configs()));
        let epoch = *self.epoch.lock();
        let (mut taken, mut given, mut changed) = (0, 0, Vec::new());
        for &(id, view) in partitions {
            let Some(partition) = self.get_by_id(topic.id, *id) else { continue };
            if *partition.config() != *config {
                partition.set_config(Arc::clone(&config));
            }
            // A leader that was elected in an earlier broker epoch waits for a new leader epoch
            // (docs/decisions/0005).
            let stale = view.leader == self.me && view.is_older_than(epoch);
            let led = partition.leads();
            partition.set_role(Role {
                leader: if stale { BrokerId::NONE } else { view.leader },
                leader_epoch: view.leader_epoch,
                isr: view.isr.iter().copied().collect(),
                elr: view.elr.clone(),
                replicas: view.replicas.clone(),
                version: view.state_version.unwrap_or(-1),
            });
            taken += usize::from(!led && partition.leads());
            given += usize::from(led && !partition.leads());
            changed.push(partition);
        }
        self.subscribers.publish(&changed);
        (taken, given)
    }

    /// Removes the replicas that are no longer this broker's. Records are deleted only where this broker has
    /// seen the replica go, between two views of one connection; the others are set aside.
    fn drop_unassigned(&self, last: &View, view: &View) -> Result<(), LogError> {
        let is_watched = is_continuous(last, view) && view.read_whole_at == last.read_whole_at;
        let assigns = |view: &View, log: &Log| self.is_assigned(view, log.id().topic_id, log.id().partition);
        let (mut strays, mut deleted) = (self.strays.lock(), Ok(()));
        for log in self.dir.logs().into_iter().filter(|log| !log.is_closed() && !assigns(view, log)) {
            let (topic, topic_id, partition) = (&log.id().topic, log.id().topic_id, log.id().partition);
            if let Some(partition) = self.take(topic_id, partition) {
                partition.close();
                self.subscribers.publish(&[partition]);
            }
            if (is_watched && assigns(last, &log)) || log.size() == 0 {
                tracing::info!(%topic, %topic_id, %partition, "a replica is deleted");
                // On a failed disk each of them is only closed, and the next attempt gives the others their
                // roles.
                deleted = deleted.and(self.dir.delete(&log));
            } else {
                strays.push(log);
            }
        }
        deleted
    }

    fn take(&self, topic: TopicId, partition: PartitionId) -> Option<Arc<Partition>> {
        let mut topics = self.topics.write();
        let partitions = topics.get_mut(&topic)?;
        let taken = partitions.remove(&partition);
        if partitions.is_empty() {
            topics.remove(&topic);
            self.names.write().retain(|_, id| *id != topic);
        }
        taken
    }

    /// Applies retention to all partitions. Waits for the disk.
    pub fn expire(&self) {
        let horizon = Timestamp::new(clock::now().raw().saturating_add(CLOCK_SKEW_MS));
        self.dir.expire_strays();
        let mut blocked = Vec::new();
        for partition in self.all() {
            partition.log().learn_times();
            partition.expire(clock::now());
            blocked.extend(partition.log().retention_blocked_by(horizon).map(|time| (partition, time)));
        }
        if let Some((first, time)) = blocked.first() {
            tracing::warn!(
                topic = %first.topic(), partition = %first.id(), timestamp = time.raw(), partitions = blocked.len(),
                "a timestamp in the future blocks retention by time: delete those records or set retention.bytes, and bound \
                 message.timestamp.after.max.ms"
            );
        }
    }
}

/// Whether two views are of one session.
fn is_continuous(last: &View, view: &View) -> bool {
    view.session.is_some() && view.session == last.session
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use loggos_storage::disk::{Disk, FsDisk};

    use super::*;
    use crate::log::LogDirOptions;
    use crate::metadata::TopicView;

    const ME: BrokerId = BrokerId::new(1);

    fn table(dir: &Path) -> Table {
        let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
        let disk: Arc<dyn Disk> = Arc::new(FsDisk);
        let dir = LogDir::open(disk, dir, options, clock::now).expect("opens");
        Table::new(ME, Arc::new(dir), BrokerConfig::default(), BrokerEpoch::new(1))
    }

    fn view(version: u64, topics: &[(&str, u8)]) -> Arc<View> {
        let mut view = View { version, session: Some(1), ..View::default() };
        for (name, id) in topics {
            let (name, id) = (TopicName::new(*name), TopicId::from_bytes([*id; 16]));
            let partition = PartitionView { replicas: vec![ME], leader: ME, ..PartitionView::default() };
            let topic = TopicView {
                name: name.clone(),
                id,
                configs: BTreeMap::new(),
                partitions: [(PartitionId::new(0), partition)].into(),
                version: 0,
            };
            view.names.insert(id, name.clone());
            view.topics.insert(name, Arc::new(topic));
        }
        Arc::new(view)
    }

    fn has(table: &Table, topic: &str) -> bool {
        table.get(&TopicName::new(topic), PartitionId::new(0)).is_some()
    }

    #[test]
    fn subscribers_get_all_partitions_once_and_then_only_those_that_change() {
        let dir = tempfile::tempdir().expect("a directory");
        let table = table(dir.path());
        table.apply(&view(1, &[("a", 1), ("b", 2)])).expect("applied");
        let subscription = table.subscribe();
        let changed_by = |view: Arc<View>| -> Vec<String> {
            table.apply(&view).expect("applied");
            subscription.take().values().map(|partition| partition.topic().to_string()).collect()
        };
        assert_eq!(changed_by(view(2, &[("a", 1), ("b", 2)])), ["a", "b"]);
        assert_eq!(changed_by(view(3, &[("a", 1), ("c", 3)])), ["b", "c"]);
        let mut elected = View::clone(&view(4, &[("a", 1), ("c", 3)]));
        let topic = Arc::make_mut(elected.topics.values_mut().next().expect("a topic"));
        topic.partitions.values_mut().for_each(|partition| partition.leader = BrokerId::new(2));
        assert_eq!(changed_by(Arc::new(elected.clone())), ["a"]);
        assert_eq!(table.leaders(), [ME, BrokerId::new(2)].into());
        table.set_epoch(BrokerEpoch::new(2));
        assert_eq!(changed_by(Arc::new(elected)), ["a", "c"], "a new broker epoch rechecks every role");
    }

    #[test]
    fn a_directory_that_can_not_be_created_blocks_no_other_topic_and_is_retried() {
        let dir = tempfile::tempdir().expect("a directory");
        let table = table(dir.path());
        // No file system allows such a name.
        let endless = "n".repeat(300);
        table.apply(&view(1, &[("a", 1), (&endless, 2), ("z", 3)])).expect("the others are there");
        assert!(has(&table, "a") && has(&table, "z") && !has(&table, &endless));
        table.apply(&view(2, &[("b", 4), (&endless, 2)])).expect("the next view, too");
        assert!(has(&table, "b") && !has(&table, "a") && !has(&table, "z"));
        assert!(!dir.path().join("a-0").exists());
        table.retry();
        assert_eq!(table.uncreated.lock().len(), 1);
        table.apply(&view(3, &[("b", 4)])).expect("given up");
        table.retry();
        assert!(has(&table, "b"));
    }

    #[test]
    fn a_replica_that_vanishes_during_a_reconnect_is_set_aside() {
        let dir = tempfile::tempdir().expect("a directory");
        let table = table(dir.path());
        table.apply(&view(1, &[("a", 1)])).expect("made");
        let mut builder = loggos_protocol::batch::BatchBuilder::new(Default::default());
        builder.push(&loggos_protocol::batch::RecordView {
            key: None,
            value: None,
            headers: &[],
            timestamp: clock::now(),
        });
        table.all()[0]
            .log()
            .append_as_leader(builder.build(), loggos_protocol::ids::LeaderEpoch::new(0), clock::now())
            .expect("appended");
        table.apply(&Arc::new(View { read_whole_at: 2, ..View::clone(&view(2, &[])) })).expect("applied");
        assert!(!has(&table, "a") && dir.path().join("stray").exists());
    }

    #[test]
    fn the_longest_name_is_made_deleted_and_made_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let longest = "n".repeat(249);
        for round in 0..2 {
            let table = table(dir.path());
            for id in 1..4u8 {
                let id = round * 10 + id;
                table.apply(&view(u64::from(id) * 2, &[(&longest, id)])).expect("made");
                assert!(has(&table, &longest));
                table.apply(&view(u64::from(id) * 2 + 1, &[])).expect("deleted");
                let left = std::fs::read_dir(dir.path()).expect("a directory").flatten();
                assert_eq!(
                    left.filter(|entry| entry.file_name().to_string_lossy().contains("nnn")).count(),
                    0
                );
            }
        }
    }
}

//! This broker's view of the cluster, read from the registry and kept current by watches. Brokers don't push
//! metadata to each other.
//!
//! A view is immutable; a change makes a new one that shares the unchanged parts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use imbl::ordmap::DiffItem;
use loggos_boxed::boxed;
use loggos_protocol::ids::{
    BrokerEpoch, BrokerId, GroupId, LeaderEpoch, PartitionId, TopicId, TopicName, Zxid,
};
use loggos_protocol::registry::endpoints::Endpoints;
use loggos_protocol::registry::path::{self, Subject};
use loggos_protocol::registry::record::Elr;
use loggos_registry::{Registry, RegistryError, StoredState, StoredTopic, TreeWatch};
use tokio::sync::{mpsc, watch};

use loggos_config::{BrokerConfig, ConfigSources, Configs, GroupConfig};

const MIN_IN_SYNC: &str = loggos_config::keys::topic::min_insync_replicas.name;
/// The capacity of the queue of changes; a watcher waits when it is full.
const CHANGES_MAX: usize = 8192;
/// This many changes at once are likely to be followed by more, as when a broker joins or leaves.
const BURST_CHANGES: usize = 100;
/// Some readers of a view visit all partitions, so a burst is collected for one millisecond per this many.
const BURST_PARTITIONS_PER_MS: usize = 5000;
/// Topics that are read at the same time.
const TOPIC_READS: usize = 4;
/// Groups whose configs are read at the same time.
const GROUP_READS: usize = 64;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A live broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerView {
    pub host: String,
    pub port: u16,
    /// Where other brokers connect, as `host:port`.
    pub replication: String,
    pub endpoints: Endpoints,
    pub rack: Option<String>,
    pub features: BTreeSet<String>,
    pub epoch: BrokerEpoch,
    /// How many times its id has been registered.
    pub incarnation_count: i32,
    /// The incarnations whose data its directory has completely.
    pub incarnations: Vec<String>,
}

/// A topic's partitions. A clone shares its structure, so a new view costs only its changes.
pub type Partitions = imbl::OrdMap<PartitionId, PartitionView>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicView {
    pub name: TopicName,
    pub id: TopicId,
    pub configs: Configs,
    pub partitions: Partitions,
    /// The version of its node.
    pub version: i32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    /// Its replicas, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// The replicas that a reassignment in progress adds.
    pub adding: Vec<BrokerId>,
    /// The replicas that it removes when it completes.
    pub removing: Vec<BrokerId>,
    /// The leader, or `NONE`.
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    pub isr: Vec<BrokerId>,
    pub elr: Elr,
    /// Brokers that had all records in the named incarnation, whose data directory is missing.
    pub awaited: BTreeMap<BrokerId, String>,
    /// The version of its state's node; `None` before it has one.
    pub state_version: Option<i32>,
    /// The transaction that wrote its state.
    pub state_written: Zxid,
    /// The controller that elected its leader.
    pub controller_epoch: i32,
}

#[derive(Clone, Debug, Default)]
pub struct View {
    /// Increases with each view.
    pub version: u64,
    /// The session in which all of it was read, if there is one.
    pub session: Option<i64>,
    /// The version of the view that was last read in full, as after a reconnect. The registry may have been
    /// rolled back before it.
    pub read_whole_at: u64,
    pub cluster_id: String,
    pub controller: Option<BrokerId>,
    /// The live brokers.
    pub brokers: BTreeMap<BrokerId, BrokerView>,
    pub topics: BTreeMap<TopicName, Arc<TopicView>>,
    pub names: BTreeMap<TopicId, TopicName>,
    /// Dynamic broker configs; the cluster default is under `None`.
    pub broker_configs: BTreeMap<Option<BrokerId>, Configs>,
    /// The overrides of the groups that have any.
    pub group_configs: imbl::OrdMap<GroupId, Configs>,
    /// The `min.insync.replicas` that this broker was started with.
    pub static_min_in_sync: Option<usize>,
    /// Topics that are marked for deletion.
    pub deletions: BTreeSet<TopicName>,
}

impl Default for PartitionView {
    /// A partition that no controller has seen.
    fn default() -> Self {
        Self {
            replicas: Vec::new(),
            adding: Vec::new(),
            removing: Vec::new(),
            leader: BrokerId::NONE,
            leader_epoch: LeaderEpoch::NONE,
            isr: Vec::new(),
            elr: Elr::NONE,
            awaited: BTreeMap::new(),
            state_version: None,
            state_written: Zxid::new(0),
            controller_epoch: 0,
        }
    }
}

impl PartitionView {
    pub fn set_state(&mut self, stored: StoredState) {
        self.leader = stored.state.leader;
        self.leader_epoch = stored.state.leader_epoch;
        self.isr = stored.state.isr;
        self.elr = stored.state.elr;
        self.awaited = stored.state.awaited;
        self.controller_epoch = stored.state.controller_epoch;
        self.state_version = Some(stored.version);
        self.state_written = stored.written;
    }

    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// The replicas after the reassignment.
    pub fn target(&self) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|replica| !self.removing.contains(replica)).collect()
    }

    /// Whether a broker registered with `epoch` after this state was written. It may have lost records that
    /// it served in this leader epoch, and must not lead in it (docs/decisions/0005).
    pub fn is_older_than(&self, epoch: BrokerEpoch) -> bool {
        self.state_written.raw() < epoch.raw()
    }
}

impl TopicView {
    /// The partitions that `other` lacks, or has differently.
    pub fn partitions_unlike<'a>(&'a self, other: &Self) -> Vec<(&'a PartitionId, &'a PartitionView)> {
        let unlike = other.partitions.diff(&self.partitions).filter_map(|difference| match difference {
            DiffItem::Add(id, partition) | DiffItem::Update { new: (id, partition), .. } => {
                Some((id, partition))
            }
            DiffItem::Remove(..) => None,
        });
        unlike.collect()
    }
}

impl View {
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<TopicView>> {
        self.names.get(&id).and_then(|name| self.topics.get(name))
    }

    /// A broker's dynamic configs, or with `None` the cluster default.
    pub fn dynamic_configs(&self, broker: Option<BrokerId>) -> Configs {
        self.broker_configs.get(&broker).cloned().unwrap_or_default()
    }

    /// The configs of a broker that was started with `startup`.
    pub fn broker_config(&self, broker: BrokerId, startup: &Configs) -> BrokerConfig {
        let (broker, cluster_default) = (self.dynamic_configs(Some(broker)), self.dynamic_configs(None));
        BrokerConfig::new(ConfigSources { startup: startup.clone(), broker, cluster_default })
    }

    /// A group's effective configs; without overrides they are shared with `broker`.
    pub fn group_config(&self, group: &GroupId, broker: &BrokerConfig) -> Arc<GroupConfig> {
        match self.group_configs.get(group) {
            Some(overrides) => Arc::new(GroupConfig::new(overrides, broker)),
            None => Arc::clone(&broker.group_defaults),
        }
    }

    /// A topic's `min.insync.replicas`, unless its leader is configured unlike the other brokers.
    pub fn min_in_sync(&self, topic: &TopicView) -> usize {
        let dynamic = [Some(&topic.configs), self.broker_configs.get(&None)];
        let dynamic = dynamic.into_iter().flatten().find_map(min_in_sync_of);
        dynamic.or(self.static_min_in_sync).unwrap_or(1)
    }

    /// Whether a live broker is of a version without this feature.
    pub fn lacks(&self, broker: BrokerId, feature: &str) -> bool {
        self.brokers.get(&broker).is_some_and(|known| !known.features.contains(feature))
    }

    fn set_topic(&mut self, name: &TopicName, stored: Option<StoredTopic>) {
        if let Some(gone) = self.topics.remove(name) {
            self.names.remove(&gone.id);
        }
        if let Some(stored) = stored {
            self.names.insert(stored.id, name.clone());
            self.topics.insert(name.clone(), Arc::new(topic_view(name, stored)));
        }
    }

    /// Applies partition states that were read after this view.
    fn set_states(&mut self, read: Vec<((TopicName, PartitionId), Option<StoredState>)>) {
        for ((name, partition), stored) in read {
            let Some(stored) = stored else { continue };
            let Some(topic) = self.topics.get_mut(&name) else { continue };
            let known = Arc::make_mut(topic).partitions.get_mut(&partition);
            let Some(known) = known else { continue };
            if known.state_version.is_none_or(|version| version < stored.version) {
                known.set_state(stored);
            }
        }
    }
}

fn min_in_sync_of(configs: &Configs) -> Option<usize> {
    configs.get(MIN_IN_SYNC)?.trim().parse().ok()
}

fn topic_view(name: &TopicName, stored: StoredTopic) -> TopicView {
    let partitions = stored.partitions.into_iter().map(|(id, stored)| {
        let mut view = PartitionView {
            replicas: stored.replicas,
            adding: stored.adding,
            removing: stored.removing,
            ..PartitionView::default()
        };
        if let Some(state) = stored.state {
            view.set_state(state);
        }
        (id, view)
    });
    TopicView {
        name: name.clone(),
        id: stored.id,
        configs: stored.configs,
        partitions: partitions.collect(),
        version: stored.version,
    }
}

#[derive(Clone)]
pub struct Metadata {
    views: watch::Receiver<Arc<View>>,
}

impl From<watch::Receiver<Arc<View>>> for Metadata {
    /// Follows views that are published elsewhere, as in a simulation.
    fn from(views: watch::Receiver<Arc<View>>) -> Self {
        Self { views }
    }
}

impl Metadata {
    /// Reads everything, and keeps it current until the last handle is dropped.
    #[boxed]
    pub async fn start(
        registry: Registry,
        cluster_id: String,
        start: &Configs,
    ) -> Result<Self, RegistryError> {
        let (changes, watches) = watch_all(&registry).await?;
        let given = View { cluster_id, static_min_in_sync: min_in_sync_of(start), ..View::default() };
        let view = read_all(&registry, &given).await?;
        let (publish, views) = watch::channel(Arc::new(view));
        let watcher = Watcher { registry, publish };
        tokio::spawn(watcher.run(changes, watches));
        Ok(Self { views })
    }

    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.views.borrow())
    }

    pub fn changes(&self) -> watch::Receiver<Arc<View>> {
        self.views.clone()
    }

    /// Waits for a view that meets `condition`; `None` on timeout.
    pub async fn wait_for(&self, deadline: Duration, condition: impl Fn(&View) -> bool) -> Option<Arc<View>> {
        let mut views = self.views.clone();
        let found = tokio::time::timeout(deadline, views.wait_for(|view| condition(view))).await;
        found.ok()?.ok().map(|view| Arc::clone(&view))
    }
}

/// Tasks that end with the session that they watch.
type Watches = tokio::task::JoinSet<()>;

/// Watches everything that a view holds; each change comes as a path.
async fn watch_all(registry: &Registry) -> Result<(mpsc::Receiver<String>, Watches), RegistryError> {
    let (sender, changes) = mpsc::channel(CHANGES_MAX);
    let mut tasks = Watches::new();
    for root in ["/brokers", "/config", "/controller", "/admin"] {
        let watch = registry.session().watch_tree(root).await?;
        // The events of one write are to make one view. The bounded channel makes the task yield.
        tasks.spawn(tokio::task::coop::unconstrained(forward(watch, sender.clone())));
    }
    Ok((changes, tasks))
}

async fn forward(mut watch: TreeWatch, sender: mpsc::Sender<String>) {
    while let Some(path) = watch.changed().await {
        if sender.send(path).await.is_err() {
            return;
        }
    }
}

/// The view after `before`, of which it keeps only what is not in the registry.
async fn read_all(registry: &Registry, before: &View) -> Result<View, RegistryError> {
    let session = Some(registry.session().id());
    let mut view = View {
        version: before.version + 1,
        session,
        read_whole_at: before.version + 1,
        cluster_id: before.cluster_id.clone(),
        static_min_in_sync: before.static_min_in_sync,
        ..View::default()
    };
    read(registry, &mut view, BTreeSet::from([Subject::Brokers, Subject::Topics])).await?;
    read(
        registry,
        &mut view,
        BTreeSet::from([Subject::BrokerConfigs, Subject::Controller, Subject::Deletions]),
    )
    .await?;
    let groups = registry.session().children(path::GROUP_CONFIGS).await?;
    read_group_configs(registry, &mut view, groups.iter().filter_map(|name| path::group_of(name)).collect())
        .await?;
    Ok(view)
}

async fn read_group_configs(
    registry: &Registry,
    view: &mut View,
    groups: BTreeSet<GroupId>,
) -> Result<(), RegistryError> {
    let reads = groups.into_iter().map(|group| async move {
        match registry.configs_at(&path::group_config(&group)).await {
            // One group's corrupt node must not stop the metadata of the cluster.
            Err(RegistryError::Malformed(error)) => {
                tracing::error!(%group, %error, "a group's configs in the registry are corrupt and ignored");
                Ok((group, Configs::new()))
            }
            read => read.map(|(configs, _)| (group, configs)),
        }
    });
    let mut reads = futures::stream::iter(reads).buffer_unordered(GROUP_READS);
    while let Some((group, configs)) = reads.try_next().await? {
        if configs.is_empty() {
            view.group_configs.remove(&group);
        } else {
            view.group_configs.insert(group, configs);
        }
    }
    Ok(())
}

/// Reads the changed subjects again.
async fn read(
    registry: &Registry,
    view: &mut View,
    subjects: BTreeSet<Subject>,
) -> Result<(), RegistryError> {
    let mut topics: BTreeSet<TopicName> = BTreeSet::new();
    let mut states: Vec<(TopicName, PartitionId)> = Vec::new();
    for subject in subjects {
        match subject {
            Subject::Brokers => {
                let brokers = registry.brokers().await?.into_iter().map(|(id, stored)| {
                    let record = stored.record;
                    let broker = BrokerView {
                        features: record.features().map(str::to_owned).collect(),
                        replication: record.replication_address(),
                        endpoints: record.listeners(),
                        host: record.host,
                        port: record.port,
                        rack: record.rack,
                        incarnations: record.lives,
                        epoch: stored.epoch,
                        incarnation_count: stored.lives,
                    };
                    (id, broker)
                });
                view.brokers = brokers.collect();
            }
            Subject::Topics => {
                let names: BTreeSet<TopicName> = registry.topic_names().await?.into_iter().collect();
                topics.extend(view.topics.keys().filter(|known| !names.contains(*known)).cloned());
                topics.extend(names.into_iter().filter(|name| !view.topics.contains_key(name)));
            }
            Subject::Topic(name) => {
                topics.insert(name);
            }
            Subject::State(name, partition) => states.push((name, partition)),
            Subject::BrokerConfigs => view.broker_configs = registry.broker_configs().await?,
            Subject::Controller => view.controller = registry.controller().await?,
            Subject::Deletions => view.deletions = registry.marked_deleted().await?.into_iter().collect(),
            Subject::Other => {}
        }
    }
    // A topic that is read anyway brings its states.
    states.retain(|(name, _)| !topics.contains(name));
    let read = registry.states(&states).await?;
    view.set_states(states.into_iter().zip(read).collect());
    let reads =
        topics.into_iter().map(|name| async { registry.topic(&name).await.map(|stored| (name, stored)) });
    let mut reads = futures::stream::iter(reads).buffer_unordered(TOPIC_READS);
    while let Some((name, stored)) = reads.try_next().await? {
        view.set_topic(&name, stored);
    }
    view.session.take_if(|session| *session != registry.session().id());
    Ok(())
}

/// Consecutive failures, of which only the first is a warning.
#[derive(Default)]
struct Failures {
    is_logged: bool,
}

impl Failures {
    fn log(&mut self, error: &RegistryError) {
        if std::mem::replace(&mut self.is_logged, true) {
            tracing::debug!(%error, "the registry still can't be read");
        } else {
            tracing::warn!(%error, "can't read metadata from the registry; retrying");
        }
    }
}

struct Watcher {
    registry: Registry,
    publish: watch::Sender<Arc<View>>,
}

impl Watcher {
    async fn run(self, mut changes: mpsc::Receiver<String>, mut watches: Watches) {
        let mut generation = self.registry.generation();
        generation.mark_unchanged();
        loop {
            let (mut subjects, mut groups) = (BTreeSet::new(), BTreeSet::new());
            let mut note = |path: String| match path::group_of_config(&path) {
                Some(group) => groups.insert(group),
                None => subjects.insert(path::subject(&path)),
            };
            tokio::select! {
                change = changes.recv() => {
                    match change {
                        Some(path) => note(path),
                        // All watches have ended, with their connection or their session.
                        None => {
                            generation.mark_unchanged();
                            watches.abort_all();
                            (changes, watches) = self.reload().await;
                            continue;
                        }
                    };
                }
                changed = generation.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    watches.abort_all();
                    (changes, watches) = self.reload().await;
                    continue;
                }
                () = self.publish.closed() => return,
            }
            while let Ok(path) = changes.try_recv() {
                note(path);
            }
            subjects.remove(&Subject::Other);
            let is_burst = subjects.len() >= BURST_CHANGES;
            if !subjects.is_empty() || !groups.is_empty() {
                self.refresh(subjects, groups).await;
            }
            if is_burst {
                self.let_changes_collect().await;
            }
        }
    }

    async fn let_changes_collect(&self) {
        let partitions: usize =
            self.publish.borrow().topics.values().map(|topic| topic.partitions.len()).sum();
        if partitions >= BURST_PARTITIONS_PER_MS {
            tokio::time::sleep(Duration::from_millis((partitions / BURST_PARTITIONS_PER_MS) as u64)).await;
        }
    }

    /// Reads what changed until it succeeds, and publishes it.
    async fn refresh(&self, subjects: BTreeSet<Subject>, groups: BTreeSet<GroupId>) {
        let began = Instant::now();
        let mut failures = Failures::default();
        loop {
            let mut view = View::clone(&self.publish.borrow());
            let known: Vec<BrokerId> = view.brokers.keys().copied().collect();
            let reading = async {
                read_group_configs(&self.registry, &mut view, groups.clone()).await?;
                read(&self.registry, &mut view, subjects.clone()).await
            };
            match reading.await {
                Ok(()) => {
                    view.version += 1;
                    let (changes, elapsed_ms) = (subjects.len(), began.elapsed().as_millis() as u64);
                    if view.brokers.keys().ne(&known) {
                        let live = view.brokers.keys();
                        tracing::info!(live = ?live.map(|id| id.raw()).collect::<Vec<_>>(), elapsed_ms, "the set of live brokers changed");
                    }
                    tracing::debug!(changes, elapsed_ms, version = view.version, "the view is updated");
                    self.publish.send_replace(Arc::new(view));
                    return;
                }
                // The next session reads everything.
                Err(RegistryError::Expired) => return,
                Err(error) => {
                    failures.log(&error);
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Sets new watches and reads everything, after a reconnect or a new session.
    async fn reload(&self) -> (mpsc::Receiver<String>, Watches) {
        let mut failures = Failures::default();
        loop {
            let before = Arc::clone(&self.publish.borrow());
            let reloaded = async {
                // The new server may lag behind the previous one, and nodes that it lacks would look deleted.
                self.registry.session().sync().await?;
                self.registry.check_cluster(&before.cluster_id).await?;
                let watches = watch_all(&self.registry).await?;
                let view = read_all(&self.registry, &before).await?;
                Ok::<_, RegistryError>((watches, view))
            };
            match reloaded.await {
                Ok((watches, view)) => {
                    self.publish.send_replace(Arc::new(view));
                    return watches;
                }
                Err(error) => {
                    failures.log(&error);
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn partitions_unlike_finds_what_a_comparison_of_all_finds(
            count in 0..3000,
            edits in proptest::collection::vec((0..3100, proptest::option::of(0..3)), 0..40),
        ) {
            let before = TopicView {
                name: TopicName::new("t"),
                id: TopicId::NONE,
                configs: Configs::new(),
                partitions: (0..count).map(|id| (PartitionId::new(id), PartitionView::default())).collect(),
                version: 0,
            };
            let mut after = before.clone();
            for (id, state_version) in edits {
                let partition = PartitionView { state_version, ..PartitionView::default() };
                after.partitions.insert(PartitionId::new(id), partition);
            }
            for (one, other) in [(&after, &before), (&before, &after)] {
                let all = one.partitions.iter().filter(|(id, known)| other.partitions.get(*id) != Some(*known));
                prop_assert_eq!(one.partitions_unlike(other), all.collect::<Vec<_>>());
            }
        }
    }
}

//! This broker's view of the cluster, read from the registry and kept current by its watches: nobody pushes
//! metadata to anybody.
//!
//! A view is immutable; a change makes a new one that shares what stayed the same. Called by the api, `partition`
//! and `controller`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName, Zxid};
use loggos_protocol::registry::endpoints::Endpoints;
use loggos_protocol::registry::path::{self, Subject};
use loggos_protocol::registry::record::Elr;
use loggos_registry::{Registry, RegistryError, StoredState, StoredTopic, TreeWatch};
use tokio::sync::{mpsc, watch};

use crate::config::Configs;

const MIN_IN_SYNC: &str = "min.insync.replicas";
/// Changes that wait to be read; a watcher waits when it is full.
const CHANGES_MAX: usize = 8192;
/// So many changes at once are likely to be followed by more, as when a broker comes or goes.
const BURST_CHANGES: usize = 100;
/// Each view costs its readers a little for every partition. So a burst is collected for a millisecond per so many.
const BURST_PARTITIONS_PER_MS: usize = 2000;
/// Topics that are read at the same time.
const TOPIC_READS: usize = 4;
/// Pause before the registry is asked again after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A live broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerView {
    /// Where clients connect.
    pub host: String,
    /// And on which port.
    pub port: u16,
    /// Where other brokers connect, as `host:port`.
    pub replication: String,
    /// Its listeners.
    pub endpoints: Endpoints,
    /// Its rack.
    pub rack: Option<String>,
    /// The features that it supports.
    pub features: BTreeSet<String>,
    /// Which life of it.
    pub epoch: BrokerEpoch,
    /// How many lives it has begun.
    pub lives: i32,
    /// The lives of which its data directory holds everything.
    pub held: Vec<String>,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicView {
    /// Its name.
    pub name: TopicName,
    /// Its identity.
    pub id: TopicId,
    /// Its configs.
    pub configs: Configs,
    /// Its partitions.
    pub partitions: BTreeMap<PartitionId, PartitionView>,
    /// The version of its node.
    pub version: i32,
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    /// Its replicas, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// Those of them that a reassignment under way adds.
    pub adding: Vec<BrokerId>,
    /// Those that it takes away in the end.
    pub removing: Vec<BrokerId>,
    /// The leader, or `NONE`.
    pub leader: BrokerId,
    /// In which epoch.
    pub leader_epoch: LeaderEpoch,
    /// The replicas in sync.
    pub isr: Vec<BrokerId>,
    /// The eligible leader replicas.
    pub elr: Elr,
    /// Replicas that have everything too, in the data directory of that life, which isn't there.
    pub awaited: BTreeMap<BrokerId, String>,
    /// The version of its state's node; `None` before it has one.
    pub state_version: Option<i32>,
    /// The transaction that wrote its state.
    pub state_written: Zxid,
    /// The controller that elected its leader.
    pub controller_epoch: i32,
}

/// The cluster.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// Counts the views.
    pub version: u64,
    /// The session in which all of it was read, if there is one.
    pub session: Option<i64>,
    /// The version of the view that was last read whole, as after a reconnect. The registry may have gone back before it.
    pub read_whole_at: u64,
    /// The cluster's id.
    pub cluster_id: String,
    /// The controller.
    pub controller: Option<BrokerId>,
    /// The live brokers.
    pub brokers: BTreeMap<BrokerId, BrokerView>,
    /// The topics by name.
    pub topics: BTreeMap<TopicName, Arc<TopicView>>,
    /// Their names by identity.
    pub names: BTreeMap<TopicId, TopicName>,
    /// Brokers' configs; those of all brokers under `None`.
    pub broker_configs: BTreeMap<Option<BrokerId>, Configs>,
    /// The `min.insync.replicas` that this broker was started with.
    pub static_min_in_sync: Option<usize>,
    /// Topics that are to go.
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
    /// Takes a state from the registry.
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

    /// Whether a reassignment is under way.
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// The replicas that there are to be in the end.
    pub fn target(&self) -> Vec<BrokerId> {
        self.replicas.iter().copied().filter(|replica| !self.removing.contains(replica)).collect()
    }

    /// Whether a broker began the life of `epoch` after this state was written: it may have lost what it gave
    /// out in this leader epoch, and must not lead in it (docs/decisions/0005).
    pub fn is_older_than(&self, epoch: BrokerEpoch) -> bool {
        self.state_written.raw() < epoch.raw()
    }
}

impl View {
    /// The topic of that identity.
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<TopicView>> {
        self.names.get(&id).and_then(|name| self.topics.get(name))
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

    /// Partitions' states that were read after this view was.
    fn set_states(&mut self, read: Vec<((TopicName, PartitionId), Option<StoredState>)>) {
        for ((name, partition), stored) in read {
            let Some(stored) = stored else { continue };
            let Some(topic) = self.topics.get_mut(&name) else { continue };
            // Views that are looked at keep the topic as it was: it's copied once for all of its states.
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

/// The view's handle; clones are the same view.
#[derive(Clone)]
pub struct Metadata {
    views: watch::Receiver<Arc<View>>,
}

impl From<watch::Receiver<Arc<View>>> for Metadata {
    /// Views that somebody else publishes, such as a simulation.
    fn from(views: watch::Receiver<Arc<View>>) -> Self {
        Self { views }
    }
}

impl Metadata {
    /// Reads everything, and keeps it current until the last handle has gone.
    ///
    /// # Errors
    /// Those of the registry's session.
    pub async fn start(
        registry: Registry,
        cluster_id: String,
        start: &Configs,
    ) -> Result<Self, RegistryError> {
        let (changes, watches) = watch_all(&registry).await?;
        let given = View { cluster_id, static_min_in_sync: min_in_sync_of(start), ..View::default() };
        let view = read_all(&registry, &given).await?;
        let (publish, views) = watch::channel(Arc::new(view));
        let follower = Follower { registry, publish };
        tokio::spawn(follower.run(changes, watches));
        Ok(Self { views })
    }

    /// The newest view.
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.views.borrow())
    }

    /// Tells of new views.
    pub fn changes(&self) -> watch::Receiver<Arc<View>> {
        self.views.clone()
    }

    /// Waits until a view is as `wanted`; `None` when it isn't in time.
    pub async fn wait_for(&self, deadline: Duration, wanted: impl Fn(&View) -> bool) -> Option<Arc<View>> {
        let mut views = self.views.clone();
        let found = tokio::time::timeout(deadline, views.wait_for(|view| wanted(view))).await;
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
    Ok(view)
}

/// Reads anew what changed.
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
                    let (record, epoch, lives) = (stored.record, stored.epoch, stored.lives);
                    let features = record.features().map(str::to_owned).collect();
                    let (replication, endpoints) = (record.replication_address(), record.listeners());
                    let (host, port, rack, held) = (record.host, record.port, record.rack, record.lives);
                    (
                        id,
                        BrokerView { host, port, replication, endpoints, rack, features, epoch, lives, held },
                    )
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

/// Failures in a row, of which the first is told.
#[derive(Default)]
struct Trouble {
    is_told: bool,
}

impl Trouble {
    fn tell(&mut self, error: &RegistryError) {
        if std::mem::replace(&mut self.is_told, true) {
            tracing::debug!(%error, "the registry still can't be read");
        } else {
            tracing::warn!(%error, "can't read metadata from the registry; retrying");
        }
    }
}

/// Keeps the view current.
struct Follower {
    registry: Registry,
    publish: watch::Sender<Arc<View>>,
}

impl Follower {
    async fn run(self, mut changes: mpsc::Receiver<String>, mut watches: Watches) {
        let mut generation = self.registry.generation();
        generation.mark_unchanged();
        loop {
            let mut subjects = BTreeSet::new();
            tokio::select! {
                change = changes.recv() => {
                    match change {
                        Some(path) => subjects.insert(path::subject(&path)),
                        // All watches have ended, with their connection or their session.
                        None => {
                            generation.mark_unchanged();
                            watches.abort_all();
                            (changes, watches) = self.begin_again().await;
                            continue;
                        }
                    };
                }
                changed = generation.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    watches.abort_all();
                    (changes, watches) = self.begin_again().await;
                    continue;
                }
                () = self.publish.closed() => return,
            }
            while let Ok(path) = changes.try_recv() {
                subjects.insert(path::subject(&path));
            }
            subjects.remove(&Subject::Other);
            let is_burst = subjects.len() >= BURST_CHANGES;
            if !subjects.is_empty() {
                self.refresh(subjects).await;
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
    async fn refresh(&self, subjects: BTreeSet<Subject>) {
        let began = Instant::now();
        let mut trouble = Trouble::default();
        loop {
            let mut view = View::clone(&self.publish.borrow());
            let known: Vec<BrokerId> = view.brokers.keys().copied().collect();
            match read(&self.registry, &mut view, subjects.clone()).await {
                Ok(()) => {
                    view.version += 1;
                    let (changes, elapsed_ms) = (subjects.len(), began.elapsed().as_millis() as u64);
                    if view.brokers.keys().ne(&known) {
                        let live = view.brokers.keys();
                        tracing::info!(live = ?live.map(|id| id.raw()).collect::<Vec<_>>(), elapsed_ms, "the set of live brokers changed");
                    }
                    tracing::debug!(changes, elapsed_ms, version = view.version, "the view is renewed");
                    self.publish.send_replace(Arc::new(view));
                    return;
                }
                // The next session reads everything.
                Err(RegistryError::Expired) => return,
                Err(error) => {
                    trouble.tell(&error);
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// New watches and everything read anew, for a new connection or a new session.
    async fn begin_again(&self) -> (mpsc::Receiver<String>, Watches) {
        let mut trouble = Trouble::default();
        loop {
            let before = Arc::clone(&self.publish.borrow());
            let begun = async {
                // The server that we have come to may be behind the one that we knew, and what it doesn't know of yet
                // would look as if it were gone.
                self.registry.session().sync().await?;
                self.registry.check_cluster(&before.cluster_id).await?;
                let watches = watch_all(&self.registry).await?;
                let view = read_all(&self.registry, &before).await?;
                Ok::<_, RegistryError>((watches, view))
            };
            match begun.await {
                Ok((watches, view)) => {
                    self.publish.send_replace(Arc::new(view));
                    return watches;
                }
                Err(error) => {
                    trouble.tell(&error);
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

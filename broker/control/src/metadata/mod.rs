//! This broker's view of the cluster, read from the registry and kept current by watches. Brokers don't push
//! metadata to each other.

mod broker_states;
mod deleted_topics;
mod fitness;
pub(crate) mod links;
mod offline;
mod partition;
#[cfg(test)]
mod tests;
mod topic_defaults;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use loggos_boxed::boxed;
use loggos_config::Configs;
use loggos_protocol::ids::{BrokerId, GroupId, PartitionId, TopicName};
use loggos_protocol::registry::path::{self, Subject};
use loggos_registry::{Registry, RegistryError, TreeWatch};
use tokio::sync::{mpsc, watch};

pub use broker_states::BrokerStates;
pub(crate) use deleted_topics::complete_deletion;
pub use deleted_topics::deleted_among;
pub use fitness::Fitness;
pub use links::{Link, LinkFailure, LinkReport, LinkVerdict, Links};
pub use offline::OfflineReplicas;
pub use partition::PartitionView;
pub use topic_defaults::TopicDefaults;
use view::topic_view;
pub use view::{BrokerView, Partitions, ReplicaCounts, TopicChange, TopicView, View};

/// The capacity of the queue of changes; a watcher waits when it is full.
const CHANGES_MAX: usize = 8192;
/// This many changes at once are likely to be followed by more, as when a broker joins or leaves.
const BURST_CHANGES: usize = 100;
/// Some readers of a view visit all partitions, so a burst is collected for one millisecond per this many.
const BURST_PARTITIONS_PER_MS: usize = 5000;
/// Topics that are read at the same time.
const TOPIC_READS: usize = 4;
/// Topics whose versions are checked at the same time.
const VERSION_READS: usize = 64;
/// Groups whose configs are read at the same time.
const GROUP_READS: usize = 64;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct Metadata {
    views: watch::Receiver<Arc<View>>,
    has_gone_back: Arc<AtomicBool>,
}

impl From<watch::Receiver<Arc<View>>> for Metadata {
    /// Follows views that are published elsewhere, as in a simulation.
    fn from(views: watch::Receiver<Arc<View>>) -> Self {
        Self { views, has_gone_back: Arc::default() }
    }
}

impl Metadata {
    /// Reads everything, and keeps it current until the last handle is dropped.
    #[boxed]
    pub async fn start(registry: Registry, cluster_id: String) -> Result<Self, RegistryError> {
        // The watches come before the reads, so that no change falls between them.
        let (changes, watches) = watch_all(&registry).await?;
        let given = View { cluster_id, ..View::default() };
        let view = read_all(&registry, &given).await?;

        let (publish, views) = watch::channel(Arc::new(view));
        let metadata = Self::from(views);
        let watcher = Watcher { registry, publish, has_gone_back: Arc::clone(&metadata.has_gone_back) };
        tokio::spawn(watcher.run(changes, watches));
        Ok(metadata)
    }

    /// Whether the registry has proved older than this broker. No view follows then, and the broker must
    /// restart.
    pub fn has_gone_back(&self) -> bool {
        self.has_gone_back.load(Ordering::Acquire)
    }

    pub fn note_gone_back(&self) {
        self.has_gone_back.store(true, Ordering::Release);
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

    /// Waits for a view with a topic that meets `condition`; `None` if there will be no more views.
    #[boxed]
    pub async fn wait_for_topic(&self, condition: fn(&TopicView) -> bool) -> Option<Arc<View>> {
        let mut views = self.changes();
        let mut before = Arc::new(View::default());
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            if view.topic_changes(&before).any(|change| change.after.is_some_and(|topic| condition(topic))) {
                return Some(view);
            }
            before = view;
            views.changed().await.ok()?;
        }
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
    let concerns_defaults =
        subjects.contains(&Subject::Brokers) || subjects.contains(&Subject::BrokerConfigs);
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
                        continues: record.continues,
                        incarnation_count: stored.lives,
                    };
                    (id, broker)
                });
                view.brokers = brokers.collect();

                let live = view.brokers.keys().copied().collect();
                let epochs = view.brokers.iter().map(|(id, broker)| (*id, broker.epoch)).collect();
                let (offline, states, links) = tokio::try_join!(
                    offline::read(registry, live),
                    BrokerStates::read(registry),
                    Links::read(registry, epochs),
                )?;
                view.offline = offline;
                view.broker_states = states;
                view.links = links;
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
            Subject::Deletions => {
                let marked = registry.marked_deleted().await?.into_iter().collect();
                topics.extend(view.deletions.difference(&marked).cloned());
                view.deletions = marked;
            }
            Subject::Other => {}
        }
    }

    // A wide topic is deleted in many writes, so it is read only after the last, which removes the mark.
    topics.retain(|name| !view.deletions.contains(name) || !view.topics.contains_key(name));
    // A topic that is read anyway brings its states.
    states.retain(|(name, _)| !topics.contains(name));
    topics.extend(read_states(registry, view, states).await?);

    let reads =
        topics.into_iter().map(|name| async { read_topic(registry, &name).await.map(|topic| (name, topic)) });
    let mut reads = futures::stream::iter(reads).buffer_unordered(TOPIC_READS);
    while let Some((name, topic)) = reads.try_next().await? {
        view.set_topic(&name, topic);
    }

    // The defaults are read after the topics, which show the stopped brokers that must agree.
    if concerns_defaults || topic_defaults::has_other_participants(view) {
        view.topic_defaults = Arc::new(topic_defaults::read(registry, view).await?);
    }

    if view.session.is_some_and(|session| session != registry.session().id()) {
        view.session = None;
    }
    Ok(())
}

/// Reads partitions' states into `view`. Returns the topics whose replicas are now older than their states.
///
/// No such view may be published: with the new state's version, a leader could return a removed replica to
/// the ISR, although that replica deletes its log.
async fn read_states(
    registry: &Registry,
    view: &mut View,
    partitions: Vec<(TopicName, PartitionId)>,
) -> Result<BTreeSet<TopicName>, RegistryError> {
    let states = registry.states(&partitions).await?;

    let mut versions_to_check = BTreeMap::new();
    for ((name, id), stored) in partitions.iter().zip(&states) {
        if let Some(stored) = stored
            && let Some(topic) = view.topics.get(name)
            && let Some(known) = topic.partitions.get(id)
            && known.may_be_reassigned_in(stored)
            && !view.deletions.contains(name)
        {
            versions_to_check.insert(name.clone(), topic.version);
        }
    }
    view.set_states(partitions.into_iter().zip(states).collect());

    let checks = versions_to_check.into_iter().map(|(name, version)| async move {
        registry.topic_version(&name).await.map(|current| (name, current == Some(version)))
    });
    let mut checks = futures::stream::iter(checks).buffer_unordered(VERSION_READS);
    let mut outdated = BTreeSet::new();
    while let Some((name, is_current)) = checks.try_next().await? {
        if !is_current {
            outdated.insert(name);
        }
    }
    Ok(outdated)
}

async fn read_topic(registry: &Registry, name: &TopicName) -> Result<Option<TopicView>, RegistryError> {
    let found = registry.topic_with_notes(name).await?;
    Ok(found.map(|(stored, notes)| topic_view(name, stored, notes)))
}

/// Consecutive failures, of which only the first is a warning.
#[derive(Default)]
struct Failures {
    is_logged: bool,
}

impl Failures {
    fn log(&mut self, error: &RegistryError) {
        if self.is_logged {
            tracing::debug!(%error, "the registry still can't be read");
        } else {
            self.is_logged = true;
            tracing::warn!(%error, "can't read metadata from the registry; retrying");
        }
    }
}

struct Watcher {
    registry: Registry,
    publish: watch::Sender<Arc<View>>,
    has_gone_back: Arc<AtomicBool>,
}

impl Watcher {
    async fn run(self, mut changes: mpsc::Receiver<String>, mut watches: Watches) {
        let mut generation = self.registry.generation();
        generation.mark_unchanged();
        loop {
            let mut subjects = BTreeSet::new();
            let mut groups = BTreeSet::new();
            let mut note = |path: String| match path::group_of_config(&path) {
                Some(group) => groups.insert(group),
                None if path.starts_with(offline::ROOT) || path == broker_states::NODE => {
                    subjects.insert(Subject::Brokers)
                }
                None if path.starts_with(links::ROOT) => subjects.insert(Subject::Brokers),
                None if path == topic_defaults::NODE => subjects.insert(Subject::BrokerConfigs),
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
                            let Some(reloaded) = self.reload().await else { return self.publish.closed().await };
                            (changes, watches) = reloaded;
                            continue;
                        }
                    };
                }
                changed = generation.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    watches.abort_all();
                    let Some(reloaded) = self.reload().await else { return self.publish.closed().await };
                    (changes, watches) = reloaded;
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
            self.publish.borrow().replica_counts.values().map(|counts| counts.preferred).sum();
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
                    let changes = subjects.len();
                    let elapsed_ms = began.elapsed().as_millis() as u64;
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

    /// Sets new watches and reads everything, after a reconnect or a new session. `None` if the registry has
    /// gone back.
    async fn reload(&self) -> Option<(mpsc::Receiver<String>, Watches)> {
        let mut failures = Failures::default();
        loop {
            let before = Arc::clone(&self.publish.borrow());
            let reloaded = async {
                // The new server may lag behind the previous one, and nodes that it lacks would look deleted.
                self.registry.session().sync().await?;
                let watches = watch_all(&self.registry).await?;
                let view = read_all(&self.registry, &before).await?;

                // A deletion is recorded before it takes the first node away.
                let undone = view.undone_since(&before);
                if deleted_among(&self.registry, &undone).await? != undone {
                    self.has_gone_back.store(true, Ordering::Release);
                }
                Ok::<_, RegistryError>((watches, view))
            };
            match reloaded.await {
                Ok(_) if self.has_gone_back.load(Ordering::Acquire) => return None,
                Ok((watches, view)) => {
                    self.publish.send_replace(Arc::new(view));
                    return Some(watches);
                }
                Err(error) => {
                    failures.log(&error);
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

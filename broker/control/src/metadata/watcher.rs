//! Follows the registry's changes, and publishes a view for each batch of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use loggos_protocol::ids::TopicId;
use loggos_protocol::registry::deletion::SeenMarks;
use loggos_protocol::registry::path;
use loggos_registry::{Registry, RegistryError, TreeWatch};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::changes::ViewChanges;
use super::{ClusterView, TopicView, keep_vanished_configs, read, read_all};

/// The capacity of the queue of changes; a watcher waits when it is full.
const CHANGES_MAX: usize = 8192;
/// A batch of this many changes counts as a burst: more are likely to follow, as when a broker joins or
/// leaves.
const BURST_CHANGES: usize = 100;
/// After a burst, the watcher collects further changes for one millisecond per this many partitions, because
/// some readers of a view visit all partitions.
const BURST_PARTITIONS_PER_MS: usize = 5000;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The ZooKeeper watches on everything that a view holds. Each change arrives as a node's path.
pub(super) struct MetadataWatches {
    paths: mpsc::Receiver<String>,
    /// The tasks that forward watch events. They end when their registry connection ends.
    tasks: JoinSet<()>,
}

impl MetadataWatches {
    pub(super) async fn set(registry: &Registry) -> Result<Self, RegistryError> {
        let (sender, paths) = mpsc::channel(CHANGES_MAX);
        let mut tasks = JoinSet::new();
        for root in ["/brokers", "/config", "/controller", "/admin"] {
            let watch = registry.session().watch_tree(root).await?;
            // Run unconstrained, so that all events of one write end up in one view. The bounded channel
            // makes the task yield.
            tasks.spawn(tokio::task::coop::unconstrained(forward(watch, sender.clone())));
        }
        Ok(Self { paths, tasks })
    }
}

async fn forward(mut watch: TreeWatch, sender: mpsc::Sender<String>) {
    while let Some(path) = watch.changed().await {
        if sender.send(path).await.is_err() {
            return;
        }
    }
}

/// Logs consecutive failures: the first as a warning, and the rest at debug level.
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

/// The task that reads the registry's changes, and publishes new metadata views.
pub(super) struct MetadataWatcher {
    registry: Registry,
    publish: watch::Sender<Arc<ClusterView>>,
    has_gone_back: Arc<AtomicBool>,
    watches: MetadataWatches,
    /// The changes that have been reported, but not read yet.
    unread: ViewChanges,
    /// The deletion marks seen in events that no view reflects yet, and the marks of topics that are still
    /// being deleted.
    marks: SeenMarks,
}

impl MetadataWatcher {
    pub(super) fn new(
        registry: Registry,
        watches: MetadataWatches,
        publish: watch::Sender<Arc<ClusterView>>,
        has_gone_back: Arc<AtomicBool>,
    ) -> Self {
        Self {
            registry,
            publish,
            has_gone_back,
            watches,
            unread: ViewChanges::default(),
            marks: SeenMarks::default(),
        }
    }

    pub(super) async fn run(mut self) {
        let mut generation = self.registry.generation();
        generation.mark_unchanged();
        loop {
            if self.unread.is_empty() {
                let path = tokio::select! {
                    path = self.watches.paths.recv() => path,
                    changed = generation.changed() => {
                        if changed.is_err() {
                            return;
                        }
                        None
                    }
                    () = self.publish.closed() => return,
                };

                // All watches have ended, with their connection or their session.
                let Some(path) = path else {
                    generation.mark_unchanged();
                    self.reload().await;
                    if self.has_gone_back.load(Ordering::Acquire) {
                        return self.publish.closed().await;
                    }
                    continue;
                };
                self.note(&path);
            }

            self.note_waiting_changes();
            let batch = std::mem::take(&mut self.unread);
            if !batch.is_empty() {
                self.refresh(&batch).await;
            }
            if batch.len() >= BURST_CHANGES {
                self.let_changes_collect().await;
            }
        }
    }

    fn note(&mut self, path: &str) {
        self.unread.add(path);
        self.marks.note(path);
    }

    fn note_waiting_changes(&mut self) {
        while let Ok(path) = self.watches.paths.try_recv() {
            self.note(&path);
        }
    }

    fn last_view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.publish.borrow())
    }

    async fn let_changes_collect(&self) {
        let partitions: usize = self.last_view().replica_counts.values().map(|counts| counts.preferred).sum();
        if partitions >= BURST_PARTITIONS_PER_MS {
            tokio::time::sleep(Duration::from_millis((partitions / BURST_PARTITIONS_PER_MS) as u64)).await;
        }
    }

    /// Reads the changes of `batch`, retrying until the read succeeds, and publishes the new view.
    async fn refresh(&mut self, batch: &ViewChanges) {
        let began = Instant::now();
        let before = self.last_view();
        let mut failures = Failures::default();
        let view = loop {
            match self.read_changes(&before, batch).await {
                Ok(view) => break view,
                // Drop the batch: the next session reads everything anyway.
                Err(RegistryError::Expired) => return,
                Err(error) => failures.log(&error),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };

        let changes = batch.len();
        let elapsed_ms = began.elapsed().as_millis() as u64;
        if view.brokers.keys().ne(before.brokers.keys()) {
            let live = view.brokers.keys();
            tracing::info!(live = ?live.map(|id| id.raw()).collect::<Vec<_>>(), elapsed_ms, "the set of live brokers changed");
        }
        tracing::debug!(changes, elapsed_ms, version = view.version, "the view is updated");
        self.publish_view(&before, view);
    }

    async fn read_changes(
        &mut self,
        before: &ClusterView,
        batch: &ViewChanges,
    ) -> Result<ClusterView, RegistryError> {
        let mut view = before.clone();
        view.version += 1;
        read(&self.registry, &mut view, batch).await?;
        keep_vanished_configs(&self.registry, before, &mut view).await?;
        self.find_deletions(before, &mut view).await?;
        Ok(view)
    }

    /// Sets new watches and reads everything, after a reconnect or a new session. Publishes nothing if the
    /// registry was rolled back.
    async fn reload(&mut self) {
        self.watches.tasks.abort_all();
        let before = self.last_view();
        let mut failures = Failures::default();
        let view = loop {
            match self.read_anew(&before).await {
                Ok(view) => break view,
                Err(error) => failures.log(&error),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };

        if !self.has_gone_back.load(Ordering::Acquire) {
            self.publish_view(&before, view);
        }
    }

    async fn read_anew(&mut self, before: &ClusterView) -> Result<ClusterView, RegistryError> {
        // Sync first: the new coordination server may lag behind the previous server, and nodes that it lacks
        // would look deleted.
        self.registry.session().sync().await?;
        self.watches = MetadataWatches::set(&self.registry).await?;
        let mut view = read_all(&self.registry, before).await?;
        self.find_deletions(before, &mut view).await?;

        // A deletion is recorded before any node is removed. So a topic that is gone or older without such a
        // record means that the registry was rolled back.
        let undone = view.undone_since(before);
        if view.deleted.among(self.registry.session(), &undone).await?.len() < undone.len() {
            self.has_gone_back.store(true, Ordering::Release);
        }
        Ok(view)
    }

    /// Finds the topics of `before` that are gone, and adds those with a proven deletion to `view.deleted`.
    async fn find_deletions(
        &mut self,
        before: &ClusterView,
        view: &mut ClusterView,
    ) -> Result<(), RegistryError> {
        let gone = view.topics_gone_since(before);
        if gone.is_empty() {
            return Ok(());
        }

        let ids: BTreeSet<TopicId> = gone.iter().map(|topic| topic.id).collect();
        let recorded = view.deleted.among(self.registry.session(), &ids).await?;

        // A deletion is not recorded if the registry is full, or by a broker of release 0.3.0. So also use
        // the deletion marks. Their events were sent before the response that showed the deletion, but may
        // have arrived after this batch was taken.
        self.note_waiting_changes();
        for name in &before.deletions {
            self.marks.note(&path::deletion(name));
        }

        for topic in gone {
            let TopicView { name, id, .. } = &*topic;
            let successor = if view.deletions.contains(name) { None } else { view.topics.get(name) };
            let seen = self.marks.deletion_of(name, *id, successor.map(|successor| successor.id));
            match recorded.get(id).copied().or(seen) {
                Some(deletion) => view.note_deleted(name, deletion),
                None => tracing::error!(
                    topic = %name, topic_id = %id,
                    "a topic has vanished from the registry without a deletion; its records are kept"
                ),
            }
        }
        Ok(())
    }

    fn publish_view(&mut self, before: &ClusterView, view: ClusterView) {
        // Forget a deletion mark with its topic, or the mark would count against the next topic of that name.
        if self.unread.is_empty() {
            self.marks.retain(|name| view.deletions.contains(name));
        } else {
            let gone: BTreeSet<_> =
                view.topics_gone_since(before).iter().map(|one| one.name.clone()).collect();
            self.marks.retain(|name| !gone.contains(name));
        }
        self.publish.send_replace(Arc::new(view));
    }
}

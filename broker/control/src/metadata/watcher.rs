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

/// The capacity of the channel of watch events. A task that forwards events waits while the channel is full.
const CHANGES_MAX: usize = 8192;
/// A batch of this many changes counts as a burst: more are likely to follow, as when a broker joins or
/// leaves.
const BURST_CHANGES: usize = 100;
/// After a large batch of changes, the watcher pauses for 1 ms per this many partitions in the cluster, so
/// that further changes are merged into one view. Some users of a view visit all partitions, so frequent
/// views are costly in a large cluster.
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
            // Exempt the task from Tokio's cooperative budget, which could interrupt it among the events of
            // one `multi` and split them over two views. The task still yields when the bounded channel is
            // full.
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
    /// The changes that watch events have reported, and that have not been read from the registry yet.
    unread: ViewChanges,
    /// The topics for which this watcher has seen a deletion marker: in a watch event that no view reflects
    /// yet, or because the deletion is still in progress. A seen marker proves that a missing topic was
    /// deleted on purpose.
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

                // No path means that the watches have ended, because the ZooKeeper connection or session was
                // lost. Set new watches and read everything again.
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
                // The ZooKeeper session has expired. Drop these changes, since all metadata is read again in
                // the next session.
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

    /// Sets new watches and reads all metadata, after a reconnect or in a new session. Publishes no view if
    /// the registry turns out to be older than the last view, as after a restore from a backup.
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

        // Detect a registry that was rolled back, as by a restore from a backup. Deleting a topic adds its id
        // to the list of deleted topics before any node is removed. So a topic that is missing or has an
        // older version, and is not on that list, proves a rollback.
        let undone = view.undone_since(before);
        if view.deleted.among(self.registry.session(), &undone).await?.len() < undone.len() {
            self.has_gone_back.store(true, Ordering::Release);
        }
        Ok(view)
    }

    /// Finds the topics of `before` that `view` lacks. Adds a topic to `view.deleted`, which lets brokers
    /// delete its records, only with proof of a deliberate deletion: the registry lists its id as deleted, or
    /// this watcher has seen its deletion marker.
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

        // The registry's list of deleted topics misses a deletion if the registry was full, or if a broker of
        // release 0.3.0 did the deletion. So also accept a deletion marker that this watcher has seen. Drain
        // the waiting watch events first: a marker's event is sent before the response that shows the topic
        // gone, but may have arrived after the current batch of changes was taken.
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
        // Forget the deletion markers of topics that are gone. Otherwise a marker would pass as proof of
        // deletion for a later topic of the same name.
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

//! This broker's *view* of the cluster: a cached snapshot of the metadata in the registry (the
//! ZooKeeper-protocol tree), kept current by watches. Brokers don't push metadata to each other.
//!
//! Everything is read at the start and after a reconnect. In between, only the nodes that watch events name
//! are read again.

mod broker_states;
mod brokers;
mod changes;
mod deleted_topics;
#[cfg(test)]
mod incremental_tests;
pub(crate) mod links;
mod offline;
mod partition;
mod placement_eligibility;
#[cfg(test)]
mod tests;
mod topic_defaults;
mod topics;
mod view;
mod watcher;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use loggos_boxed::boxed;
use loggos_config::Configs;
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::registry::path;
use loggos_registry::{Registry, RegistryError};
use tokio::sync::watch;

pub use broker_states::BrokerStates;
use changes::{ViewChanges, ViewPart};
pub(crate) use deleted_topics::complete_deletion;
pub use deleted_topics::{DeletedTopics, record_deletion};
pub use links::{BrokerLink, BrokerLinks, LinkFailure, LinkReport, LinkVerdict};
pub use offline::OfflineReplicas;
pub use partition::PartitionView;
pub use placement_eligibility::PlacementEligibility;
pub use topic_defaults::TopicDefaults;
pub use view::{BrokerView, ClusterView, Partitions, ReplicaCounts, TopicChange, TopicView};
use watcher::{MetadataWatcher, MetadataWatches};

/// How many groups' configs are read concurrently.
const GROUP_READS: usize = 64;
/// How many topics' config nodes are read in one request.
const CONFIG_READS: usize = 500;
/// The fallback configs for a topic whose config node is missing from the registry, when its earlier configs
/// are unknown too. With these configs no records are deleted.
const KEEPING_ALL: [(&str, &str); 4] = [
    ("cleanup.policy", "delete"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
    ("unclean.leader.election.enable", "false"),
];

#[derive(Clone)]
pub struct Metadata {
    views: watch::Receiver<Arc<ClusterView>>,
    has_gone_back: Arc<AtomicBool>,
}

impl From<watch::Receiver<Arc<ClusterView>>> for Metadata {
    /// Wraps a channel of metadata snapshots that the caller publishes, as in a simulation. No registry is
    /// read.
    fn from(views: watch::Receiver<Arc<ClusterView>>) -> Self {
        Self { views, has_gone_back: Arc::default() }
    }
}

impl Metadata {
    /// Reads the cluster's metadata, and keeps it current until the last handle is dropped.
    #[boxed]
    pub async fn start(registry: Registry, cluster_id: String) -> Result<Self, RegistryError> {
        // The watches come before the reads, so that no change falls between them.
        let watches = MetadataWatches::set(&registry).await?;
        let given = ClusterView { cluster_id, ..ClusterView::default() };
        let view = read_all(&registry, &given).await?;

        let (publish, views) = watch::channel(Arc::new(view));
        let metadata = Self::from(views);
        let watcher = MetadataWatcher::new(registry, watches, publish, Arc::clone(&metadata.has_gone_back));
        tokio::spawn(watcher.run());
        Ok(metadata)
    }

    /// Whether the registry was found to be rolled back to a state older than this broker has seen. No
    /// further view is published then, and the broker must restart.
    pub fn has_gone_back(&self) -> bool {
        self.has_gone_back.load(Ordering::Acquire)
    }

    pub fn note_gone_back(&self) {
        self.has_gone_back.store(true, Ordering::Release);
    }

    pub fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.views.borrow())
    }

    pub fn changes(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.views.clone()
    }

    /// Waits for a view that meets `condition`; `None` on timeout.
    pub async fn wait_for(
        &self,
        deadline: Duration,
        condition: impl Fn(&ClusterView) -> bool,
    ) -> Option<Arc<ClusterView>> {
        let mut views = self.views.clone();
        let found = tokio::time::timeout(deadline, views.wait_for(|view| condition(view))).await;
        found.ok()?.ok().map(|view| Arc::clone(&view))
    }

    /// Waits until some topic in the metadata meets `condition`, and returns that metadata view. `None` if
    /// the metadata watcher has stopped.
    #[boxed]
    pub async fn wait_for_topic(&self, condition: fn(&TopicView) -> bool) -> Option<Arc<ClusterView>> {
        let mut views = self.changes();
        let mut before = Arc::new(ClusterView::default());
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

/// Reads all metadata from the registry into a new view. Takes from the previous view `before` only what the
/// registry may not have: the known topic deletions, and the topic defaults and topic configs whose nodes
/// have vanished.
async fn read_all(registry: &Registry, before: &ClusterView) -> Result<ClusterView, RegistryError> {
    let session = Some(registry.session().id());
    let mut view = ClusterView {
        version: before.version + 1,
        session,
        read_whole_at: before.version + 1,
        cluster_id: before.cluster_id.clone(),
        topic_defaults: Arc::clone(&before.topic_defaults),
        deleted: before.deleted.clone(),
        ..ClusterView::default()
    };

    let parts = [
        ViewPart::BrokerStates,
        ViewPart::LinkVerdict,
        ViewPart::TopicList,
        ViewPart::BrokerConfigs,
        ViewPart::TopicDefaults,
    ];
    let changes = ViewChanges {
        brokers: brokers::list(registry).await?,
        parts: parts.into(),
        ..ViewChanges::default()
    };
    read(registry, &mut view, &changes).await?;

    let groups = registry.session().children(path::GROUP_CONFIGS).await?;
    let groups = groups.iter().filter_map(|name| path::group_of(name)).collect();
    let changes = ViewChanges {
        groups,
        parts: [ViewPart::Controller, ViewPart::Deletions].into(),
        ..ViewChanges::default()
    };
    read(registry, &mut view, &changes).await?;

    keep_vanished_configs(registry, before, &mut view).await?;
    Ok(view)
}

async fn read_group_configs(
    registry: &Registry,
    view: &mut ClusterView,
    groups: BTreeSet<GroupId>,
) -> Result<(), RegistryError> {
    let reads = groups.into_iter().map(|group| async move {
        match registry.configs_at(&path::group_config(&group)).await {
            // Ignore a group's corrupt config node. An error here would stop all metadata updates on every
            // broker.
            Err(RegistryError::Malformed(error)) => {
                tracing::error!(%group, %error, "a group's configs in the registry are corrupt and ignored");
                Ok((group, Configs::new()))
            }
            read => read.map(|(configs, _)| (group, configs)),
        }
    });

    let mut reads = futures::stream::iter(reads).buffer_unordered(GROUP_READS);
    while let Some((group, configs)) = reads.try_next().await? {
        view.group_configs_read_at.insert(group.clone(), view.version);
        if configs.is_empty() {
            view.group_configs.remove(&group);
        } else {
            view.group_configs.insert(group, configs);
        }
    }
    Ok(())
}

/// Rereads from the registry the parts of the metadata that `changes` names, and updates `view` with them.
async fn read(
    registry: &Registry,
    view: &mut ClusterView,
    changes: &ViewChanges,
) -> Result<(), RegistryError> {
    read_group_configs(registry, view, changes.groups.clone()).await?;
    brokers::read(registry, view, changes).await?;

    let mut topics = changes.topics.clone();
    for part in &changes.parts {
        match part {
            ViewPart::LinkVerdict => view.links.read_verdict(registry).await?,
            ViewPart::TopicList => {
                let names: BTreeSet<TopicName> = registry.topic_names().await?.into_iter().collect();
                topics.whole.extend(view.topics.keys().filter(|known| !names.contains(*known)).cloned());
                topics.whole.extend(names.into_iter().filter(|name| !view.topics.contains_key(name)));
            }
            ViewPart::BrokerConfigs => view.broker_configs = registry.broker_configs().await?,
            ViewPart::Controller => view.controller = registry.controller().await?,
            ViewPart::Deletions => {
                let marked = registry.marked_deleted().await?.into_iter().collect();
                topics.whole.extend(view.deletions.difference(&marked).cloned());
                view.deletions = marked;
            }
            // These parts are handled elsewhere in this function: the brokers' states by `brokers::read`
            // above, and the topic defaults below.
            ViewPart::BrokerStates | ViewPart::TopicDefaults => {}
        }
    }
    topics::read(registry, view, topics).await?;

    // Derive the cluster-wide topic defaults after reading the topics. The defaults depend on the configs of
    // stopped brokers that hold replicas, and only the topics' replica lists show those brokers.
    if changes.parts.contains(&ViewPart::TopicDefaults) {
        topic_defaults::read_all(registry, view).await?;
    } else if !changes.brokers.is_empty()
        || changes.parts.contains(&ViewPart::BrokerConfigs)
        || topic_defaults::has_other_participants(view)
    {
        topic_defaults::read_changed(registry, view, &changes.brokers).await?;
    }

    if view.session.is_some_and(|session| session != registry.session().id()) {
        view.session = None;
    }
    Ok(())
}

/// Handles topics whose config node is missing from the registry, as after somebody deleted it by hand. Such
/// a topic keeps the configs that it had in `before`, or else gets configs that delete nothing. Falling back
/// to the brokers' defaults might delete records that the topic's own configs would keep.
async fn keep_vanished_configs(
    registry: &Registry,
    before: &ClusterView,
    view: &mut ClusterView,
) -> Result<(), RegistryError> {
    let mut suspects = Vec::new();
    for change in view.topic_changes(before) {
        let Some(now) = change.after.filter(|now| now.configs.is_empty()) else { continue };
        let configs = match change.before.filter(|earlier| earlier.id == now.id) {
            Some(earlier) => earlier.configs.clone(),
            None => {
                KEEPING_ALL.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
            }
        };
        if !configs.is_empty() {
            suspects.push((Arc::clone(now), configs));
        }
    }

    for chunk in suspects.chunks(CONFIG_READS) {
        let paths: Vec<String> = chunk.iter().map(|(topic, _)| path::topic_config(&topic.name)).collect();
        let nodes = registry.session().get_many(&paths).await?;
        for ((topic, configs), node) in chunk.iter().zip(nodes) {
            if node.is_none() {
                tracing::warn!(topic = %topic.name, ?configs, "the registry lacks a topic's configs; these apply until you set them again");
                view.set_topic(
                    &topic.name,
                    Some(TopicView { configs: configs.clone(), ..TopicView::clone(topic) }),
                );
            }
        }
    }
    Ok(())
}

//! Answers status queries about tiered storage, from tools, the console and other brokers (decision 0025).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{Offset, PartitionId, TopicId};
use loggos_protocol::sentences::{GARBAGE_IS_LEFT, OBJECTS_ARE_MISSING, VANISHED_TOPIC_IS_KEPT};
use loggos_protocol::tiering::{PartitionTier, SnapshotFacts, StoreFacts, TierFacts, TierQuery};
use loggos_registry::{RegistryError, clock};
use loggos_tier::catalog::{self, CATALOG, Catalog, Purpose, STATUS, Status};
use loggos_tier::coverage::is_left_out;
use loggos_tier::snapshot::Summary;
use parking_lot::Mutex;

use super::{RemoteLogManager, StoreOwnership};
use crate::partition::Partition;
use crate::partition::remote_log::TieringObstacle;

/// How long a query waits for the registry, before falling back to the last state that was read.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The most offset ranges per partition that are reported as lost by the object store.
const LOSSES_MAX: usize = 3;
/// How long a replica refuses appends after it is told that its topic is about to be deleted.
pub(super) const FENCE_LEASE: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub enum SnapshotRequestError {
    #[error("This cluster has no --tier and no tiered topic.")]
    Unused,
    #[error("No snapshot was taken in time; `loggos tier status` may say why.")]
    Timeout,
    #[error("The snapshot failed: {0}.")]
    Failed(String),
}

/// Answers queries about this broker's tiered partitions and its object store.
pub struct TierStatusReporter {
    pub(super) tier: Arc<RemoteLogManager>,
    /// The store's URL, without credentials.
    url: String,
    is_in_data_dir: bool,
    last_read: Mutex<(Catalog, Status)>,
}

impl TierStatusReporter {
    pub fn new(tier: Arc<RemoteLogManager>, url: String, is_in_data_dir: bool) -> Self {
        Self { tier, url, is_in_data_dir, last_read: Mutex::default() }
    }

    fn is_used(&self) -> bool {
        !self.is_in_data_dir
            || *self.tier.is_used.borrow()
            || *self.tier.ownership.borrow() != StoreOwnership::Unknown
    }

    /// Requests a backup snapshot, and waits for a snapshot that the controller begins after this call.
    pub async fn take_snapshot(&self, timeout: Duration) -> Result<(), SnapshotRequestError> {
        if !self.is_used() {
            return Err(SnapshotRequestError::Unused);
        }

        let obstacle = match catalog::request_snapshot(&self.tier.registry, Purpose::Check, timeout).await {
            Ok(status) => status.obstacle,
            Err(RegistryError::Timeout) => return Err(SnapshotRequestError::Timeout),
            Err(error) => Some(error.to_string()),
        };
        obstacle.map_or(Ok(()), |why| Err(SnapshotRequestError::Failed(why)))
    }

    pub async fn query(&self, query: &TierQuery, may_describe: impl Fn(Resource<'_>) -> bool) -> TierFacts {
        let mut facts = TierFacts::default();
        if !query.fence.is_empty() {
            facts.fenced_ends = Some(self.fence(&query.fence).await);
            return facts;
        }
        if !self.is_used() {
            return facts;
        }

        let mut led = self.tier.partitions();
        led.retain(|partition| partition.leads() && partition.config().remote_storage_enable);
        led.retain(|partition| query.topic.as_ref().is_none_or(|topic| topic == partition.topic()));
        let upload = query.upload;
        let measure = move || Vec::from_iter(led.into_iter().map(|one| (measure(&one, upload), one)));

        let mut backlog_bytes = 0;
        let mut lost = Vec::new();
        for (measured, partition) in tokio::task::spawn_blocking(measure).await.unwrap_or_default() {
            backlog_bytes += measured.backlog_bytes;
            let topic = partition.topic();
            let losses = partition.remote.losses();
            if (query.partitions || measured.obstacle.is_some() || !losses.is_empty())
                && may_describe(Resource::topic(topic.as_str()))
            {
                lost.extend(
                    losses.iter().take(LOSSES_MAX).map(|loss| format!("{topic}-{}, {loss}", partition.id())),
                );
                lost.extend(partition.remote.lost_object().map(|error| {
                    format!("{topic}-{}: {}", partition.id(), TieringObstacle::LostObject(error))
                }));
                facts.topics.entry(topic.clone()).or_default().insert(partition.id(), measured);
            }
        }

        if may_describe(Resource::CLUSTER) {
            let mut store = self.store(backlog_bytes, lost).await;
            self.add_untiered_topics(&mut store, &may_describe);
            facts.store = Some(store);
        }
        facts
    }

    fn add_untiered_topics(&self, store: &mut StoreFacts, may_describe: &dyn Fn(Resource<'_>) -> bool) {
        // A store in the data directory is no backup, and tiers only the topics that ask for it.
        if self.is_in_data_dir {
            return;
        }

        let view = self.tier.table.view();
        for topic in view.topics.values().filter(|topic| is_left_out(&topic.name, &topic.configs)) {
            if may_describe(Resource::topic(topic.name.as_str())) {
                store.untiered_topics.push(topic.name.clone());
            } else {
                store.hidden_untiered_topics += 1;
            }
        }
    }

    /// Makes this broker's replicas of these topics refuse appends, before the topics' deletion. Returns, by
    /// topic id, the log ends of the partitions that this broker leads and has fully committed.
    async fn fence(&self, topic_ids: &[String]) -> BTreeMap<String, BTreeMap<PartitionId, Offset>> {
        let topic_ids = BTreeSet::from_iter(topic_ids.iter().filter_map(|id| TopicId::parse(id)));
        let mut replicas = self.tier.partitions();
        replicas.retain(|replica| topic_ids.contains(&replica.topic_id()));

        let fence_all = move || {
            let mut ends = BTreeMap::<_, BTreeMap<_, _>>::new();
            for replica in replicas {
                if let Some(end) = replica.appender.fence_for_deletion(FENCE_LEASE) {
                    ends.entry(replica.topic_id().to_string()).or_default().insert(replica.id(), end);
                }
            }
            ends
        };
        tokio::task::spawn_blocking(fence_all).await.unwrap_or_default()
    }

    async fn store(&self, backlog_bytes: u64, lost_objects: Vec<String>) -> StoreFacts {
        if let Ok(Ok(read)) = tokio::time::timeout(READ_TIMEOUT, self.read()).await {
            *self.last_read.lock() = read;
        }
        let (catalog, status) = self.last_read.lock().clone();

        let mut store = StoreFacts::default();
        store.url = self.url.clone();
        store.is_in_data_dir = self.is_in_data_dir;
        store.backlog_bytes = backlog_bytes;
        match &*self.tier.ownership.borrow() {
            StoreOwnership::Owner { .. } => store.is_owner = true,
            StoreOwnership::Refused(why) => store.refusal = Some(why.clone()),
            StoreOwnership::Unreachable(why) => store.outage = Some(why.clone()),
            StoreOwnership::Unknown => {}
        }
        store.lost_objects = lost_objects;
        store.snapshots = catalog.newest.kept.iter().map(snapshot_facts).collect();
        store.exact_until = status.exact_current.max(catalog.newest_exact_snapshot().map(|last| last.time));
        store.interval_ms = self.tier.table.configs().loggos_tier_snapshot_interval.as_millis() as i64;

        let garbage = status.collection.obstacle.map(|why| format!("{GARBAGE_IS_LEFT}: {why}"));
        let missing = status
            .collection
            .missing
            .map(|(_, count)| format!("{OBJECTS_ARE_MISSING}: {count}, at the last listing"));
        let vanished = status.collection.vanished.iter().map(|id| format!("{VANISHED_TOPIC_IS_KEPT}: {id}"));
        let of_collection = garbage.into_iter().chain(missing).chain(vanished);
        store.snapshot_problems =
            status.obstacle.into_iter().chain(status.inexact).chain(of_collection).collect();
        store
    }

    async fn read(&self) -> Result<(Catalog, Status), RegistryError> {
        let nodes = self.tier.registry.session().get_many(&[CATALOG.to_owned(), STATUS.to_owned()]).await?;
        let node = |index: usize| nodes.get(index).and_then(Option::as_ref);
        Ok((catalog::decode(node(0))?.0, catalog::decode(node(1))?.0))
    }
}

pub(super) fn snapshot_facts(summary: &Summary) -> SnapshotFacts {
    let mut facts = SnapshotFacts::default();
    facts.number = summary.number;
    facts.time = summary.time;
    facts.is_exact = summary.is_exact;
    facts
}

/// A partition's tiering status. With `upload`, also requests the upload of all stable records. May wait for
/// the disk.
fn measure(partition: &Partition, upload: bool) -> PartitionTier {
    let mut facts = PartitionTier::default();
    let log = partition.log();
    facts.is_serving = partition.remote.led_head().is_some();
    let head = partition.remote.head().unwrap_or_default();
    facts.log_start = partition.log_start();
    facts.local_start = log.log_start();
    facts.tiered_end = head.end;
    facts.high_watermark = partition.high_watermark();
    facts.stable_end =
        if upload { partition.remote.request_upload() } else { partition.remote.uploadable_end() };

    facts.tiered_bytes = head.bytes;
    facts.local_bytes = log.size();
    facts.untiered_bytes = log.bytes_from(head.end.max(facts.local_start)).unwrap_or_default();

    let backlog = partition.remote.backlog(clock::now()).unwrap_or_default();
    facts.backlog_bytes = backlog.due.map_or(0, |_| backlog.bytes);
    facts.obstacle = partition.remote.obstacle();
    facts
}

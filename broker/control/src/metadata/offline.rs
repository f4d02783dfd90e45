//! The replicas that a live broker can't serve, because it can't recover or create their logs. Each broker
//! lists its offline replicas in the registry, so that the controller elects other leaders and every broker
//! reports the replicas as offline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, PartitionId, TopicId};
use loggos_protocol::registry::record::Record;
use loggos_registry::{Registry, RegistryError};
use serde::{Deserialize, Serialize};

pub(super) const ROOT: &str = "/brokers/offline";
/// The most offline replicas that one broker lists. The limit keeps the list well below the size limit of a
/// registry node.
const LISTED_MAX: usize = 20_000;

/// One broker's offline replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfflineReplicas {
    /// The broker's epoch when it wrote this list. The list is ignored in any other epoch, so nobody has to
    /// remove it after a crash.
    broker_epoch: BrokerEpoch,
    /// The partition numbers, by topic id.
    topics: BTreeMap<String, BTreeSet<PartitionId>>,
}

impl Record for OfflineReplicas {
    const WHAT: &'static str = "a broker's offline replicas";
}

impl OfflineReplicas {
    /// A list of these partitions; `None` if there are none, since a healthy broker has no list.
    pub fn new(broker_epoch: BrokerEpoch, partitions: &BTreeSet<(TopicId, PartitionId)>) -> Option<Self> {
        if partitions.is_empty() {
            return None;
        }

        let mut topics = BTreeMap::<_, BTreeSet<_>>::new();
        for (topic, partition) in partitions.iter().take(LISTED_MAX) {
            topics.entry(topic.to_string()).or_default().insert(*partition);
        }
        Some(Self { broker_epoch, topics })
    }

    pub(super) fn contains(&self, broker_epoch: BrokerEpoch, topic: TopicId, partition: PartitionId) -> bool {
        self.broker_epoch == broker_epoch
            && self.topics.get(&topic.to_string()).is_some_and(|listed| listed.contains(&partition))
    }

    /// Replaces or removes a broker's list of offline replicas.
    #[boxed]
    pub async fn write(
        registry: &Registry,
        broker: BrokerId,
        list: Option<&OfflineReplicas>,
    ) -> Result<(), RegistryError> {
        let session = registry.session();
        let path = node(broker);
        let Some(list) = list else { return session.delete(&path).await };
        session.create_path(&path).await?;
        session.set(&path, &list.to_bytes(), None).await.map(drop)
    }
}

fn node(broker: BrokerId) -> String {
    format!("{ROOT}/{}", broker.raw())
}

/// Reads these brokers' offline replicas. A node that was just created is still empty, and counts as no list.
pub(super) async fn read(
    registry: &Registry,
    brokers: Vec<BrokerId>,
) -> Result<BTreeMap<BrokerId, Arc<OfflineReplicas>>, RegistryError> {
    // Read each broker's list in its own request, because together the lists could exceed the size limit of a
    // ZooKeeper response.
    let reads =
        brokers.clone().into_iter().map(|broker| async move { registry.session().get(&node(broker)).await });
    let nodes = futures::future::try_join_all(reads).await?;

    let lists = brokers.into_iter().zip(nodes).filter_map(|(broker, node)| {
        let list = OfflineReplicas::from_bytes(&node?.data).ok()?;
        Some((broker, Arc::new(list)))
    });
    Ok(lists.collect())
}

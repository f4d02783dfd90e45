//! The replication factors of topics. Metadata lists the old and the new replicas of a partition that is
//! being moved, and a cluster that balances itself may move any partition at any time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_client::Admin;
use loggos_client::admin::Reassignment;
use loggos_client::cluster::{Metadata, TopicMetadata};
use loggos_protocol::acl::Operation;
use loggos_protocol::ids::{PartitionId, TopicName, TopicPartition};

use crate::permissions::if_permitted;

/// A controller that hangs holds up the caller for so long.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The reassignments in progress in a cluster.
#[derive(Debug, Default)]
pub struct Reassignments {
    listed: BTreeMap<TopicPartition, Reassignment>,
    /// Newer than the list. It shows the moves that have completed before the list was made.
    later: Option<Arc<Metadata>>,
}

impl Reassignments {
    /// Empty if the cluster lists no reassignments, as for a user who may not describe it.
    pub async fn read(admin: &Admin, topics: &[TopicName]) -> Self {
        let reading = async {
            let listed =
                if_permitted(admin.cluster(), Operation::Describe, admin.reassignments()).await.ok()?;
            Some(Self { listed, later: admin.cluster().refresh_now(topics).await.ok() })
        };
        loggos_dial::timeout(TIMEOUT, reading).await.ok().flatten().unwrap_or_default()
    }

    /// The fewest replicas that a partition of the topic has once its reassignment has completed.
    pub fn replication_factor(&self, name: &TopicName, topic: &TopicMetadata) -> usize {
        let later = self.later.as_ref().and_then(|metadata| metadata.topics.get(name));
        let partitions = [Some(topic), later].into_iter().flatten().flat_map(|topic| &topic.partitions);
        let counts = partitions
            .map(|(id, partition)| self.target_count(name, *id).unwrap_or(partition.replicas.len()));
        counts.min().unwrap_or(1)
    }

    fn target_count(&self, name: &TopicName, id: PartitionId) -> Option<usize> {
        let moving = self.listed.get(&TopicPartition::new(name.clone(), id))?;
        Some(moving.replicas.len().saturating_sub(moving.removing.len()))
    }
}

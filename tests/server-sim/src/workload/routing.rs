//! Finds leaders and coordinators. Any broker is asked, so the response may be stale.

use std::collections::BTreeMap;

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{BrokerId, FindCoordinatorRequest, MetadataRequest};
use uuid::Uuid;

use super::connection::Connection;
use super::text;
use crate::kernel::agenda::Host;
use crate::kernel::network::host_at;
use crate::oracle::PartitionId;
use crate::world::World;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coordinator {
    Group = 0,
    Transaction = 1,
}

/// What one broker knows of the cluster.
pub struct Metadata {
    /// The live brokers, by their ids.
    pub brokers: BTreeMap<i32, Host>,
    pub topics: BTreeMap<String, Uuid>,
    pub partitions: Vec<Partition>,
}

#[derive(Debug)]
pub struct Partition {
    pub id: PartitionId,
    pub leader: Option<Host>,
    pub leader_epoch: i32,
    /// Brokers' ids, since a broker that is down has no known host.
    pub replicas: Vec<i32>,
    pub in_sync: Vec<Host>,
}

impl Metadata {
    pub fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.partitions.iter().find(|partition| partition.id == id)
    }
}

impl Partition {
    pub const fn is_healthy(&self) -> bool {
        self.leader.is_some() && self.in_sync.len() == self.replicas.len()
    }
}

pub async fn metadata(world: &World, broker: Host) -> Option<Metadata> {
    request_metadata(world, &mut Connection::open(world, broker)).await
}

pub async fn request_metadata(world: &World, connection: &mut Connection<'_>) -> Option<Metadata> {
    let response = connection.call(12, &MetadataRequest::default().with_topics(None)).await?;
    let brokers: BTreeMap<i32, Host> =
        response.brokers.iter().map(|broker| (broker.node_id.0, host_at(&broker.host))).collect();
    for (id, host) in &brokers {
        world.oracle().note_broker(*id, *host);
    }

    let host_of = |id: &BrokerId| brokers.get(&id.0).copied();
    let mut topics = BTreeMap::new();
    let mut partitions = Vec::new();
    // `__consumer_offsets` is only a placeholder, without replicas on disk.
    for topic in response.topics.iter().filter(|topic| !topic.is_internal) {
        topics.insert(topic.name.as_ref().unwrap().to_string(), topic.topic_id);
        partitions.extend(topic.partitions.iter().map(|partition| Partition {
            id: (topic.topic_id, partition.partition_index),
            leader: host_of(&partition.leader_id),
            leader_epoch: partition.leader_epoch,
            replicas: partition.replica_nodes.iter().map(|id| id.0).collect(),
            in_sync: partition.isr_nodes.iter().filter_map(host_of).collect(),
        }));
    }
    Some(Metadata { brokers, topics, partitions })
}

pub async fn any_metadata(world: &World) -> Option<Metadata> {
    metadata(world, world.pick(&world.members())).await
}

/// A connection to a partition's leader, and the leader's epoch.
pub async fn leader(world: &World, id: PartitionId) -> Option<(Connection<'_>, i32)> {
    let metadata = any_metadata(world).await?;
    let partition = metadata.partition(id)?;

    Some((Connection::open(world, partition.leader?), partition.leader_epoch))
}

pub async fn coordinator<'a>(world: &'a World, kind: Coordinator, key: &str) -> Option<Connection<'a>> {
    let broker = request_coordinator(&mut Connection::to_any(world), kind, key).await?.ok()?;
    Some(Connection::open(world, broker))
}

/// Has no result if the connection has failed.
pub async fn request_coordinator(
    connection: &mut Connection<'_>,
    kind: Coordinator,
    key: &str,
) -> Option<Result<Host, ErrorCode>> {
    let request = FindCoordinatorRequest::default().with_key(text(key)).with_key_type(kind as i8);
    let response = connection.call(3, &request).await?;
    Some(ErrorCode::new(response.error_code).ok().map(|()| host_at(&response.host)))
}

//! Finds leaders and coordinators. Any broker is asked, so the response may be stale. A broker's id is the
//! number of its host.

use loggos_protocol::kafka::messages::{FindCoordinatorRequest, MetadataRequest, MetadataResponse};

use super::connection::Connection;
use super::text;
use crate::oracle::PartitionId;
use crate::world::World;

#[derive(Clone, Copy)]
pub enum Coordinator {
    Group = 0,
    Transaction = 1,
}

pub async fn metadata(mut connection: Connection<'_>) -> Option<MetadataResponse> {
    connection.call(12, &MetadataRequest::default().with_topics(None)).await
}

/// A connection to a partition's leader, and the leader's epoch.
pub async fn leader(world: &World, (topic, number): PartitionId) -> Option<(Connection<'_>, i32)> {
    let metadata = metadata(Connection::to_any(world)).await?;
    let topic = metadata.topics.iter().find(|found| found.topic_id == topic)?;
    let partition = topic.partitions.iter().find(|found| found.partition_index == number)?;

    Some((Connection::open(world, partition.leader_id.0.try_into().ok()?), partition.leader_epoch))
}

pub async fn coordinator<'a>(world: &'a World, kind: Coordinator, key: &str) -> Option<Connection<'a>> {
    let request = FindCoordinatorRequest::default().with_key(text(key)).with_key_type(kind as i8);
    let response = Connection::to_any(world).call(3, &request).await?;

    Some(Connection::open(world, response.node_id.0.try_into().ok()?))
}

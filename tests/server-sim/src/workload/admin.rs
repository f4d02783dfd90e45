//! An administrator, who creates and deletes topics, deletes records and moves replicas.

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use loggos_protocol::kafka::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use loggos_protocol::kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use loggos_protocol::kafka::messages::delete_topics_request::DeleteTopicState;
use loggos_protocol::kafka::messages::{
    AlterPartitionReassignmentsRequest, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
};
use rand::prelude::*;
use uuid::Uuid;

use super::connection::Connection;
use super::{routing, text};
use crate::kernel::agenda::Host;
use crate::oracle::PartitionId;
use crate::plan::{Cleanup, TopicPlan};
use crate::world::World;

const TIMEOUT_MS: i32 = 2_000;

pub async fn run(world: &World, topic: &TopicPlan) {
    loop {
        world.pause(300..3_000).await;
        let partition = world.pick(&world.oracle().partitions_of(topic));

        if world.plan.moves_replicas && world.one_in(2) {
            reassign(world, topic, partition).await;
        } else if topic.cleanup == Cleanup::DeleteRecords {
            delete_records(world, topic, partition).await;
        } else if topic.cleanup == Cleanup::Recreation {
            create_topic(world, topic).await;
            world.reach("topic: recreated");
        }
    }
}

/// Creates a topic, after deleting any other of its name.
pub async fn create_topic(world: &World, topic: &TopicPlan) {
    let id = create_unchecked_topic(world, topic, topic.configs()).await;
    world.oracle().add_topic(id, topic);
}

/// Creates a topic without telling the oracle, and returns its id.
pub async fn create_unchecked_topic(world: &World, topic: &TopicPlan, configs: Vec<(&str, String)>) -> Uuid {
    let configs = configs.into_iter().map(|(name, value)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(&value)))
    });
    let creatable = CreatableTopic::default()
        .with_name(text(&topic.name))
        .with_num_partitions(topic.partitions)
        .with_replication_factor(topic.replicas as i16)
        .with_configs(configs.collect());
    let request = CreateTopicsRequest::default().with_topics(vec![creatable]).with_timeout_ms(TIMEOUT_MS);

    let attempt = async || {
        delete_topic(world, topic).await?;
        let response = Connection::to_any(world).call(7, &request).await?;
        let result = &response.topics[0];
        assert_ne!(ErrorCode::new(result.error_code), ErrorCode::INVALID_CONFIG, "{result:?}");
        (result.error_code == 0).then_some(result.topic_id)
    };
    let id = world.retry(attempt).await;
    world.note(format_args!("{} is created as {id}", topic.name));
    id
}

/// Deletes by id, so that a request which the network delays can't hit the next topic of that name.
pub async fn delete_topic(world: &World, topic: &TopicPlan) -> Option<()> {
    let metadata = routing::metadata(Connection::to_any(world)).await?;
    world.oracle().histories.retain(|_, history| history.topic.name != topic.name);
    let Some(found) = metadata.topics.iter().find(|found| found.name == Some(text(&topic.name))) else {
        return Some(());
    };

    let deleted = DeleteTopicState::default().with_topic_id(found.topic_id);
    let request = DeleteTopicsRequest::default().with_topics(vec![deleted]).with_timeout_ms(TIMEOUT_MS);
    let response = Connection::to_any(world).call(6, &request).await?;
    ErrorCode::new(response.responses[0].error_code).ok().ok()
}

async fn delete_records(world: &World, topic: &TopicPlan, partition: PartitionId) -> Option<()> {
    let quiet_since = world.oracle().quiet_since;
    let (mut leader, _) = routing::leader(world, partition).await?;
    let offset = {
        let mut oracle = world.oracle();
        let history = oracle.binding(partition)?;
        history.requested_start = world.draw(history.requested_start..history.end() + 1);
        history.requested_start
    };

    let deleted = DeleteRecordsPartition::default().with_partition_index(partition.1).with_offset(offset);
    let deleted = DeleteRecordsTopic::default().with_name(text(&topic.name)).with_partitions(vec![deleted]);
    let request = DeleteRecordsRequest::default().with_topics(vec![deleted]).with_timeout_ms(TIMEOUT_MS);
    if leader.call(2, &request).await?.topics[0].partitions[0].error_code == 0 {
        world.reach("topic: records deleted");

        // As in Kafka, only the in-sync replicas have deleted. Without a fault, those are all.
        if quiet_since.is_some() && quiet_since == world.oracle().quiet_since {
            world.oracle().binding(partition)?.confirmed_start = offset;
        }
    }
    Some(())
}

async fn reassign(world: &World, topic: &TopicPlan, (_, number): PartitionId) -> Option<()> {
    let mut replicas: Vec<_> = (0..world.plan.servers as i32).map(Into::into).collect();
    replicas.shuffle(&mut world.kernel().rng);
    replicas.truncate(world.pick(&[topic.min_in_sync, topic.replicas]));
    world.note(format_args!("{}-{number} moves to {replicas:?}", topic.name));

    let moved = ReassignablePartition::default().with_partition_index(number).with_replicas(Some(replicas));
    let moved = ReassignableTopic::default().with_name(text(&topic.name)).with_partitions(vec![moved]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![moved]);
    Connection::to_any(world).call(0, &request).await?;
    world.reach("topic: replicas moved");
    Some(())
}

/// A partition's in-sync replicas, as one broker knows them.
pub async fn in_sync_replicas(
    world: &World,
    (topic, number): PartitionId,
    broker: Host,
) -> Option<Vec<Host>> {
    let metadata = routing::metadata(Connection::open(world, broker)).await?;
    let topic = metadata.topics.iter().find(|found| found.topic_id == topic)?;
    let partition = topic.partitions.iter().find(|found| found.partition_index == number)?;

    Some(partition.isr_nodes.iter().map(|id| id.0 as Host).collect())
}

/// The replicas of each partition, if every broker says that all brokers are up and all replicas in sync.
pub async fn healthy_replicas(world: &World) -> Option<Vec<(PartitionId, Host)>> {
    let mut replicas = Vec::new();
    for broker in 0..world.plan.servers {
        let metadata = routing::metadata(Connection::open(world, broker)).await?;
        if metadata.brokers.len() < world.plan.servers {
            return None;
        }

        for topic in &metadata.topics {
            for partition in &topic.partitions {
                if partition.leader_id.0 < 0 || partition.isr_nodes.len() < partition.replica_nodes.len() {
                    world.note(format_args!("server-{broker} says of {:?}: {partition:?}", topic.name));
                    return None;
                }
                if partition.replica_nodes.contains(&(broker as i32).into()) {
                    replicas.push(((topic.topic_id, partition.partition_index), broker));
                }
            }
        }
    }
    Some(replicas)
}

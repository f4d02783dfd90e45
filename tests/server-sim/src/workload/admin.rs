//! An administrator, who creates and deletes topics, deletes records and moves replicas.

use std::collections::BTreeSet;

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use loggos_protocol::kafka::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use loggos_protocol::kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use loggos_protocol::kafka::messages::delete_topics_request::DeleteTopicState;
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::messages::{
    AlterPartitionReassignmentsRequest, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
    DescribeConfigsRequest,
};
use rand::prelude::*;
use uuid::Uuid;

use super::connection::Connection;
use super::{placement, routing, text};
use crate::kernel::agenda::Host;
use crate::oracle::PartitionId;
use crate::plan::{Cleanup, REDUNDANT, TopicPlan};
use crate::world::World;

const TIMEOUT_MS: i32 = 2_000;
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;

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
        .with_replication_factor(topic.replicas.map_or(-1, |replicas| replicas as i16))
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
    let metadata = routing::any_metadata(world).await?;
    world.oracle().histories.retain(|_, history| history.topic.name != topic.name);
    let Some(id) = metadata.topics.get(&topic.name) else { return Some(()) };

    let deleted = DeleteTopicState::default().with_topic_id(*id);
    let request = DeleteTopicsRequest::default().with_topics(vec![deleted]).with_timeout_ms(TIMEOUT_MS);
    let response = Connection::to_any(world).call(6, &request).await?;
    ErrorCode::new(response.responses[0].error_code).ok().ok()
}

async fn delete_records(world: &World, topic: &TopicPlan, partition: PartitionId) -> Option<()> {
    let (mut leader, _) = routing::leader(world, partition).await?;
    let before = routing::metadata(world, leader.broker).await?;
    let offset = {
        let mut oracle = world.oracle();
        let history = oracle.binding(partition)?;
        history.requested_start = world.draw(history.requested_start..history.end() + 1);
        history.requested_start
    };

    let deleted = DeleteRecordsPartition::default().with_partition_index(partition.1).with_offset(offset);
    let deleted = DeleteRecordsTopic::default().with_name(text(&topic.name)).with_partitions(vec![deleted]);
    let request = DeleteRecordsRequest::default().with_topics(vec![deleted]).with_timeout_ms(TIMEOUT_MS);
    ErrorCode::new(leader.call(2, &request).await?.topics[0].partitions[0].error_code).ok().ok()?;
    world.reach("topic: records deleted");

    let mut deleted_by = BTreeSet::from([leader.broker]);
    let is_lone = world.oracle().is_lone;
    world.oracle().binding(partition)?.confirm_start(offset, &deleted_by, is_lone);

    // As in Kafka, only the in-sync replicas have deleted. A leader's metadata trails its ISR by a moment.
    world.pause(100..200).await;
    let after = routing::metadata(world, leader.broker).await?;
    let (before, after) = (before.partition(partition)?, after.partition(partition)?);
    if before.leader_epoch != after.leader_epoch {
        return None;
    }

    deleted_by.extend(before.in_sync.iter().filter(|host| after.in_sync.contains(host)));
    let is_everywhere = before.replicas == after.replicas && after.replicas.len() == deleted_by.len();
    if !is_everywhere {
        world.reach("topic: records deleted beside a replica out of sync");
    }

    world.oracle().binding(partition)?.confirm_start(offset, &deleted_by, is_everywhere);
    Some(())
}

pub async fn reassign(world: &World, topic: &TopicPlan, (_, number): PartitionId) -> Option<()> {
    let mut hosts = world.cluster().admitted();
    hosts.shuffle(&mut world.kernel().rng);
    hosts.truncate(world.pick(&[topic.min_in_sync, REDUNDANT]));
    let replicas: Vec<_> = hosts.iter().map(|host| world.oracle().broker_of(*host).into()).collect();
    world.note(format_args!("{}-{number} moves to {replicas:?}", topic.name));

    let moved = ReassignablePartition::default().with_partition_index(number).with_replicas(Some(replicas));
    let moved = ReassignableTopic::default().with_name(text(&topic.name)).with_partitions(vec![moved]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![moved]);
    Connection::to_any(world).call(0, &request).await?;
    world.reach("topic: replicas moved");
    Some(())
}

/// How many replicas each partition has in the end, if that is known.
pub fn expected_factor(world: &World, servers: usize) -> Option<usize> {
    // The last release lets a topic grow only at three brokers.
    let is_known = servers >= REDUNDANT || world.oracle().is_upgraded;
    (is_known && !world.plan.moves_replicas).then_some(servers.min(REDUNDANT))
}

/// The replicas of each partition, if every member says that all members are up and all replicas in sync.
pub async fn healthy_replicas(world: &World) -> Option<Vec<(PartitionId, Host)>> {
    let members = world.members();
    let mut views = Vec::new();
    for broker in &members {
        views.push(routing::metadata(world, *broker).await?);
    }
    placement::note_replicas(world, &views);

    let factor = expected_factor(world, members.len());
    let mut replicas = Vec::new();
    for (broker, metadata) in members.iter().zip(&views) {
        if metadata.brokers.values().collect::<BTreeSet<_>>() != members.iter().collect() {
            world.note(format_args!("server-{broker} knows the brokers {:?}", metadata.brokers));
            return None;
        }

        for partition in &metadata.partitions {
            let has_wrong_factor = factor.is_some_and(|factor| partition.replicas.len() != factor);
            if !partition.is_healthy() || has_wrong_factor {
                world.note(format_args!("server-{broker} says: {partition:?}"));
                return None;
            }
            if partition.in_sync.contains(broker) {
                replicas.push((partition.id, *broker));
            }
        }
    }
    Some(replicas)
}

/// Has a result if each member has its share of the replicas, to within one.
pub async fn even_replicas(world: &World) -> Option<()> {
    let replicas = healthy_replicas(world).await?;
    let members = world.members();
    let counts: Vec<usize> =
        members.iter().map(|member| replicas.iter().filter(|(_, host)| host == member).count()).collect();

    let mean = replicas.len() as f64 / members.len() as f64;
    if counts.iter().any(|count| (*count as f64 - mean).abs() > 1.0) {
        world.note(format_args!("the servers {members:?} have {counts:?} replicas"));
        return None;
    }
    Some(())
}

/// Has a result if each member knows that a topic which has grown to three replicas now needs two in sync.
pub async fn grown(world: &World, topic: &TopicPlan) -> Option<()> {
    for broker in world.members() {
        if described_value(world, topic, "min.insync.replicas", broker).await? != "2" {
            return None;
        }
    }
    Some(())
}

/// The value of a topic's config that a broker has in effect.
pub async fn described_value(world: &World, topic: &TopicPlan, config: &str, broker: Host) -> Option<String> {
    describe(world, (TOPIC_RESOURCE, &topic.name), config, broker).await
}

/// The value of a broker config that this broker has in effect.
pub async fn described_broker_value(world: &World, config: &str, broker: Host) -> Option<String> {
    let id = world.oracle().broker_of(broker).to_string();
    describe(world, (BROKER_RESOURCE, &id), config, broker).await
}

async fn describe(world: &World, (kind, name): (i8, &str), config: &str, broker: Host) -> Option<String> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(Some(vec![text(config)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);

    let response = Connection::open(world, broker).call(4, &request).await?;
    Some(response.results[0].configs.first()?.value.as_ref()?.to_string())
}

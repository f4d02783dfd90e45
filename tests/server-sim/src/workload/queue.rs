//! Members of a share group, which has the name of its topic. They accept what they get, or crash with it.

use loggos_protocol::batch;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use loggos_protocol::kafka::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic,
};
use loggos_protocol::kafka::messages::share_fetch_response::PartitionData;
use loggos_protocol::kafka::messages::{
    IncrementalAlterConfigsRequest, ShareFetchRequest, ShareGroupHeartbeatRequest,
};

use super::connection::Connection;
use super::routing::{self, Coordinator};
use super::text;
use crate::oracle::{PartitionId, Sent};
use crate::plan::TopicPlan;
use crate::world::World;

const GROUP_RESOURCE: i8 = 32;
const ACCEPT: i8 = 1;

/// Makes the group begin at the first record.
pub async fn configure(world: &World, topic: &TopicPlan) -> Option<()> {
    let configs = [("share.auto.offset.reset", "earliest"), ("share.delivery.count.limit", "10")]
        .map(|(name, value)| AlterableConfig::default().with_name(text(name)).with_value(Some(text(value))));
    let group = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(&topic.name))
        .with_configs(configs.into());

    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
    let response = Connection::to_any(world).call(1, &request).await?;
    ErrorCode::new(response.responses[0].error_code).ok().ok()
}

pub async fn run(world: &World, topic: &TopicPlan) {
    loop {
        world.pause(100..400).await;
        let partition = world.pick(&world.oracle().partitions_of(topic));
        work(world, topic, partition).await;
    }
}

/// Works on a partition as a new member, for a few requests.
pub async fn work(world: &World, topic: &TopicPlan, partition: PartitionId) -> Option<()> {
    let member = format!("member-{}", world.draw(0..u32::MAX));
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(text(&topic.name))
        .with_member_id(text(&member))
        .with_subscribed_topic_names(Some(vec![text(&topic.name)]));
    routing::coordinator(world, Coordinator::Group, &topic.name).await?.call(1, &join).await?;

    let (mut leader, _) = routing::leader(world, partition).await?;
    let mut held = Vec::new();
    for epoch in 0..world.draw(2..12) {
        let request = accept_and_fetch(partition, &held)
            .with_group_id(Some(text(&topic.name)))
            .with_member_id(Some(text(&member)))
            .with_share_session_epoch(epoch)
            .with_max_records(world.pick(&[3, 500]));
        let response = leader.call(2, &request).await?;
        ErrorCode::new(response.error_code).ok().ok()?;
        let Some(result) = response.responses.first().and_then(|topic| topic.partitions.first()) else {
            continue;
        };

        if result.acknowledge_error_code == 0 && !held.is_empty() {
            world.reach("queue: records accepted");
            world.oracle().binding(partition)?.accepted.extend(held);
        }
        ErrorCode::new(result.error_code).ok().ok()?;
        held = take_acquired(world, partition, result)?;
    }
    Some(())
}

fn accept_and_fetch((topic, number): PartitionId, held: &[i64]) -> ShareFetchRequest {
    let accept = |&offset: &i64| {
        AcknowledgementBatch::default()
            .with_first_offset(offset)
            .with_last_offset(offset)
            .with_acknowledge_types(vec![ACCEPT])
    };
    let partition = FetchPartition::default()
        .with_partition_index(number)
        .with_acknowledgement_batches(held.iter().map(accept).collect());
    let topic = FetchTopic::default().with_topic_id(topic).with_partitions(vec![partition]);
    ShareFetchRequest::default()
        .with_topics(vec![topic])
        .with_max_wait_ms(300)
        .with_min_bytes(1)
        .with_batch_size(100)
}

/// Returns the offsets that the member now holds.
fn take_acquired(world: &World, partition: PartitionId, result: &PartitionData) -> Option<Vec<i64>> {
    let held: Vec<i64> =
        result.acquired_records.iter().flat_map(|range| range.first_offset..=range.last_offset).collect();
    world.note(format_args!("a member acquires {held:?} of partition {}", partition.1));

    let mut oracle = world.oracle();
    let batches = batch::split(result.records.clone().unwrap_or_default()).map(Result::unwrap);
    for batch in batches.filter(|batch| !batch.header.is_control()) {
        for record in batch::records(&batch).unwrap().map(Result::unwrap) {
            let offset = record.offset.raw();
            oracle.committed(Sent::id_in(&record.value.unwrap()), offset);
            if held.contains(&offset) {
                oracle.binding(partition)?.deliver(offset);
            }
        }
    }
    Some(held)
}

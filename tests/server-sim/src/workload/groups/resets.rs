//! An operator who pauses a group and resets its offsets, as `loggos group reset-offsets --pause` does.

use bytes::Bytes;
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::group_pause::{self, GroupPause, Reset};
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use loggos_protocol::kafka::messages::{DescribeGroupsRequest, IncrementalAlterConfigsRequest};
use loggos_protocol::kafka::{ErrorCode, GROUP_RESOURCE};
use loggos_protocol::tiering::Tagged;

use super::group_of;
use crate::oracle::Commit;
use crate::plan::TopicPlan;
use crate::workload::connection::Connection;
use crate::workload::routing::{self, Coordinator};
use crate::workload::{offsets, text};
use crate::world::World;

const DELETE: i8 = 1;
/// How often the operator looks whether a pause is complete.
const POLLS: usize = 40;

pub async fn run(world: &World, topic: &TopicPlan) {
    // The members of the other groups spend all their time on rebalances and commits.
    if world.one_in(2) {
        return;
    }

    loop {
        world.pause(200..2_000).await;
        pause_and_reset(world, topic).await;

        // Otherwise the command was killed, and the pause ends by its time.
        if !world.one_in(4) {
            world.pause(0..500).await;
            configure(world, topic, None).await;
        }
    }
}

/// Returns once the group's coordinator knows of no pause.
pub async fn end_pause(world: &World, topic: &TopicPlan) {
    let attempt = async || {
        if status(world, topic).await?.until.is_none() {
            return Some(());
        }
        configure(world, topic, None).await;
        None
    };
    world.retry(attempt).await;
}

async fn pause_and_reset(world: &World, topic: &TopicPlan) -> Option<()> {
    // Some pauses end before they are complete, or while their reset is on its way.
    let until = Timestamp::new(status(world, topic).await?.now.raw() + world.draw(200..3_000));
    configure(world, topic, Some(until)).await?;

    for _ in 0..POLLS {
        world.pause(50..200).await;
        let Some(status) = status(world, topic).await else { continue };
        if status.until == Some(until) && status.is_complete {
            return reset(world, topic, until).await;
        }
        if status.now >= until {
            break;
        }
    }
    None
}

async fn reset(world: &World, topic: &TopicPlan, until: Timestamp) -> Option<()> {
    let group = group_of(topic);
    let mut coordinator = routing::coordinator(world, Coordinator::Group, &group).await?;
    let partition = world.draw(0..topic.partitions);
    let offset = world.oracle().group_partition(&group, partition).begin_reset();
    let request = offsets::commit_request(&group, topic, partition, offset)
        .with_unknown_tagged_field(group_pause::TAG, Reset { pause: Some(until) }.to_bytes());

    let sent_at = world.now();
    let error = offsets::commit_error(&coordinator.call(9, &request).await?);
    let time = sent_at..world.now();
    world.note(format_args!("a reset of partition {partition} of {group} to {offset}: {error}"));

    if error.is_none() {
        world.oracle().group_partition(&group, partition).confirm_reset(offset, time);
        world.reach("group: a reset under a pause");
    } else if !error.retriable() {
        world.oracle().group_partition(&group, partition).end_commit(offset, Commit::Refused);
    }
    Some(())
}

/// Has no result from a coordinator of the last release.
async fn status(world: &World, topic: &TopicPlan) -> Option<GroupPause> {
    let group = group_of(topic);
    let mut coordinator = routing::coordinator(world, Coordinator::Group, &group).await?;
    let request = DescribeGroupsRequest::default()
        .with_groups(vec![text(&group)])
        .with_unknown_tagged_field(group_pause::TAG, Bytes::new());

    let described = coordinator.call(5, &request).await?.groups.pop()?;
    GroupPause::from_bytes(described.unknown_tagged_fields.get(&group_pause::TAG)?)
}

/// Sets the end of the pause, or deletes it. That is refused until all servers are upgraded.
async fn configure(world: &World, topic: &TopicPlan, until: Option<Timestamp>) -> Option<()> {
    let config = AlterableConfig::default().with_name(text(group_pause::CONFIG));
    let config = match until {
        Some(until) => config.with_value(Some(text(&until.raw().to_string()))),
        None => config.with_config_operation(DELETE).with_value(None),
    };
    let group = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(&group_of(topic)))
        .with_configs(vec![config]);

    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
    let response = Connection::to_any(world).call(1, &request).await?;
    ErrorCode::new(response.responses[0].error_code).ok().ok()
}

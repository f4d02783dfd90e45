//! Members of a share group, which has the name of its topic. They acknowledge what they get, or crash.

use std::time::Duration;

use loggos_protocol::batch;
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
use loggos_protocol::kafka::{ErrorCode, GROUP_RESOURCE};

use super::connection::Connection;
use super::routing::{self, Coordinator};
use super::{dead_letters, key_order, text};
use crate::oracle::{History, Job, PartitionId, Sent};
use crate::plan::TopicPlan;
use crate::world::World;

pub const DELIVERY_LIMIT: i16 = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Acknowledgement {
    Accept = 1,
    Release = 2,
    Reject = 3,
}

impl Acknowledgement {
    /// All members treat a record alike, so a released one runs out of attempts.
    pub const fn of(topic: &TopicPlan, offset: i64) -> Self {
        match offset % 16 {
            1 if topic.has_dead_letters => Self::Release,
            2 | 3 | 7 | 12 if topic.has_dead_letters => Self::Reject,
            _ => Self::Accept,
        }
    }
}

/// A record that a member has acquired.
struct Held {
    offset: i64,
    attempt: i16,
    acknowledgement: Acknowledgement,
    job: Option<Job>,
}

/// How a member of a group with order works. Each of its requests gets only one record of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    /// Some of its jobs are slow, and it may crash.
    Erratic,
    /// It works until it gets no more records.
    Steady,
}

/// Makes the group begin at the first record, and names its dead-letter topic.
pub async fn configure(world: &World, topic: &TopicPlan) -> Option<()> {
    let mut configs = vec![
        ("share.auto.offset.reset", "earliest".to_owned()),
        ("share.delivery.count.limit", DELIVERY_LIMIT.to_string()),
    ];
    if topic.has_dead_letters {
        configs.push(("errors.deadletterqueue.topic.name", dead_letters::topic_name(topic)));
        configs.push(("errors.deadletterqueue.copy.record.enable", "true".to_owned()));
    }
    set_configs(world, topic, &configs).await
}

pub async fn set_configs(world: &World, topic: &TopicPlan, configs: &[(&str, String)]) -> Option<()> {
    let configs = configs
        .iter()
        .map(|(name, value)| AlterableConfig::default().with_name(text(name)).with_value(Some(text(value))));
    let group = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(text(&topic.name))
        .with_configs(configs.collect());

    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
    let response = Connection::to_any(world).call(1, &request).await?;
    ErrorCode::new(response.responses[0].error_code).ok().ok()
}

pub async fn run(world: &World, topic: &TopicPlan) {
    loop {
        world.pause(100..400).await;
        let partition = world.pick(&world.oracle().partitions_of(topic));
        work(world, topic, partition, Manner::Erratic).await;
    }
}

/// Works on a partition as a new member, for a few requests.
pub async fn work(world: &World, topic: &TopicPlan, partition: PartitionId, manner: Manner) -> Option<()> {
    let member = format!("member-{}", world.draw(0..u32::MAX));
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(text(&topic.name))
        .with_member_id(text(&member))
        .with_subscribed_topic_names(Some(vec![text(&topic.name)]));
    routing::coordinator(world, Coordinator::Group, &topic.name).await?.call(1, &join).await?;

    let (mut leader, _) = routing::leader(world, partition).await?;
    let mut held = Vec::new();
    let requests = match manner {
        _ if !topic.is_ordered => world.draw(2..12),
        Manner::Erratic => world.draw(2..60),
        Manner::Steady => i32::MAX,
    };
    for epoch in 0..requests {
        if topic.is_ordered && manner == Manner::Erratic && world.one_in(10) {
            world.pause(100..2_500).await;
        }
        if let Some(history) = world.oracle().binding(partition) {
            history.key_order.end_jobs(|job| held.iter().any(|held: &Held| held.job == Some(*job)));
        }

        let requested_at = world.now();
        let request = acknowledge_and_fetch(partition, &held)
            .with_group_id(Some(text(&topic.name)))
            .with_member_id(Some(text(&member)))
            .with_share_session_epoch(epoch)
            .with_max_records(world.pick(&[3, 500]));
        let response = leader.call(2, &request).await?;
        ErrorCode::new(response.error_code).ok().ok()?;
        let Some(result) = response.responses.first().and_then(|topic| topic.partitions.first()) else {
            if requests == i32::MAX {
                break;
            }
            continue;
        };

        if result.acknowledge_error_code == 0 && !held.is_empty() {
            world.reach("queue: records acknowledged");
            confirm(world.oracle().binding(partition)?, &held);
        }
        ErrorCode::new(result.error_code).ok().ok()?;
        held = take_acquired(world, topic, partition, result, requested_at)?;
    }
    Some(())
}

fn confirm(history: &mut History, held: &[Held]) {
    for record in held {
        let finished = match record.acknowledgement {
            Acknowledgement::Accept => &mut history.accepted,
            Acknowledgement::Release if record.attempt < DELIVERY_LIMIT => continue,
            Acknowledgement::Release | Acknowledgement::Reject => &mut history.given_up,
        };
        finished.insert(record.offset);
    }
}

fn acknowledge_and_fetch((topic, number): PartitionId, held: &[Held]) -> ShareFetchRequest {
    let acknowledge = |&Held { offset, acknowledgement, .. }: &Held| {
        AcknowledgementBatch::default()
            .with_first_offset(offset)
            .with_last_offset(offset)
            .with_acknowledge_types(vec![acknowledgement as i8])
    };
    let partition = FetchPartition::default()
        .with_partition_index(number)
        .with_acknowledgement_batches(held.iter().map(acknowledge).collect());
    let topic = FetchTopic::default().with_topic_id(topic).with_partitions(vec![partition]);
    ShareFetchRequest::default()
        .with_topics(vec![topic])
        .with_max_wait_ms(300)
        .with_min_bytes(1)
        .with_batch_size(100)
}

/// Returns the records that the member now holds.
fn take_acquired(
    world: &World,
    topic: &TopicPlan,
    partition: PartitionId,
    result: &PartitionData,
    requested_at: Duration,
) -> Option<Vec<Held>> {
    let mut held = Vec::new();
    for range in &result.acquired_records {
        for offset in range.first_offset..=range.last_offset {
            // An offset without a record, such as a marker's, can't have a letter.
            held.push(Held {
                offset,
                attempt: range.delivery_count,
                acknowledgement: Acknowledgement::Accept,
                job: None,
            });
        }
    }
    let offsets: Vec<i64> = held.iter().map(|held| held.offset).collect();
    world.note(format_args!("a member acquires {offsets:?} of partition {}", partition.1));

    let mut oracle = world.oracle();
    let batches = batch::split(result.records.clone().unwrap_or_default()).map(Result::unwrap);
    for batch in batches.filter(|batch| !batch.header.is_control()) {
        for record in batch::records(&batch).unwrap().map(Result::unwrap) {
            let offset = record.offset.raw();
            oracle.committed(Sent::id_of(&record), offset);
            if let Some(held) = held.iter_mut().find(|held| held.offset == offset) {
                held.acknowledgement = Acknowledgement::of(topic, offset);
                let history = oracle.binding(partition)?;
                history.deliver(offset);

                let key = history.record_at(offset).expect("it is committed").key;
                let job = Job { offset, key, deadline: requested_at + key_order::LOCK };
                key_order::begin_job(world, history, job, requested_at);
                held.job = Some(job);
            }
        }
    }

    // A client would acknowledge an acquired offset that the response lacks as a gap, and so lose its record.
    let history = oracle.binding(partition)?;
    for Held { offset, .. } in held.iter().filter(|held| held.job.is_none()) {
        assert!(
            history.record_at(*offset).is_none(),
            "{history}: a response lacks the acquired offset {offset}"
        );
    }
    Some(held)
}

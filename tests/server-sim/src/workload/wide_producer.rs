//! A producer whose requests have a batch for each of several partitions, of several topics. Each batch has
//! a result of its own, and some are for partitions that the broker doesn't lead.

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::ProduceRequest;
use loggos_protocol::kafka::messages::produce_request::TopicProduceData;

use super::batches::{ALL, Batch, Batches, new_identity};
use super::connection::Connection;
use super::producer::VERSION;
use super::routing;
use crate::world::World;

/// One partition, and its batch that is not acknowledged yet.
struct Pending<'a> {
    batches: Batches<'a>,
    batch: Batch,
}

/// Runs one short-lived producer after another.
pub async fn run(world: &World) {
    loop {
        world.pause(0..300).await;
        let identity = if world.one_in(3) { None } else { new_identity(world).await };
        let acks = if identity.is_some() { ALL } else { world.pick(&[1, ALL]) };

        let mut pending = Vec::new();
        for topic in world.plan.topics.iter().filter(|topic| !topic.is_copy) {
            let partitions = world.oracle().partitions_of(topic);
            for partition in partitions {
                let mut batches = Batches::new(world, topic, partition);
                batches.identity = identity;
                batches.acks = acks;
                pending.push(Pending { batch: batches.next(), batches });
            }
        }

        for _ in 0..world.draw(1..12) {
            send(world, acks, &mut pending).await;
            world.pause(0..300).await;
        }
    }
}

/// Sends one request. An acknowledged batch gets a successor, and a partition that can't go on is dropped.
async fn send(world: &World, acks: i16, pending: &mut Vec<Pending<'_>>) -> Option<()> {
    let metadata = routing::any_metadata(world).await?;
    let leader_of = |one: &Pending<'_>| metadata.partition(one.batches.partition)?.leader;
    let leaders: Vec<_> = pending.iter().filter_map(leader_of).collect();
    if leaders.is_empty() {
        return None;
    }

    let broker = world.pick(&leaders);
    let is_misrouted = world.one_in(3);
    let sent: Vec<_> = pending.extract_if(.., |one| is_misrouted || leader_of(one) == Some(broker)).collect();
    let request = ProduceRequest::default()
        .with_acks(acks)
        .with_timeout_ms(world.pick(&[300, 30_000]))
        .with_topic_data(topic_data(&sent));

    let response = Connection::open(world, broker).call(VERSION, &request).await;
    if response.is_some() && sent.len() > 1 {
        world.reach("Produce: several partitions");
    }

    for mut one in sent {
        let (topic_id, number) = one.batches.partition;
        let error = response.as_ref().map_or(ErrorCode::NETWORK_EXCEPTION, |response| {
            let topics = response.responses.iter().filter(|topic| topic.topic_id == topic_id);
            let result =
                topics.flat_map(|topic| &topic.partition_responses).find(|found| found.index == number);
            one.batches.note_result(
                one.batch.records.clone(),
                result.expect("a result for each batch"),
                broker,
            )
        });

        if error.is_none() {
            one.batch = one.batches.next();
            pending.push(one);
        } else if one.batches.may_retry(error) {
            pending.push(one);
        }
    }
    Some(())
}

/// Groups the batches by their topics.
fn topic_data(sent: &[Pending<'_>]) -> Vec<TopicProduceData> {
    let mut topics: Vec<TopicProduceData> = Vec::new();
    for one in sent {
        let data = one.batches.topic_data(VERSION, &one.batch);
        match topics.iter_mut().find(|topic| topic.topic_id == data.topic_id) {
            Some(topic) => topic.partition_data.extend(data.partition_data),
            None => topics.push(data),
        }
    }
    topics
}

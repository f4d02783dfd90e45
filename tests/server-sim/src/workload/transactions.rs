//! A transactional producer that writes to all partitions of a topic, and commits, aborts or crashes. Its
//! transactional id is the topic's name.
//!
//! Each transaction has an epoch of its own. In this version of the protocol, a request that the network has
//! delayed could otherwise end the next transaction.

use loggos_protocol::kafka::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use loggos_protocol::kafka::messages::{AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest};

use super::connection::Connection;
use super::producer::Producer;
use super::routing::{self, Coordinator};
use super::text;
use crate::oracle::Transaction;
use crate::plan::TopicPlan;
use crate::world::World;

const TIMEOUT_MS: i32 = 3_000;

pub async fn run(world: &World, topic: &TopicPlan) {
    loop {
        world.pause(20..400).await;
        transact(world, topic).await;
    }
}

async fn transact(world: &World, topic: &TopicPlan) -> Option<()> {
    let mut coordinator = routing::coordinator(world, Coordinator::Transaction, &topic.name).await?;
    let (producer_id, epoch) = begin(&mut coordinator, topic).await?;
    let id = world.oracle().transactions.len();
    world.oracle().transactions.push(Transaction::Open);
    world.note(format_args!("transaction {id} begins with producer {producer_id}, epoch {epoch}"));

    let partitions = world.oracle().partitions_of(topic);
    for partition in partitions {
        let mut producer = Producer::new(world, topic, partition, Some((producer_id, epoch)));
        producer.transaction = Some(id);
        producer.produce(world.draw(1..3)).await.ok()?;
    }
    world.pause(0..200).await;
    if world.one_in(8) {
        return None;
    }

    let outcome = world.pick(&[Transaction::Committed, Transaction::Committed, Transaction::Aborted]);
    let may_commit = outcome == Transaction::Committed;
    if world.oracle().transactions[id] == Transaction::Open {
        world.oracle().transactions[id] = Transaction::Ending { may_commit };
    }
    let request = EndTxnRequest::default()
        .with_transactional_id(text(&topic.name))
        .with_producer_id(producer_id.into())
        .with_producer_epoch(epoch)
        .with_committed(may_commit);

    if coordinator.call(3, &request).await?.error_code == 0 {
        world.reach(format_args!("transaction: {outcome:?}"));
        world.oracle().transaction_ended(id, outcome);
    }
    Some(())
}

/// Fences the previous producer, and adds all partitions. Returns the producer's id and epoch.
async fn begin(coordinator: &mut Connection<'_>, topic: &TopicPlan) -> Option<(i64, i16)> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(text(&topic.name)))
        .with_transaction_timeout_ms(TIMEOUT_MS);
    let producer = coordinator.call(4, &request).await?;
    if producer.error_code != 0 {
        return None;
    }

    let partitions = AddPartitionsToTxnTopic::default()
        .with_name(text(&topic.name))
        .with_partitions((0..topic.partitions).collect());
    let request = AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(text(&topic.name))
        .with_v3_and_below_producer_id(producer.producer_id)
        .with_v3_and_below_producer_epoch(producer.producer_epoch)
        .with_v3_and_below_topics(vec![partitions]);
    let response = coordinator.call(3, &request).await?;

    let results = &response.results_by_topic_v3_and_below[0].results_by_partition;
    let is_added = results.iter().all(|result| result.partition_error_code == 0);
    is_added.then_some((producer.producer_id.0, producer.producer_epoch))
}

//! A transactional producer that writes to all partitions of a topic, and commits, aborts or crashes. Its
//! transactional id is the topic's name.
//!
//! Most transactions also commit offsets for a group, and the offset is the transaction's number. So a
//! fetched offset says that this transaction has committed, just as its records do.

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use loggos_protocol::kafka::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use loggos_protocol::kafka::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

use super::batches::Identity;
use super::connection::Connection;
use super::producer::Producer;
use super::routing::{self, Coordinator};
use super::{offsets, text};
use crate::oracle::{Transaction, TransactionId};
use crate::plan::TopicPlan;
use crate::world::World;

const TIMEOUT_MS: i32 = 3_000;
/// How often a request is sent whose response is lost, or asks for another attempt.
const ATTEMPTS: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The producer adds each participant. It takes a new epoch for each transaction, because a request that
    /// the network has delayed could otherwise end the next one.
    Version1,
    /// KIP-890: a write adds its participant, and each end raises the epoch.
    Version2,
}

struct Transactor<'a> {
    world: &'a World,
    topic: &'a TopicPlan,
    protocol: Protocol,
    identity: Identity,
}

fn group_of(topic: &TopicPlan) -> String {
    format!("copiers-of-{}", topic.name)
}

/// Runs one producer after another. Each fences the one before it.
pub async fn run(world: &World, topic: &TopicPlan) {
    loop {
        world.pause(20..400).await;
        live(world, topic).await;
    }
}

/// Fences the previous producer, which aborts its transaction.
async fn initialize<'a>(
    world: &'a World,
    topic: &'a TopicPlan,
    protocol: Protocol,
) -> Option<Transactor<'a>> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(text(&topic.name)))
        .with_transaction_timeout_ms(TIMEOUT_MS);
    let response = transaction_coordinator(world, topic).await?.call(4, &request).await?;
    ErrorCode::new(response.error_code).ok().ok()?;

    let identity = (response.producer_id.0, response.producer_epoch);
    Some(Transactor { world, topic, protocol, identity })
}

/// Commits one transaction with offsets, and reads them back.
pub async fn commit_one(world: &World, topic: &TopicPlan, protocol: Protocol) -> Option<()> {
    let mut transactor = initialize(world, topic, protocol).await?;
    let id = transactor.begin();
    transactor.produce(id).await?;
    transactor.commit_offsets(id).await?;
    transactor.end(id, Transaction::Committed).await?;
    check_offsets(world, topic).await
}

async fn live(world: &World, topic: &TopicPlan) -> Option<()> {
    let protocol = world.pick(&[Protocol::Version1, Protocol::Version2, Protocol::Version2]);
    let mut transactor = initialize(world, topic, protocol).await?;
    check_offsets(world, topic).await;

    loop {
        transactor.transact().await?;
        if world.one_in(2) {
            check_offsets(world, topic).await;
        }
        if protocol == Protocol::Version1 {
            return Some(());
        }
        world.pause(0..world.pick(&[1, 400])).await;
    }
}

async fn transaction_coordinator<'a>(world: &'a World, topic: &TopicPlan) -> Option<Connection<'a>> {
    routing::coordinator(world, Coordinator::Transaction, &topic.name).await
}

/// Requires that the group has the offsets of its last committed transaction.
pub async fn check_offsets(world: &World, topic: &TopicPlan) -> Option<()> {
    let group = group_of(topic);
    let mut coordinator = routing::coordinator(world, Coordinator::Group, &group).await?;

    let committed = world.oracle().last_committed_offset(&group);
    let requires_stable = !world.one_in(3);
    for offset in offsets::fetch(&mut coordinator, &group, topic, requires_stable).await? {
        world.note(format_args!("group {group} has offset {offset} on server-{}", coordinator.broker));
        world.oracle().check_transactional_offset(&group, offset);
        assert!(
            offset >= committed || !requires_stable,
            "transaction {committed} has committed, but group {group} has the offset of {offset}"
        );
    }
    world.reach("transaction: offsets fetched");
    Some(())
}

/// Commits a transaction's number as the group's offset of each partition.
pub fn offsets_request(
    transactional_id: &str,
    group: &str,
    topic: &TopicPlan,
    (producer_id, epoch): Identity,
    id: TransactionId,
) -> TxnOffsetCommitRequest {
    let partitions = (0..topic.partitions).map(|number| {
        TxnOffsetCommitRequestPartition::default()
            .with_partition_index(number)
            .with_committed_offset(id as i64)
    });
    let offsets = TxnOffsetCommitRequestTopic::default()
        .with_name(text(&topic.name))
        .with_partitions(partitions.collect());

    TxnOffsetCommitRequest::default()
        .with_transactional_id(text(transactional_id))
        .with_group_id(text(group))
        .with_producer_id(producer_id.into())
        .with_producer_epoch(epoch)
        .with_topics(vec![offsets])
}

pub fn first_error(response: &TxnOffsetCommitResponse) -> ErrorCode {
    let mut errors = response.topics[0].partitions.iter().map(|result| ErrorCode::new(result.error_code));
    errors.find(|error| !error.is_none()).unwrap_or(ErrorCode::NONE)
}

impl Transactor<'_> {
    fn begin(&self) -> TransactionId {
        let Self { world, protocol, identity, .. } = *self;
        let id = world.oracle().transactions.len();
        world.oracle().transactions.push(Transaction::Open);
        world.note(format_args!("transaction {id} begins with producer {identity:?} in {protocol:?}"));
        id
    }

    /// After a `None`, the producer must not be used again.
    async fn transact(&mut self) -> Option<()> {
        let world = self.world;
        let id = self.begin();
        self.produce(id).await?;
        if !world.one_in(4) {
            self.commit_offsets(id).await?;
        }
        if world.one_in(4) {
            check_offsets(world, self.topic).await;
        }

        world.pause(0..200).await;
        if world.one_in(8) {
            return None;
        }
        self.end(id, world.pick(&[Transaction::Committed, Transaction::Committed, Transaction::Aborted]))
            .await
    }

    async fn produce(&self, id: TransactionId) -> Option<()> {
        let Self { world, topic, .. } = *self;
        if self.protocol == Protocol::Version1 {
            self.add_partitions().await?;
        }

        let partitions = world.oracle().partitions_of(topic);
        for partition in partitions {
            let mut producer = Producer::new(world, topic, partition);
            producer.batches.identity = Some(self.identity);
            producer.batches.transaction = Some(id);
            producer.version = match self.protocol {
                Protocol::Version1 => 11,
                Protocol::Version2 => world.pick(&[12, 13]),
            };
            producer.produce(world.draw(1..3)).await.ok()?;
        }
        Some(())
    }

    async fn add_partitions(&self) -> Option<()> {
        let topic = self.topic;
        let partitions = AddPartitionsToTxnTopic::default()
            .with_name(text(&topic.name))
            .with_partitions((0..topic.partitions).collect());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(text(&topic.name))
            .with_v3_and_below_producer_id(self.identity.0.into())
            .with_v3_and_below_producer_epoch(self.identity.1)
            .with_v3_and_below_topics(vec![partitions]);
        let response = transaction_coordinator(self.world, topic).await?.call(3, &request).await?;

        let results = &response.results_by_topic_v3_and_below[0].results_by_partition;
        results.iter().all(|result| result.partition_error_code == 0).then_some(())
    }

    async fn commit_offsets(&self, id: TransactionId) -> Option<()> {
        let Self { world, topic, .. } = *self;
        let (producer_id, epoch) = self.identity;
        let group = group_of(topic);

        if self.protocol == Protocol::Version1 {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(text(&topic.name))
                .with_producer_id(producer_id.into())
                .with_producer_epoch(epoch)
                .with_group_id(text(&group));
            let response = transaction_coordinator(world, topic).await?.call(3, &request).await?;
            ErrorCode::new(response.error_code).ok().ok()?;
        }

        let request = offsets_request(&topic.name, &group, topic, self.identity, id);
        let version = if self.protocol == Protocol::Version1 { 3 } else { 5 };

        world.oracle().offset_groups.insert(id, group.clone());
        self.repeat(async || {
            let response = routing::coordinator(world, Coordinator::Group, &group)
                .await?
                .call(version, &request)
                .await?;
            Some(first_error(&response))
        })
        .await
    }

    async fn end(&mut self, id: TransactionId, outcome: Transaction) -> Option<()> {
        let Self { world, topic, protocol, .. } = *self;
        let may_commit = outcome == Transaction::Committed;
        if world.oracle().transactions[id] == Transaction::Open {
            world.oracle().transactions[id] = Transaction::Ending { may_commit };
        }

        let request = EndTxnRequest::default()
            .with_transactional_id(text(&topic.name))
            .with_producer_id(self.identity.0.into())
            .with_producer_epoch(self.identity.1)
            .with_committed(may_commit);
        let version = if protocol == Protocol::Version1 { 3 } else { 5 };

        let mut next_identity = self.identity;
        self.repeat(async || {
            let response = transaction_coordinator(world, topic).await?.call(version, &request).await?;
            next_identity = (response.producer_id.0, response.producer_epoch);
            Some(ErrorCode::new(response.error_code))
        })
        .await?;

        world.reach(format_args!("transaction: {outcome:?} in {protocol:?}"));
        world.oracle().transaction_ended(id, outcome);
        self.identity = next_identity;
        Some(())
    }

    /// Sends a request until it succeeds, as long as a client would.
    async fn repeat(&self, mut attempt: impl AsyncFnMut() -> Option<ErrorCode>) -> Option<()> {
        for _ in 0..ATTEMPTS {
            let error = attempt().await.unwrap_or(ErrorCode::NETWORK_EXCEPTION);
            if error.is_none() {
                return Some(());
            }

            self.world.reach(format_args!("transaction: {error}"));
            if !error.retriable() && error != ErrorCode::CONCURRENT_TRANSACTIONS {
                return None;
            }
            self.world.pause(10..300).await;
        }
        None
    }
}

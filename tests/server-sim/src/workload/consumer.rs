//! Consumers that rewind, follow the end, and read from leaders and followers, with and without a session.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_protocol::batch::{self, Marker, Record};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_protocol::kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use loggos_protocol::kafka::messages::{FetchRequest, ListOffsetsRequest};

use super::connection::Connection;
use super::{producer, routing, text};
use crate::kernel::agenda::Host;
use crate::oracle::{PartitionId, Sent, Transaction};
use crate::plan::TopicPlan;
use crate::world::World;

const CONSUMER: i32 = -1;
/// The replica id of Kafka's debugging tools, which a follower serves too.
const ANY_REPLICA: i32 = -2;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const NO_SESSION: i32 = -1;

/// Reads one partition from one broker.
struct Consumer<'a> {
    world: &'a World,
    topic: &'a TopicPlan,
    partition: PartitionId,
    connection: Connection<'a>,
    position: i64,
    /// The settings of its next request.
    request: FetchRequest,
    leader_epoch: i32,
    max_bytes: i32,
    /// Successive responses without records, although it is behind.
    empty_responses: u32,
    /// The position that the broker's session has.
    position_in_session: Option<i64>,
}

/// Runs one short-lived consumer after another.
pub async fn run(world: &World, topic: &TopicPlan) {
    loop {
        world.pause(50..400).await;
        let partitions = world.oracle().partitions_of(topic);
        if !partitions.is_empty() {
            browse(world, topic, world.pick(&partitions)).await;
        }
    }
}

async fn browse(world: &World, topic: &TopicPlan, partition: PartitionId) -> Option<()> {
    let mut consumer = Consumer::at_leader(world, topic, partition).await?;
    let start = consumer.list_offset(EARLIEST).await?;
    let end = consumer.list_offset(LATEST).await?;

    if world.one_in(4) {
        consumer = Consumer::at_replica(world, topic, partition, world.draw(0..world.plan.servers));
    }
    consumer.position = if start >= end || world.one_in(2) { end } else { world.draw(start..end) };
    consumer.max_bytes = world.pick(&[1, 1_000, 100_000, 1 << 20]);

    for _ in 0..world.draw(1..8) {
        consumer.fetch().await?;
    }
    Some(())
}

/// Reads all committed records from one replica.
pub async fn read_back(
    world: &World,
    topic: &TopicPlan,
    partition: PartitionId,
    replica: Host,
) -> Option<()> {
    let Some(end) = world.oracle().binding(partition).map(|history| history.end()) else { return Some(()) };
    let mut consumer = Consumer::at_leader(world, topic, partition).await?;
    let start = consumer.list_offset(EARLIEST).await?;

    // Only a leader reads from the tier.
    if !topic.is_tiered {
        consumer = Consumer::at_replica(world, topic, partition, replica);
    }
    consumer.position = start;
    consumer.max_bytes = world.pick(&[2 * topic.value_bytes as i32, 1 << 20]);
    while consumer.position < end {
        consumer.fetch().await?;
    }
    Some(())
}

/// Checks that a new record ends the wait of a fetch. No fault may be under way.
pub async fn await_new_record(world: &World, topic: &TopicPlan, partition: PartitionId) -> Option<()> {
    let mut consumer = Consumer::at_leader(world, topic, partition).await?;
    consumer.request.isolation_level = 0;
    consumer.request.max_wait_ms = 1;
    consumer.position = consumer.list_offset(LATEST).await?;
    consumer.fetch().await?;

    consumer.request.max_wait_ms = 60_000;
    consumer.connection.timeout = Duration::from_secs(60);
    consumer.send_fetch().await?;
    producer::write_one(world, topic, partition).await;
    world
        .require("a waiting fetch to notice a record", Duration::from_secs(3), consumer.receive_records())
        .await
}

impl<'a> Consumer<'a> {
    async fn at_leader(world: &'a World, topic: &'a TopicPlan, partition: PartitionId) -> Option<Self> {
        let (connection, leader_epoch) = routing::leader(world, partition).await?;
        Some(Self { leader_epoch, ..Self::new(world, topic, partition, connection, CONSUMER) })
    }

    fn at_replica(world: &'a World, topic: &'a TopicPlan, partition: PartitionId, replica: Host) -> Self {
        Self::new(world, topic, partition, Connection::open(world, replica), ANY_REPLICA)
    }

    fn new(
        world: &'a World,
        topic: &'a TopicPlan,
        partition: PartitionId,
        connection: Connection<'a>,
        replica_id: i32,
    ) -> Self {
        let request = FetchRequest::default()
            .with_replica_id(replica_id.into())
            .with_min_bytes(1)
            .with_max_wait_ms(400)
            .with_isolation_level(world.pick(&[0, 1, 1]))
            .with_session_epoch(world.pick(&[NO_SESSION, 0]));
        Self {
            world,
            topic,
            partition,
            connection,
            position: 0,
            request,
            leader_epoch: -1,
            max_bytes: 1 << 20,
            empty_responses: 0,
            position_in_session: None,
        }
    }

    const fn reads_committed(&self) -> bool {
        self.request.isolation_level == 1
    }

    async fn list_offset(&mut self, time: i64) -> Option<i64> {
        let before =
            self.world.oracle().binding(self.partition).map(|history| history.confirmed_start..history.end());
        let partition = ListOffsetsPartition::default()
            .with_partition_index(self.partition.1)
            .with_current_leader_epoch(self.leader_epoch)
            .with_timestamp(time);
        let topic =
            ListOffsetsTopic::default().with_name(text(&self.topic.name)).with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_replica_id(CONSUMER.into()).with_topics(vec![topic]);

        let response = self.connection.call(7, &request).await?;
        let result = &response.topics[0].partitions[0];
        if result.error_code != 0 {
            return None;
        }

        let offset = result.offset;
        let broker = self.connection.broker;
        self.world.note(format_args!(
            "{}-{}: offset {time} on server-{broker} is {offset}",
            self.topic.name, self.partition.1
        ));
        if let Some(history) = self.world.oracle().binding(self.partition)
            && let Some(before) = before
        {
            if time == LATEST {
                assert!(
                    offset >= before.end,
                    "{history}: the end has gone back from {} to {offset}",
                    before.end
                );
            } else {
                assert!(
                    offset >= before.start,
                    "{history}: the start has gone back from {} to {offset}",
                    before.start
                );
                assert!(
                    offset == 0 || history.may_be_deleted(offset - 1),
                    "{history}: records before {offset} are gone"
                );
            }
        }
        Some(offset)
    }

    async fn fetch(&mut self) -> Option<()> {
        self.send_fetch().await?;
        self.receive_records().await
    }

    async fn send_fetch(&mut self) -> Option<()> {
        self.request.topics.clear();
        if self.position_in_session != Some(self.position) {
            let partition = FetchPartition::default()
                .with_partition(self.partition.1)
                .with_current_leader_epoch(self.leader_epoch)
                .with_fetch_offset(self.position)
                .with_partition_max_bytes(self.max_bytes);
            self.request
                .topics
                .push(FetchTopic::default().with_topic_id(self.partition.0).with_partitions(vec![partition]));
        }
        self.connection.send(13, &self.request).await
    }

    async fn receive_records(&mut self) -> Option<()> {
        let response = self.connection.receive::<FetchRequest>(13).await?;
        if response.error_code != 0 {
            return None;
        }
        if response.session_id != 0 {
            self.request.session_id = response.session_id;
            self.request.session_epoch += 1;
            self.position_in_session = Some(self.position);
        }

        let Some(fetched) = response.responses.first().and_then(|topic| topic.partitions.first()) else {
            return Some(());
        };
        let error = ErrorCode::new(fetched.error_code);
        self.world.note(format_args!(
            "{}-{}: fetch at {} from server-{}: {error}, {} bytes, high watermark {}, stable {}",
            self.topic.name,
            self.partition.1,
            self.position,
            self.connection.broker,
            fetched.records.as_ref().map_or(0, |records| records.len()),
            fetched.high_watermark,
            fetched.last_stable_offset
        ));
        if !error.is_none() {
            self.world.reach(format_args!("Fetch: {error}"));
            self.check_error(error);
            return None;
        }

        let position = self.position;
        self.check_batches(fetched);
        self.check_progress(position, fetched);
        if fetched.preferred_read_replica.0 >= 0 { None } else { Some(()) }
    }

    /// A broker that has a consumer's next record must not keep it back. Only the tier may take its time.
    fn check_progress(&mut self, before: i64, fetched: &PartitionData) {
        if self.position == before && before < fetched.last_stable_offset && !self.topic.is_tiered {
            self.empty_responses += 1;
        } else {
            self.empty_responses = 0;
        }
        assert!(self.empty_responses < 3, "a consumer at offset {before} gets no records: {fetched:?}");
    }

    fn check_error(&self, error: ErrorCode) {
        let mut oracle = self.world.oracle();
        let expects_corruption = oracle.expects_corruption;
        let Some(history) = oracle.binding(self.partition) else { return };

        let is_justified = match error {
            // A follower may lag.
            ErrorCode::OFFSET_OUT_OF_RANGE => {
                self.request.replica_id.0 == ANY_REPLICA || history.may_be_deleted(self.position)
            }
            ErrorCode::CORRUPT_MESSAGE => expects_corruption,
            _ => error.retriable(),
        };
        assert!(is_justified, "{history}: a fetch at offset {} got {error}", self.position);
    }

    fn check_batches(&mut self, fetched: &PartitionData) {
        let limit = if self.reads_committed() { fetched.last_stable_offset } else { fetched.high_watermark };
        let mut aborted = fetched.aborted_transactions.clone().unwrap_or_default();
        let mut aborting_producers = BTreeSet::new();

        for batch in batch::split(fetched.records.clone().unwrap_or_default()) {
            let batch = batch.expect("a valid batch");
            batch.check_crc().expect("an intact batch");
            let producer = batch.header.producer_id.raw();
            let next_offset = batch.header.next_offset().raw();
            assert!(
                next_offset > self.position,
                "a fetch at {} has a batch that ends before it",
                self.position
            );
            assert!(next_offset <= limit, "a fetch has exposed offsets up to {next_offset}, beyond {limit}");

            // As Kafka's clients do it: a listed transaction is aborted from its first offset to its marker.
            let begun = aborted.extract_if(.., |transaction| transaction.first_offset < next_offset);
            aborting_producers.extend(begun.map(|transaction| transaction.producer_id.0));
            if Marker::of(&batch).is_some_and(|marker| !marker.committed) {
                aborting_producers.remove(&producer);
            }

            for record in batch::records(&batch).unwrap().map(Result::unwrap) {
                self.skip_to(record.offset.raw());
                self.position = self.position.max(record.offset.raw() + 1);
                if !batch.header.is_control() {
                    self.check_record(&record, aborting_producers.contains(&producer));
                }
            }
            self.skip_to(next_offset);
        }
    }

    fn check_record(&self, record: &Record, is_aborted: bool) {
        let mut oracle = self.world.oracle();
        let value = record.value.as_deref().unwrap();
        let sent = oracle.records[Sent::id_in(value)];
        assert!(sent.partition == self.partition && sent.value() == value, "{sent:?} has changed or moved");

        oracle.committed(sent.id, record.offset.raw());
        if self.reads_committed()
            && let Some(transaction) = sent.transaction
        {
            oracle.transaction_ended(
                transaction,
                if is_aborted { Transaction::Aborted } else { Transaction::Committed },
            );
        }
    }

    fn skip_to(&mut self, offset: i64) {
        if offset <= self.position {
            return;
        }

        let oracle = self.world.oracle();
        if let Some(history) = oracle.histories.get(&self.partition)
            && !history.is_void
        {
            let may_be_aborted = |sent: &Sent| {
                sent.transaction.is_some_and(|id| oracle.transactions[id] != Transaction::Committed)
            };
            history.check_gap(self.position..offset, &oracle.records, may_be_aborted);
        }
        self.position = offset;
    }
}

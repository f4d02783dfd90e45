//! Producers with every `acks`. An idempotent one has up to five batches in flight and retries them.
//! The producers of a copy are mirrors, which compete for its next offset.

use std::collections::VecDeque;

use bytes::Bytes;
use loggos_protocol::batch::{self, BatchBuilder, BatchOptions, BatchProducer, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use loggos_protocol::kafka::messages::{InitProducerIdRequest, ProduceRequest};

use super::connection::Connection;
use super::cursor::LATEST;
use super::{consumer, routing, text};
use crate::kernel::hardware::EPOCH;
use crate::oracle::{PartitionId, RecordId, Sent, TransactionId};
use crate::plan::TopicPlan;
use crate::world::World;

const ALL: i16 = -1;
const IN_FLIGHT_MAX: usize = 5;
const KEYS: u8 = 16;

struct Batch {
    bytes: Bytes,
    records: std::ops::Range<RecordId>,
}

/// Writes to one partition.
pub struct Producer<'a> {
    pub partition: PartitionId,
    pub transaction: Option<TransactionId>,
    world: &'a World,
    topic: &'a TopicPlan,
    acks: i16,
    /// The id and the epoch, if it is idempotent.
    identity: Option<(i64, i16)>,
    sequence: i32,
    is_mirror: bool,
    /// The offset of a mirror's next batch.
    next_offset: Option<i64>,
    connection: Option<Connection<'a>>,
    unacknowledged: VecDeque<Batch>,
}

/// Runs one short-lived producer after another.
pub async fn run(world: &World, topic: &TopicPlan) {
    loop {
        world.pause(0..100).await;
        let partitions = world.oracle().partitions_of(topic);
        if partitions.is_empty() {
            continue;
        }

        let mut producer = Producer::new(world, topic, world.pick(&partitions), None);
        if topic.is_copy && world.one_in(8) {
            world.reach("mirror: an ordinary producer");
            producer.is_mirror = false;
        } else if topic.is_copy || world.one_in(3) {
            producer.acks = world.pick(&[0, 1, 1, ALL]);
        } else {
            producer.identity = new_identity(world).await;
        }

        let longest_pause = world.pick(&[5, 200, 500]);
        for _ in 0..world.draw(1..10) {
            if producer.produce(world.pick(&[1, 1, 2, IN_FLIGHT_MAX])).await.is_err() {
                break;
            }
            world.pause(0..longest_pause).await;
        }
    }
}

/// Returns once a record is acknowledged with `acks=all`, or its topic is deleted.
pub async fn write_one(world: &World, topic: &TopicPlan, partition: PartitionId) {
    while Producer::new(world, topic, partition, None).produce(1).await.is_err() {
        if !world.oracle().histories.contains_key(&partition) {
            return;
        }
    }
}

async fn new_identity(world: &World) -> Option<(i64, i16)> {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let response = Connection::to_any(world).call(4, &request).await?;
    (response.error_code == 0).then_some((response.producer_id.0, response.producer_epoch))
}

impl<'a> Producer<'a> {
    pub const fn new(
        world: &'a World,
        topic: &'a TopicPlan,
        partition: PartitionId,
        identity: Option<(i64, i16)>,
    ) -> Self {
        let unacknowledged = VecDeque::new();
        Self {
            partition,
            transaction: None,
            world,
            topic,
            acks: ALL,
            identity,
            sequence: 0,
            is_mirror: topic.is_copy,
            next_offset: None,
            connection: None,
            unacknowledged,
        }
    }

    /// Sends so many new batches. After an error the producer must not be used again.
    pub async fn produce(&mut self, batches: usize) -> Result<(), ErrorCode> {
        if self.is_mirror && self.next_offset.is_none() {
            self.resume_at_end().await?;
        }

        for _ in 0..batches {
            if let Some(offset) = self.next_offset
                && self.world.one_in(5)
            {
                let empty = batch::Batch::placeholder(Offset::new(offset), 0, LeaderEpoch::NONE);
                let bytes = self.encode(empty);
                self.unacknowledged.push_back(Batch { bytes, records: 0..0 });
            }

            let batch = self.new_batch();
            self.unacknowledged.push_back(batch);
        }

        loop {
            let error = self.send_unacknowledged().await.unwrap_or(ErrorCode::NETWORK_EXCEPTION);
            if error.is_none() {
                return Ok(());
            }
            self.world.reach(format_args!("Produce: {error}"));
            self.check_error(error);
            self.world.pause(10..300).await;

            let exists = self.world.oracle().histories.contains_key(&self.partition);
            if !exists || !error.retriable() || self.identity.is_none() {
                return Err(error);
            }
        }
    }

    async fn resume_at_end(&mut self) -> Result<(), ErrorCode> {
        let Some((cursor, leader)) = consumer::seek(self.world, self.topic, self.partition, LATEST).await
        else {
            self.world.pause(10..300).await;
            return Err(ErrorCode::NETWORK_EXCEPTION);
        };

        self.next_offset = Some(cursor.position);
        self.connection = Some(leader);
        Ok(())
    }

    fn check_error(&self, error: ErrorCode) {
        let mut oracle = self.world.oracle();
        let Some(history) = oracle.binding(self.partition) else { return };

        let is_justified = match error {
            ErrorCode::CORRUPT_MESSAGE => false,
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER => history.may_forget_producers(),
            // Another mirror has taken the offset, or a batch before it was lost with its leader.
            ErrorCode::INVALID_RECORD => self.is_mirror,
            // The transaction has timed out.
            ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::INVALID_TXN_STATE => self.transaction.is_some(),
            _ => error.retriable(),
        };
        assert!(is_justified, "{history}: the oldest batch of producer {:?} got {error}", self.identity);
    }

    fn new_batch(&mut self) -> Batch {
        let Self { world, partition, transaction, .. } = *self;
        let producer = self.identity.map(|(id, epoch)| BatchProducer {
            id: ProducerId::new(id),
            epoch: ProducerEpoch::new(epoch),
            base_sequence: Sequence::new(self.sequence),
        });
        let mut builder = BatchBuilder::new(BatchOptions {
            producer,
            transactional: transaction.is_some(),
            ..BatchOptions::default()
        });
        let timestamp = Timestamp::new((EPOCH + world.now()).as_millis() as i64);

        let first = world.oracle().records.len();
        let records = first..first + world.draw(1..4);
        for id in records.clone() {
            let padding = world.draw(0..world.pick(&[50, self.topic.value_bytes]));
            let sent = Sent {
                id,
                partition,
                key: world.draw(0..KEYS),
                padding,
                producer: self.identity,
                transaction,
                given_offset: self.next_offset.map(|offset| offset + (id - first) as i64),
            };
            builder.push(&RecordView {
                timestamp,
                key: Some(&[sent.key]),
                value: Some(&sent.value()),
                headers: &[],
            });
            world.oracle().records.push(sent);
        }

        self.sequence += builder.count();
        Batch { bytes: self.encode(builder.build()), records }
    }

    /// A mirror gives the batch its offset, and may extend it by a gap, as a source's compaction leaves one.
    fn encode(&mut self, mut batch: batch::Batch) -> Bytes {
        let Some(offset) = self.next_offset else { return batch.to_bytes() };
        batch.header.last_offset_delta += self.world.draw(0..3);
        batch.seal();
        batch.header.give_offset(Offset::new(offset));

        let end = batch.header.next_offset().raw();
        self.next_offset = Some(end);
        if let Some(history) = self.world.oracle().binding(self.partition) {
            history.sent_gaps.extend(offset + i64::from(batch.header.record_count)..end);
        }
        batch.to_bytes()
    }

    /// Later versions name a topic by its id, but also add partitions to transactions by themselves.
    const fn version(&self) -> i16 {
        if self.transaction.is_some() { 11 } else { 13 }
    }

    fn request(&self, batch: &Batch) -> ProduceRequest {
        let (topic_id, number) = self.partition;
        let partition =
            PartitionProduceData::default().with_index(number).with_records(Some(batch.bytes.clone()));
        let mut topic = TopicProduceData::default().with_partition_data(vec![partition]);
        let mut request =
            ProduceRequest::default().with_acks(self.acks).with_timeout_ms(self.world.pick(&[300, 30_000]));

        if self.transaction.is_some() {
            topic.name = text(&self.topic.name);
            request.transactional_id = Some(text(&self.topic.name));
        } else {
            topic.topic_id = topic_id;
        }
        request.with_topic_data(vec![topic])
    }

    /// Returns the first error; `None` if the connection has failed.
    async fn send_unacknowledged(&mut self) -> Option<ErrorCode> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => routing::leader(self.world, self.partition).await?.0,
        };

        for (index, batch) in self.unacknowledged.iter().enumerate() {
            // A request is held up on its way, so the broker meets it in another state than the one before.
            if index > 0 && self.world.one_in(12) {
                self.world.pause(0..self.world.pick(&[300, 300, 3_000, 20_000])).await;
            }
            connection.send(self.version(), &self.request(batch)).await?;
        }
        if self.acks == 0 {
            self.unacknowledged.clear();
        }

        let mut first_error = ErrorCode::NONE;
        let in_flight: Vec<_> = self.unacknowledged.iter().map(|batch| batch.records.clone()).collect();
        for records in in_flight {
            let error = self.receive_response(&mut connection, records).await?;
            // librdkafka would renumber its batches, and duplicate those that were appended.
            let is_overtaken = first_error.retriable() && error == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;
            assert!(!is_overtaken, "a batch that got {first_error} is overtaken by one that got {error}");

            if first_error.is_none() {
                first_error = error;
            }
            if first_error.is_none() {
                self.unacknowledged.pop_front();
            }
        }

        if first_error.is_none() || self.world.one_in(2) {
            self.connection = Some(connection);
        }
        Some(first_error)
    }

    async fn receive_response(
        &self,
        connection: &mut Connection<'_>,
        records: std::ops::Range<RecordId>,
    ) -> Option<ErrorCode> {
        let response = connection.receive::<ProduceRequest>(self.version()).await?;
        let result = &response.responses[0].partition_responses[0];
        let error = ErrorCode::new(result.error_code);
        self.world.note(format_args!(
            "{}-{}: records {records:?} of {:?} with acks={} to server-{}: {error} at {}",
            self.topic.name, result.index, self.identity, self.acks, connection.broker, result.base_offset
        ));

        if error.is_none() && self.is_mirror {
            self.world.reach(if records.is_empty() { "mirror: an empty batch" } else { "mirror: a batch" });
        }
        if error.is_none() {
            let mut oracle = self.world.oracle();
            for (id, offset) in records.zip(result.base_offset..) {
                match self.acks {
                    ALL => oracle.committed(id, offset),
                    _ => oracle.acknowledged_by_leader(id, offset, connection.broker),
                }
            }
        }
        Some(error)
    }
}

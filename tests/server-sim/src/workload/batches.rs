//! Makes one producer's batches for one partition, and shows their results to the oracle.

use std::ops::Range;

use bytes::Bytes;
use loggos_protocol::batch::{self, BatchBuilder, BatchOptions, BatchProducer, Compression, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::InitProducerIdRequest;
use loggos_protocol::kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use loggos_protocol::kafka::messages::produce_response::PartitionProduceResponse;

use super::connection::Connection;
use super::text;
use crate::kernel::agenda::Host;
use crate::kernel::hardware::EPOCH;
use crate::oracle::{PartitionId, RecordId, Sent, TransactionId};
use crate::plan::{Cleanup, TopicPlan};
use crate::world::World;

pub const ALL: i16 = -1;
const KEYS: u8 = 16;
/// Only the keys below this one get tombstones. One that nobody has seen excuses the loss of its key.
const DELETED_KEYS: u8 = 10;
const CODECS: [Compression; 4] =
    [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// A producer's id and epoch.
pub type Identity = (i64, i16);

pub struct Batch {
    bytes: Bytes,
    pub records: Range<RecordId>,
}

pub struct Batches<'a> {
    pub topic: &'a TopicPlan,
    pub partition: PartitionId,
    pub acks: i16,
    /// `None` unless the producer is idempotent.
    pub identity: Option<Identity>,
    pub transaction: Option<TransactionId>,
    pub is_mirror: bool,
    /// The offset of a mirror's next batch.
    pub next_offset: Option<i64>,
    pub compression: Compression,
    /// Whether each value has about the topic's largest size.
    pub is_bulk: bool,
    world: &'a World,
    sequence: i32,
}

pub async fn new_identity(world: &World) -> Option<Identity> {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let response = Connection::to_any(world).call(4, &request).await?;
    (response.error_code == 0).then_some((response.producer_id.0, response.producer_epoch))
}

impl Batch {
    pub const fn len(&self) -> usize {
        self.bytes.len()
    }
}

impl<'a> Batches<'a> {
    pub fn new(world: &'a World, topic: &'a TopicPlan, partition: PartitionId) -> Self {
        // After a mishap each record is looked for on the disks, by its text.
        let is_compressed = world.plan.mishap.is_none() && world.one_in(4);
        Self {
            topic,
            partition,
            acks: ALL,
            identity: None,
            transaction: None,
            is_mirror: topic.is_copy,
            next_offset: None,
            compression: if is_compressed { world.pick(&CODECS) } else { Compression::None },
            is_bulk: false,
            world,
            sequence: 0,
        }
    }

    pub fn next(&mut self) -> Batch {
        let producer = self.identity.map(|(id, epoch)| BatchProducer {
            id: ProducerId::new(id),
            epoch: ProducerEpoch::new(epoch),
            base_sequence: Sequence::new(self.sequence),
        });
        let mut builder = BatchBuilder::new(BatchOptions {
            compression: self.compression,
            producer,
            transactional: self.transaction.is_some(),
            ..BatchOptions::default()
        });

        let first = self.world.oracle().records.len();
        let records = first..first + self.world.draw(1..4);
        for id in records.clone() {
            let sent = self.draw_record(id, self.next_offset.map(|offset| offset + (id - first) as i64));
            builder.push(&RecordView {
                timestamp: Timestamp::new((EPOCH + sent.made_at).as_millis() as i64),
                key: Some(&[sent.key]),
                value: sent.value().as_deref(),
                headers: &sent.headers(),
            });
            self.world.oracle().records.push(sent);
        }

        self.sequence += builder.count();
        Batch { bytes: self.encode(builder.build()), records }
    }

    /// A batch without records, as a mirror sends it for a gap.
    pub fn empty(&mut self, offset: i64) -> Batch {
        let empty = batch::Batch::placeholder(Offset::new(offset), 0, LeaderEpoch::NONE);
        Batch { bytes: self.encode(empty), records: 0..0 }
    }

    fn draw_record(&self, id: RecordId, given_offset: Option<i64>) -> Sent {
        let world = self.world;
        let key = world.draw(0..KEYS);
        let largest = self.topic.value_bytes;

        let padding = if self.topic.cleanup == Cleanup::Compaction && key < DELETED_KEYS && world.one_in(2) {
            None
        } else if self.is_bulk {
            Some(world.draw(largest / 2..largest))
        } else {
            Some(world.draw(0..world.pick(&[50, largest])))
        };

        Sent {
            id,
            partition: self.partition,
            key,
            padding,
            made_at: world.now(),
            is_compressed: self.compression != Compression::None,
            producer: self.identity,
            transaction: self.transaction,
            given_offset,
        }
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

    /// A batch's part of a Produce request. From version 13 on, that names a topic by its id.
    pub fn topic_data(&self, version: i16, batch: &Batch) -> TopicProduceData {
        let (topic_id, number) = self.partition;
        let partition =
            PartitionProduceData::default().with_index(number).with_records(Some(batch.bytes.clone()));
        let topic = TopicProduceData::default().with_partition_data(vec![partition]);

        if version < 13 { topic.with_name(text(&self.topic.name)) } else { topic.with_topic_id(topic_id) }
    }

    /// Shows a broker's result for these records to the oracle, and returns its error.
    pub fn note_result(
        &self,
        records: Range<RecordId>,
        result: &PartitionProduceResponse,
        broker: Host,
    ) -> ErrorCode {
        let error = ErrorCode::new(result.error_code);
        self.world.note(format_args!(
            "{}-{}: records {records:?} of {:?} with acks={} to server-{broker}: {error} at {}",
            self.topic.name, result.index, self.identity, self.acks, result.base_offset
        ));
        if !error.is_none() {
            return error;
        }

        if self.is_mirror {
            self.world.reach(if records.is_empty() { "mirror: an empty batch" } else { "mirror: a batch" });
        }
        if self.compression != Compression::None {
            self.world.reach(format_args!("Produce: a batch in {:?}", self.compression));
        }

        let mut oracle = self.world.oracle();
        for (id, offset) in records.zip(result.base_offset..) {
            match self.acks {
                ALL => oracle.committed(id, offset),
                _ => oracle.acknowledged_by_leader(id, offset, broker),
            }
        }
        error
    }

    /// Checks the error of the oldest batch in flight, and returns whether the producer sends it again.
    pub fn may_retry(&self, error: ErrorCode) -> bool {
        self.world.reach(format_args!("Produce: {error}"));
        self.check_error(error);

        let exists = self.world.oracle().histories.contains_key(&self.partition);
        let is_retriable = error.retriable() || error == ErrorCode::CONCURRENT_TRANSACTIONS;
        exists && is_retriable && self.identity.is_some()
    }

    fn check_error(&self, error: ErrorCode) {
        let mut oracle = self.world.oracle();
        let Some(history) = oracle.binding(self.partition) else { return };

        let is_justified = match error {
            ErrorCode::CORRUPT_MESSAGE => false,
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER => history.may_forget_producers(),
            // Another mirror has taken the offset, or a batch before it was lost with its leader.
            ErrorCode::INVALID_RECORD => self.is_mirror,
            // The transaction has timed out, or the markers of the one before it are not all written.
            ErrorCode::INVALID_PRODUCER_EPOCH
            | ErrorCode::INVALID_TXN_STATE
            | ErrorCode::CONCURRENT_TRANSACTIONS => self.transaction.is_some(),
            _ => error.retriable(),
        };
        assert!(is_justified, "{history}: the oldest batch of producer {:?} got {error}", self.identity);
    }
}

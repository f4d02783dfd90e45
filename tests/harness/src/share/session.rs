//! A share session at one broker, for the partitions of one topic.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

use bytes::Bytes;
use loggos_protocol::batch::{Record, records, split};
use loggos_protocol::ids::TopicId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{
    ShareAcknowledgeRequest, ShareFetchRequest, share_acknowledge_request, share_fetch_request,
};

use crate::wire::{Client, text};

/// The acknowledgement of an offset without a record.
pub const GAP: i8 = 0;
/// The acknowledgement of a processed record.
pub const ACCEPT: i8 = 1;
/// The acknowledgement of a record that should be delivered again.
pub const RELEASE: i8 = 2;
/// The acknowledgement of a record that should not.
pub const REJECT: i8 = 3;
/// The acknowledgement that restarts a lock.
pub const RENEW: i8 = 4;

/// An acknowledgement batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack {
    /// Its first offset.
    pub first: i64,
    /// Its last offset.
    pub last: i64,
    /// One type for all offsets, or one for each.
    pub types: Vec<i8>,
}

/// Acknowledges `offsets` with one type.
pub fn ack(offsets: RangeInclusive<i64>, kind: i8) -> Ack {
    Ack { first: *offsets.start(), last: *offsets.end(), types: vec![kind] }
}

/// The partitions of a request, each with its acknowledgements.
pub type Acks = BTreeMap<i32, Vec<Ack>>;

/// The limits of a fetch.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// MaxRecords and BatchSize.
    pub max_records: i32,
    /// Whether the acquire mode is `record_limit`, and not `batch_optimized`.
    pub strict: bool,
    /// MaxWaitMs.
    pub max_wait_ms: i32,
    /// MaxBytes.
    pub max_bytes: i32,
}

impl Default for Limits {
    fn default() -> Self {
        Self { max_records: 500, strict: true, max_wait_ms: 100, max_bytes: 50 << 20 }
    }
}

/// A partition in the response to a fetch.
#[derive(Clone, Debug, Default)]
pub struct Fetched {
    /// The partition's index.
    pub partition: i32,
    /// The error of the fetch.
    pub error: ErrorCode,
    /// The error of the acknowledgements.
    pub acknowledge_error: ErrorCode,
    /// First offset, last offset and delivery count of each acquired range.
    pub acquired: Vec<(i64, i64, i16)>,
    /// The batches, which may hold more records than were acquired.
    pub batches: Bytes,
}

impl Fetched {
    /// Each acquired offset with its delivery count.
    pub fn deliveries(&self) -> Vec<(i64, i16)> {
        let each =
            |&(first, last, count): &(i64, i64, i16)| (first..=last).map(move |offset| (offset, count));
        self.acquired.iter().flat_map(each).collect()
    }

    /// The acquired offsets.
    pub fn offsets(&self) -> Vec<i64> {
        self.acquired.iter().flat_map(|&(first, last, _)| first..=last).collect()
    }

    /// The acquired records, as an application gets them. Panics if a batch is corrupt.
    pub fn records(&self) -> Vec<Record> {
        let is_acquired = |record: &Record| {
            self.acquired.iter().any(|&(first, last, _)| (first..=last).contains(&record.offset.raw()))
        };
        let mut found = Vec::new();
        for batch in split(self.batches.clone()).map(|batch| batch.expect("a batch")) {
            batch.check_crc().expect("a batch's checksum");
            if !batch.header.is_control() {
                let all = records(&batch).expect("records").map(|record| record.expect("a record"));
                found.extend(all.filter(is_acquired));
            }
        }
        found
    }

    /// Acknowledges all that was acquired with one type.
    pub fn all(&self, kind: i8) -> Vec<Ack> {
        self.acquired.iter().map(|&(first, last, _)| ack(first..=last, kind)).collect()
    }
}

/// A connection and its share session, which the first fetch opens.
pub struct Session {
    /// The connection.
    pub client: Client,
    /// The group's id.
    pub group: String,
    /// The member's id.
    pub member: String,
    /// The topic's id.
    pub topic: TopicId,
    /// The epoch of the next request.
    pub epoch: i32,
    /// The version of both requests.
    pub version: i16,
}

impl Session {
    /// One that is not open yet.
    pub fn new(client: Client, group: &str, member: &str, topic: TopicId) -> Self {
        Self { client, group: group.to_owned(), member: member.to_owned(), topic, epoch: 0, version: 2 }
    }

    /// The next fetch.
    pub fn fetch_request(&self, limits: Limits, partitions: &Acks) -> ShareFetchRequest {
        use share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
        let batch = |ack: &Ack| {
            AcknowledgementBatch::default()
                .with_first_offset(ack.first)
                .with_last_offset(ack.last)
                .with_acknowledge_types(ack.types.clone())
        };
        let partitions = partitions.iter().map(|(index, acks)| {
            FetchPartition::default()
                .with_partition_index(*index)
                .with_acknowledgement_batches(acks.iter().map(batch).collect())
        });
        let topic =
            FetchTopic::default().with_topic_id(self.topic.raw()).with_partitions(partitions.collect());
        ShareFetchRequest::default()
            .with_group_id(Some(text(&self.group).into()))
            .with_member_id(Some(text(&self.member)))
            .with_share_session_epoch(self.epoch)
            .with_max_wait_ms(limits.max_wait_ms)
            .with_min_bytes(limits.max_bytes.min(1))
            .with_max_bytes(limits.max_bytes)
            .with_max_records(limits.max_records)
            .with_batch_size(limits.max_records)
            .with_share_acquire_mode(i8::from(limits.strict && self.version >= 2))
            .with_topics(vec![topic])
    }

    /// Reads the response to a fetch. The inner error is that of the whole request.
    pub fn receive_fetch(&mut self) -> io::Result<Result<Vec<Fetched>, ErrorCode>> {
        let response = self.client.receive::<ShareFetchRequest>(self.version)?;
        let partitions = response.responses.into_iter().flat_map(|topic| topic.partitions);
        let fetched = partitions.map(|partition| Fetched {
            partition: partition.partition_index,
            error: partition.error_code.into(),
            acknowledge_error: partition.acknowledge_error_code.into(),
            acquired: (partition.acquired_records.iter())
                .map(|range| (range.first_offset, range.last_offset, range.delivery_count))
                .collect(),
            batches: partition.records.unwrap_or_default(),
        });
        Ok(self.advance(response.error_code).map(|()| fetched.collect()))
    }

    /// Sends a fetch and reads its response.
    pub fn fetch(&mut self, request: &ShareFetchRequest) -> io::Result<Result<Vec<Fetched>, ErrorCode>> {
        self.client.send(self.version, request)?;
        self.receive_fetch()
    }

    /// The next ShareAcknowledge. It has IsRenewAck if it renews a lock.
    pub fn acknowledge_request(&self, partitions: &Acks) -> ShareAcknowledgeRequest {
        use share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch};
        let renews = partitions.values().flatten().any(|ack| ack.types.contains(&RENEW));
        let batch = |ack: &Ack| {
            AcknowledgementBatch::default()
                .with_first_offset(ack.first)
                .with_last_offset(ack.last)
                .with_acknowledge_types(ack.types.clone())
        };
        let partitions = partitions.iter().map(|(index, acks)| {
            AcknowledgePartition::default()
                .with_partition_index(*index)
                .with_acknowledgement_batches(acks.iter().map(batch).collect())
        });
        let topic =
            AcknowledgeTopic::default().with_topic_id(self.topic.raw()).with_partitions(partitions.collect());
        ShareAcknowledgeRequest::default()
            .with_group_id(Some(text(&self.group).into()))
            .with_member_id(Some(text(&self.member)))
            .with_share_session_epoch(self.epoch)
            .with_is_renew_ack(renews && self.version >= 2)
            .with_topics(vec![topic])
    }

    /// Sends a ShareAcknowledge, and returns each partition's error, or that of the whole request.
    pub fn acknowledge(
        &mut self,
        request: &ShareAcknowledgeRequest,
    ) -> io::Result<Result<BTreeMap<i32, ErrorCode>, ErrorCode>> {
        let response = self.client.try_call(self.version, request)?;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let codes = partitions.map(|partition| (partition.partition_index, partition.error_code.into()));
        Ok(self.advance(response.error_code).map(|()| codes.collect()))
    }

    fn advance(&mut self, error_code: i16) -> Result<(), ErrorCode> {
        ErrorCode::new(error_code).ok().map(|()| self.epoch += 1)
    }
}

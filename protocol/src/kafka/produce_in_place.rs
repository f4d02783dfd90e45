//! The broker's side of Produce. The message structs would take a third of a small request's time, so the
//! request is read where it lies, and the response is written from a flat list.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};

use super::codec::with_frame_length;
use super::cursor::{Cursor, Malformed};
use super::fetch_response::{Parts, put_endpoints};
use super::messages::fetch_response::NodeEndpoint;
use super::messages::produce_response::BatchIndexAndErrorMessage;
use super::{ErrorCode, Request, RequestHeader};
use crate::batch::HEADER_LEN;
use crate::error::WireError;
use crate::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};

// The first version of Produce with each of these changes.
const LOG_START: i16 = 5;
const RECORD_ERRORS: i16 = 8;
const LEADER_HINTS: i16 = 10;
const TOPIC_IDS: i16 = 13;

/// The most bytes that a partition without an error takes in a response.
const ACKNOWLEDGED_BYTES: usize = 36;

/// A request's topic: by name, or in later versions by id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Topic<N> {
    /// Up to version 12.
    Name(N),
    /// From version 13 on.
    Id(TopicId),
}

impl Topic<TopicName> {
    /// Comparing the text for each partition would let a request take quadratic time.
    fn is_clone_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Name(name), Self::Name(other)) => std::ptr::eq(name.as_str(), other.as_str()),
            _ => self == other,
        }
    }
}

/// A Produce request whose topics are yet to be read.
pub struct ProduceReader<'a> {
    /// `None` outside transactions.
    pub transactional_id: Option<&'a str>,
    /// The producer's `acks`, where -1 stands for `all`.
    pub acks: i16,
    /// How long the response may wait for replicas.
    pub timeout_ms: i32,
    request: &'a Request,
    cursor: Cursor<'a>,
}

fn unreadable(reason: Malformed) -> WireError {
    reason.within("Produce")
}

impl<'a> ProduceReader<'a> {
    /// Reading fails with `TooManyElements` beyond `partitions_max`.
    #[inline]
    pub fn new(request: &'a Request, partitions_max: usize) -> Result<Self, WireError> {
        let RequestHeader { api, version, .. } = request.header;
        let mut cursor =
            Cursor::new(&request.body, api.is_flexible(version)).with_partitions_max(partitions_max);
        let transactional_id = cursor.string().map_err(unreadable)?;
        let acks = i16::from_be_bytes(cursor.array().map_err(unreadable)?);
        let timeout_ms = i32::from_be_bytes(cursor.array().map_err(unreadable)?);
        Ok(Self { transactional_id, acks, timeout_ms, request, cursor })
    }

    /// Lists the request's partitions. Each gets what `of_topic` has made of its topic, and the place of its
    /// records in the request's body.
    #[inline(always)]
    pub fn read<T, P>(
        self,
        mut of_topic: impl FnMut(Topic<&'a str>) -> T,
        mut of_partition: impl FnMut(&T, PartitionId, Range<usize>) -> P,
    ) -> Result<Vec<P>, WireError> {
        let Self { request, mut cursor, .. } = self;
        let mut listed = Vec::new();

        for _ in 0..cursor.count().map_err(unreadable)? {
            let topic = if request.header.version >= TOPIC_IDS {
                cursor.array().map(|id| Topic::Id(TopicId::from_bytes(id)))
            } else {
                cursor.required_string().map(Topic::Name)
            };
            let topic = of_topic(topic.map_err(unreadable)?);

            let partitions = cursor.partition_count().map_err(unreadable)?;
            // The count can't be trusted, so reserve only for the batches that the request has room for.
            let batches = partitions.min(cursor.rest.len() / HEADER_LEN);
            if listed.is_empty() {
                listed = Vec::with_capacity(batches);
            } else {
                listed.reserve(batches);
            }

            for _ in 0..partitions {
                let partition = PartitionId::new(i32::from_be_bytes(cursor.array().map_err(unreadable)?));
                let records = cursor.bytes().map_err(unreadable)?.unwrap_or_default();
                let end = request.body.len() - cursor.rest.len();
                cursor.skip_tagged_fields().map_err(unreadable)?;
                listed.push(of_partition(&topic, partition, end - records.len()..end));
            }
            cursor.skip_tagged_fields().map_err(unreadable)?;
        }

        cursor.skip_tagged_fields().map_err(unreadable)?;
        Ok(listed)
    }
}

/// A topic partition as the request names it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    /// The topic's name or id.
    pub topic: Topic<TopicName>,
    /// The partition.
    pub partition: PartitionId,
}

/// Where a partition's batch was appended.
#[derive(Clone, Copy, Debug)]
pub struct Acknowledged {
    /// The offset of the batch's first record.
    pub base_offset: Offset,
    /// The timestamp that the broker gave the records, under `LogAppendTime`.
    pub append_time: Timestamp,
    /// The partition's log start offset.
    pub log_start: Offset,
}

/// A version that lacks a field leaves it out.
#[derive(Clone, Debug)]
pub struct Failed {
    /// Why the batch was refused.
    pub code: ErrorCode,
    /// The cause in words.
    pub message: Option<String>,
    /// The records that are at fault.
    pub records: Vec<BatchIndexAndErrorMessage>,
    /// The current leader, if that is another broker.
    pub leader: Option<(BrokerId, LeaderEpoch)>,
}

/// One partition's entry in the response.
pub type PartitionResult = (Target, Result<Acknowledged, Box<Failed>>);

/// The whole frame, with the `endpoints` of the leaders that the results hint at.
pub fn encode_produce(
    header: &RequestHeader,
    results: &[PartitionResult],
    throttle_time_ms: i32,
    endpoints: &[NodeEndpoint],
) -> BytesMut {
    let mut out = Parts::new(header);
    out.buffer.reserve(results.len() * ACKNOWLEDGED_BYTES);

    let topics = results.chunk_by(|a, b| a.0.topic.is_clone_of(&b.0.topic));
    out.count(topics.clone().count());
    for partitions in topics {
        match &partitions[0].0.topic {
            Topic::Name(name) => out.text(name.as_str()),
            Topic::Id(id) => out.buffer.put_slice(&id.to_bytes()),
        }
        out.count(partitions.len());
        for result in partitions {
            put_partition(&mut out, header.version, result);
        }
        out.no_tags();
    }

    out.buffer.put_i32(throttle_time_ms);
    if header.version >= LEADER_HINTS && !endpoints.is_empty() {
        put_endpoints(&mut out, endpoints);
    } else {
        out.no_tags();
    }
    with_frame_length(out.buffer)
}

fn put_partition(out: &mut Parts<Bytes>, version: i16, (target, result): &PartitionResult) {
    let done = result.as_ref().ok();
    let failed = result.as_ref().err();
    let mut numbers = [0; 30];
    numbers[..4].copy_from_slice(&target.partition.raw().to_be_bytes());
    numbers[4..6].copy_from_slice(&failed.map_or(0, |failed| failed.code.raw()).to_be_bytes());
    numbers[6..14].copy_from_slice(&done.map_or(-1, |done| done.base_offset.raw()).to_be_bytes());
    numbers[14..22].copy_from_slice(&done.map_or(-1, |done| done.append_time.raw()).to_be_bytes());
    numbers[22..].copy_from_slice(&done.map_or(-1, |done| done.log_start.raw()).to_be_bytes());
    out.buffer.extend_from_slice(if version >= LOG_START { &numbers } else { &numbers[..22] });

    if version >= RECORD_ERRORS {
        let records = failed.map_or(&[][..], |failed| &failed.records);
        out.count(records.len());
        for record in records {
            out.buffer.put_i32(record.batch_index);
            out.nullable_text(record.batch_index_error_message.as_deref());
            out.no_tags();
        }
        out.nullable_text(failed.and_then(|failed| failed.message.as_deref()));
    }

    if version >= LEADER_HINTS
        && let Some((leader, epoch)) = failed.and_then(|failed| failed.leader)
    {
        // One tagged field, number 0, whose nine bytes end with the zero below.
        out.buffer.put_slice(&[1, 0, 9]);
        out.buffer.put_i32(leader.raw());
        out.buffer.put_i32(epoch.raw());
    }
    out.no_tags();
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::frame::PREFIX_LEN;
    use crate::kafka::messages::ProduceRequest;
    use crate::kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
    use crate::kafka::{StrBytes, decode_request, decode_response, encode_request, encode_response};

    fn request(version: i16) -> Request {
        let tags = || (version >= 9).then(|| (7, Bytes::from_static(b"tag"))).into_iter().collect();
        let partition = |(index, records)| {
            PartitionProduceData::default()
                .with_index(index)
                .with_records(records)
                .with_unknown_tagged_fields(tags())
        };
        let topic = |name: &'static str| {
            let topic = TopicProduceData::default()
                .with_partition_data([(3, Some("batch".into())), (1, None)].map(partition).into());
            let topic = topic.with_unknown_tagged_fields(tags());
            if version < TOPIC_IDS {
                topic.with_name(StrBytes::from(name).into())
            } else {
                topic.with_topic_id(uuid::Uuid::from_u128(name.len() as u128))
            }
        };
        let body = ProduceRequest::default()
            .with_transactional_id(Some(StrBytes::from("id").into()))
            .with_acks(-1)
            .with_timeout_ms(30_000);
        let body = body.with_topic_data(vec![topic("a"), topic("bb")]).with_unknown_tagged_fields(tags());
        decode_request(encode_request(version, 5, Some("client"), &body).unwrap().slice(PREFIX_LEN..))
            .unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]
        #[test]
        fn it_reads_what_the_message_struct_decodes(
            version in 3..=13i16,
            changes in prop::collection::vec((0..120usize, prop_oneof![0..4u8, any::<u8>()]), 0..3),
            len in 0..600usize,
        ) {
            let mut request = request(version);
            let mut body = request.body[..len.min(request.body.len())].to_vec();
            for (at, value) in changes {
                body.iter_mut().skip(at).take(1).for_each(|byte| *byte = value);
            }
            request.body = body.into();
            let ours = ProduceReader::new(&request, usize::MAX).and_then(|reader| {
                let head = (reader.transactional_id, reader.acks, reader.timeout_ms);
                Ok((head, reader.read(|topic| topic, |topic, id, records| (*topic, id.raw(), request.body.slice(records)))?))
            });
            let decoded = request.decode::<ProduceRequest>();
            let theirs = decoded.as_ref().map(|body| {
                let partitions = body.topic_data.iter().flat_map(|data| {
                    let topic = if version < TOPIC_IDS { Topic::Name(data.name.as_str()) } else { Topic::Id(TopicId::new(data.topic_id)) };
                    data.partition_data.iter().map(move |data| (topic, data.index, data.records.clone().unwrap_or_default()))
                });
                ((body.transactional_id.as_ref().map(|id| id.as_str()), body.acks, body.timeout_ms), partitions.collect())
            });
            prop_assert_eq!(ours.ok(), theirs.ok());
        }
    }

    #[test]
    fn every_version_of_a_response_is_byte_equal_to_the_message_structs() {
        let names = ["a", "b"].map(TopicName::new);
        for version in 3..=13 {
            let target = |topic: u8, partition| Target {
                topic: if version < TOPIC_IDS {
                    Topic::Name(names[usize::from(topic) - 1].clone())
                } else {
                    Topic::Id(TopicId::from_bytes([topic; 16]))
                },
                partition: PartitionId::new(partition),
            };
            let done = Acknowledged {
                base_offset: Offset::new(9),
                append_time: Timestamp::new(8),
                log_start: Offset::new(7),
            };
            let failed = Failed {
                code: ErrorCode::NOT_LEADER_OR_FOLLOWER,
                message: Some("why".to_owned()),
                records: vec![BatchIndexAndErrorMessage::default().with_batch_index(4)],
                leader: Some((BrokerId::new(2), LeaderEpoch::new(6))),
            };
            let results =
                [(target(1, 0), Ok(done)), (target(1, 1), Err(Box::new(failed))), (target(2, 0), Ok(done))];
            let header = request(version).header;
            let frame =
                encode_produce(&header, &results, 20, &[NodeEndpoint::default().with_port(1)]).freeze();
            let (_, response) =
                decode_response::<ProduceRequest>(frame.slice(PREFIX_LEN..), version).unwrap();
            assert_eq!(encode_response(&header, &response).unwrap(), frame);
            let [first, second] = &response.responses[0].partition_responses[..] else {
                panic!("{response:?}")
            };
            assert_eq!((response.responses.len(), response.throttle_time_ms), (2, 20));
            assert_eq!(
                (first.base_offset, first.log_append_time_ms, second.index, second.error_code),
                (9, 8, 1, 6)
            );
            assert_eq!(first.log_start_offset == 7, version >= 5);
            assert_eq!([second.error_message.is_some(), second.record_errors.len() == 1], [version >= 8; 2]);
            assert_eq!(
                [second.current_leader.leader_epoch == 6, response.node_endpoints.len() == 1],
                [version >= 10; 2]
            );
        }
    }
}

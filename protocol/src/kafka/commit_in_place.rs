//! The broker's side of OffsetCommit. The request is read in one pass into a list that also takes the
//! results, and the response is written from that list.

use bytes::{BufMut, Bytes, BytesMut};

use super::codec::with_frame_length;
use super::cursor::{Cursor, Malformed};
use super::fetch_response::Parts;
use super::group_pause::Reset;
use super::{ErrorCode, PrivateTag, Request, RequestHeader};
use crate::error::WireError;
use crate::ids::{Generation, GroupId, LeaderEpoch, MemberId, Offset, PartitionId, TopicName};

// The first version of OffsetCommit with each of these changes.
const THROTTLE_TIME: i16 = 3;
const NO_RETENTION_TIME: i16 = 5;
const LEADER_EPOCHS: i16 = 6;
const INSTANCE_ID: i16 = 7;

/// The least that a partition takes in a request, which bounds what is reserved for an untrusted count.
const PARTITION_BYTES_MIN: usize = 14;

/// An OffsetCommit request.
#[derive(Debug, PartialEq, Eq)]
pub struct Commit {
    /// The group whose offsets these are.
    pub group: GroupId,
    /// The group's generation, or the member's epoch.
    pub generation: Generation,
    /// Empty if the client is no member.
    pub member: MemberId,
    /// A static member's `group.instance.id`.
    pub instance: Option<String>,
    /// The offsets, by topic.
    pub topics: Vec<CommitTopic>,
    /// Marks the commit of a tool that resets offsets.
    pub reset: Option<Reset>,
}

/// One topic's offsets.
#[derive(Debug, PartialEq, Eq)]
pub struct CommitTopic {
    /// The topic.
    pub name: TopicName,
    /// See [`commit_topic_id`](super::commit_topic_id).
    pub id: Option<Bytes>,
    /// Each offset, with the error code that its response gets.
    pub partitions: Vec<(CommitOffset, ErrorCode)>,
}

/// One partition's offset.
#[derive(Debug, PartialEq, Eq)]
pub struct CommitOffset {
    /// The partition.
    pub partition: PartitionId,
    /// The next offset to read.
    pub offset: Offset,
    /// The leader epoch of the last record that was read.
    pub leader_epoch: LeaderEpoch,
    /// The client's own text.
    pub metadata: String,
}

/// Fails with `TooManyElements` beyond `partitions_max`.
pub fn read_commit(request: &Request, partitions_max: usize) -> Result<Commit, WireError> {
    read(request, partitions_max).map_err(|reason| reason.within("OffsetCommit"))
}

fn read(request: &Request, partitions_max: usize) -> Result<Commit, Malformed> {
    let RequestHeader { api, version, .. } = request.header;
    let mut cursor = Cursor::new(&request.body, api.is_flexible(version)).with_partitions_max(partitions_max);
    let mut commit = Commit {
        group: GroupId::new(cursor.required_string()?),
        generation: Generation::new(i32::from_be_bytes(cursor.array()?)),
        member: MemberId::new(cursor.required_string()?),
        instance: if version >= INSTANCE_ID { cursor.string()?.map(str::to_owned) } else { None },
        topics: Vec::with_capacity(1),
        reset: None,
    };
    if version < NO_RETENTION_TIME {
        cursor.array::<8>()?;
    }

    for _ in 0..cursor.count()? {
        let name = TopicName::new(cursor.required_string()?);
        let count = cursor.partition_count()?;
        let mut partitions = Vec::with_capacity(count.min(cursor.rest.len() / PARTITION_BYTES_MIN));
        for _ in 0..count {
            let partition = PartitionId::new(i32::from_be_bytes(cursor.array()?));
            let offset = Offset::new(i64::from_be_bytes(cursor.array()?));
            let leader_epoch = match version {
                LEADER_EPOCHS.. => LeaderEpoch::new(i32::from_be_bytes(cursor.array()?)),
                _ => LeaderEpoch::NONE,
            };
            let metadata = cursor.string()?.unwrap_or_default().to_owned();
            cursor.skip_tagged_fields()?;
            partitions.push((CommitOffset { partition, offset, leader_epoch, metadata }, ErrorCode::NONE));
        }

        let id =
            cursor.tagged_field(PrivateTag::CommitTopicId as usize)?.map(|id| request.body.slice_ref(id));
        commit.topics.push(CommitTopic { name, id, partitions });
    }

    commit.reset = cursor.tagged_field(PrivateTag::GroupPause as usize)?.map(Reset::from_bytes);
    Ok(commit)
}

/// The whole frame of the response.
pub fn encode_commit(header: &RequestHeader, topics: &[CommitTopic], throttle_time_ms: i32) -> BytesMut {
    let mut out = Parts::<Bytes>::new(header);
    if header.version >= THROTTLE_TIME {
        out.buffer.put_i32(throttle_time_ms);
    }

    out.count(topics.len());
    for topic in topics {
        out.text(topic.name.as_str());
        out.count(topic.partitions.len());
        for (requested, code) in &topic.partitions {
            out.buffer.put_i32(requested.partition.raw());
            out.buffer.put_i16(code.raw());
            out.no_tags();
        }
        out.no_tags();
    }
    out.no_tags();
    with_frame_length(out.buffer)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::frame::PREFIX_LEN;
    use crate::ids::TopicId;
    use crate::kafka::messages::OffsetCommitRequest;
    use crate::kafka::messages::offset_commit_request::{
        OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    };
    use crate::kafka::{
        StrBytes, commit_topic_id, decode_request, decode_response, encode_request, encode_response,
    };

    fn request(version: i16) -> Request {
        let partition = |(index, metadata)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(index)
                .with_committed_offset(9)
                .with_committed_leader_epoch(if version >= LEADER_EPOCHS { 4 } else { -1 })
                .with_committed_metadata(metadata)
        };
        let id = if version >= 8 { TopicId::from_bytes([1; 16]) } else { TopicId::NONE };
        let topic = OffsetCommitRequestTopic::default()
            .with_name(StrBytes::from("topic").into())
            .with_partitions([(3, Some("note".into())), (1, None)].map(partition).into())
            .with_unknown_tagged_fields(commit_topic_id::fields(id));
        let body = OffsetCommitRequest::default()
            .with_group_id(StrBytes::from("group").into())
            .with_generation_id_or_member_epoch(2)
            .with_member_id("member".into())
            .with_group_instance_id((version >= INSTANCE_ID).then(|| "instance".into()))
            .with_topics(vec![topic, OffsetCommitRequestTopic::default()]);
        decode_request(encode_request(version, 5, None, &body).unwrap().slice(PREFIX_LEN..)).unwrap()
    }

    fn converted(body: OffsetCommitRequest) -> Commit {
        let offset = |one: &OffsetCommitRequestPartition| CommitOffset {
            partition: PartitionId::new(one.partition_index),
            offset: Offset::new(one.committed_offset),
            leader_epoch: LeaderEpoch::new(one.committed_leader_epoch),
            metadata: one.committed_metadata.as_deref().unwrap_or_default().to_owned(),
        };
        let topics = body.topics.iter().map(|topic| CommitTopic {
            name: TopicName::new(topic.name.as_str()),
            id: commit_topic_id::of(&topic.unknown_tagged_fields).cloned(),
            partitions: topic.partitions.iter().map(|one| (offset(one), ErrorCode::NONE)).collect(),
        });
        Commit {
            group: GroupId::new(body.group_id.as_str()),
            generation: Generation::new(body.generation_id_or_member_epoch),
            member: MemberId::new(body.member_id.as_str()),
            instance: body.group_instance_id.as_deref().map(str::to_owned),
            topics: topics.collect(),
            reset: body
                .unknown_tagged_fields
                .get(&(PrivateTag::GroupPause as i32))
                .map(|mark| Reset::from_bytes(mark)),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]
        #[test]
        fn it_reads_what_the_message_struct_decodes(
            version in 2..=9i16,
            changes in prop::collection::vec((0..110usize, prop_oneof![0..4u8, any::<u8>()]), 0..3),
            len in 0..600usize,
        ) {
            let mut request = request(version);
            let mut body = request.body[..len.min(request.body.len())].to_vec();
            for (at, value) in changes {
                body.iter_mut().skip(at).take(1).for_each(|byte| *byte = value);
            }
            let may_have_large_tag = version >= 8 && body.windows(2).any(|pair| pair[0] & pair[1] >= 0x80);
            request.body = body.into();
            let (ours, theirs) = (read_commit(&request, usize::MAX).ok(), request.decode().ok().map(converted));
            // The guard can't tell a large tag from a length, while Kafka skips its field.
            if theirs.is_some() || !may_have_large_tag {
                prop_assert_eq!(ours, theirs);
            }
        }
    }

    #[test]
    fn every_version_of_a_response_is_byte_equal_to_the_message_structs() {
        for version in 2..=9 {
            let request = request(version);
            let mut topics = read_commit(&request, usize::MAX).unwrap().topics;
            topics[0].partitions[1].1 = ErrorCode::NOT_COORDINATOR;
            let frame = encode_commit(&request.header, &topics, 20).freeze();
            let (_, response) =
                decode_response::<OffsetCommitRequest>(frame.slice(PREFIX_LEN..), version).unwrap();
            assert_eq!(encode_response(&request.header, &response).unwrap(), frame);
            let results =
                response.topics[0].partitions.iter().map(|one| (one.partition_index, one.error_code));
            assert_eq!(results.collect::<Vec<_>>(), [(3, 0), (1, 16)]);
            assert_eq!((response.topics.len(), response.throttle_time_ms == 20), (2, version >= 3));
        }
    }
}

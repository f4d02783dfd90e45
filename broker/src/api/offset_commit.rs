//! OffsetCommit: stores a group's offsets. It responds once they are durable in the registry.

use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_protocol::acl::Operation::Read;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{GroupId, LeaderEpoch, Offset, PartitionId};
use loggos_protocol::kafka::messages::offset_commit_request::OffsetCommitRequestPartition;
use loggos_protocol::kafka::messages::offset_commit_response::OffsetCommitResponseTopic;
use loggos_protocol::kafka::messages::{OffsetCommitRequest, OffsetCommitResponse};
use loggos_protocol::kafka::{ErrorCode, commit_topic_id};
use loggos_protocol::registry::group::OffsetRecord;
use loggos_registry::clock;

use super::guard::{Check, Verdict, take_denied};
use super::results::WithPartitions;
use super::{Context, RequestContext, names};
use crate::group::Offsets;
use crate::metadata::TopicView;

/// The first version for members of KIP-848 groups.
const MEMBER_EPOCHS: i16 = 9;

pub(super) fn guard(
    request: &mut OffsetCommitRequest,
    check: &mut Check<'_>,
) -> Verdict<OffsetCommitResponse> {
    let whole = check.deny(Read, Resource::group(&request.group_id));
    let denied = take_denied(&mut request.topics, |topic| {
        let denial = whole.clone().or_else(|| check.deny_topic(Read, &topic.name))?;
        let indexes = topic.partitions.iter().map(|requested| &requested.partition_index);
        Some(OffsetCommitResponseTopic::denied(&topic.name, indexes, &denial))
    });
    if request.topics.is_empty() {
        return Verdict::Deny(OffsetCommitResponse::default().with_topics(denied));
    }
    Verdict::append(denied, |response| &mut response.topics)
}

pub(super) async fn handle(context: &RequestContext, request: OffsetCommitRequest) -> OffsetCommitResponse {
    // The first poll happens in the order of the requests: see `RequestOrder::schedule`.
    let turn = context.connection.order.take_turn();
    let presence = context.connection.presence.clone();
    let group = GroupId::new(request.group_id.0.as_str());
    let caller =
        names::caller(&request.member_id, &request.group_instance_id, request.generation_id_or_member_epoch);
    let mut errors = PartitionErrors::new();
    let accepting = || {
        let offsets = valid_offsets(context, &request, &mut errors);
        context.groups.accept_commit(&group, &caller, context.version() >= MEMBER_EPOCHS, presence, offsets)
    };
    let done = match turn.run(accepting).await.unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT)) {
        Ok(accepted) => accepted.durable().await,
        Err(code) => Err(code),
    };
    let topics = request.topics.iter().enumerate().map(|(at, topic)| {
        let partitions = topic.partitions.iter().map(|partition| {
            let own = errors.get(&(at, partition.partition_index)).copied();
            let topic_partition = || (names::topic(&topic.name), PartitionId::new(partition.partition_index));
            let code = own.unwrap_or_else(|| match &done {
                Ok(rejected) if rejected.is_empty() => ErrorCode::NONE,
                Ok(rejected) => rejected.get(&topic_partition()).copied().unwrap_or(ErrorCode::NONE),
                Err(code) => *code,
            });
            context.log_error(code, format_args!("a commit of group {:?}", group.as_str()));
            OffsetCommitResponseTopic::partition(partition.partition_index, code)
        });
        OffsetCommitResponseTopic::new(&topic.name, partitions)
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

/// Errors by the topic's position in the request, and the partition.
type PartitionErrors = BTreeMap<(usize, i32), ErrorCode>;

fn valid_offsets(context: &Context, request: &OffsetCommitRequest, errors: &mut PartitionErrors) -> Offsets {
    let view = context.metadata.view();
    let metadata_max = context.table.configs().offset_metadata_max_bytes;
    let mut offsets = Offsets::new();
    for (at, topic) in request.topics.iter().enumerate() {
        let found = view.topics.get(&names::topic(&topic.name));
        for partition in &topic.partitions {
            match checked(found.map(AsRef::as_ref), &topic.unknown_tagged_fields, partition, metadata_max) {
                Ok((topic_partition, record)) => {
                    offsets.insert(topic_partition, record);
                }
                Err(code) => {
                    errors.insert((at, partition.partition_index), code);
                }
            }
        }
    }
    offsets
}

pub(super) type Checked = ((loggos_protocol::ids::TopicName, PartitionId), OffsetRecord);

/// Checks that the partition exists, in the topic that was read, and that the metadata isn't too long.
pub(super) fn checked(
    topic: Option<&TopicView>,
    topic_fields: &BTreeMap<i32, Bytes>,
    requested: &OffsetCommitRequestPartition,
    metadata_max: usize,
) -> Result<Checked, ErrorCode> {
    if topic.is_some_and(|topic| !commit_topic_id::allows(topic_fields, topic.id)) {
        return Err(ErrorCode::UNKNOWN_TOPIC_ID);
    }
    let id = PartitionId::new(requested.partition_index);
    let topic = topic
        .filter(|topic| topic.partitions.contains_key(&id))
        .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let metadata = requested.committed_metadata.as_ref().map(ToString::to_string).unwrap_or_default();
    if metadata.len() > metadata_max {
        return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
    }
    let at = (Offset::new(requested.committed_offset), LeaderEpoch::new(requested.committed_leader_epoch));
    Ok(((topic.name.clone(), id), OffsetRecord::new(topic.id, at, metadata, clock::now())))
}

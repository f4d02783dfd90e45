//! DescribeShareGroupOffsets: start offsets and lag (KIP-932, KIP-1226), from the states in the registry and
//! the leaders' log offsets.

use std::collections::BTreeMap;

use futures::future::join_all;
use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerId, GroupId, PartitionId, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as RequestedGroup;
use loggos_protocol::kafka::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as GroupResult,
    DescribeShareGroupOffsetsResponsePartition as PartitionResult,
    DescribeShareGroupOffsetsResponseTopic as TopicResult,
};
use loggos_protocol::kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use loggos_protocol::kafka::messages::{
    self, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, ListOffsetsRequest,
};
use loggos_protocol::registry::path;
use loggos_registry::{RegistryError, Session};
use loggos_share::{Stored, StoredError};

use super::guard::{Check, Denial, Verdict, take_denied};
use super::list_offsets::{self, EARLIEST, LATEST};
use super::{RequestContext, names};
use crate::group::assignor::TopicIdPartition;
use crate::group::event::Rejection;
use crate::group::ownership::table::code_of;
use crate::metadata::View;
use crate::transaction::Peers;

/// The first version with the lag.
const LAG: i16 = 1;
const LIST_OFFSETS_VERSION: i16 = 4;
/// States that one request reads; all may be large.
const READS: usize = 16;
/// Reads of a state whose leader keeps replacing its base.
const ATTEMPTS: usize = 5;

/// `None` while the start is not resolved.
type State = Result<Option<Stored>, StoredError>;

pub(super) fn guard(
    request: &mut DescribeShareGroupOffsetsRequest,
    check: &mut Check<'_>,
) -> Verdict<DescribeShareGroupOffsetsResponse> {
    let denied_groups = take_denied(&mut request.groups, |group| {
        let Denial { code, message } = check.deny(Describe, Resource::group(&group.group_id))?;
        Some(
            GroupResult::default()
                .with_group_id(group.group_id.clone())
                .with_error_code(code)
                .with_error_message(message),
        )
    });
    let mut denied_topics = Vec::new();
    for group in &mut request.groups {
        denied_topics.push(take_denied(group.topics.as_mut().unwrap_or(&mut Vec::new()), |topic| {
            let Denial { code, message } = check.deny_topic(Describe, &topic.topic_name)?;
            let failed =
                |index: &i32| unknown(*index).with_error_code(code).with_error_message(message.clone());
            let result = TopicResult::default().with_topic_name(topic.topic_name.clone());
            Some(result.with_partitions(topic.partitions.iter().map(failed).collect()))
        }));
    }
    Verdict::amend(move |response: &mut DescribeShareGroupOffsetsResponse, access| {
        // The handler returns the groups in the request's order.
        for (group, denied) in response.groups.iter_mut().zip(denied_topics) {
            group.topics.retain(|topic| access.allows(Describe, Resource::topic(&topic.topic_name)));
            group.topics.extend(denied);
        }
        response.groups.extend(denied_groups);
    })
}

pub(super) async fn handle(
    context: &RequestContext,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let peers = Peers::new(context.dialer.clone(), context.metadata.clone());
    let mut groups = Vec::with_capacity(request.groups.len());
    for group in request.groups {
        let result = GroupResult::default().with_group_id(group.group_id.clone());
        groups.push(match describe(context, &peers, group).await {
            Ok(topics) => result.with_topics(topics),
            Err((code, message)) => {
                result.with_error_code(code.raw()).with_error_message(Some(message.into()))
            }
        });
    }
    DescribeShareGroupOffsetsResponse::default().with_groups(groups)
}

async fn describe(
    context: &RequestContext,
    peers: &Peers,
    group: RequestedGroup,
) -> Result<Vec<TopicResult>, Rejection> {
    let mut paths = context.groups.share_partitions(&GroupId::new(group.group_id.as_str())).await?;
    let view = context.metadata.view();
    let topics = requested(group, &view, &paths);
    let wanted = topics
        .iter()
        .flat_map(|(_, id, indexes)| indexes.iter().map(|index| (*id, PartitionId::new(*index))));
    let wanted: Vec<_> = wanted.filter_map(|partition| paths.remove_entry(&partition)).collect();
    let states = read_states(context.registry.session(), wanted).await;
    let states = states.map_err(|error| (code_of(&error), error.to_string()))?;
    let started = states.iter().filter(|(_, state)| context.version() >= LAG && matches!(state, Ok(Some(_))));
    let started: Vec<TopicIdPartition> = started.map(|(partition, _)| *partition).collect();
    let starts = log_offsets(context, peers, &started, EARLIEST).await;
    let ends = log_offsets(context, peers, &started, LATEST).await;
    let result = |key: TopicIdPartition| {
        let failed = |result: PartitionResult, code: ErrorCode, message: &str| {
            result.with_error_code(code.raw()).with_error_message(Some(names::text(message)))
        };
        let result = unknown(key.1.raw());
        let stored = match states.get(&key) {
            Some(Ok(Some(stored))) => stored,
            Some(Err(error)) => return failed(result, ErrorCode::UNKNOWN_SERVER_ERROR, &error.to_string()),
            _ => return result,
        };
        let result = result.with_start_offset(stored.start()).with_leader_epoch(stored.leader_epoch.max(0));
        match starts.get(&key).zip(ends.get(&key)) {
            Some((start, end)) => result.with_lag(stored.lag(*start..*end)),
            None if context.version() < LAG => result,
            None => failed(
                result,
                ErrorCode::LEADER_NOT_AVAILABLE,
                "The partition's end offset is not available.",
            ),
        }
    };
    let results = topics.into_iter().map(|(name, id, indexes)| {
        let partitions = indexes.into_iter().map(|index| result((id, PartitionId::new(index))));
        TopicResult::default()
            .with_topic_name(name)
            .with_topic_id(id.raw())
            .with_partitions(partitions.collect())
    });
    Ok(results.collect())
}

/// The partitions that the request names, or else all that have a node.
fn requested(
    group: RequestedGroup,
    view: &View,
    paths: &BTreeMap<TopicIdPartition, String>,
) -> Vec<(messages::TopicName, TopicId, Vec<i32>)> {
    let Some(topics) = group.topics else {
        let all = names::by_topic(paths.keys()).into_iter();
        return all
            .filter_map(|(id, indexes)| Some((names::wire_topic(view.names.get(&id)?), id, indexes)))
            .collect();
    };
    let named = topics.into_iter().map(|topic| {
        let id = view.topics.get(&names::topic(&topic.topic_name)).map_or(TopicId::NONE, |known| known.id);
        (topic.topic_name, id, topic.partitions)
    });
    named.collect()
}

fn unknown(index: i32) -> PartitionResult {
    PartitionResult::default().with_partition_index(index).with_start_offset(-1)
}

/// Reads states that include every acknowledgement confirmed so far.
async fn read_states(
    session: &Session,
    mut unread: Vec<(TopicIdPartition, String)>,
) -> Result<BTreeMap<TopicIdPartition, State>, RegistryError> {
    let mut states = BTreeMap::new();
    session.sync().await?;
    for _ in 0..ATTEMPTS {
        for chunk in unread.chunks(READS) {
            let paths: Vec<String> =
                chunk.iter().flat_map(|(_, node)| [node.clone(), path::share_base(node)]).collect();
            let nodes = session.get_many(&paths).await?;
            for ((partition, _), pair) in chunk.iter().zip(nodes.chunks(2)) {
                let data = |at: usize| pair.get(at)?.as_ref().map(|node| node.data.as_slice());
                states.insert(*partition, Stored::decode(data(0).unwrap_or_default(), data(1)));
            }
        }
        unread.retain(|(partition, _)| states.get(partition) == Some(&Err(StoredError::OtherBase)));
    }
    Ok(states)
}

/// The offsets for a timestamp of ListOffsets, of the partitions whose leaders respond.
async fn log_offsets(
    context: &RequestContext,
    peers: &Peers,
    partitions: &[TopicIdPartition],
    timestamp: i64,
) -> BTreeMap<TopicIdPartition, i64> {
    let view = context.metadata.view();
    let mut requests: BTreeMap<BrokerId, ListOffsetsRequest> = BTreeMap::new();
    for (id, index) in partitions {
        let Some(topic) = view.topic_by_id(*id) else { continue };
        let Some(partition) = topic.partitions.get(index) else { continue };
        let topics = &mut requests.entry(partition.leader).or_default().topics;
        let listed =
            ListOffsetsPartition::default().with_partition_index(index.raw()).with_timestamp(timestamp);
        match topics.last_mut() {
            Some(last) if last.name.as_str() == topic.name.as_str() => last.partitions.push(listed),
            _ => topics.push(
                ListOffsetsTopic::default()
                    .with_name(names::wire_topic(&topic.name))
                    .with_partitions(vec![listed]),
            ),
        }
    }
    let calls = requests.into_iter().map(|(leader, request)| async move {
        let request = request.with_replica_id(messages::BrokerId(-1));
        if leader == context.me {
            return list_offsets::handle(context, request).await;
        }
        peers.call(leader, &request, LIST_OFFSETS_VERSION).await.unwrap_or_default()
    });
    let mut offsets = BTreeMap::new();
    for topic in join_all(calls).await.into_iter().flat_map(|response| response.topics) {
        let Some(known) = view.topics.get(&names::topic(&topic.name)) else { continue };
        let listed = topic.partitions.iter().filter(|listed| listed.error_code == 0);
        offsets.extend(
            listed.map(|listed| ((known.id, PartitionId::new(listed.partition_index)), listed.offset)),
        );
    }
    offsets
}

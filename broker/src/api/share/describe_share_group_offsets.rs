//! DescribeShareGroupOffsets: start offsets and lag (KIP-932, KIP-1226), computed from each share partition's
//! delivery state in the registry and the log offsets that the partition's leader reports.

use std::collections::BTreeMap;

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{GroupId, PartitionId, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup as RequestedGroup;
use loggos_protocol::kafka::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as GroupResult,
    DescribeShareGroupOffsetsResponsePartition as PartitionResult,
    DescribeShareGroupOffsetsResponseTopic as TopicResult,
};

use loggos_protocol::kafka::messages::{
    self, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
};

use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::results::{WithError, WithPartitions};
use crate::share_delivery::states;

use crate::api::{RequestContext, names};
use crate::group::assignor::TopicIdPartition;
use crate::group::event::GroupRejection;
use crate::group::ownership::group_coordinator::code_of;
use crate::metadata::ClusterView;
use crate::transaction::BrokerConnectionPool;

/// The first version with the lag.
const LAG: i16 = 1;

pub(crate) fn guard(
    request: &mut DescribeShareGroupOffsetsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DescribeShareGroupOffsetsResponse> {
    let denied_groups = take_denied(&mut request.groups, |group| {
        let denial = check.deny(Describe, Resource::group(&group.group_id))?;
        Some(GroupResult::default().with_group_id(group.group_id.clone()).with_error(denial))
    });

    let mut denied_topics = Vec::new();
    for group in &mut request.groups {
        denied_topics.push(take_denied(group.topics.as_mut().unwrap_or(&mut Vec::new()), |topic| {
            let denial = check.deny_topic(Describe, &topic.topic_name)?;
            let failed = |index: &i32| unknown(*index).with_error(denial.clone());
            Some(TopicResult::new(&topic.topic_name, topic.partitions.iter().map(failed)))
        }));
    }

    AuthorizationResult::amend(move |response: &mut DescribeShareGroupOffsetsResponse, access| {
        // The handler returns the groups in the request's order.
        for (group, denied) in response.groups.iter_mut().zip(denied_topics) {
            // A request that names no topics returns all topics of the group, which were not authorized
            // above.
            group.topics.retain(|topic| access.allows(Describe, Resource::topic(&topic.topic_name)));
            group.topics.extend(denied);
        }
        response.groups.extend(denied_groups);
    })
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let peers = BrokerConnectionPool::new(context.dialer.clone(), context.metadata.clone());
    let mut groups = Vec::with_capacity(request.groups.len());
    for group in request.groups {
        let result = GroupResult::default().with_group_id(group.group_id.clone());
        groups.push(match describe(context, &peers, group).await {
            Ok(topics) => result.with_topics(topics),
            Err(error) => result.with_error(error),
        });
    }
    DescribeShareGroupOffsetsResponse::default().with_groups(groups)
}

async fn describe(
    context: &RequestContext,
    peers: &BrokerConnectionPool,
    group: RequestedGroup,
) -> Result<Vec<TopicResult>, GroupRejection> {
    let mut paths = context.groups.share_partitions(&GroupId::new(group.group_id.as_str())).await?;
    let view = context.metadata.view();
    let topics = requested(group, &view, &paths);
    let wanted = topics
        .iter()
        .flat_map(|(_, id, indexes)| indexes.iter().map(|index| (*id, PartitionId::new(*index))));
    let wanted: Vec<_> = wanted.filter_map(|partition| paths.remove_entry(&partition)).collect();

    let states = states::read(context.registry.session(), &wanted).await;
    let states = states.map_err(|error| (code_of(&error), error.to_string()))?;
    let started = states.iter().filter(|(_, state)| context.version() >= LAG && matches!(state, Ok(Some(_))));
    let started: Vec<TopicIdPartition> = started.map(|(partition, _)| *partition).collect();
    let logs = states::log_offsets(&context.table, peers, &started).await;

    let result = |key: TopicIdPartition| {
        let result = unknown(key.1.raw());
        let stored = match states.get(&key) {
            Some(Ok(Some(stored))) => stored,
            Some(Err(error)) => {
                return result.with_error((ErrorCode::UNKNOWN_SERVER_ERROR, error.to_string()));
            }
            _ => return result,
        };
        let result = result
            .with_start_offset(stored.start().raw())
            .with_leader_epoch(stored.leader_epoch.raw().max(0));
        match logs.get(&key) {
            Some(log) => result.with_lag(stored.lag(log.clone())),
            None if context.version() < LAG => result,
            None => {
                let message = "The partition's end offset is not available.";
                result.with_error((ErrorCode::LEADER_NOT_AVAILABLE, message))
            }
        }
    };

    let results = topics.into_iter().map(|(name, id, indexes)| {
        let partitions = indexes.into_iter().map(|index| result((id, PartitionId::new(index))));
        TopicResult::new(&name, partitions).with_topic_id(id.raw())
    });
    Ok(results.collect())
}

/// The partitions that the request names, or else all partitions for which the group has state in the
/// registry.
fn requested(
    group: RequestedGroup,
    view: &ClusterView,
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
    TopicResult::partition(index, ErrorCode::NONE)
}

//! DescribeTopicPartitions: topics in the order of their names, a page of partitions at a time (KIP-966).

use std::collections::BTreeSet;

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use loggos_protocol::kafka::messages::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};

use super::metadata;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, restrict};
use crate::api::{RequestContext, names, operations};
use crate::metadata::{ClusterView, PartitionView};
use crate::offsets_topic;

/// The most partitions in one response: Kafka's default for `max.request.partition.size.limit`.
const PAGE_MAX: i32 = 2000;

/// Logs the denied topics, but leaves them in the request. The handler checks Describe itself, because a
/// denied topic must not count towards the page's limit or appear in the cursor for the next page.
pub(crate) fn guard(
    request: &DescribeTopicPartitionsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DescribeTopicPartitionsResponse> {
    for topic in &request.topics {
        check.deny_topic(Describe, &topic.name);
    }
    AuthorizationResult::amend(|response: &mut DescribeTopicPartitionsResponse, access| {
        for topic in &mut response.topics {
            let Some(name) = &topic.name else { continue };
            restrict(&mut topic.topic_authorized_operations, access, Resource::topic(name));
        }
    })
}

pub(crate) fn handle(
    context: &RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    let view = context.metadata.view();
    let mut response = DescribeTopicPartitionsResponse::default();
    let mut topic_names: BTreeSet<TopicName> =
        request.topics.iter().map(|topic| names::topic(&topic.name)).collect();
    let cursor = request.cursor.map(|cursor| (names::topic(&cursor.topic_name), cursor.partition_index));
    if cursor
        .as_ref()
        .is_some_and(|(name, index)| *index < 0 || !(topic_names.is_empty() || topic_names.contains(name)))
    {
        return response
            .with_topics(topic_names.iter().map(|name| entry(name, ErrorCode::INVALID_REQUEST)).collect());
    }

    let is_visible = |name: &&TopicName| context.access.allows(Describe, Resource::topic(name.as_str()));
    if topic_names.is_empty() {
        topic_names.extend(view.topics.keys().chain([&*offsets_topic::NAME]).filter(is_visible).cloned());
    }

    let (first_topic, first_index) = cursor.unwrap_or((TopicName::new(""), 0));
    let mut remaining = request.response_partition_limit.clamp(1, PAGE_MAX) as usize;
    for name in topic_names.iter().skip_while(|name| **name < first_topic) {
        if !is_visible(&name) {
            response.topics.push(entry(name, ErrorCode::TOPIC_AUTHORIZATION_FAILED));
            continue;
        }
        let Some(topic) = offsets_topic::listed(&view, name) else {
            response.topics.push(entry(name, metadata::unknown_code(name)));
            continue;
        };

        let mut rest =
            topic.partitions.range(PartitionId::new(if *name == first_topic { first_index } else { 0 })..);
        if remaining > 0 {
            let page: Vec<_> = rest
                .by_ref()
                .take(remaining)
                .map(|(id, found)| partition(topic.id, *id, found, &view))
                .collect();
            remaining -= page.len();
            response
                .topics
                .push(entry(name, ErrorCode::NONE).with_topic_id(topic.id.raw()).with_partitions(page));
        }
        if let Some((next, _)) = rest.next() {
            let cursor =
                Cursor::default().with_topic_name(names::wire_topic(name)).with_partition_index(next.raw());
            return response.with_next_cursor(Some(cursor));
        }
    }
    response
}

fn entry(name: &TopicName, code: ErrorCode) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic::default()
        .with_name(Some(names::wire_topic(name)))
        .with_error_code(code.raw())
        .with_is_internal(metadata::is_internal(name))
        .with_topic_authorized_operations(operations::TOPIC)
}

/// Describes a partition. Unlike in Metadata, a missing leader is not an error. As in Kafka, the last ISR of
/// a leaderless partition is shown as eligible leader replicas (ELR). The last known ELR is that ISR plus the
/// brokers that had all records but have restarted without their data directory.
fn partition(
    topic: TopicId,
    id: PartitionId,
    found: &PartitionView,
    view: &ClusterView,
) -> DescribeTopicPartitionsResponsePartition {
    let mut described = metadata::partition(topic, id, found, view);
    let is_offline = found.leader == BrokerId::NONE;
    let last_isr = if is_offline { std::mem::take(&mut described.isr_nodes) } else { Vec::new() };
    let eligible = found.elr.replicas.iter().copied().map(names::broker).chain(last_isr.clone());
    let last_known = last_isr.into_iter().chain(found.awaited.keys().copied().map(names::broker));
    DescribeTopicPartitionsResponsePartition::default()
        .with_partition_index(described.partition_index)
        .with_leader_id(described.leader_id)
        .with_leader_epoch(described.leader_epoch)
        .with_replica_nodes(described.replica_nodes)
        .with_isr_nodes(described.isr_nodes)
        .with_offline_replicas(described.offline_replicas)
        .with_eligible_leader_replicas(Some(eligible.collect()))
        .with_last_known_elr(Some(last_known.collect()))
}

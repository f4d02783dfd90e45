//! Guards of the requests that read and write partitions.

use loggos_protocol::acl::Operation::{ClusterAction, Delete, Describe, Read, Write};
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::messages::*;

use super::check::{Check, Denial, Verdict, take_denied};

/// The first version of Produce and of Fetch that names topics by id.
const TOPIC_IDS: i16 = 13;

pub(super) fn produce(request: &mut ProduceRequest, check: &mut Check<'_>) -> Verdict<ProduceResponse> {
    use produce_response::{PartitionProduceResponse, TopicProduceResponse};
    let id = request.transactional_id.as_ref().filter(|id| !id.is_empty());
    let whole = id.and_then(|id| check.deny(Write, Resource::transactional_id(id)));
    let denied = take_denied(&mut request.topic_data, |topic| {
        let denial = match &whole {
            Some(denial) => denial.clone(),
            None if check.version < TOPIC_IDS => check.deny_topic(Write, &topic.name)?,
            None => match check.topic_name(topic.topic_id) {
                Some(name) => check.deny_topic(Write, name.as_str())?,
                None => Denial::UNKNOWN_ID,
            },
        };
        let failed = PartitionProduceResponse::default().with_error_code(denial.code).with_base_offset(-1);
        let partitions = topic.partition_data.iter().map(|data| failed.clone().with_index(data.index));
        Some(
            TopicProduceResponse::default()
                .with_name(topic.name.clone())
                .with_topic_id(topic.topic_id)
                .with_partition_responses(partitions.collect()),
        )
    });
    Verdict::append(denied, |response| &mut response.responses)
}

/// Only reports. A session outlives the request that names its topics, so `fetch` authorizes each read itself.
pub(super) fn fetch(request: &FetchRequest, check: &mut Check<'_>) -> Verdict<FetchResponse> {
    if request.replica_id.0 >= 0 || request.replica_state.replica_id.0 >= 0 {
        check.deny(ClusterAction, Resource::CLUSTER);
        return Verdict::Pass;
    }
    for topic in &request.topics {
        if check.version < TOPIC_IDS {
            check.deny_topic(Read, &topic.topic);
        } else if let Some(name) = check.topic_name(topic.topic_id) {
            check.deny_topic(Read, name.as_str());
        }
    }
    Verdict::Pass
}

pub(super) fn list_offsets(
    request: &mut ListOffsetsRequest,
    check: &mut Check<'_>,
) -> Verdict<ListOffsetsResponse> {
    use list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
    let denied = take_denied(&mut request.topics, |topic| {
        let failed = ListOffsetsPartitionResponse::default()
            .with_error_code(check.deny_topic(Describe, &topic.name)?.code);
        let partitions =
            topic.partitions.iter().map(|asked| failed.clone().with_partition_index(asked.partition_index));
        Some(
            ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect()),
        )
    });
    Verdict::append(denied, |response| &mut response.topics)
}

pub(super) fn offset_for_leader_epoch(
    request: &mut OffsetForLeaderEpochRequest,
    check: &mut Check<'_>,
) -> Verdict<OffsetForLeaderEpochResponse> {
    use offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
    if check.access.is_granted(ClusterAction, Resource::CLUSTER) {
        return Verdict::Pass;
    }
    let denied = take_denied(&mut request.topics, |topic| {
        let failed =
            EpochEndOffset::default().with_error_code(check.deny_topic(Describe, &topic.topic)?.code);
        let partitions = topic.partitions.iter().map(|asked| failed.clone().with_partition(asked.partition));
        Some(
            OffsetForLeaderTopicResult::default()
                .with_topic(topic.topic.clone())
                .with_partitions(partitions.collect()),
        )
    });
    Verdict::append(denied, |response| &mut response.topics)
}

pub(super) fn delete(
    request: &mut DeleteRecordsRequest,
    check: &mut Check<'_>,
) -> Verdict<DeleteRecordsResponse> {
    use delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
    let denied = take_denied(&mut request.topics, |topic| {
        let code = check.deny_topic(Delete, &topic.name)?.code;
        let failed = DeleteRecordsPartitionResult::default().with_error_code(code).with_low_watermark(-1);
        let partitions =
            topic.partitions.iter().map(|asked| failed.clone().with_partition_index(asked.partition_index));
        Some(
            DeleteRecordsTopicResult::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect()),
        )
    });
    Verdict::append(denied, |response| &mut response.topics)
}

pub(super) fn describe_producers(
    request: &mut DescribeProducersRequest,
    check: &mut Check<'_>,
) -> Verdict<DescribeProducersResponse> {
    use describe_producers_response::{PartitionResponse, TopicResponse};
    let denied = take_denied(&mut request.topics, |topic| {
        let failed = PartitionResponse::default().with_error_code(check.deny_topic(Read, &topic.name)?.code);
        let partitions =
            topic.partition_indexes.iter().map(|index| failed.clone().with_partition_index(*index));
        Some(TopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions.collect()))
    });
    Verdict::append(denied, |response| &mut response.topics)
}

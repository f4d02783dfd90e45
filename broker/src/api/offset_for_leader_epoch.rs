//! OffsetForLeaderEpoch: where an epoch ends, so that a client can detect truncation (KIP-101, KIP-320).

use loggos_protocol::acl::Operation::{ClusterAction, Describe};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use loggos_protocol::kafka::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use loggos_protocol::kafka::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};

use super::guard::{Check, Verdict, take_denied};
use super::replicas::Topic;
use super::{Context, RequestContext, names};

pub(super) fn guard(
    request: &mut OffsetForLeaderEpochRequest,
    check: &mut Check<'_>,
) -> Verdict<OffsetForLeaderEpochResponse> {
    if check.access.is_granted(ClusterAction, Resource::CLUSTER) {
        return Verdict::Pass;
    }
    let denied = take_denied(&mut request.topics, |topic| {
        let failed =
            EpochEndOffset::default().with_error_code(check.deny_topic(Describe, &topic.topic)?.code);
        let partitions =
            topic.partitions.iter().map(|requested| failed.clone().with_partition(requested.partition));
        Some(
            OffsetForLeaderTopicResult::default()
                .with_topic(topic.topic.clone())
                .with_partitions(partitions.collect()),
        )
    });
    Verdict::append(denied, |response| &mut response.topics)
}

pub(super) fn handle(
    context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let topics = request.topics.iter().map(|topic| {
        let name = names::topic(&topic.topic);
        let partitions = topic.partitions.iter().map(|requested| {
            let (code, end) = match end_of(context, &name, requested) {
                Ok(end) => (ErrorCode::NONE, end),
                Err(code) => (code, None),
            };
            let (epoch, end) = end.map_or((-1, -1), |(epoch, end)| (epoch.raw(), end.raw()));
            EpochEndOffset::default()
                .with_partition(requested.partition)
                .with_error_code(code.raw())
                .with_leader_epoch(epoch)
                .with_end_offset(end)
        });
        OffsetForLeaderTopicResult::default()
            .with_topic(topic.topic.clone())
            .with_partitions(partitions.collect())
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}

fn end_of(
    context: &Context,
    topic: &TopicName,
    requested: &OffsetForLeaderPartition,
) -> Result<Option<(LeaderEpoch, Offset)>, ErrorCode> {
    let partition = context.replica(Topic::Name(topic), PartitionId::new(requested.partition))?;
    let current = partition.check_latest(LeaderEpoch::new(requested.current_leader_epoch))?;
    let (epoch, log) = (LeaderEpoch::new(requested.leader_epoch), partition.log());
    if epoch == current {
        return Ok(Some((epoch, log.log_end())));
    }
    // An epoch whose records have all been deleted ends where the log starts. A consumer takes "unknown" for
    // a truncation, resets its position, and skips what it hasn't read.
    let is_past = requested.leader_epoch >= 0 && epoch < current;
    Ok(is_past.then(|| log.epoch_end(epoch).unwrap_or((epoch, log.log_start()))))
}

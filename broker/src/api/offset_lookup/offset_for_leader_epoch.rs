//! OffsetForLeaderEpoch: where an epoch ends, so that a client can detect truncation (KIP-101, KIP-320).

use std::sync::Arc;

use loggos_protocol::acl::Operation::{ClusterAction, Describe};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use loggos_protocol::kafka::messages::offset_for_leader_epoch_response::OffsetForLeaderTopicResult;
use loggos_protocol::kafka::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};

use super::tiered;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::replicas::RequestedTopicRef;
use crate::api::results::WithPartitions;
use crate::api::{RequestContext, names};
use crate::partition::Partition;
use crate::partition::remote_log::cold::{ColdReads, RemoteReadError};

pub(crate) fn guard(
    request: &mut OffsetForLeaderEpochRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<OffsetForLeaderEpochResponse> {
    if check.access.is_granted(ClusterAction, Resource::CLUSTER) {
        return AuthorizationResult::Pass;
    }

    let denied = take_denied(&mut request.topics, |topic| {
        let denial = check.deny_topic(Describe, &topic.topic)?;
        let indexes = topic.partitions.iter().map(|requested| &requested.partition);
        Some(OffsetForLeaderTopicResult::denied(&topic.topic, indexes, &denial))
    });
    AuthorizationResult::append(denied, |response| &mut response.topics)
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut lookups = Vec::new();
    for topic in &request.topics {
        let name = names::topic(&topic.topic);
        let replica = |index| context.replica(RequestedTopicRef::Name(&name), PartitionId::new(index));
        lookups.extend(topic.partitions.iter().map(|one| (replica(one.partition), one.clone())));
    }
    let mut ends = tiered::run(context, lookups, end_of).await.into_iter();

    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut ends).map(|(requested, end)| {
            let code = end.err().unwrap_or_default();
            let end = end.unwrap_or_default();
            let (epoch, end) = end.map_or((-1, -1), |(epoch, end)| (epoch.raw(), end.raw()));
            OffsetForLeaderTopicResult::partition(requested.partition, code)
                .with_leader_epoch(epoch)
                .with_end_offset(end)
        });
        OffsetForLeaderTopicResult::new(&topic.topic, partitions)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}

fn end_of(
    cold: &ColdReads,
    partition: &Arc<Partition>,
    requested: &OffsetForLeaderPartition,
) -> Result<Option<(LeaderEpoch, Offset)>, RemoteReadError> {
    // Check the client's leader epoch before checking that this replica leads, so that a client with a wrong
    // epoch gets `FENCED_LEADER_EPOCH` or `UNKNOWN_LEADER_EPOCH` from a follower too.
    partition.replica.check_current_epoch(LeaderEpoch::new(requested.current_leader_epoch))?;
    // Check that this replica leads. `check_in_turns` sometimes also passes a leader that has lost contact
    // with the cluster and may have been replaced. That suffices here, because a newer leader can't add
    // records to a past epoch or to the epoch that this broker leads.
    let current = partition.leader.check_in_turns(LeaderEpoch::new(requested.current_leader_epoch))?;

    // Refuse while this leader's recovered log may lack committed records, as after a restore from a disk
    // snapshot. A consumer would take the low end offset for a truncation, and reset a position that the next
    // leader can serve.
    if partition.leader.awaits_comparison() {
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER.into());
    }

    let epoch = LeaderEpoch::new(requested.leader_epoch);
    if epoch == current {
        return Ok(Some((epoch, partition.log().log_end())));
    }
    let is_past = requested.leader_epoch >= 0 && epoch < current;
    is_past.then(|| cold.epoch_end(partition, epoch)).transpose()
}

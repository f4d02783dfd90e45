//! ShareAcknowledge: a member's acknowledgements without a fetch. With a Loggos-only tagged field, the
//! request is a *redrive* instead: it makes dead-lettered records available to the share group again.

use bytes::Bytes;
use loggos_protocol::ids::{GroupId, TopicId};
use loggos_protocol::kafka::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeTopicResponse,
};
use loggos_protocol::kafka::messages::{ShareAcknowledgeRequest, ShareAcknowledgeResponse};
use loggos_protocol::kafka::{ErrorCode, redrive};
use loggos_share::Acknowledgements;
use tokio::time::Instant;

use super::requests::{self, AcknowledgeResults, AppliedAcknowledgements, PartitionAcknowledgements};
use crate::api::admin::audit::{AuditedRequest, failure};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::results::WithError;
use crate::api::{AdmissionError, HandlerResult, RequestAttempt, RequestContext, leader_hints, names};
use crate::share_delivery::ShareRequestError;

pub(crate) fn guard(
    request: &ShareAcknowledgeRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<ShareAcknowledgeResponse> {
    requests::guard(check, request.group_id.as_ref(), request.topics.iter().map(|topic| topic.topic_id))
}

/// Only a redrive, which makes dead-lettered records available to the share group again, is audited. Ordinary
/// acknowledgements are not.
impl AuditedRequest for ShareAcknowledgeRequest {
    fn actions(&self) -> Vec<String> {
        if !self.unknown_tagged_fields.contains_key(&redrive::TAG) {
            return Vec::new();
        }

        let group = self.group_id.as_ref().map_or("", |group| group.as_str());
        let mut actions = Vec::new();
        for topic in &self.topics {
            let batches = topic.partitions.iter().flat_map(|partition| &partition.acknowledgement_batches);
            let records = batches.map(|one| one.last_offset.abs_diff(one.first_offset).saturating_add(1));
            let records = records.fold(0, u64::saturating_add);
            let id = TopicId::new(topic.topic_id);
            actions.push(format!("redrive {records} records to share group {group:.249} in topic {id}"));
        }
        actions
    }

    fn errors(response: &ShareAcknowledgeResponse) -> Vec<String> {
        let results = response.responses.iter().flat_map(|topic| &topic.partitions);
        let failures =
            results.filter_map(|one| failure(&format!("partition {}", one.partition_index), one.error_code));
        failures.chain(failure("request", response.error_code)).collect()
    }
}

/// The asynchronous part of a ShareAcknowledge: either waiting until the applied acknowledgements are
/// durable, or a redrive, which makes dead-lettered records available to the share group again.
enum AcknowledgeWork {
    Acknowledge(AppliedAcknowledgements),
    Redrive(Vec<PartitionAcknowledgements>),
}

/// Begins a ShareAcknowledge. The acknowledgements are applied here and not in the returned future, which
/// would have to wait behind an earlier ShareFetch on the same connection.
pub(crate) fn begin(call: &RequestAttempt<'_>) -> Result<HandlerResult, AdmissionError> {
    let (request, responder) = call.admit::<ShareAcknowledgeRequest>()?;
    let context = call.context.clone();
    let arrived = Instant::now();
    let work = apply(&context, &request);

    Ok(HandlerResult::pending(async move {
        let response = match work {
            Ok((group, AcknowledgeWork::Acknowledge(applied))) => {
                respond(&context, &group, applied.results(arrived).await)
            }
            Ok((group, AcknowledgeWork::Redrive(requested))) => {
                let results = reopen(&context, &group, requested, arrived).await;
                respond(&context, &group, results).with_unknown_tagged_field(redrive::TAG, Bytes::new())
            }
            Err(failure) => ShareAcknowledgeResponse::failed(failure),
        };
        responder.reply(&context, response)
    }))
}

fn apply(
    context: &RequestContext,
    request: &ShareAcknowledgeRequest,
) -> Result<(GroupId, AcknowledgeWork), ShareRequestError> {
    let mut requested = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let batches = partition.acknowledgement_batches.iter();
            let batches =
                batches.map(|batch| (batch.first_offset, batch.last_offset, &batch.acknowledge_types[..]));
            let key = requests::key(topic.topic_id, partition.partition_index);
            requested.push((key, Acknowledgements::parse(batches, request.is_renew_ack)));
        }
    }

    let group = requests::group_id(request.group_id.as_ref())?;
    let epoch = request.share_session_epoch;
    if request.unknown_tagged_fields.contains_key(&redrive::TAG) {
        return Ok((group, AcknowledgeWork::Redrive(requested)));
    }

    let member = requests::member_id(request.member_id.as_ref())?;
    if epoch == 0 {
        return Err(ShareRequestError::new(
            ErrorCode::INVALID_SHARE_SESSION_EPOCH,
            "only a ShareFetch opens a session",
        ));
    }
    let session = context.shares.resume_session(group.clone(), member, epoch)?;
    Ok((group, AcknowledgeWork::Acknowledge(context.acknowledge(&session, epoch, requested))))
}

async fn reopen(
    context: &RequestContext,
    group: &GroupId,
    requested: Vec<PartitionAcknowledgements>,
    arrived: Instant,
) -> AcknowledgeResults {
    let mut results = AcknowledgeResults::new();
    for (key, ranges) in requested {
        let reopened = async {
            let claim = context.shares.claim(group, &context.readable_replica(key)?)?;
            let ranges = ranges?;
            claim.redrive(&ranges, arrived).await
        };
        // If the request names a partition twice and the first entry has failed, keep that error, and don't
        // make the second entry's offsets available for delivery again.
        if results.get(&key).is_none_or(Result::is_ok) {
            results.insert(key, reopened.await);
        }
    }
    results
}

fn respond(
    context: &RequestContext,
    group: &GroupId,
    results: AcknowledgeResults,
) -> ShareAcknowledgeResponse {
    let mut partitions = Vec::new();
    let mut leaders = Vec::new();
    for (key @ (topic, partition), result) in results {
        let data = PartitionData::from_result(result).with_partition_index(partition.raw());
        let leader = context.share_leader(key, &[data.error_code]);
        let (id, epoch) = leader.map_or((-1, -1), |(id, epoch)| (id.raw(), epoch.raw()));
        leaders.extend(leader.map(|(id, _)| id));
        let leader = LeaderIdAndEpoch::default().with_leader_id(id).with_leader_epoch(epoch);
        partitions.push((topic, data.with_current_leader(leader)));
    }

    let topics = names::entries_by_topic(partitions).into_iter().map(|(topic, partitions)| {
        ShareAcknowledgeTopicResponse::default().with_topic_id(topic.raw()).with_partitions(partitions)
    });
    let endpoints = leader_hints::endpoints(context, leaders.into_iter(), |endpoint| {
        NodeEndpoint::default()
            .with_node_id(endpoint.id)
            .with_host(endpoint.host)
            .with_port(endpoint.port)
            .with_rack(endpoint.rack)
    });
    ShareAcknowledgeResponse::default()
        .with_acquisition_lock_timeout_ms(context.lock_timeout_ms(group))
        .with_responses(topics.collect())
        .with_node_endpoints(endpoints)
}

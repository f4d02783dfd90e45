//! AlterPartitionReassignments (KIP-455): starts or cancels reassignments. It responds once the registry has
//! the change, which the controller then carries out. A Loggos-only tagged field can carry a command for the
//! balancer, which moves replicas between brokers automatically.

use std::collections::BTreeMap;

use loggos_planner::messages::{self, Request};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::ReassignableTopic;
use loggos_protocol::kafka::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use loggos_protocol::kafka::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};
use loggos_protocol::tiering::Tagged;
use tokio::time::Instant;

use super::audit::{AuditedRequest, failure, topic_failures};
use crate::api::results::{WithError, WithPartitions};
use crate::api::{RequestContext, admin_timeout, invalid_request, names};
use crate::controller::{AdminError, ReassignmentOptions, ReassignmentTarget};
use crate::metadata::{ClusterView, PartitionView};

impl AuditedRequest for AlterPartitionReassignmentsRequest {
    fn actions(&self) -> Vec<String> {
        let partitions = self
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|requested| (topic.name.as_str(), requested)));
        let of_balancer = match balancer_request(self) {
            Ok(Some(Request::SetState { broker, state })) => {
                Some(format!("set the state of broker {broker} to {state}"))
            }
            Ok(Some(Request::BalanceOnce)) => Some("balance the cluster".to_owned()),
            Ok(Some(Request::EndBalanceOnce)) => Some("stop balancing the cluster".to_owned()),
            Ok(Some(Request::Reassign { throttle: Some(rate), .. })) => {
                Some(format!("throttle to {rate} bytes per second"))
            }
            Ok(Some(Request::Reassign { .. }) | None) | Err(_) => None,
        };

        partitions
            .map(|(topic, requested)| match &requested.replicas {
                Some(replicas) => {
                    format!("reassign {topic:.249}-{} to {replicas:?}", requested.partition_index)
                }
                None => format!("cancel the reassignment of {topic:.249}-{}", requested.partition_index),
            })
            .chain(of_balancer)
            .collect()
    }

    fn errors(response: &AlterPartitionReassignmentsResponse) -> Vec<String> {
        topic_failures(&response.responses).chain(failure("request", response.error_code)).collect()
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let mut response = match serve_balancer_request(context, &request).await {
        Ok(terms) => reassign(context, &request, terms).await,
        Err(error) => AlterPartitionReassignmentsResponse::failed(error),
    };

    // Echo the tagged field that carried a command for the replica balancer, so that the client knows that
    // this broker understood the field and didn't ignore it.
    if request.unknown_tagged_fields.contains_key(&messages::TAG) {
        response.unknown_tagged_fields.insert(messages::TAG, bytes::Bytes::new());
    }
    response
}

fn balancer_request(request: &AlterPartitionReassignmentsRequest) -> Result<Option<Request>, AdminError> {
    let Some(field) = request.unknown_tagged_fields.get(&messages::TAG) else { return Ok(None) };
    match Request::from_bytes(field) {
        Some(Request::Reassign { throttle: Some(0), .. }) => {
            Err(invalid_request("A throttle must be above 0."))
        }
        Some(request) => Ok(Some(request)),
        None => Err(invalid_request("This broker doesn't know the request to its balancer.")),
    }
}

/// Carries out the command for the replica balancer that the request has in a Loggos-only tagged field, if
/// any. Returns the options, such as the replication throttle, that the field sets for the request's
/// reassignments.
async fn serve_balancer_request(
    context: &RequestContext,
    request: &AlterPartitionReassignmentsRequest,
) -> Result<ReassignmentOptions, AdminError> {
    match balancer_request(request)? {
        None => {}
        Some(Request::SetState { broker, state }) => context.balancer.set_state(broker, state).await?,
        Some(Request::BalanceOnce) => context.balancer.set_balance_requested(true).await?,
        Some(Request::EndBalanceOnce) => context.balancer.set_balance_requested(false).await?,
        Some(Request::Reassign { pin, throttle, sets_factor }) => {
            return Ok(ReassignmentOptions { pin: Some(pin), throttle, sets_factor });
        }
    }
    Ok(ReassignmentOptions::default())
}

async fn reassign(
    context: &RequestContext,
    request: &AlterPartitionReassignmentsRequest,
    terms: ReassignmentOptions,
) -> AlterPartitionReassignmentsResponse {
    let may_resize = context.version() == 0 || request.allow_replication_factor_change;
    let mut responses = Vec::with_capacity(request.topics.len());
    let deadline = Instant::now() + admin_timeout(request.timeout_ms);
    for topic in &request.topics {
        let name = names::topic(&topic.name);
        context.offsets_topic.create_if_named(name.as_str()).await;
        let (targets, mut results) = targets(&context.metadata.view(), topic, &name, may_resize);
        if !targets.is_empty() {
            results.extend(context.admin.reassign(&name, &targets, terms, deadline).await);
        }

        let done = |id: &PartitionId| results.get(id).is_some_and(Result::is_ok);
        let moved: Vec<(PartitionId, ReassignmentTarget)> =
            targets.into_iter().filter(|(id, _)| done(id)).collect();
        if !moved.is_empty() {
            // Wait until this broker's metadata shows the reassignment, so that the client's next request to
            // this broker sees the reassignment too.
            let is_applied = |view: &ClusterView| is_applied(view, &name, &moved);
            context.wait_for_view(deadline.saturating_duration_since(Instant::now()), is_applied).await;
        }

        let partitions = results.into_iter().map(|(id, result)| {
            ReassignablePartitionResponse::from_result(result).with_partition_index(id.raw())
        });
        responses.push(ReassignableTopicResponse::new(&topic.name, partitions));
    }

    AlterPartitionReassignmentsResponse::default()
        .with_error_message(None)
        .with_allow_replication_factor_change(may_resize)
        .with_responses(responses)
}

type Results = BTreeMap<PartitionId, Result<(), AdminError>>;

/// Returns the requested replicas of each partition of `topic`, and separately the errors of the partitions
/// whose replication factor would change although `may_resize` is false.
fn targets(
    view: &ClusterView,
    topic: &ReassignableTopic,
    name: &TopicName,
    may_resize: bool,
) -> (BTreeMap<PartitionId, ReassignmentTarget>, Results) {
    let mut targets = BTreeMap::new();
    let mut errors = BTreeMap::new();
    for partition in &topic.partitions {
        let id = PartitionId::new(partition.partition_index);
        let target: ReassignmentTarget = partition
            .replicas
            .as_ref()
            .map(|replicas| replicas.iter().map(|broker| BrokerId::new(broker.0)).collect());
        let known = view.topics.get(name).and_then(|topic| topic.partitions.get(&id));
        let before = known.map(PartitionView::replication_factor);

        match (&target, before) {
            (Some(target), Some(before)) if !may_resize && target.len() != before => {
                let message = format!("The replication factor is changed from {before} to {}", target.len());
                errors.insert(id, Err(AdminError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message)));
            }
            _ => {
                targets.insert(id, target);
            }
        }
    }
    (targets, errors)
}

fn is_applied(view: &ClusterView, name: &TopicName, moved: &[(PartitionId, ReassignmentTarget)]) -> bool {
    let Some(topic) = view.topics.get(name) else { return true };
    moved.iter().all(|(id, target)| match (topic.partitions.get(id), target) {
        (Some(partition), Some(target)) => partition.target() == *target,
        (Some(partition), None) => !partition.is_reassigning(),
        (None, _) => true,
    })
}

//! CreatePartitions: adds partitions to a topic (KIP-195).

use loggos_protocol::acl::Operation::Alter;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::create_partitions_request::CreatePartitionsTopic;
use loggos_protocol::kafka::messages::create_partitions_response::CreatePartitionsTopicResult;
use loggos_protocol::kafka::messages::{CreatePartitionsRequest, CreatePartitionsResponse};

use super::audit::{AuditedRequest, failure};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::results::WithError;
use crate::api::{RequestContext, admin_timeout, names};
use crate::controller::AdminError;

pub(crate) fn guard(
    request: &mut CreatePartitionsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<CreatePartitionsResponse> {
    let denied = take_denied(&mut request.topics, |topic| {
        let denial = check.deny_topic(Alter, &topic.name)?;
        Some(CreatePartitionsTopicResult::failed(denial).with_name(topic.name.clone()))
    });
    AuthorizationResult::append(denied, |response| &mut response.results)
}

impl AuditedRequest for CreatePartitionsRequest {
    fn actions(&self) -> Vec<String> {
        if self.validate_only {
            return Vec::new();
        }
        self.topics
            .iter()
            .map(|topic| format!("grow topic {} to {} partitions", topic.name.0, topic.count))
            .collect()
    }

    fn errors(response: &CreatePartitionsResponse) -> Vec<String> {
        response.results.iter().filter_map(|result| failure(&result.name, result.error_code)).collect()
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut results = Vec::with_capacity(request.topics.len());
    let mut grown = Vec::new();
    for (at, topic) in request.topics.iter().enumerate() {
        let name = names::topic(&topic.name);
        let is_same = |other: &CreatePartitionsTopic| other.name == topic.name;
        // If the request names a topic several times, only the first entry gets a result. Skip the others.
        if request.topics[..at].iter().any(is_same) {
            continue;
        }

        let assigned = topic.assignments.as_ref().map(|lists| {
            lists.iter().map(|list| list.broker_ids.iter().map(|id| BrokerId::new(id.0)).collect()).collect()
        });
        let before = context.metadata.view().topics.get(&name).map_or(0, |known| known.partitions.len());
        let done = if request.topics[at + 1..].iter().any(is_same) {
            Err(AdminError::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name."))
        } else if let Err(error) = context.check_mutation_quota() {
            Err(error)
        } else {
            context.admin.create_partitions(&name, topic.count, assigned, request.validate_only).await
        };

        if done.is_ok() && !request.validate_only {
            let count = usize::try_from(topic.count).unwrap_or(0);
            context.charge_mutations(count.saturating_sub(before));
            grown.push((name, count));
        }
        results.push(CreatePartitionsTopicResult::from_result(done).with_name(topic.name.clone()));
    }

    if !grown.is_empty() {
        let all = |view: &crate::metadata::ClusterView| {
            grown.iter().all(|(name, count)| {
                view.topics.get(name).is_some_and(|topic| topic.partitions.len() >= *count)
            })
        };
        context.wait_for_view(admin_timeout(request.timeout_ms), all).await;
    }
    CreatePartitionsResponse::default().with_results(results)
}

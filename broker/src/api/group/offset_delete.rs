//! OffsetDelete: deletes a group's offsets in topics that no member subscribes to (KIP-496).

use loggos_protocol::acl::Operation::{Delete, Read};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{GroupId, PartitionId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::offset_delete_response::OffsetDeleteResponseTopic;
use loggos_protocol::kafka::messages::{OffsetDeleteRequest, OffsetDeleteResponse};

use crate::api::admin::audit::{AuditedRequest, failure, topic_failures};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::results::WithPartitions;
use crate::api::{RequestContext, names};

pub(crate) fn guard(
    request: &mut OffsetDeleteRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<OffsetDeleteResponse> {
    if let Some(denial) = check.deny(Delete, Resource::group(&request.group_id)) {
        return AuthorizationResult::Deny(OffsetDeleteResponse::default().with_error_code(denial.code));
    }

    let denied = take_denied(&mut request.topics, |topic| {
        let denial = check.deny_topic(Read, &topic.name)?;
        let indexes = topic.partitions.iter().map(|requested| &requested.partition_index);
        Some(OffsetDeleteResponseTopic::denied(&topic.name, indexes, &denial))
    });
    AuthorizationResult::append(denied, |response| &mut response.topics)
}

impl AuditedRequest for OffsetDeleteRequest {
    fn actions(&self) -> Vec<String> {
        let group = self.group_id.as_str();
        self.topics
            .iter()
            .map(|topic| format!("delete offsets of group {group:.249} in topic {}", topic.name.0))
            .collect()
    }

    fn errors(response: &OffsetDeleteResponse) -> Vec<String> {
        topic_failures(&response.topics).chain(failure("request", response.error_code)).collect()
    }
}

pub(crate) async fn handle(context: &RequestContext, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let group = GroupId::new(request.group_id.0.as_str());
    let view = context.metadata.view();
    let requested = request.topics.iter().flat_map(|topic| {
        let name = names::topic(&topic.name);
        topic
            .partitions
            .iter()
            .map(move |requested| (name.clone(), PartitionId::new(requested.partition_index)))
    });
    let requested: Vec<_> = requested.collect();
    let outcomes = match context.groups.delete_offsets(&group, &requested).await {
        Ok(outcomes) => outcomes,
        Err(code) => return OffsetDeleteResponse::default().with_error_code(code.raw()),
    };

    // The group has checked the subscriptions, and returns one outcome for each of `requested`, in order.
    let mut outcomes = outcomes.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let known = view.topics.get(&names::topic(&topic.name));
        let partitions = topic.partitions.into_iter().map(|requested| {
            let outcome = outcomes.next().unwrap_or(Ok(()));
            let id = PartitionId::new(requested.partition_index);
            let exists = known.is_some_and(|topic| topic.partitions.contains_key(&id));
            let code = match outcome {
                Ok(()) if !exists => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                Ok(()) => ErrorCode::NONE,
                Err(code) => code,
            };
            OffsetDeleteResponseTopic::partition(id.raw(), code)
        });
        OffsetDeleteResponseTopic::new(&topic.name, partitions)
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}

//! DeleteShareGroupOffsets: deletes a share group's state in the given topics, if the group has no members
//! (KIP-932).

use loggos_protocol::acl::Operation::{Delete, Read};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{GroupId, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as TopicResult;
use loggos_protocol::kafka::messages::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};

use crate::api::admin::audit::{AuditedRequest, failure};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::results::WithError;
use crate::api::{RequestContext, names};

pub(crate) fn guard(
    request: &mut DeleteShareGroupOffsetsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DeleteShareGroupOffsetsResponse> {
    if let Some(denial) = check.deny(Delete, Resource::group(&request.group_id)) {
        return AuthorizationResult::Deny(DeleteShareGroupOffsetsResponse::failed(denial));
    }

    let denied = take_denied(&mut request.topics, |topic| {
        let denial = check.deny_topic(Read, &topic.topic_name)?;
        Some(TopicResult::failed(denial).with_topic_name(topic.topic_name.clone()))
    });
    AuthorizationResult::append(denied, |response| &mut response.responses)
}

impl AuditedRequest for DeleteShareGroupOffsetsRequest {
    fn actions(&self) -> Vec<String> {
        let group = self.group_id.as_str();
        let topics = self.topics.iter();
        topics
            .map(|topic| {
                format!("delete offsets of share group {group:.249} in topic {}", topic.topic_name.0)
            })
            .collect()
    }

    fn errors(response: &DeleteShareGroupOffsetsResponse) -> Vec<String> {
        let topics = response
            .responses
            .iter()
            .filter_map(|topic| failure(topic.topic_name.as_str(), topic.error_code));
        topics.chain(failure("request", response.error_code)).collect()
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let view = context.metadata.view();
    let known = request.topics.iter().map(|topic| view.topics.get(&names::topic(&topic.topic_name)));
    let ids: Vec<TopicId> = known.map(|known| known.map_or(TopicId::NONE, |known| known.id)).collect();
    let response = DeleteShareGroupOffsetsResponse::default();
    // The coordinator refuses while the group has members. Otherwise it returns, for each of `ids`, whether
    // the group had state in that topic.
    let deleted =
        match context.groups.delete_share_offsets(&GroupId::new(request.group_id.as_str()), &ids).await {
            Ok(deleted) => deleted,
            Err(error) => return response.with_error(error),
        };

    let results = request.topics.into_iter().zip(ids).zip(deleted).map(|((topic, id), is_deleted)| {
        let result = TopicResult::default().with_topic_name(topic.topic_name);
        if is_deleted {
            return result.with_topic_id(id.raw());
        }

        let message = if id == TopicId::NONE {
            "There is no such topic."
        } else {
            "There is no offset information to delete."
        };
        result.with_error((ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message))
    });
    response.with_responses(results.collect())
}

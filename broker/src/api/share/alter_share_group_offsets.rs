//! AlterShareGroupOffsets: sets the start offsets of a share group that has no members, or whose consumption
//! an operator has paused (KIP-932).

use std::collections::BTreeMap;

use loggos_protocol::acl::Operation::Read;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{GroupId, Offset, PartitionId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition as PartitionResult,
    AlterShareGroupOffsetsResponseTopic as TopicResult,
};
use loggos_protocol::kafka::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};

use crate::api::admin::audit::{AuditedRequest, failure, topic_failures};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::results::{WithError, WithPartitions};
use crate::api::{RequestContext, invalid_request, names};
use crate::controller::AdminError;

pub(crate) fn guard(
    request: &mut AlterShareGroupOffsetsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<AlterShareGroupOffsetsResponse> {
    if let Some(denial) = check.deny(Read, Resource::group(&request.group_id)) {
        return AuthorizationResult::Deny(AlterShareGroupOffsetsResponse::failed(denial));
    }

    let denied = take_denied(&mut request.topics, |topic| {
        let denial = check.deny_topic(Read, &topic.topic_name)?;
        let failed = PartitionResult::failed(denial);
        let partitions =
            topic.partitions.iter().map(|one| failed.clone().with_partition_index(one.partition_index));
        Some(TopicResult::new(&topic.topic_name, partitions))
    });
    AuthorizationResult::append(denied, |response| &mut response.responses)
}

impl AuditedRequest for AlterShareGroupOffsetsRequest {
    fn actions(&self) -> Vec<String> {
        let group = self.group_id.as_str();
        let topics = self.topics.iter();
        topics
            .map(|topic| format!("alter offsets of share group {group:.249} in topic {}", topic.topic_name.0))
            .collect()
    }

    fn errors(response: &AlterShareGroupOffsetsResponse) -> Vec<String> {
        topic_failures(&response.responses).chain(failure("request", response.error_code)).collect()
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let view = context.metadata.view();
    let mut starts = BTreeMap::new();
    let mut results = Vec::new();
    for topic in request.topics {
        let name = names::topic(&topic.topic_name);
        let known = view.topics.get(&name);
        let partitions = topic.partitions.iter().map(|requested| {
            let id = PartitionId::new(requested.partition_index);
            let start = requested.start_offset;
            let outcome = match known.filter(|known| known.partitions.contains_key(&id)) {
                None => Err(AdminError::new(
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    format!("There is no partition {name}-{id}."),
                )),
                Some(_) if start < -1 => Err(invalid_request("The start offset must be at least -1.")),
                Some(known) => {
                    // An offset of -1 lets `share.auto.offset.reset` decide the start.
                    starts.insert((known.id, id), (start >= 0).then(|| Offset::new(start)));
                    Ok(())
                }
            };
            PartitionResult::from_result(outcome).with_partition_index(id.raw())
        });
        let id = known.map(|known| known.id.raw()).unwrap_or_default();
        results.push(TopicResult::new(&topic.topic_name, partitions).with_topic_id(id));
    }

    let group = GroupId::new(request.group_id.as_str());
    let altered = context.groups.alter_share_offsets(&group, &context.user(), starts).await;
    let response = AlterShareGroupOffsetsResponse::default();
    match altered {
        Ok(()) => response.with_responses(results),
        Err(error) => response.with_error(error),
    }
}

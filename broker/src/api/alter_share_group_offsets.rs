//! AlterShareGroupOffsets: sets the start offsets of a share group that has no members (KIP-932).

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

use super::audit::{Audited, failure};
use super::guard::{Check, Denial, Verdict, take_denied};
use super::{RequestContext, code_and_message, invalid_request, names};
use crate::controller::AdminError;
use crate::controller::FeatureError;
use crate::features::Feature;

pub(super) fn guard(
    request: &mut AlterShareGroupOffsetsRequest,
    check: &mut Check<'_>,
) -> Verdict<AlterShareGroupOffsetsResponse> {
    if let Some(Denial { code, message }) = check.deny(Read, Resource::group(&request.group_id)) {
        return Verdict::Deny(
            AlterShareGroupOffsetsResponse::default().with_error_code(code).with_error_message(message),
        );
    }
    let denied = take_denied(&mut request.topics, |topic| {
        let Denial { code, message } = check.deny_topic(Read, &topic.topic_name)?;
        let failed = PartitionResult::default().with_error_code(code).with_error_message(message);
        let partitions =
            topic.partitions.iter().map(|one| failed.clone().with_partition_index(one.partition_index));
        Some(
            TopicResult::default()
                .with_topic_name(topic.topic_name.clone())
                .with_partitions(partitions.collect()),
        )
    });
    Verdict::append(denied, |response| &mut response.responses)
}

impl Audited for AlterShareGroupOffsetsRequest {
    fn actions(&self) -> Vec<String> {
        let (group, topics) = (self.group_id.as_str(), self.topics.iter());
        topics
            .map(|topic| format!("alter offsets of share group {group:.249} in topic {}", topic.topic_name.0))
            .collect()
    }

    fn errors(response: &AlterShareGroupOffsetsResponse) -> Vec<String> {
        let topics = response.responses.iter().filter_map(|topic| {
            topic
                .partitions
                .iter()
                .find_map(|partition| failure(topic.topic_name.as_str(), partition.error_code))
        });
        topics.chain(failure("request", response.error_code)).collect()
    }
}

pub(super) async fn handle(
    context: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let view = context.metadata.view();
    let (mut starts, mut results) = (BTreeMap::new(), Vec::new());
    for topic in request.topics {
        let name = names::topic(&topic.topic_name);
        let known = view.topics.get(&name);
        let partitions = topic.partitions.iter().map(|requested| {
            let (id, start) = (PartitionId::new(requested.partition_index), requested.start_offset);
            let outcome = match known.filter(|known| known.partitions.contains_key(&id)) {
                None => Err(AdminError::new(
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    format!("There is no partition {name}-{id}."),
                )),
                Some(_) if start < -1 => Err(invalid_request("The start offset must be at least -1.")),
                Some(known) => {
                    starts.insert((known.id, id), (start >= 0).then(|| Offset::new(start)));
                    Ok(())
                }
            };
            let (code, message) = code_and_message(outcome);
            PartitionResult::default()
                .with_partition_index(id.raw())
                .with_error_code(code)
                .with_error_message(message)
        });
        let result =
            TopicResult::default().with_topic_id(known.map(|known| known.id.raw()).unwrap_or_default());
        results.push(result.with_topic_name(topic.topic_name.clone()).with_partitions(partitions.collect()));
    }
    let altered = match context.admin.require(Feature::GroupTypes).await.map_err(FeatureError::unavailable) {
        Ok(()) => context.groups.alter_share_offsets(&GroupId::new(request.group_id.as_str()), starts).await,
        Err(error) => Err((error.code, error.message)),
    };
    let response = AlterShareGroupOffsetsResponse::default();
    match altered {
        Ok(()) => response.with_responses(results),
        Err((code, message)) => response.with_error_code(code.raw()).with_error_message(Some(message.into())),
    }
}

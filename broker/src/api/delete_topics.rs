//! DeleteTopics, by name or by id (KIP-516).

use std::sync::Arc;

use loggos_protocol::ids::{TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::delete_topics_response::DeletableTopicResult;
use loggos_protocol::kafka::messages::{DeleteTopicsRequest, DeleteTopicsResponse};

use super::{Context, MutationQuota, names, no_topic, patience, told};
use crate::controller::AdminError;

pub(super) async fn handle(
    context: Arc<Context>,
    quota: MutationQuota,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let view = context.metadata.view();
    let by_name = request.topic_names.iter().map(|name| (Some(names::topic(name)), None));
    let by_either = request.topics.iter().map(|topic| {
        let id = TopicId::new(topic.topic_id);
        let found = view.topic_by_id(id).map(|topic| topic.name.clone());
        (topic.name.as_ref().map(names::topic).or(found), Some(id).filter(|id| *id != TopicId::NONE))
    });
    let asked: Vec<(Option<TopicName>, Option<TopicId>)> = by_name.chain(by_either).collect();
    let mut results = Vec::with_capacity(asked.len());
    let mut gone = Vec::new();
    for (name, id) in asked {
        let (code, message) = match &name {
            None => (ErrorCode::UNKNOWN_TOPIC_ID, None),
            Some(name) => told(delete(&context, &quota, name, id).await),
        };
        let known = id.or_else(|| Some(view.topics.get(name.as_ref()?)?.id)).unwrap_or_default();
        results.push(
            DeletableTopicResult::default()
                .with_name(name.as_ref().map(names::wire_topic))
                .with_topic_id(known.raw())
                .with_error_code(code.raw())
                .with_error_message(names::optional(message)),
        );
        gone.extend(name.filter(|_| code.is_none()));
    }
    if !gone.is_empty() {
        let all_gone = |view: &crate::metadata::View| !gone.iter().any(|name| view.topics.contains_key(name));
        context.settled(patience(request.timeout_ms), all_gone).await;
    }
    DeleteTopicsResponse::default().with_responses(results)
}

async fn delete(
    context: &Context,
    quota: &MutationQuota,
    name: &TopicName,
    id: Option<TopicId>,
) -> Result<(), AdminError> {
    if !context.table.configs().flag("delete.topic.enable") {
        let message = "Topic deletion is disabled (delete.topic.enable=false).";
        return Err(AdminError::new(ErrorCode::TOPIC_DELETION_DISABLED, message));
    }
    let partitions = context.metadata.view().topics.get(name).ok_or_else(|| no_topic(name))?.partitions.len();
    quota.check()?;
    context.admin.delete_topic(name, id).await?;
    quota.charge(partitions);
    tracing::info!(topic = %name, "topic deleted");
    Ok(())
}

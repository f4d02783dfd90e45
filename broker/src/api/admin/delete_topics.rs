//! DeleteTopics, by name or by id (KIP-516).

use loggos_protocol::acl::Operation::{Delete, Describe};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::delete_topics_response::DeletableTopicResult;
use loggos_protocol::kafka::messages::{self, DeleteTopicsRequest, DeleteTopicsResponse};
use loggos_protocol::tiering::{self, Tagged};
use loggos_tier::deleters;

use super::audit::{AuditedRequest, failure};
use crate::api::guard::{AuthorizationResult, Denial, RequestAuthorizer, take_denied};
use crate::api::results::{ApiError, WithError};
use crate::api::{RequestContext, admin_timeout, names, no_topic};
use crate::controller::{AdminError, schemas};
use crate::offsets_topic;
use crate::security::Enforcement;
use crate::tier_tasks::{TierPeers, TopicDeletionFence, is_tiered};

pub(crate) fn guard(
    request: &mut DeleteTopicsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DeleteTopicsResponse> {
    let mut denied = take_denied(&mut request.topic_names, |name| {
        Some(DeletableTopicResult::failed(deny_by_name(check, name)?).with_name(Some(name.clone())))
    });
    denied.extend(take_denied(&mut request.topics, |topic| {
        let denial = match (&topic.name, check.topic_name(topic.topic_id)) {
            (Some(name), _) => deny_by_name(check, name)?,
            // Drop the denial's message, which would reveal the topic's name to a client that gave only the
            // id.
            (None, Some(name)) => {
                Denial { message: None, ..check.deny_topic_and_cluster(Delete, name.as_str())? }
            }
            (None, None) => Denial::UNKNOWN_ID,
        };
        Some(DeletableTopicResult::failed(denial).with_name(topic.name.clone()).with_topic_id(topic.topic_id))
    }));
    AuthorizationResult::append(denied, |response| &mut response.responses)
}

/// The error for deleting a topic by name without permission; `None` if the deletion is allowed. If the topic
/// doesn't exist and the client has Describe on it, the error is `UNKNOWN_TOPIC_OR_PARTITION` instead of an
/// authorization error.
fn deny_by_name(check: &mut RequestAuthorizer<'_>, name: &messages::TopicName) -> Option<Denial> {
    let denial = check.deny_topic_and_cluster(Delete, name)?;
    let is_missing = check.access.allows(Describe, Resource::topic(name))
        && offsets_topic::listed(&check.context.metadata.view(), &names::topic(name)).is_none();
    Some(if is_missing { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into() } else { denial })
}

impl AuditedRequest for DeleteTopicsRequest {
    fn actions(&self) -> Vec<String> {
        let topics = self.topics.iter().map(|topic| name_or_id(topic.name.as_ref(), topic.topic_id));
        let names = self.topic_names.iter().map(|name| name.to_string());
        topics.chain(names).map(|topic| format!("delete topic {topic}")).collect()
    }

    fn errors(response: &DeleteTopicsResponse) -> Vec<String> {
        response
            .responses
            .iter()
            .filter_map(|result| {
                failure(&name_or_id(result.name.as_ref(), result.topic_id), result.error_code)
            })
            .collect()
    }
}

pub(crate) async fn handle(context: &RequestContext, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let view = context.metadata.view();
    let by_name = request.topic_names.iter().map(|name| (Some(names::topic(name)), None));
    let by_either = request.topics.iter().map(|topic| {
        let id = TopicId::new(topic.topic_id);
        let found = offsets_topic::listed_by_id(&view, id).map(|topic| topic.name.clone());
        (topic.name.as_ref().map(names::topic).or(found), Some(id).filter(|id| *id != TopicId::NONE))
    });
    let requested: Vec<(Option<TopicName>, Option<TopicId>)> = by_name.chain(by_either).collect();

    let mut checked = Vec::with_capacity(requested.len());
    for (name, id) in &requested {
        checked.push(match name {
            Some(name) => check(context, name, *id).await.map_err(ApiError::from),
            None => Err(ErrorCode::UNKNOWN_TOPIC_ID.into()),
        });
    }

    // A tiered topic gets a backup snapshot before its deletion, so that the deletion can be undone. Taking
    // the snapshot blocks the topic's producers, so only topics that have passed every check are included.
    let tiered = Vec::from_iter(
        checked.iter().flatten().filter(|topic| topic.is_tiered).map(|topic| (topic.name.clone(), topic.id)),
    );
    let mut snapshot = None;
    if !tiered.is_empty() {
        record_deleter(context, &tiered).await;
        let peers = TierPeers::new(context.me, &context.tier_reporter, &context.dialer);
        snapshot = Some(TopicDeletionFence::take(&context.tier, peers, &context.metadata, &tiered).await);
    }

    let mut results = Vec::with_capacity(requested.len());
    let mut deleted = Vec::new();
    for ((name, id), checked) in requested.into_iter().zip(checked) {
        let outcome = match checked {
            Ok(topic) => delete(context, &topic).await.map(|()| topic).map_err(ApiError::from),
            Err(refusal) => Err(refusal),
        };

        let mut undo = None;
        if let Ok(topic) = &outcome {
            deleted.push(topic.name.clone());
            if topic.is_tiered
                && let Some(snapshot) = &mut snapshot
            {
                undo = Some(snapshot.conclude(&topic.name, topic.id).await);
            }
        }

        let mut result = DeletableTopicResult::from_result(outcome);
        result.unknown_tagged_fields.extend(undo.map(|undo| (tiering::TAG, undo.to_bytes())));
        let known = id.or_else(|| Some(view.topics.get(name.as_ref()?)?.id)).unwrap_or_default();
        results.push(result.with_name(name.as_ref().map(names::wire_topic)).with_topic_id(known.raw()));
    }

    if !deleted.is_empty() {
        let all_deleted =
            |view: &crate::metadata::ClusterView| !deleted.iter().any(|name| view.topics.contains_key(name));
        context.wait_for_view(admin_timeout(request.timeout_ms), all_deleted).await;
    }
    DeleteTopicsResponse::default().with_responses(results)
}

/// Records who deletes these tiered topics, so that this client may undelete them. The record precedes the
/// deletion, so that no crash leaves a deleted topic without it.
async fn record_deleter(context: &RequestContext, topics: &[(TopicName, TopicId)]) {
    if context.access.enforcement() == Enforcement::Off {
        return;
    }

    let ids = Vec::from_iter(topics.iter().map(|(_, id)| *id));
    let principal = context.access.principal().to_string();
    if let Err(error) = deleters::record(&context.registry, &principal, &ids).await {
        tracing::warn!(?topics, %error, "can't record who deletes these topics; an undelete will need alter on the cluster");
    }
}

/// A topic whose deletion has passed every check, and is charged to the client's quota.
struct DeletableTopic {
    name: TopicName,
    id: TopicId,
    partitions: usize,
    is_tiered: bool,
}

async fn check(
    context: &RequestContext,
    name: &TopicName,
    id: Option<TopicId>,
) -> Result<DeletableTopic, AdminError> {
    if !context.table.configs().delete_topic_enable {
        let message = "Topic deletion is disabled (delete.topic.enable=false).";
        return Err(AdminError::new(ErrorCode::TOPIC_DELETION_DISABLED, message));
    }
    // Refuse to delete the internal `__consumer_offsets`, which has a fixed topic id. An ordinary topic of
    // that name, created under an earlier release, has another id and can be deleted.
    if offsets_topic::listed(&context.metadata.view(), name)
        .is_some_and(|topic| topic.id == offsets_topic::ID)
    {
        let message = format!("Cannot delete internal topic {name}");
        return Err(AdminError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
    }

    let view = context.metadata.view();
    let topic = view.topics.get(name).ok_or_else(|| no_topic(name))?;
    schemas::check_unprotected(&topic.configs)?;
    context.admin.check_deletable(topic).await?;
    context.check_mutation_quota()?;

    // Delete only the topic with the requested id: the name may meanwhile belong to a different topic.
    if id.is_some_and(|id| id != topic.id) {
        return Err(no_topic(name));
    }

    // Charge the mutation quota now, not after the deletion. All topics of a request are checked before any
    // is deleted, so otherwise they would all pass `check_mutation_quota`.
    let partitions = topic.partitions.len();
    context.charge_mutations(partitions);
    Ok(DeletableTopic { name: name.clone(), id: topic.id, partitions, is_tiered: is_tiered(topic) })
}

async fn delete(context: &RequestContext, topic: &DeletableTopic) -> Result<(), AdminError> {
    if let Err(error) = context.admin.delete_topic(&topic.name, Some(topic.id)).await {
        context.refund_mutations(topic.partitions);
        return Err(error);
    }

    tracing::info!(topic = %topic.name, "topic deleted");
    Ok(())
}

fn name_or_id(name: Option<&messages::TopicName>, id: uuid::Uuid) -> String {
    name.map_or_else(|| format!("with id {}", TopicId::new(id)), |name| name.to_string())
}

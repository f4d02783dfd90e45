//! StreamsGroupHeartbeat: a stream thread reports its state, and gets its tasks (KIP-1071).

use futures::StreamExt;
use loggos_protocol::acl::Operation::Create;
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::streams_group_heartbeat_request::TopicInfo;
use loggos_protocol::kafka::messages::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
use loggos_registry::clock;

use super::consumer_group_heartbeat::{check_enabled, error_message};
use crate::api::cluster::metadata::is_internal;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::results::WithError;
use crate::api::{RequestContext, names};
use crate::controller::{AdminError, TopicPlacement, TopicSpec};
use crate::group::event::{GroupEvent, GroupRejection, GroupReply};
use crate::group::streams::{MISSING_INTERNAL_TOPICS, StreamsHeartbeat, StreamsReply, topics_in};
use crate::security::audit::{self, EventKind};

const API: &str = "StreamsGroupHeartbeat";
/// How many internal topics one heartbeat creates concurrently.
const CONCURRENT_CREATIONS: usize = 8;
/// The heartbeat interval for a member that has just created the internal topics, so that it gets its tasks
/// soon.
const INTERVAL_AFTER_CREATION_MS: i32 = 250;

fn topics(request: &StreamsGroupHeartbeatRequest) -> impl Iterator<Item = &str> {
    request.topology.iter().flat_map(|topology| &topology.subtopologies).flat_map(topics_in)
}

pub(crate) fn guard(
    request: &StreamsGroupHeartbeatRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<StreamsGroupHeartbeatResponse> {
    AuthorizationResult::of(check.deny_member(&request.group_id, topics(request)))
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> StreamsGroupHeartbeatResponse {
    if let Err(code) = check_enabled(context, "streams") {
        return StreamsGroupHeartbeatResponse::failed(code);
    }

    let group = GroupId::new(request.group_id.as_str());
    match heartbeat(context, &group, request).await {
        Ok(StreamsReply { mut response, missing_topics }) => {
            if !missing_topics.is_empty() {
                // Boxed, so that this rare case doesn't enlarge the future of every heartbeat.
                Box::pin(create_topics(context, missing_topics, &mut response)).await;
            }
            *response
        }
        Err((code, message)) => {
            context.log_error(code, format_args!("a member of group {:?} ({message})", group.as_str()));
            StreamsGroupHeartbeatResponse::failed((code, message))
        }
    }
}

async fn heartbeat(
    context: &RequestContext,
    group: &GroupId,
    request: StreamsGroupHeartbeatRequest,
) -> Result<StreamsReply, GroupRejection> {
    let internal = topics(&request).map(TopicName::new).find(is_internal);
    if let Some(topic) = internal {
        let message = format!("A topology may not use the internal topic {topic}.");
        return Err((ErrorCode::STREAMS_INVALID_TOPOLOGY, message));
    }

    let member = request.member_id.clone();
    let beat = Box::new(StreamsHeartbeat::new(request, context.client_id_and_host(), clock::now())?);

    match context
        .groups
        .request(group, &context.user(), |waiting| GroupEvent::StreamsHeartbeat(beat, waiting))
        .await
    {
        Ok(GroupReply::StreamsHeartbeat(Err((code @ ErrorCode::UNKNOWN_MEMBER_ID, _)))) => {
            Err((code, format!("Member {member} is not a member of group {group}.")))
        }
        Ok(GroupReply::StreamsHeartbeat(reply)) => reply,
        Ok(_) => Err((ErrorCode::UNKNOWN_SERVER_ERROR, "The group returned an unexpected reply.".to_owned())),
        Err(code) => Err((code, error_message(code))),
    }
}

/// Creates the missing internal topics of a Streams topology. The first failure is added to the response's
/// `MISSING_INTERNAL_TOPICS` status, and the member's next heartbeat tries again.
async fn create_topics(
    context: &RequestContext,
    topics: Vec<TopicInfo>,
    response: &mut StreamsGroupHeartbeatResponse,
) {
    let mut creations = futures::stream::iter(topics)
        .map(|topic| create_topic(context, topic))
        .buffer_unordered(CONCURRENT_CREATIONS);
    let mut failure = None;
    while let Some((name, result)) = creations.next().await {
        // An existing topic is not an error: another member may have created it first.
        let error = result.err().filter(|error| error.code != ErrorCode::TOPIC_ALREADY_EXISTS);
        failure = failure.or(error.map(|error| (name, error)));
    }

    let Some((name, AdminError { code, message, .. })) = failure else {
        response.heartbeat_interval_ms = response.heartbeat_interval_ms.min(INTERVAL_AFTER_CREATION_MS);
        return;
    };

    context.log_error_with(code, format_args!("creating the internal topic {name}"), &message);
    let mut statuses = response.status.iter_mut().flatten();
    if let Some(status) = statuses.find(|status| status.status_code == MISSING_INTERNAL_TOPICS) {
        let detail = &status.status_detail;
        status.status_detail = match code {
            ErrorCode::TOPIC_AUTHORIZATION_FAILED => format!("{detail}; {message}").into(),
            _ => format!("{detail}; creating {name} failed: {message}").into(),
        };
    }
}

async fn create_topic(context: &RequestContext, topic: TopicInfo) -> (TopicName, Result<(), AdminError>) {
    let name = names::topic(&topic.name);
    let access = &context.access;
    let creation = async {
        let resource = access.cluster_or_topic(Create, name.as_str());
        // Log a missing Create permission even when ACLs are in dry-run mode. In that mode `is_granted` is
        // false, but `allows` below still lets the creation proceed.
        if !access.is_granted(Create, resource) {
            access.report(API, &access.ruling(Create, resource));
        }
        if !access.allows(Create, resource) {
            let message = format!("Unauthorized to CREATE on topics {name}.");
            return Err(AdminError::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, message));
        }

        // A topology asks for the default replication factor with 0, but `TopicPlacement` uses -1.
        let factor = if topic.replication_factor == 0 { -1 } else { topic.replication_factor };
        let spec = TopicSpec {
            name: name.clone(),
            placement: TopicPlacement::Automatic { partitions: topic.partitions, factor },
            configs: topic
                .topic_configs
                .iter()
                .map(|one| (one.key.to_string(), one.value.to_string()))
                .collect(),
            is_internal: false,
        };

        let checked = context.admin.check_auto_created_topic(&spec).await?;
        context.create_topic_within_quota(&checked, context.admin.create_topic(&checked)).await?;

        tracing::info!(topic = %name, partitions = topic.partitions, "internal topic of a streams group created");
        let actions = vec![format!("create topic {name}")];
        access.audit(audit::AuditEvent { actions, ..access.event(EventKind::Change, API) });
        Ok(())
    };
    let result = creation.await;
    (name, result)
}

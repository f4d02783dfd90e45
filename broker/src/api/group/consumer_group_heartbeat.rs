//! ConsumerGroupHeartbeat: a member reports its state, and gets its assignment (KIP-848).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{GroupId, MemberId, PartitionId, TopicId};
use loggos_protocol::kafka::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use loggos_protocol::kafka::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use loggos_registry::clock;

use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::results::WithError;
use crate::api::{RequestContext, names};
use crate::group::assignor::TopicIdPartitionSet;
use crate::group::consumer::state::whole_name_regex;
use crate::group::event::{
    ConsumerHeartbeat, GroupEvent, GroupReply, HeartbeatReply, JOINING, LEAVING_STATIC, TopicFilter,
};
use crate::offsets_topic;
use crate::security::Enforcement;

/// The first version whose members generate their own ids.
const OWN_IDS: i16 = 1;

/// Authorizes the group and the topics subscribed by name. A regular expression needs no check here: the
/// group matches it only against topics that the member may describe.
pub(crate) fn guard(
    request: &ConsumerGroupHeartbeatRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<ConsumerGroupHeartbeatResponse> {
    let topics = request.subscribed_topic_names.iter().flatten().map(|topic| topic.as_str());
    AuthorizationResult::of(check.deny_member(&request.group_id, topics))
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    if let Err(code) = check_enabled(context, "consumer") {
        return ConsumerGroupHeartbeatResponse::failed(code);
    }
    let group = GroupId::new(request.group_id.0.as_str());
    if let Err(message) = check(&request, context.version()) {
        return ConsumerGroupHeartbeatResponse::failed((ErrorCode::INVALID_REQUEST, message));
    }

    if subscribes_to_offsets_topic(context, &request) {
        // Create `__consumer_offsets` on demand, because the coordinator assigns only topics that exist.
        context.offsets_topic.create_if_named(offsets_topic::TOPIC).await;
    }

    let heartbeat = heartbeat(request, context);
    let reply = context
        .groups
        .request(&group, &context.user(), |waiting| GroupEvent::ConsumerHeartbeat(heartbeat, waiting))
        .await;
    let error = match reply {
        Ok(GroupReply::ConsumerHeartbeat(Ok(reply))) => return success(reply),
        Ok(GroupReply::ConsumerHeartbeat(Err((code, message)))) => {
            context.log_error(code, format_args!("a member of group {:?} ({message})", group.as_str()));
            (code, message)
        }
        Ok(GroupReply::NotUpgraded(why)) => {
            let message = format!("Cannot upgrade classic group {group} to consumer group because {why}");
            context.log_error_with(
                ErrorCode::GROUP_ID_NOT_FOUND,
                format_args!("a member of group {:?}", group.as_str()),
                why,
            );
            (ErrorCode::GROUP_ID_NOT_FOUND, message)
        }
        Ok(_) => (ErrorCode::UNKNOWN_SERVER_ERROR, "The group returned an unexpected reply.".to_owned()),
        Err(code) => (code, error_message(code)),
    };
    ConsumerGroupHeartbeatResponse::failed(error)
}

/// Checks that `protocol` is enabled in `group.coordinator.rebalance.protocols`.
pub(super) fn check_enabled(context: &RequestContext, protocol: &str) -> Result<(), ErrorCode> {
    let configs = context.table.configs();
    if configs.group_coordinator_rebalance_protocols.iter().any(|name| name == protocol) {
        return Ok(());
    }

    let code = ErrorCode::UNSUPPORTED_VERSION;
    let remedy = "add it to group.coordinator.rebalance.protocols";
    context.log_error_with(code, format_args!("the group protocol {protocol}"), remedy);
    Err(code)
}

pub(super) fn error_message(code: ErrorCode) -> String {
    let text = match code {
        ErrorCode::INCONSISTENT_GROUP_PROTOCOL => {
            "The group's members coordinate it themselves, on the registry."
        }
        ErrorCode::NOT_COORDINATOR => "Another broker coordinates this group.",
        _ => "The group can't be reached.",
    };
    text.to_owned()
}

/// Validates the required and forbidden fields of a heartbeat.
fn check(request: &ConsumerGroupHeartbeatRequest, version: i16) -> Result<(), &'static str> {
    let is_blank = |text: &Option<StrBytes>| text.as_ref().is_some_and(|text| text.trim().is_empty());
    let needs_id = version >= OWN_IDS || request.member_epoch != JOINING;
    match request.member_epoch {
        _ if request.group_id.trim().is_empty() => Err("GroupId can't be empty."),
        _ if is_blank(&request.instance_id) => Err("InstanceId can't be empty."),
        _ if is_blank(&request.rack_id) => Err("RackId can't be empty."),
        _ if is_blank(&request.server_assignor) => Err("ServerAssignor can't be empty."),
        _ if needs_id && request.member_id.trim().is_empty() => Err("MemberId can't be empty."),
        JOINING if request.rebalance_timeout_ms == -1 => {
            Err("RebalanceTimeoutMs must be provided in first request.")
        }
        JOINING if request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) => {
            Err("TopicPartitions must be empty when (re-)joining.")
        }
        JOINING if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() => {
            Err("Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.")
        }
        LEAVING_STATIC if request.instance_id.is_none() => Err("InstanceId can't be null."),
        ..LEAVING_STATIC => Err("MemberEpoch is invalid."),
        _ => Ok(()),
    }
}

fn heartbeat(request: ConsumerGroupHeartbeatRequest, context: &RequestContext) -> ConsumerHeartbeat {
    let (client_id, client_host) = context.client_id_and_host();
    let authorized = (context.access.enforcement() == Enforcement::On).then(|| {
        let access = Arc::clone(&context.access);
        TopicFilter(Arc::new(move |topic| access.allows(Describe, Resource::topic(topic.as_str()))))
    });
    let member = match request.member_id.as_str() {
        "" => MemberId::new(uuid::Uuid::new_v4().to_string()),
        id => MemberId::new(id),
    };
    let topics = request.subscribed_topic_names;
    let owned = request.topic_partitions.map(|topics| {
        let each = topics.into_iter().flat_map(|topic| {
            let id = TopicId::new(topic.topic_id);
            topic.partitions.into_iter().map(move |partition| (id, PartitionId::new(partition)))
        });
        each.collect::<TopicIdPartitionSet>()
    });
    let timeout = u64::try_from(request.rebalance_timeout_ms).ok();

    ConsumerHeartbeat {
        member,
        epoch: request.member_epoch,
        instance: request.instance_id.map(|id| id.to_string()),
        rack: request.rack_id.map(|rack| rack.to_string()),
        rebalance_timeout: timeout.map(Duration::from_millis),
        names: topics.map(|topics| topics.iter().map(names::topic).collect::<BTreeSet<_>>()),
        regex: request.subscribed_topic_regex.map(|regex| regex.to_string()),
        assignor: request.server_assignor.map(|name| name.to_string()),
        authorized,
        owned,
        client_id,
        client_host,
        at: clock::now(),
    }
}

fn subscribes_to_offsets_topic(context: &RequestContext, request: &ConsumerGroupHeartbeatRequest) -> bool {
    use offsets_topic::TOPIC;
    let matches = |pattern: &str| whole_name_regex(pattern).is_ok_and(|regex| regex.is_match(TOPIC));
    request.subscribed_topic_names.iter().flatten().any(|topic| topic.as_str() == TOPIC)
        || (request.subscribed_topic_regex.as_deref().is_some_and(matches)
            && context.access.allows(Describe, Resource::topic(TOPIC)))
}

fn success(reply: HeartbeatReply) -> ConsumerGroupHeartbeatResponse {
    let interval = i32::try_from(reply.interval.as_millis()).unwrap_or(i32::MAX);
    ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(names::text(reply.member.as_str())))
        .with_member_epoch(reply.epoch)
        .with_heartbeat_interval_ms(interval)
        .with_assignment(reply.assignment.map(|held| {
            let topics = names::by_topic(&held).into_iter().map(|(topic, partitions)| {
                TopicPartitions::default().with_topic_id(topic.raw()).with_partitions(partitions)
            });
            Assignment::default().with_topic_partitions(topics.collect())
        }))
}

//! ShareGroupHeartbeat: a member reports its subscription, and gets its assignment (KIP-932).

use loggos_protocol::ids::{GroupId, MemberId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use loggos_protocol::kafka::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use loggos_registry::clock;

use super::requests::MEMBER_ID_MAX;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::results::WithError;
use crate::api::{RequestContext, names};
use crate::group::event::{GroupRejection, HeartbeatReply, JOINING, LEAVING};
use crate::group::share_membership::state::ShareHeartbeat;

pub(crate) fn guard(
    request: &ShareGroupHeartbeatRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<ShareGroupHeartbeatResponse> {
    let topics = request.subscribed_topic_names.iter().flatten().map(|topic| topic.as_str());
    AuthorizationResult::of(check.deny_member(&request.group_id, topics))
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let group = GroupId::new(request.group_id.0.as_str());
    let reply = match heartbeat(context, &group, request).await {
        Ok(reply) => reply,
        Err((code, message)) => {
            if let Some(remedy) = remedy(code) {
                let what = format!("a member of share group {:?} ({message})", group.as_str());
                context.log_error_with(code, what, remedy);
            }
            return ShareGroupHeartbeatResponse::failed((code, message));
        }
    };

    let assignment = reply.assignment.map(|held| {
        let topics = names::by_topic(&held).into_iter().map(|(topic, partitions)| {
            TopicPartitions::default().with_topic_id(topic.raw()).with_partitions(partitions)
        });
        Assignment::default().with_topic_partitions(topics.collect())
    });
    ShareGroupHeartbeatResponse::default()
        .with_member_id(Some(names::text(reply.member.as_str())))
        .with_member_epoch(reply.epoch)
        .with_heartbeat_interval_ms(i32::try_from(reply.interval.as_millis()).unwrap_or(i32::MAX))
        .with_assignment(assignment)
}

async fn heartbeat(
    context: &RequestContext,
    group: &GroupId,
    request: ShareGroupHeartbeatRequest,
) -> Result<HeartbeatReply, GroupRejection> {
    check(&request).map_err(|message| (ErrorCode::INVALID_REQUEST, message.to_owned()))?;

    let (client_id, client_host) = context.client_id_and_host();
    let beat = ShareHeartbeat {
        member: MemberId::new(request.member_id.as_str()),
        epoch: request.member_epoch,
        rack: request.rack_id.map(|rack| rack.to_string()),
        names: request.subscribed_topic_names.map(|topics| topics.iter().map(names::topic).collect()),
        client_id,
        client_host,
        at: clock::now(),
    };
    context.groups.share_heartbeat(group, &context.user(), beat).await
}

fn check(request: &ShareGroupHeartbeatRequest) -> Result<(), &'static str> {
    match request.member_epoch {
        _ if request.member_id.trim().is_empty() => Err("MemberId can't be empty."),
        _ if request.member_id.len() > MEMBER_ID_MAX => Err("MemberId can't be longer than 36 characters."),
        _ if request.group_id.0.trim().is_empty() => Err("GroupId can't be empty."),
        _ if request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) => {
            Err("RackId can't be empty.")
        }
        JOINING if request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty) => {
            Err("SubscribedTopicNames must be set in first request.")
        }
        epoch if epoch < LEAVING => Err("MemberEpoch is invalid."),
        _ => Ok(()),
    }
}

const fn remedy(code: ErrorCode) -> Option<&'static str> {
    match code {
        ErrorCode::GROUP_ID_NOT_FOUND => {
            Some("give the share group a group.id that no other kind of group has")
        }
        ErrorCode::GROUP_MAX_SIZE_REACHED => Some("raise group.share.max.size or loggos.group.offsets.max"),
        _ => None,
    }
}

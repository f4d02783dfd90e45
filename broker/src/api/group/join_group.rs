//! JoinGroup: a member joins or rejoins. The response waits until all members have joined (KIP-62, KIP-394).

use std::time::Duration;

use loggos_protocol::ids::{GroupId, MemberId};
use loggos_protocol::kafka::messages::join_group_response::JoinGroupResponseMember;
use loggos_protocol::kafka::messages::{JoinGroupRequest, JoinGroupResponse};
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use loggos_registry::clock;

use crate::api::{RequestContext, names};
use crate::group::event::{
    GroupEvent, GroupReply, JoinGroupParams, JoinGroupResult, MemberInfo, MemberProtocol,
};

/// The first version whose new members must rejoin with the id that they are given.
const MEMBER_ID_REQUIRED: i16 = 4;
/// The first version with static members.
const STATIC_MEMBERS: i16 = 5;
/// The first version with the protocol type.
const PROTOCOL_TYPE: i16 = 7;
/// The first version with `skip_assignment`.
const SKIP_ASSIGNMENT: i16 = 9;

pub(crate) async fn handle(context: &RequestContext, request: JoinGroupRequest) -> JoinGroupResponse {
    let version = context.version();
    let (client_id, client_host) = context.client_id_and_host();
    let group = GroupId::new(request.group_id.0.as_str());
    let member = Some(request.member_id.as_str()).filter(|id| !id.is_empty()).map(MemberId::new);
    let session_timeout = millis(request.session_timeout_ms);
    // Version 0 has no rebalance timeout, and uses the session timeout for both.
    let rebalance_timeout = if version == 0 { session_timeout } else { millis(request.rebalance_timeout_ms) };
    let protocols = request
        .protocols
        .iter()
        .map(|offered| MemberProtocol { name: offered.name.to_string(), metadata: offered.metadata.clone() });
    let new_member_id = MemberId::new(format!("{client_id}-{}", uuid::Uuid::new_v4()));

    let join = JoinGroupParams {
        member: member.clone(),
        new_member_id,
        info: MemberInfo {
            instance: request.group_instance_id.as_ref().map(ToString::to_string),
            client_id,
            client_host,
            since: clock::now(),
            session_timeout,
            rebalance_timeout,
            protocols: protocols.collect(),
        },
        protocol_type: request.protocol_type.to_string(),
        require_known_member_id: version >= MEMBER_ID_REQUIRED,
        supports_skipping_assignment: version >= SKIP_ASSIGNMENT,
    };

    let response = match context
        .groups
        .request(&group, &context.user(), |waiting| GroupEvent::Join(join, waiting))
        .await
    {
        Ok(GroupReply::Joined(joined)) => success(joined, version),
        Ok(GroupReply::NotJoined(code, id)) => failure(code, id.or(member), version),
        Ok(_) => failure(ErrorCode::UNKNOWN_SERVER_ERROR, member, version),
        Err(code) => failure(code, member, version),
    };

    let offered: Vec<&str> = request.protocols.iter().map(|offered| offered.name.as_str()).collect();
    let group = group.as_str();
    let kind = request.protocol_type.as_str();
    context.log_error(
        ErrorCode::new(response.error_code),
        format_args!("a member of group {group:?} ({kind}, strategies {offered:?}, session timeout {session_timeout:?})"),
    );
    response
}

fn millis(millis: i32) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0))
}

fn failure(code: ErrorCode, member: Option<MemberId>, version: i16) -> JoinGroupResponse {
    let response = JoinGroupResponse::default()
        .with_error_code(code.raw())
        .with_generation_id(-1)
        .with_member_id(names::text(member.as_ref().map_or("", MemberId::as_str)));
    if version >= PROTOCOL_TYPE {
        response.with_protocol_name(None)
    } else {
        response.with_protocol_name(Some(StrBytes::default()))
    }
}

fn success(joined: JoinGroupResult, version: i16) -> JoinGroupResponse {
    let members = joined.members.into_iter().map(|(id, instance, metadata)| {
        let member = JoinGroupResponseMember::default()
            .with_member_id(names::text(id.as_str()))
            .with_metadata(metadata);
        if version >= STATIC_MEMBERS {
            member.with_group_instance_id(names::optional(instance))
        } else {
            member
        }
    });

    let mut response = JoinGroupResponse::default()
        .with_generation_id(joined.generation.raw())
        .with_protocol_name(Some(names::text(&joined.protocol)))
        .with_leader(names::text(joined.leader.as_str()))
        .with_member_id(names::text(joined.member.as_str()))
        .with_members(members.collect());
    if version >= PROTOCOL_TYPE {
        response.protocol_type = Some(names::text(&joined.protocol_type));
    }
    if version >= SKIP_ASSIGNMENT {
        response.skip_assignment = joined.skip_assignment;
    }
    response
}

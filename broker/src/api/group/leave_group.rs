//! LeaveGroup: removes one or more members (KIP-345).

use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::leave_group_response::MemberResponse;
use loggos_protocol::kafka::messages::{LeaveGroupRequest, LeaveGroupResponse};

use crate::api::{RequestContext, names};
use crate::group::event::{GroupEvent, GroupReply, MemberIdentity};

/// The first version with a list of members.
const BATCHED: i16 = 3;

pub(crate) async fn handle(context: &RequestContext, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let version = context.version();
    let group = GroupId::new(request.group_id.0.as_str());
    let leavers: Vec<MemberIdentity> = if version >= BATCHED {
        let members = request.members.iter();
        members
            .map(|member| MemberIdentity {
                member: member.member_id.to_string(),
                instance: member.group_instance_id.as_ref().map(ToString::to_string),
            })
            .collect()
    } else {
        vec![MemberIdentity { member: request.member_id.to_string(), instance: None }]
    };

    let response = LeaveGroupResponse::default();
    match context.groups.request(&group, &context.user(), |waiting| GroupEvent::Leave(leavers, waiting)).await
    {
        Ok(GroupReply::Left(left)) if version >= BATCHED => {
            for member in &request.members {
                if let Some(reason) = &member.reason {
                    context.groups.explain_departure(&group, &member.member_id, reason).await;
                }
            }
            let members = left.into_iter().map(|(leaver, code)| {
                MemberResponse::default()
                    .with_member_id(names::text(&leaver.member))
                    .with_group_instance_id(names::optional(leaver.instance))
                    .with_error_code(code.raw())
            });
            response.with_members(members.collect())
        }
        Ok(GroupReply::Left(left)) => {
            let code = left.first().map_or(ErrorCode::NONE, |(_, code)| *code);
            response.with_error_code(code.raw())
        }
        Ok(_) => response.with_error_code(ErrorCode::UNKNOWN_SERVER_ERROR.raw()),
        Err(code) => response.with_error_code(code.raw()),
    }
}

//! Heartbeat: keeps a member's session alive, and reports whether the group is rebalancing.

use loggos_protocol::acl::Operation::Read;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{Generation, GroupId, MemberId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{HeartbeatRequest, HeartbeatResponse};

use super::RequestContext;
use super::guard::{Check, Verdict};
use crate::group::event::{Caller, Event, Reply};

pub(super) fn guard(request: &HeartbeatRequest, check: &mut Check<'_>) -> Verdict<HeartbeatResponse> {
    check.whole(Read, Resource::group(&request.group_id), |denial| {
        HeartbeatResponse::default().with_error_code(denial.code)
    })
}

pub(super) async fn handle(context: &RequestContext, request: HeartbeatRequest) -> HeartbeatResponse {
    let group = GroupId::new(request.group_id.0.as_str());
    let caller = Caller {
        member: MemberId::new(request.member_id.as_str()),
        instance: request.group_instance_id.as_ref().map(ToString::to_string),
        generation: Generation::new(request.generation_id),
    };
    let code = match context.groups.request(&group, |waiting| Event::Heartbeat(caller, waiting)).await {
        Ok(Reply::Heartbeat(code)) | Err(code) => code,
        Ok(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
    };
    context.log_error(code, format_args!("a member of group {:?}", group.as_str()));
    HeartbeatResponse::default().with_error_code(code.raw())
}

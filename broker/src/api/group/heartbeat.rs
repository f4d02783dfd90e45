//! Heartbeat: keeps a member's session alive, and reports whether the group is rebalancing.

use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{HeartbeatRequest, HeartbeatResponse};

use crate::api::{RequestContext, names};
use crate::group::event::{GroupEvent, GroupReply};

pub(crate) async fn handle(context: &RequestContext, request: HeartbeatRequest) -> HeartbeatResponse {
    let group = GroupId::new(request.group_id.0.as_str());
    let caller = names::caller(&request.member_id, &request.group_instance_id, request.generation_id);
    let code = match context
        .groups
        .request(&group, &context.user(), |waiting| GroupEvent::Heartbeat(caller, waiting))
        .await
    {
        Ok(GroupReply::Heartbeat(code)) | Err(code) => code,
        Ok(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
    };
    context.log_error(code, format_args!("a member of group {:?}", group.as_str()));
    HeartbeatResponse::default().with_error_code(code.raw())
}

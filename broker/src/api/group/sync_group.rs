//! SyncGroup: the leader sends the assignments, and each member gets its own.

use loggos_protocol::ids::{GroupId, MemberId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{SyncGroupRequest, SyncGroupResponse};

use crate::api::results::WithError;
use crate::api::{RequestContext, names};
use crate::group::event::{GroupEvent, GroupReply, SyncGroupParams};

/// The first version with the protocol's type and name (KIP-559).
const PROTOCOLS: i16 = 5;

pub(crate) async fn handle(context: &RequestContext, request: SyncGroupRequest) -> SyncGroupResponse {
    let group = GroupId::new(request.group_id.0.as_str());
    let assignments = request
        .assignments
        .iter()
        .map(|given| (MemberId::new(given.member_id.as_str()), given.assignment.clone()));
    let sync = SyncGroupParams {
        caller: names::caller(&request.member_id, &request.group_instance_id, request.generation_id),
        protocol: (
            request.protocol_type.as_ref().map(ToString::to_string),
            request.protocol_name.as_ref().map(ToString::to_string),
        ),
        assignments: assignments.collect(),
    };

    match context.groups.request(&group, &context.user(), |waiting| GroupEvent::Sync(sync, waiting)).await {
        Ok(GroupReply::Synced(kind, protocol, assignment)) => {
            let response = SyncGroupResponse::default().with_assignment(assignment);
            if context.version() < PROTOCOLS {
                return response;
            }
            response
                .with_protocol_type(Some(names::text(&kind)))
                .with_protocol_name(Some(names::text(&protocol)))
        }
        Ok(GroupReply::NotSynced(code)) | Err(code) => SyncGroupResponse::failed(code),
        Ok(_) => SyncGroupResponse::failed(ErrorCode::UNKNOWN_SERVER_ERROR),
    }
}

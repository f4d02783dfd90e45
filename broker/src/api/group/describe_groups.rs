//! DescribeGroups: a classic group's state, members and assignments. With a Loggos-only tagged field, the
//! response instead says whether an operator has paused the group's consumption, for any type of group.

use std::collections::BTreeSet;

use bytes::Bytes;
use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::group_names::GroupState;
use loggos_protocol::kafka::group_pause;
use loggos_protocol::kafka::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use loggos_protocol::kafka::messages::{DescribeGroupsRequest, DescribeGroupsResponse};
use loggos_protocol::tiering::Tagged;

use crate::api::guard::{AuthorizationResult, RequestAuthorizer, restrict, take_denied};
use crate::api::{RequestContext, names, operations};
use crate::group::classic::state::{ClassicGroupState, ClassicPhase};
use crate::group::machine::GroupStateMachine;

/// The first version with `group_instance_id`.
const STATIC_MEMBERS: i16 = 4;
/// The first version that returns `GROUP_ID_NOT_FOUND` (KIP-1043).
const NOT_FOUND: i16 = 6;

pub(crate) fn guard(
    request: &mut DescribeGroupsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DescribeGroupsResponse> {
    let denied = take_denied(&mut request.groups, |group| {
        let code = check.deny(Describe, Resource::group(group))?.code;
        Some(DescribedGroup::default().with_group_id(group.clone()).with_error_code(code))
    });
    AuthorizationResult::amend(move |response: &mut DescribeGroupsResponse, access| {
        for group in &mut response.groups {
            restrict(&mut group.authorized_operations, access, Resource::group(&group.group_id));
        }
        response.groups.extend(denied);
    })
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let version = context.version();
    let authorized = operations::if_requested(request.include_authorized_operations, operations::GROUP);
    let wants_pause = request.unknown_tagged_fields.contains_key(&group_pause::TAG);
    let mut groups = Vec::with_capacity(request.groups.len());
    let mut seen = BTreeSet::new();
    for id in request.groups {
        // Describe a repeated group id only once, so that a small request can't cause a huge response.
        if !seen.insert(id.clone()) {
            continue;
        }

        if wants_pause {
            groups.push(describe_pause(context, &GroupId::new(id.0.as_str())).await.with_group_id(id));
            continue;
        }

        let group = DescribedGroup::default().with_authorized_operations(authorized);
        let described = match context.groups.describe(&GroupId::new(id.0.as_str())).await {
            Ok(found) => match found.machine {
                GroupStateMachine::Classic(state) if found.exists => describe(group, &state, version),
                GroupStateMachine::Classic(_) => {
                    not_found(group, version, format!("Group {} not found.", id.0))
                }
                _ => not_found(group, version, format!("Group {} is not a classic group.", id.0)),
            },
            Err(code) => group.with_error_code(code.raw()),
        };
        groups.push(described.with_group_id(id));
    }
    DescribeGroupsResponse::default().with_groups(groups)
}

/// Describes only whether, and how far, the group's consumption is paused (`loggos.group.paused.until`).
/// Tools poll this while they wait for a pause to take effect.
async fn describe_pause(context: &RequestContext, id: &GroupId) -> DescribedGroup {
    let mut status = context.groups.pause_status(id).await;
    if status.as_ref().is_ok_and(|status| !status.transactions.is_empty()) {
        // The status lists transactions with pending offset commits for this group. Fetch the offsets only
        // for the side effect: it completes those transactions that are already committed or aborted, even if
        // their markers were lost. If that fails, the transactions stay listed, and the tool's next poll
        // tries again.
        let _ = context.transactions.fetch_offsets(id, None, None, false).await;
        status = context.groups.pause_status(id).await;
    }

    match status {
        Ok(mut status) => {
            status.restrict(|resource| context.access.allows(Describe, resource));
            DescribedGroup::default().with_unknown_tagged_field(group_pause::TAG, status.to_bytes())
        }
        Err(code) => DescribedGroup::default().with_error_code(code.raw()),
    }
}

fn not_found(group: DescribedGroup, version: i16, message: String) -> DescribedGroup {
    let group = group.with_group_state(names::text(GroupState::Dead.name()));
    if version < NOT_FOUND {
        return group;
    }
    group.with_error_code(ErrorCode::GROUP_ID_NOT_FOUND.raw()).with_error_message(Some(names::text(&message)))
}

fn describe(group: DescribedGroup, state: &ClassicGroupState, version: i16) -> DescribedGroup {
    let is_stable = state.phase() == ClassicPhase::Stable;
    let protocol = if is_stable { state.protocol().unwrap_or_default().to_owned() } else { String::new() };
    let members = state.members().map(|member| {
        let mut described = DescribedGroupMember::default()
            .with_member_id(names::text(member.id.as_str()))
            .with_client_id(names::text(&member.info.client_id))
            .with_client_host(names::text(&member.info.client_host))
            .with_member_metadata(if is_stable { member.metadata(&protocol) } else { Bytes::new() })
            .with_member_assignment(if is_stable { member.assignment.clone() } else { Bytes::new() });
        if version >= STATIC_MEMBERS {
            described.group_instance_id = names::optional(member.info.instance.clone());
        }
        described
    });

    group
        .with_group_state(names::text(state.phase().name()))
        .with_protocol_type(names::text(state.protocol_type().unwrap_or_default()))
        .with_protocol_data(names::text(&protocol))
        .with_members(members.collect())
}

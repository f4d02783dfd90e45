//! ShareGroupDescribe: a share group's epoch and members, with their assignments (KIP-932).

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::share_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use loggos_protocol::kafka::messages::{self, ShareGroupDescribeRequest, ShareGroupDescribeResponse};

use super::guard::{Check, Denial, TOPIC_DENIED, Verdict, restrict, take_denied};
use super::{RequestContext, names, operations};
use crate::group::machine::Machine;
use crate::group::share_membership::ASSIGNOR;
use crate::group::share_membership::state::ShareMember;
use crate::metadata::View;

pub(super) fn guard(
    request: &mut ShareGroupDescribeRequest,
    check: &mut Check<'_>,
) -> Verdict<ShareGroupDescribeResponse> {
    let denied_group = |group: &messages::GroupId, Denial { code, message }: Denial| {
        DescribedGroup::default()
            .with_group_id(group.clone())
            .with_error_code(code)
            .with_error_message(message)
    };
    let denied = take_denied(&mut request.group_ids, |group| {
        Some(denied_group(group, check.deny(Describe, Resource::group(group))?))
    });
    Verdict::amend(move |response: &mut ShareGroupDescribeResponse, access| {
        for group in &mut response.groups {
            restrict(&mut group.authorized_operations, access, Resource::group(&group.group_id));
            let topics = || group.members.iter().flat_map(|member| &member.assignment.topic_partitions);
            if topics().any(|topic| !access.allows(Describe, Resource::topic(&topic.topic_name))) {
                let message = Some(names::text("The group reads a topic that the client may not describe."));
                *group = denied_group(&group.group_id, Denial { code: TOPIC_DENIED, message });
            }
        }
        response.groups.extend(denied);
    })
}

pub(super) async fn handle(
    context: &RequestContext,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let authorized = operations::if_requested(request.include_authorized_operations, operations::GROUP);
    let mut groups = Vec::with_capacity(request.group_ids.len());
    for id in request.group_ids {
        let group = DescribedGroup::default().with_authorized_operations(authorized);
        let found = context.groups.describe(&GroupId::new(id.0.as_str())).await;
        let described = match found.map(|found| (found.machine, found.exists)) {
            _ if id.0.is_empty() => group.with_error_code(ErrorCode::INVALID_GROUP_ID.raw()),
            Ok((Machine::Share(state), _)) => {
                let view = context.metadata.view();
                group
                    .with_group_state(names::text(state.phase()))
                    .with_group_epoch(state.epoch)
                    .with_assignment_epoch(state.epoch)
                    .with_assignor_name(names::text(ASSIGNOR))
                    .with_members(state.members.values().map(|member| describe(member, &view)).collect())
            }
            Ok((_, exists)) => {
                let message =
                    format!("Group {} {}.", id.0, if exists { "is not a share group" } else { "not found" });
                group
                    .with_error_code(ErrorCode::GROUP_ID_NOT_FOUND.raw())
                    .with_error_message(Some(message.into()))
            }
            Err(code) => group.with_error_code(code.raw()),
        };
        groups.push(described.with_group_id(id));
    }
    ShareGroupDescribeResponse::default().with_groups(groups)
}

fn describe(member: &ShareMember, view: &View) -> Member {
    let assigned = names::by_topic(&member.assigned).into_iter().filter_map(|(id, partitions)| {
        let name = names::wire_topic(view.names.get(&id)?);
        Some(
            TopicPartitions::default()
                .with_topic_id(id.raw())
                .with_topic_name(name)
                .with_partitions(partitions),
        )
    });
    let profile = &member.profile;
    Member::default()
        .with_member_id(names::text(member.id.as_str()))
        .with_rack_id(names::optional(profile.rack.clone()))
        .with_member_epoch(member.epoch)
        .with_client_id(names::text(&profile.client_id))
        .with_client_host(names::text(&profile.client_host))
        .with_subscribed_topic_names(profile.names.iter().map(names::wire_topic).collect())
        .with_assignment(Assignment::default().with_topic_partitions(assigned.collect()))
}

//! ConsumerGroupDescribe: a group's epochs and members, with their current and target assignments (KIP-848).

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use loggos_protocol::kafka::messages::{self, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};

use super::guard::{Check, Denial, TOPIC_DENIED, Verdict, restrict, take_denied};
use super::{RequestContext, names, operations};
use crate::group::assignor::{PartitionSet, Topics};
use crate::group::consumer::member::ConsumerMember;
use crate::group::consumer::state::ConsumerState;
use crate::group::machine::Machine;

/// The first version with the member type.
const MEMBER_TYPES: i16 = 1;

pub(super) fn guard(
    request: &mut ConsumerGroupDescribeRequest,
    check: &mut Check<'_>,
) -> Verdict<ConsumerGroupDescribeResponse> {
    let denied_group = |group: &messages::GroupId, Denial { code, message }: Denial| {
        DescribedGroup::default()
            .with_group_id(group.clone())
            .with_error_code(code)
            .with_error_message(message)
    };
    let denied = take_denied(&mut request.group_ids, |group| {
        Some(denied_group(group, check.deny(Describe, Resource::group(group))?))
    });
    Verdict::amend(move |response: &mut ConsumerGroupDescribeResponse, access| {
        for group in &mut response.groups {
            restrict(&mut group.authorized_operations, access, Resource::group(&group.group_id));
            let assignments =
                group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
            if assignments
                .flat_map(|assignment| &assignment.topic_partitions)
                .any(|topic| !access.allows(Describe, Resource::topic(&topic.topic_name)))
            {
                let message = Some(names::text("The group reads a topic that the client may not describe."));
                *group = denied_group(&group.group_id, Denial { code: TOPIC_DENIED, message });
            }
        }
        response.groups.extend(denied);
    })
}

pub(super) async fn handle(
    context: &RequestContext,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let authorized = operations::if_requested(request.include_authorized_operations, operations::GROUP);
    let mut groups = Vec::with_capacity(request.group_ids.len());
    for id in request.group_ids {
        let group = DescribedGroup::default().with_authorized_operations(authorized);
        let found = context.groups.describe(&GroupId::new(id.0.as_str())).await;
        let described = match found {
            _ if id.is_empty() => group.with_error_code(ErrorCode::INVALID_GROUP_ID.raw()),
            Ok(found) => match found.machine {
                Machine::Consumer(state) => describe(group, &state, context.version()),
                _ => {
                    let why = if found.exists { "is not a consumer group" } else { "not found" };
                    let message = format!("Group {} {why}.", id.0);
                    group
                        .with_error_code(ErrorCode::GROUP_ID_NOT_FOUND.raw())
                        .with_error_message(Some(names::text(&message)))
                }
            },
            Err(code) => group.with_error_code(code.raw()),
        };
        groups.push(described.with_group_id(id));
    }
    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

fn describe(group: DescribedGroup, state: &ConsumerState, version: i16) -> DescribedGroup {
    let members = state.members().map(|member| describe_member(state, member, version));
    group
        .with_group_state(names::text(state.phase()))
        .with_group_epoch(state.epoch())
        .with_assignment_epoch(state.assignment_epoch)
        .with_assignor_name(names::text(state.assignor().name()))
        .with_members(members.collect())
}

fn describe_member(state: &ConsumerState, member: &ConsumerMember, version: i16) -> Member {
    let profile = &member.profile;
    let target = state.target(&member.id).cloned().unwrap_or_default();
    let described = Member::default()
        .with_member_id(names::text(member.id.as_str()))
        .with_instance_id(names::optional(profile.instance.clone()))
        .with_rack_id(names::optional(profile.rack.clone()))
        .with_member_epoch(member.epoch)
        .with_client_id(names::text(&profile.client_id))
        .with_client_host(names::text(&profile.client_host))
        .with_subscribed_topic_names(profile.names.iter().map(names::wire_topic).collect())
        .with_subscribed_topic_regex(Some(names::text(profile.regex.as_deref().unwrap_or_default())))
        .with_assignment(assignment(&member.holds().copied().collect(), state.topics()))
        .with_target_assignment(assignment(&target, state.topics()));
    if version < MEMBER_TYPES {
        return described;
    }
    described.with_member_type(i8::from(member.classic.is_none()))
}

fn assignment(held: &PartitionSet, topics: &Topics) -> Assignment {
    let assigned = names::by_topic(held).into_iter().filter_map(|(id, partitions)| {
        let name = names::wire_topic(topics.name(id)?);
        Some(
            TopicPartitions::default()
                .with_topic_id(id.raw())
                .with_topic_name(name)
                .with_partitions(partitions),
        )
    });
    Assignment::default().with_topic_partitions(assigned.collect())
}

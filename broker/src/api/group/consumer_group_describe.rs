//! ConsumerGroupDescribe: a group's epochs and members, with their current and target assignments (KIP-848).

use loggos_protocol::kafka::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use loggos_protocol::kafka::messages::{self, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};

use super::description::{self, GroupDescribeEntry, describe_all};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::{RequestContext, names, operations};
use crate::group::assignor::{AssignableTopics, TopicIdPartitionSet};
use crate::group::consumer::member::ConsumerMember;
use crate::group::consumer::state::ConsumerGroupState;
use crate::group::machine::GroupStateMachine;

/// The first version with the member type.
const MEMBER_TYPES: i16 = 1;

pub(crate) fn guard(
    request: &mut ConsumerGroupDescribeRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<ConsumerGroupDescribeResponse> {
    description::guard(&mut request.group_ids, check, |response| &mut response.groups)
}

impl GroupDescribeEntry for DescribedGroup {
    const KIND: &str = "consumer";

    fn id_and_operations(&mut self) -> (&mut messages::GroupId, &mut i32) {
        (&mut self.group_id, &mut self.authorized_operations)
    }

    fn topics(&self) -> impl Iterator<Item = &messages::TopicName> {
        let assignments = self.members.iter().flat_map(|one| [&one.assignment, &one.target_assignment]);
        assignments.flat_map(|assignment| &assignment.topic_partitions).map(|topic| &topic.topic_name)
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let authorized = operations::if_requested(request.include_authorized_operations, operations::GROUP);
    let blank = DescribedGroup::default().with_authorized_operations(authorized);
    let groups = describe_all(context, request.group_ids, &blank, |machine| match machine {
        GroupStateMachine::Consumer(state) => Some(describe(blank.clone(), &state, context.version())),
        _ => None,
    });
    ConsumerGroupDescribeResponse::default().with_groups(groups.await)
}

fn describe(group: DescribedGroup, state: &ConsumerGroupState, version: i16) -> DescribedGroup {
    let members = state.members().map(|member| describe_member(state, member, version));
    group
        .with_group_state(names::text(state.phase()))
        .with_group_epoch(state.epoch)
        .with_assignment_epoch(state.assignment_epoch)
        .with_assignor_name(names::text(state.assignor().name()))
        .with_members(members.collect())
}

fn describe_member(state: &ConsumerGroupState, member: &ConsumerMember, version: i16) -> Member {
    let profile = &member.profile;
    let target = state.target.get(&member.id).cloned().unwrap_or_default();
    let described = Member::default()
        .with_member_id(names::text(member.id.as_str()))
        .with_instance_id(names::optional(profile.info.instance.clone()))
        .with_rack_id(names::optional(profile.rack.clone()))
        .with_member_epoch(member.epoch)
        .with_client_id(names::text(&profile.info.client_id))
        .with_client_host(names::text(&profile.info.client_host))
        .with_subscribed_topic_names(profile.names.iter().map(names::wire_topic).collect())
        .with_subscribed_topic_regex(Some(names::text(profile.regex.as_deref().unwrap_or_default())))
        .with_assignment(assignment(&member.holds().copied().collect(), &state.topics))
        .with_target_assignment(assignment(&target, &state.topics));
    if version < MEMBER_TYPES {
        return described;
    }
    // The member type is 0 for the classic protocol, and 1 for the consumer protocol.
    described.with_member_type(i8::from(member.classic.is_none()))
}

fn assignment(held: &TopicIdPartitionSet, topics: &AssignableTopics) -> Assignment {
    let assigned = names::by_topic(held).into_iter().filter_map(|(id, partitions)| {
        let name = names::wire_topic(topics.name(id)?);
        let topic = TopicPartitions::default().with_topic_id(id.raw()).with_topic_name(name);
        Some(topic.with_partitions(partitions))
    });
    Assignment::default().with_topic_partitions(assigned.collect())
}

//! ShareGroupDescribe: a share group's epoch and members, with their assignments (KIP-932).

use loggos_protocol::kafka::messages::share_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use loggos_protocol::kafka::messages::{self, ShareGroupDescribeRequest, ShareGroupDescribeResponse};

use crate::api::group::description::{self, GroupDescribeEntry, describe_all};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::{RequestContext, names, operations};
use crate::group::machine::GroupStateMachine;
use crate::group::share_membership::ASSIGNOR;
use crate::group::share_membership::state::{ShareGroupState, ShareMember};
use crate::metadata::ClusterView;

pub(crate) fn guard(
    request: &mut ShareGroupDescribeRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<ShareGroupDescribeResponse> {
    description::guard(&mut request.group_ids, check, |response| &mut response.groups)
}

impl GroupDescribeEntry for DescribedGroup {
    const KIND: &str = "share";

    fn id_and_operations(&mut self) -> (&mut messages::GroupId, &mut i32) {
        (&mut self.group_id, &mut self.authorized_operations)
    }

    fn topics(&self) -> impl Iterator<Item = &messages::TopicName> {
        self.members.iter().flat_map(|one| &one.assignment.topic_partitions).map(|topic| &topic.topic_name)
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let authorized = operations::if_requested(request.include_authorized_operations, operations::GROUP);
    let blank = DescribedGroup::default().with_authorized_operations(authorized);
    let groups = describe_all(context, request.group_ids, &blank, |machine| match machine {
        GroupStateMachine::Share(state) => Some(describe(blank.clone(), &state, &context.metadata.view())),
        _ => None,
    });
    ShareGroupDescribeResponse::default().with_groups(groups.await)
}

fn describe(group: DescribedGroup, state: &ShareGroupState, view: &ClusterView) -> DescribedGroup {
    group
        .with_group_state(names::text(state.phase()))
        .with_group_epoch(state.epoch)
        .with_assignment_epoch(state.epoch)
        .with_assignor_name(names::text(ASSIGNOR))
        .with_members(state.members.values().map(|member| describe_member(member, view)).collect())
}

fn describe_member(member: &ShareMember, view: &ClusterView) -> Member {
    let assigned = names::by_topic(&member.assigned).into_iter().filter_map(|(id, partitions)| {
        let name = names::wire_topic(view.names.get(&id)?);
        let topic = TopicPartitions::default().with_topic_id(id.raw()).with_topic_name(name);
        Some(topic.with_partitions(partitions))
    });
    let profile = &member.profile;
    Member::default()
        .with_member_id(names::text(member.id.as_str()))
        .with_rack_id(names::optional(profile.rack.clone()))
        .with_member_epoch(member.epoch)
        .with_client_id(names::text(&profile.info.client_id))
        .with_client_host(names::text(&profile.info.client_host))
        .with_subscribed_topic_names(profile.names.iter().map(names::wire_topic).collect())
        .with_assignment(Assignment::default().with_topic_partitions(assigned.collect()))
}

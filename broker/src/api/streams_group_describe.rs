//! StreamsGroupDescribe: a streams group's topology and members, with their current and target tasks.

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::streams_group::DescribedGroup;
use loggos_protocol::kafka::messages::{self, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};

use super::guard::{Check, Denial, TOPIC_DENIED, Verdict, restrict, take_denied};
use super::{RequestContext, names, operations};
use crate::group::machine::Machine;
use crate::group::ownership::listing::GroupSnapshot;

pub(super) fn guard(
    request: &mut StreamsGroupDescribeRequest,
    check: &mut Check<'_>,
) -> Verdict<StreamsGroupDescribeResponse> {
    let denied = take_denied(&mut request.group_ids, |group| {
        Some(failed(group, check.deny(Describe, Resource::group(group))?))
    });
    Verdict::amend(move |response: &mut StreamsGroupDescribeResponse, access| {
        for group in &mut response.groups {
            restrict(&mut group.authorized_operations, access, Resource::group(&group.group_id));
            if topics(group).any(|topic| !access.allows(Describe, Resource::topic(topic))) {
                let message = Some(names::text("The group uses a topic that the client may not describe."));
                *group = failed(&group.group_id, Denial { code: TOPIC_DENIED, message });
            }
        }
        response.groups.extend(denied);
    })
}

fn topics(group: &DescribedGroup) -> impl Iterator<Item = &messages::TopicName> {
    group.topology.iter().flat_map(|topology| topology.subtopologies.iter().flatten()).flat_map(|one| {
        let internal = one.repartition_source_topics.iter().chain(&one.state_changelog_topics);
        one.source_topics.iter().chain(&one.repartition_sink_topics).chain(internal.map(|topic| &topic.name))
    })
}

fn failed(id: &messages::GroupId, Denial { code, message }: Denial) -> DescribedGroup {
    DescribedGroup::default().with_group_id(id.clone()).with_error_code(code).with_error_message(message)
}

pub(super) async fn handle(
    context: &RequestContext,
    request: StreamsGroupDescribeRequest,
) -> StreamsGroupDescribeResponse {
    let authorized = operations::if_requested(request.include_authorized_operations, operations::GROUP);
    let mut groups = Vec::with_capacity(request.group_ids.len());
    for id in request.group_ids {
        let group = match context.groups.describe(&GroupId::new(id.as_str())).await {
            _ if id.is_empty() => {
                DescribedGroup::default().with_error_code(ErrorCode::INVALID_GROUP_ID.raw())
            }
            Ok(GroupSnapshot { machine: Machine::Streams(state), .. }) => {
                state.describe().with_authorized_operations(authorized)
            }
            Ok(found) => {
                let why = if found.exists { "is not a streams group" } else { "not found" };
                DescribedGroup::default()
                    .with_error_code(ErrorCode::GROUP_ID_NOT_FOUND.raw())
                    .with_error_message(Some(format!("Group {} {why}.", id.0).into()))
            }
            Err(code) => DescribedGroup::default().with_error_code(code.raw()),
        };
        groups.push(group.with_group_id(id));
    }
    StreamsGroupDescribeResponse::default().with_groups(groups)
}

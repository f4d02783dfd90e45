//! StreamsGroupDescribe: a streams group's topology and members, with their current and target tasks.

use loggos_protocol::kafka::messages::streams_group_describe_response::DescribedGroup;
use loggos_protocol::kafka::messages::{self, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};

use super::description::{self, GroupDescribeEntry, describe_all};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::{RequestContext, operations};
use crate::group::machine::GroupStateMachine;

pub(crate) fn guard(
    request: &mut StreamsGroupDescribeRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<StreamsGroupDescribeResponse> {
    description::guard(&mut request.group_ids, check, |response| &mut response.groups)
}

impl GroupDescribeEntry for DescribedGroup {
    const KIND: &str = "streams";
    const VERB: &str = "uses";

    fn id_and_operations(&mut self) -> (&mut messages::GroupId, &mut i32) {
        (&mut self.group_id, &mut self.authorized_operations)
    }

    fn topics(&self) -> impl Iterator<Item = &messages::TopicName> {
        self.topology.iter().flat_map(|topology| topology.subtopologies.iter().flatten()).flat_map(|one| {
            let internal = one.repartition_source_topics.iter().chain(&one.state_changelog_topics);
            one.source_topics
                .iter()
                .chain(&one.repartition_sink_topics)
                .chain(internal.map(|topic| &topic.name))
        })
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: StreamsGroupDescribeRequest,
) -> StreamsGroupDescribeResponse {
    let authorized = operations::if_requested(request.include_authorized_operations, operations::GROUP);
    let blank = DescribedGroup::default();
    let groups = describe_all(context, request.group_ids, &blank, |machine| match machine {
        GroupStateMachine::Streams(state) => Some(state.describe().with_authorized_operations(authorized)),
        _ => None,
    });
    StreamsGroupDescribeResponse::default().with_groups(groups.await)
}

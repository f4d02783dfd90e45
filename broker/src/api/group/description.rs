//! The code that ConsumerGroupDescribe, ShareGroupDescribe and StreamsGroupDescribe share.

use std::collections::BTreeSet;

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{GroupId, TopicName};

use crate::api::BrokerContext;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, restrict, take_denied};
use crate::api::results::WithError;
use crate::group::machine::GroupStateMachine;

/// A group's entry in the response to ConsumerGroupDescribe, ShareGroupDescribe or StreamsGroupDescribe.
pub(crate) trait GroupDescribeEntry: WithError + Clone + Send + Sync + 'static {
    /// `KIND` is the group type as error messages name it, such as "consumer". `VERB` completes the error
    /// message "The group ... a topic that the client may not describe."
    const KIND: &str;
    const VERB: &str = "reads";

    fn id_and_operations(&mut self) -> (&mut GroupId, &mut i32);

    /// The topic names that the description reveals.
    fn topics(&self) -> impl Iterator<Item = &TopicName>;

    fn named(mut self, id: GroupId) -> Self {
        *self.id_and_operations().0 = id;
        self
    }
}

/// Authorizes a describe request. A client sees a group only if it may also describe all of the group's
/// topics.
pub(crate) fn guard<R: 'static, G: GroupDescribeEntry>(
    ids: &mut Vec<GroupId>,
    check: &mut RequestAuthorizer<'_>,
    groups: fn(&mut R) -> &mut Vec<G>,
) -> AuthorizationResult<R> {
    let denied =
        take_denied(ids, |id| Some(G::failed(check.deny(Describe, Resource::group(id))?).named(id.clone())));
    AuthorizationResult::amend(move |response: &mut R, access| {
        for group in groups(response) {
            let is_visible = group.topics().all(|topic| access.allows(Describe, Resource::topic(topic)));
            let (id, operations) = group.id_and_operations();
            restrict(operations, access, Resource::group(id));
            if !is_visible {
                let message = format!("The group {} a topic that the client may not describe.", G::VERB);
                *group = G::failed((ErrorCode::TOPIC_AUTHORIZATION_FAILED, message)).named(id.clone());
            }
        }
        groups(response).extend(denied);
    })
}

/// Describes each group in `ids`. `describe` returns `None` for a group of another type. The entry for a
/// failed group is a copy of `blank` with the error.
pub(crate) async fn describe_all<G: GroupDescribeEntry>(
    context: &BrokerContext,
    ids: Vec<GroupId>,
    blank: &G,
    describe: impl Fn(GroupStateMachine) -> Option<G>,
) -> Vec<G> {
    let mut groups = Vec::with_capacity(ids.len());
    let mut seen = BTreeSet::new();
    for id in ids {
        // Describe a repeated group id only once, so that a small request can't cause a huge response.
        if !seen.insert(id.clone()) {
            continue;
        }

        let group = match context.groups.describe(&id.as_str().into()).await {
            _ if id.is_empty() => blank.clone().with_error(ErrorCode::INVALID_GROUP_ID),
            Ok(found) => describe(found.machine).unwrap_or_else(|| {
                let why = if found.exists { &format!("is not a {} group", G::KIND) } else { "not found" };
                blank.clone().with_error((ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {} {why}.", id.0)))
            }),
            Err(code) => blank.clone().with_error(code),
        };
        groups.push(group.named(id));
    }
    groups
}

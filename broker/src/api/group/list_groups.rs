//! ListGroups: the groups that this broker coordinates.

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::messages::list_groups_response::ListedGroup;
use loggos_protocol::kafka::messages::{self, ListGroupsRequest, ListGroupsResponse};

use loggos_protocol::kafka::StrBytes;

use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::{RequestContext, names};
use crate::group::record::Kind;

/// The first versions with group states and with group types.
const STATES: i16 = 4;
const TYPES: i16 = 5;

pub(crate) fn guard(
    _: &ListGroupsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<ListGroupsResponse> {
    if check.access.allows(Describe, Resource::CLUSTER) {
        return AuthorizationResult::Pass;
    }
    AuthorizationResult::amend(|response: &mut ListGroupsResponse, access| {
        response.groups.retain(|group| access.allows(Describe, Resource::group(&group.group_id)));
    })
}

pub(crate) async fn handle(context: &RequestContext, request: ListGroupsRequest) -> ListGroupsResponse {
    let version = context.version();
    // Other brokers regularly ask for the share groups only. Answer that from the list of share groups,
    // without loading every consumer group.
    let is_for_share_groups =
        request.types_filter.len() == 1 && matches(&request.types_filter, Kind::Share.name());
    let ids =
        if is_for_share_groups { context.groups.share_group_ids().await } else { context.groups.ids().await };
    let ids = match ids {
        Ok(ids) => ids,
        Err(code) => return ListGroupsResponse::default().with_error_code(code.raw()),
    };

    let mut groups = Vec::new();
    for id in ids {
        // Skip a group that has meanwhile moved to another broker. Its new coordinator lists it.
        let Some(found) = context.groups.listing(&id).await else { continue };
        let state = found.state;
        let kind = found.kind.name();
        if !matches(&request.states_filter, state) || !matches(&request.types_filter, kind) {
            continue;
        }

        let mut group = ListedGroup::default()
            .with_group_id(messages::GroupId(names::text(id.as_str())))
            .with_protocol_type(names::text(&found.protocol_type));
        if version >= STATES {
            group.group_state = names::text(state);
        }
        if version >= TYPES {
            group.group_type = names::text(kind);
        }
        groups.push(group);
    }
    ListGroupsResponse::default().with_groups(groups)
}

/// An empty filter matches every name.
fn matches(filter: &[StrBytes], name: &str) -> bool {
    filter.is_empty() || filter.iter().any(|entry| entry.as_str().eq_ignore_ascii_case(name))
}

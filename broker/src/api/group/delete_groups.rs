//! DeleteGroups: deletes empty groups and their offsets.

use loggos_protocol::acl::Operation::Delete;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::messages::delete_groups_response::DeletableGroupResult;
use loggos_protocol::kafka::messages::{DeleteGroupsRequest, DeleteGroupsResponse};

use crate::api::RequestContext;
use crate::api::admin::audit::{AuditedRequest, failure};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};

pub(crate) fn guard(
    request: &mut DeleteGroupsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DeleteGroupsResponse> {
    let denied = take_denied(&mut request.groups_names, |group| {
        let code = check.deny(Delete, Resource::group(group))?.code;
        Some(DeletableGroupResult::default().with_group_id(group.clone()).with_error_code(code))
    });
    AuthorizationResult::append(denied, |response| &mut response.results)
}

impl AuditedRequest for DeleteGroupsRequest {
    fn actions(&self) -> Vec<String> {
        self.groups_names.iter().map(|group| format!("delete group {}", group.0)).collect()
    }

    fn errors(response: &DeleteGroupsResponse) -> Vec<String> {
        response.results.iter().filter_map(|result| failure(&result.group_id, result.error_code)).collect()
    }
}

pub(crate) async fn handle(context: &RequestContext, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut results = Vec::with_capacity(request.groups_names.len());
    for name in request.groups_names {
        let deleted = context.groups.delete(&GroupId::new(name.0.as_str())).await;
        let code = deleted.err().map_or(0, |code| code.raw());
        results.push(DeletableGroupResult::default().with_group_id(name).with_error_code(code));
    }
    DeleteGroupsResponse::default().with_results(results)
}

//! AlterConfigs: replaces all configs of a resource. Superseded by IncrementalAlterConfigs.

use loggos_protocol::kafka::messages::alter_configs_request::AlterConfigsResource;
use loggos_protocol::kafka::messages::alter_configs_response::AlterConfigsResourceResponse;
use loggos_protocol::kafka::messages::incremental_alter_configs_request as incremental;
use loggos_protocol::kafka::messages::{AlterConfigsRequest, AlterConfigsResponse};

use super::audit::{AuditedRequest, failure};
use super::incremental_alter_configs::{actions, changes, deny, entity};
use crate::api::RequestContext;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::results::{ApiError, WithError};
use crate::config::Configs;
use crate::config::keys::topic::loggos_protected;
use crate::tier_tasks::SharedPreDeletionSnapshot;

pub(crate) fn guard(
    request: &mut AlterConfigsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<AlterConfigsResponse> {
    let denied =
        take_denied(&mut request.resources, |one| Some(result_for(one, Err(deny(check, &as_sets(one))?))));
    AuthorizationResult::append(denied, |response| &mut response.responses)
}

impl AuditedRequest for AlterConfigsRequest {
    fn actions(&self) -> Vec<String> {
        if self.validate_only {
            return Vec::new();
        }
        self.resources.iter().flat_map(|resource| actions("replace", &as_sets(resource))).collect()
    }

    fn errors(response: &AlterConfigsResponse) -> Vec<String> {
        let results = response.responses.iter();
        results.filter_map(|result| failure(&result.resource_name, result.error_code)).collect()
    }
}

pub(crate) async fn handle(context: &RequestContext, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let all = Vec::from_iter(request.resources.iter().map(as_sets));
    let snapshot = SharedPreDeletionSnapshot::new();
    let mut responses = Vec::new();
    for (resource, sets) in request.resources.iter().zip(&all) {
        let replaced = async {
            let sets = changes(&all, sets)?;
            let entity = entity(context, resource.resource_type, &resource.resource_name).await?;
            let configs = entity.of().change(Configs::new(), sets.iter().copied())?;
            let replace = |before: Configs| Ok(keeping_protection(&before, configs.clone()));
            context.change_configs(&entity, replace, &[], request.validate_only, &snapshot).await.map(drop)
        };
        responses.push(result_for(resource, replaced.await));
    }
    AlterConfigsResponse::default().with_responses(responses)
}

/// Carries `loggos.protected` over to the new configs unless the request names it. Clients use AlterConfigs
/// to change one config and so drop all others by accident, which must not end a topic's protection.
fn keeping_protection(before: &Configs, mut after: Configs) -> Configs {
    if loggos_protected.is_enabled(before) {
        after.entry(loggos_protected.name.to_owned()).or_insert_with(|| true.to_string());
    }
    after
}

fn result_for(
    resource: &AlterConfigsResource,
    result: Result<(), impl Into<ApiError>>,
) -> AlterConfigsResourceResponse {
    AlterConfigsResourceResponse::from_result(result)
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name.clone())
}

/// Converts a resource to the IncrementalAlterConfigs form that sets the same configs, so that both APIs
/// share their authorization and validation.
fn as_sets(resource: &AlterConfigsResource) -> incremental::AlterConfigsResource {
    // The default operation, 0, is SET.
    let sets = resource.configs.iter().map(|config| {
        incremental::AlterableConfig::default()
            .with_name(config.name.clone())
            .with_value(config.value.clone())
    });
    incremental::AlterConfigsResource::default()
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name.clone())
        .with_configs(sets.collect())
}

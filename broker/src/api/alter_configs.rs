//! AlterConfigs: replaces all configs of a resource. Superseded by IncrementalAlterConfigs.

use loggos_protocol::acl::Operation::AlterConfigs;
use loggos_protocol::kafka::messages::alter_configs_request::AlterConfigsResource;
use loggos_protocol::kafka::messages::alter_configs_response::AlterConfigsResourceResponse;
use loggos_protocol::kafka::messages::{AlterConfigsRequest, AlterConfigsResponse};

use super::audit::{Audited, failure};
use super::describe_configs::{config_owner, protected_by};
use super::guard::{Check, Denial, Verdict, take_denied};
use super::incremental_alter_configs::{check_names, check_once, entity};
use super::{Context, RequestContext, code_and_message, group_configs};
use crate::config::Configs;
use crate::config::change::Change;
use crate::controller::AdminError;

pub(super) fn guard(
    request: &mut AlterConfigsRequest,
    check: &mut Check<'_>,
) -> Verdict<AlterConfigsResponse> {
    let denied = take_denied(&mut request.resources, |resource| {
        let (kind, name) = (resource.resource_type, &resource.resource_name);
        let set = resource.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
        let Denial { code, message } = check
            .deny(AlterConfigs, protected_by(kind, name))
            .or_else(|| group_configs::deny_topics(check, (kind, name.as_str()), set))?;
        Some(result_for(resource).with_error_code(code).with_error_message(message))
    });
    Verdict::append(denied, |response| &mut response.responses)
}

impl Audited for AlterConfigsRequest {
    fn actions(&self) -> Vec<String> {
        let actions = self.resources.iter().filter(|_| !self.validate_only).map(|resource| {
            let names: Vec<&str> = resource.configs.iter().map(|config| config.name.as_str()).collect();
            let owner = config_owner(resource.resource_type, &resource.resource_name);
            format!("replace configs of {owner}: {}", names.join(", "))
        });
        actions.collect()
    }

    fn errors(response: &AlterConfigsResponse) -> Vec<String> {
        let results = response.responses.iter();
        results.filter_map(|result| failure(&result.resource_name, result.error_code)).collect()
    }
}

pub(super) async fn handle(context: &RequestContext, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    let all: Vec<_> = request.resources.iter().map(|one| (one.resource_type, &one.resource_name)).collect();
    for resource in &request.resources {
        let done = match check_once(&all, &(resource.resource_type, &resource.resource_name)) {
            Ok(()) => alter(context, resource, request.validate_only).await,
            error => error,
        };
        let (code, message) = code_and_message(done);
        responses.push(result_for(resource).with_error_code(code).with_error_message(message));
    }
    AlterConfigsResponse::default().with_responses(responses)
}

fn result_for(resource: &AlterConfigsResource) -> AlterConfigsResourceResponse {
    AlterConfigsResourceResponse::default()
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name.clone())
}

async fn alter(
    context: &Context,
    resource: &AlterConfigsResource,
    validate_only: bool,
) -> Result<(), AdminError> {
    let given = || resource.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
    check_names(given().map(|(name, value)| (name, value.is_none())))?;
    let entity = entity(context, resource.resource_type, resource.resource_name.as_str()).await?;
    let sets = given().map(|(name, value)| (name, Change::Set(value.unwrap_or_default())));
    let all = entity.of().change(Configs::new(), sets)?;
    context.change_configs(&entity, |_| Ok(all.clone()), validate_only).await
}

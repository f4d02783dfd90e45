//! IncrementalAlterConfigs: sets, deletes, appends to and subtracts from single configs (KIP-339).

use std::collections::BTreeSet;

use loggos_protocol::acl::Operation::AlterConfigs;
use loggos_protocol::ids::{BrokerId, GroupId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use loggos_protocol::kafka::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use loggos_protocol::kafka::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use loggos_protocol::tiering::{self, Tagged, Undo};

use super::audit::{AuditedRequest, config_change, failure};
use super::describe_configs::{
    BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC, config_owner, protected_by, without_configs,
};
use super::group_configs;
use crate::api::guard::{AuthorizationResult, Denial, RequestAuthorizer, take_denied};
use crate::api::results::{ApiError, WithError};
use crate::api::{BrokerContext, RequestContext, invalid_request};
use crate::config::change::Change;
use crate::controller::{AdminError, ConfigEntity};
use crate::group::ownership::group_coordinator::GROUP_ID_MAX;
use crate::tier_tasks::SharedPreDeletionSnapshot;

/// The `config_operation` code of DELETE, the only operation that needs no value.
const DELETE: i8 = 1;

pub(crate) fn guard(
    request: &mut IncrementalAlterConfigsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<IncrementalAlterConfigsResponse> {
    let denied = take_denied(&mut request.resources, |resource| {
        Some(result_for(resource, Err(deny(check, resource)?)))
    });
    AuthorizationResult::append(denied, |response| &mut response.responses)
}

pub(super) fn deny(check: &mut RequestAuthorizer<'_>, resource: &AlterConfigsResource) -> Option<Denial> {
    let kind = resource.resource_type;
    let name = &resource.resource_name;
    if let Some(denial) = check.deny(AlterConfigs, protected_by(kind, name)) {
        return Some(denial);
    }
    if kind != GROUP {
        return None;
    }

    let changes = resource.configs.iter().map(|config| {
        let value = if config.config_operation == DELETE { None } else { config.value.as_deref() };
        (config.name.as_str(), value)
    });
    group_configs::deny_topics(check, name, changes)
}

/// The audit log's lines for a resource's changes. Each config gets its own line, because lines are
/// truncated, and a long value must not hide another config.
pub(super) fn actions(verb: &str, resource: &AlterConfigsResource) -> Vec<String> {
    let owner = config_owner(resource.resource_type, &resource.resource_name);
    if resource.configs.is_empty() {
        return vec![format!("{verb} configs of {owner}: none")];
    }

    let action = |config: &AlterableConfig| {
        let shown = |operator: &str, value: &str| {
            config_change(resource.resource_type, &config.name, operator, Some(value))
        };
        let change = match change(config) {
            Ok((_, Change::Set(value))) => shown("=", value),
            Ok((_, Change::Append(value))) => shown("+=", value),
            Ok((_, Change::Subtract(value))) => shown("-=", value),
            Ok((name, Change::Delete)) => format!("{name} (deleted)"),
            Err(_) => config.name.to_string(),
        };
        format!("{verb} configs of {owner}: {change}")
    };
    resource.configs.iter().map(action).collect()
}

impl AuditedRequest for IncrementalAlterConfigsRequest {
    fn actions(&self) -> Vec<String> {
        if self.validate_only {
            return Vec::new();
        }
        self.resources.iter().flat_map(|one| actions("alter", one)).collect()
    }

    fn errors(response: &IncrementalAlterConfigsResponse) -> Vec<String> {
        let results = response.responses.iter();
        results.filter_map(|result| failure(&result.resource_name, result.error_code)).collect()
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let snapshot = SharedPreDeletionSnapshot::new();
    let mut responses = Vec::with_capacity(request.resources.len());
    for resource in &request.resources {
        let altered = alter(context, &request, resource, &snapshot).await;
        let undo = altered.as_ref().ok().copied().flatten();

        let mut result = result_for(resource, altered.map(drop));
        result.unknown_tagged_fields.extend(undo.map(|undo| (tiering::TAG, undo.to_bytes())));
        responses.push(result);
    }
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

fn result_for(
    resource: &AlterConfigsResource,
    result: Result<(), impl Into<ApiError>>,
) -> AlterConfigsResourceResponse {
    AlterConfigsResourceResponse::from_result(result)
        .with_resource_type(resource.resource_type)
        .with_resource_name(resource.resource_name.clone())
}

async fn alter(
    context: &BrokerContext,
    request: &IncrementalAlterConfigsRequest,
    resource: &AlterConfigsResource,
    snapshot: &SharedPreDeletionSnapshot,
) -> Result<Option<Undo>, AdminError> {
    let changes = changes(&request.resources, resource)?;
    let validate_only = request.validate_only;
    if resource.resource_type == CLIENT_METRICS {
        super::telemetry::alter(context, &resource.resource_name, &changes, validate_only).await?;
        return Ok(None);
    }
    if resource.resource_type == BROKER_LOGGER {
        super::broker_loggers::alter(context, &resource.resource_name, &changes, validate_only)?;
        return Ok(None);
    }

    let entity = entity(context, resource.resource_type, resource.resource_name.as_str()).await?;
    let of = entity.of();
    let change = |configs| Ok(of.change(configs, changes.iter().copied())?);
    let deletions = changes.iter().filter(|(_, change)| matches!(change, Change::Delete));
    let deleted: Vec<&str> = deletions.map(|(name, _)| *name).collect();
    context.change_configs(&entity, change, &deleted, validate_only, snapshot).await
}

fn change(config: &AlterableConfig) -> Result<(&str, Change<'_>), AdminError> {
    let name = config.name.as_str();
    let value = config.value.as_deref().unwrap_or_default();
    let change = match config.config_operation {
        0 => Change::Set(value),
        DELETE => Change::Delete,
        2 => Change::Append(value),
        3 => Change::Subtract(value),
        other => return Err(invalid_request(format!("Unknown operation {other} on {name}"))),
    };
    Ok((name, change))
}

/// Parses the changes to `resource`. Fails if the resource is repeated in `all`, a config is repeated, or a
/// required value is missing.
pub(super) fn changes<'a>(
    all: &[AlterConfigsResource],
    resource: &'a AlterConfigsResource,
) -> Result<Vec<(&'a str, Change<'a>)>, AdminError> {
    let of_its_type = all.iter().filter(|other| other.resource_type == resource.resource_type);
    if of_its_type.filter(|other| other.resource_name == resource.resource_name).count() > 1 {
        return Err(invalid_request("Each resource must appear at most once."));
    }

    let mut known = BTreeSet::new();
    if !resource.configs.iter().all(|config| known.insert(config.name.as_str())) {
        return Err(invalid_request("Error due to duplicate config keys"));
    }

    let missing = resource.configs.iter().filter(|one| one.value.is_none() && one.config_operation != DELETE);
    let missing: Vec<&str> = missing.map(|config| config.name.as_str()).collect();
    if !missing.is_empty() {
        return Err(invalid_request(format!("Null value not supported for : {}", missing.join(", "))));
    }
    resource.configs.iter().map(change).collect()
}

/// The topic, group or broker that a request names.
pub(super) async fn entity(
    context: &BrokerContext,
    resource_type: i8,
    name: &str,
) -> Result<ConfigEntity, AdminError> {
    if resource_type == TOPIC {
        context.offsets_topic.create_if_named(name).await;
    }

    let view = context.metadata.view();
    match resource_type {
        TOPIC if name.is_empty() => Err(invalid_request("Default topic resources are not allowed.")),
        TOPIC => {
            let topic = TopicName::new(name);
            if view.topics.contains_key(&topic) {
                return Ok(ConfigEntity::Topic(topic));
            }
            let message = format!("The topic '{name}' does not exist.");
            Err(AdminError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message))
        }
        GROUP if name.is_empty() => Err(invalid_request("Default group resources are not allowed.")),
        GROUP if name.len() > GROUP_ID_MAX => Err(invalid_request("The group id is too long.")),
        GROUP => Ok(ConfigEntity::Group(GroupId::new(name))),
        BROKER if name.is_empty() => Ok(ConfigEntity::Broker(None)),
        BROKER => {
            let integer = || invalid_request(format!("Node id must be an integer, but it is: {name}"));
            let id = BrokerId::new(name.parse().map_err(|_| integer())?);
            // Any broker can change the configs of any live broker.
            if !view.brokers.contains_key(&id) {
                return Err(invalid_request(format!("There is no broker {name}.")));
            }
            Ok(ConfigEntity::Broker(Some(id)))
        }
        other => Err(invalid_request(without_configs(other))),
    }
}

//! DescribeClientQuotas and AlterClientQuotas (KIP-546).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use loggos_protocol::acl::Operation::AlterConfigs;
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_client_quotas_request::{EntryData, OpData};
use loggos_protocol::kafka::messages::describe_client_quotas_request::ComponentData;
use loggos_protocol::kafka::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_response as altered,
    describe_client_quotas_response as described,
};
use loggos_protocol::quota::{
    CLIENT_ID, ClientEntity, EntityName, IP, InvalidEntity, QuotaType, Throttled, USER,
};

use crate::api::admin::audit::{AuditedRequest, numbered_failures};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::results::{ApiError, WithError};
use crate::api::{RequestContext, invalid_request, names};
use crate::config::Configs;
use crate::controller::AdminError;

/// Kafka's `match_type` codes in a DescribeClientQuotas filter: the entity with an exact name, the default
/// entity, or any entity of the type.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;
/// Quota values are floats on the wire. A value that must be a whole number may differ from one by this much.
const EPSILON: f64 = 1e-6;

#[derive(Debug, thiserror::Error)]
enum InvalidQuota {
    #[error("Invalid quota entity combination: {0}")]
    Entity(#[from] InvalidEntity),
    #[error("{0:.100} is not an IP address")]
    Ip(String),
    #[error("{key:.100} is not a quota of {entity:.500}")]
    Key { key: String, entity: String },
    #[error("{} must be greater than 0", .0.key())]
    NotPositive(QuotaType),
    #[error("{} must be a whole number up to {max}", quota.key())]
    NotWhole { quota: QuotaType, max: i64 },
}

pub(crate) async fn describe(
    context: &RequestContext,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let mut response = DescribeClientQuotasResponse::from_result(validate_filter(&request.components));
    if response.error_code != 0 {
        return response.with_entries(None);
    }

    if request.unknown_tagged_fields.contains_key(&Throttled::TAG) {
        let list = Throttled::encode(&context.security.quotas.throttled());
        response.unknown_tagged_fields.insert(Throttled::TAG, list.into());
    }

    context.security.store.catch_up().await;
    let state = context.security.store.state();
    let entries =
        state.quotas.iter().filter(|(entity, _)| selects(&request, entity)).map(|(entity, quotas)| {
            let components = entity.components().into_iter().map(|(entity_type, name)| {
                described::EntityData::default()
                    .with_entity_type(names::text(entity_type))
                    .with_entity_name(name.map(names::text))
            });
            let values = quotas.iter().map(|(quota, value)| {
                described::ValueData::default().with_key(names::text(quota.key())).with_value(*value)
            });
            described::EntryData::default().with_entity(components.collect()).with_values(values.collect())
        });
    response.with_entries(Some(entries.collect()))
}

fn validate_filter(components: &[ComponentData]) -> Result<(), AdminError> {
    let mut types = BTreeSet::new();
    for component in components {
        let entity_type = component.entity_type.as_str();
        if ![USER, CLIENT_ID, IP].contains(&entity_type) {
            return Err(AdminError::new(
                ErrorCode::UNSUPPORTED_VERSION,
                format!("unsupported entity type {entity_type:.100}"),
            ));
        }
        if !matches!((component.match_type, &component._match), (EXACT, Some(_)) | (DEFAULT | ANY, _)) {
            return Err(invalid_request(format!("invalid match for {entity_type}")));
        }
        if !types.insert(entity_type) || types.contains(IP) && types.len() > 1 {
            let message = "Invalid entity filter component combination: each type once, and ip only alone";
            return Err(invalid_request(message));
        }
    }
    Ok(())
}

fn selects(request: &DescribeClientQuotasRequest, entity: &ClientEntity) -> bool {
    let parts = entity.components();
    let matches = |component: &ComponentData| {
        let part = parts.iter().find(|(entity_type, _)| *entity_type == component.entity_type.as_str());
        part.is_some_and(|(_, name)| match component.match_type {
            EXACT => *name == component._match.as_deref(),
            DEFAULT => name.is_none(),
            _ => true,
        })
    };
    request.components.iter().all(matches) && (!request.strict || parts.len() == request.components.len())
}

pub(crate) fn guard_alter(
    request: &AlterClientQuotasRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<AlterClientQuotasResponse> {
    check.whole(AlterConfigs, Resource::CLUSTER, |denial| {
        let entries = request.entries.iter().map(|entry| result_for(entry, Err(denial.clone())));
        AlterClientQuotasResponse::default().with_entries(entries.collect())
    })
}

impl AuditedRequest for AlterClientQuotasRequest {
    fn actions(&self) -> Vec<String> {
        if self.validate_only {
            return Vec::new();
        }
        self.entries
            .iter()
            .map(|entry| {
                let keys: Vec<&str> = entry.ops.iter().map(|op| op.key.as_str()).collect();
                entity_of(entry).map_or_else(
                    |error| error.to_string(),
                    |entity| format!("alter quotas of {entity}: {}", keys.join(", ")),
                )
            })
            .collect()
    }

    fn errors(response: &AlterClientQuotasResponse) -> Vec<String> {
        numbered_failures(response.entries.iter().map(|result| result.error_code))
    }
}

pub(crate) async fn alter(
    context: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let mut results = Vec::new();
    for entry in &request.entries {
        results.push(result_for(entry, alter_entity(context, entry, request.validate_only).await));
    }
    AlterClientQuotasResponse::default().with_entries(results)
}

async fn alter_entity(
    context: &RequestContext,
    entry: &EntryData,
    validate_only: bool,
) -> Result<(), AdminError> {
    let entity = entity_of(entry).map_err(invalid_request)?;
    let mut values = BTreeMap::new();
    for op in &entry.ops {
        if values.insert(op.key.to_string(), stored_value(&entity, op).map_err(invalid_request)?).is_some() {
            return Err(invalid_request(format!("{} is given twice", op.key)));
        }
    }
    if validate_only {
        return Ok(());
    }

    // Change only the keys in `values`, which are all quota keys. The entity's stored configs also hold a
    // user's SCRAM credentials, which must be kept.
    let change = |configs: &mut Configs| {
        configs.retain(|key, _| !values.contains_key(key));
        configs.extend(values.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))));
        Ok(())
    };
    context.security.store.alter_entity(&entity, &change, &context.transitions()).await
}

/// The value as Kafka stores it, or `None` for a removal.
fn stored_value(entity: &ClientEntity, op: &OpData) -> Result<Option<String>, InvalidQuota> {
    let key = op.key.as_str();
    let value = op.value;
    let fits = |quota: &QuotaType| (*quota == QuotaType::Connection) == matches!(entity, ClientEntity::Ip(_));
    let quota = QuotaType::from_key(key)
        .filter(fits)
        .ok_or_else(|| InvalidQuota::Key { key: key.to_owned(), entity: entity.to_string() })?;
    if op.remove {
        return Ok(None);
    }

    if !(value.is_finite() && value > EPSILON) {
        return Err(InvalidQuota::NotPositive(quota));
    }
    let max = match quota {
        QuotaType::Request | QuotaType::Mutation => return Ok(Some(format!("{value:?}"))),
        QuotaType::Connection => i32::MAX.into(),
        _ => i64::MAX,
    };
    if value > max as f64 || (value - value.round()).abs() > EPSILON {
        return Err(InvalidQuota::NotWhole { quota, max });
    }
    Ok(Some((value.round() as i64).to_string()))
}

fn entity_of(entry: &EntryData) -> Result<ClientEntity, InvalidQuota> {
    let components: Vec<_> =
        entry.entity.iter().map(|part| (part.entity_type.as_str(), part.entity_name.as_deref())).collect();
    let is_removal = entry.ops.iter().all(|op| op.remove);
    match ClientEntity::decode(&components)? {
        ClientEntity::Ip(EntityName::Named(ip)) if !is_removal && ip.parse::<IpAddr>().is_err() => {
            Err(InvalidQuota::Ip(ip))
        }
        entity => Ok(entity),
    }
}

fn result_for(entry: &EntryData, result: Result<(), impl Into<ApiError>>) -> altered::EntryData {
    let components = entry.entity.iter().map(|part| {
        altered::EntityData::default()
            .with_entity_type(part.entity_type.clone())
            .with_entity_name(part.entity_name.clone())
    });
    altered::EntryData::from_result(result).with_entity(components.collect())
}

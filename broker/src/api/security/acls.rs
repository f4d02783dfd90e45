//! DescribeAcls, CreateAcls and DeleteAcls.

use std::collections::BTreeSet;

use loggos_protocol::acl::Operation::Alter;
use loggos_protocol::acl::{
    ANY_CODE, Acl, AclEntry, AclFilter, CLUSTER_NAME, HostPattern, InvalidValue, Operation, PatternFilter,
    PatternType, Permission, Resource, ResourcePattern, ResourceType,
};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::create_acls_request::AclCreation;
use loggos_protocol::kafka::messages::create_acls_response::AclCreationResult;
use loggos_protocol::kafka::messages::delete_acls_request::DeleteAclsFilter;
use loggos_protocol::kafka::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use loggos_protocol::kafka::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use loggos_protocol::kafka::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
    DescribeAclsResponse,
};

use crate::api::admin::audit::{AuditedRequest, numbered_failures};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::results::WithError;
use crate::api::{BrokerContext, RequestContext, invalid_request, names};
use crate::controller::AdminError;
use crate::security::AclChange;
use crate::security::authorizer::why_ineffective;

/// The longest resource name, principal or host in an ACL.
const TEXT_BYTES_MAX: usize = 4096;

#[derive(Debug, thiserror::Error)]
enum InvalidAcl {
    #[error("resource name, principal and host must each have 1 to {TEXT_BYTES_MAX} bytes")]
    TextLength,
    #[error("the only valid name for the cluster resource is {CLUSTER_NAME}")]
    ClusterName,
    #[error("the principal {0} has no type: write User:{0}")]
    PrincipalType(String),
    #[error("Invalid CIDR notation '{0}': write a network as 10.0.0.0/8 or 2001:db8::/32")]
    Network(String),
    #[error(transparent)]
    Code(#[from] InvalidValue),
}

pub(crate) async fn describe(context: &RequestContext, request: DescribeAclsRequest) -> DescribeAclsResponse {
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);

    context.security.store.catch_up().await;
    let selected = select(context, &filter);
    // `select` returns the ACLs sorted, so the ACLs of one resource pattern are adjacent.
    let patterns = selected.as_deref().unwrap_or_default().chunk_by(|a, b| a.pattern == b.pattern);
    let resources = patterns.map(described).collect();
    DescribeAclsResponse::from_result(selected).with_resources(resources)
}

/// The response entry for `acls`, which must all have the same resource pattern.
fn described(acls: &[Acl]) -> DescribeAclsResource {
    let entries = acls.iter().map(|Acl { entry, .. }| {
        AclDescription::default()
            .with_principal(names::text(&entry.principal))
            .with_host(names::text(&entry.host))
            .with_operation(entry.operation.code())
            .with_permission_type(entry.permission.code())
    });
    let pattern = &acls[0].pattern;
    DescribeAclsResource::default()
        .with_resource_type(pattern.resource_type.code())
        .with_resource_name(names::text(&pattern.name))
        .with_pattern_type(pattern.pattern_type.code())
        .with_acls(entries.collect())
}

pub(crate) fn guard_create(
    request: &CreateAclsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<CreateAclsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        let failed = AclCreationResult::failed(denial);
        CreateAclsResponse::default().with_results(vec![failed; request.creations.len()])
    })
}

impl AuditedRequest for CreateAclsRequest {
    fn actions(&self) -> Vec<String> {
        let acls = self.creations.iter().map(acl_of);
        acls.map(|acl| acl.map_or_else(|error| error.to_string(), |acl| format!("create ACL: {acl}")))
            .collect()
    }

    fn errors(response: &CreateAclsResponse) -> Vec<String> {
        numbered_failures(response.results.iter().map(|result| result.error_code))
    }
}

pub(crate) async fn create(context: &RequestContext, request: CreateAclsRequest) -> CreateAclsResponse {
    let acls: Vec<Result<Acl, InvalidAcl>> = request.creations.iter().map(acl_of).collect();
    let valid: Vec<Acl> = acls.iter().flatten().cloned().collect();
    if let Some((acl, why)) = valid.iter().find_map(|acl| Some((acl, why_ineffective(acl)?))) {
        tracing::warn!(acl = ?acl.to_string(), "a new ACL can never match: {why}");
    }
    if !valid.is_empty() && !context.security.is_enforcing() {
        tracing::warn!("ACLs are stored but not enforced until `loggos security required`");
    }

    let failures = context.security.store.alter_acls(AclChange::Create, valid, &context.transitions()).await;
    let results = acls.into_iter().map(|acl| {
        let stored = |acl: Acl| failures.get(&acl.pattern).cloned().map_or(Ok(()), Err);
        AclCreationResult::from_result(acl.map_err(invalid_request).and_then(stored))
    });
    CreateAclsResponse::default().with_results(results.collect())
}

pub(crate) fn guard_delete(
    request: &DeleteAclsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DeleteAclsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        let failed = DeleteAclsFilterResult::failed(denial);
        DeleteAclsResponse::default().with_filter_results(vec![failed; request.filters.len()])
    })
}

impl AuditedRequest for DeleteAclsRequest {
    fn actions(&self) -> Vec<String> {
        let filters = self.filters.iter().map(filter_of);
        filters
            .map(|filter| {
                filter.map_or_else(|error| error.to_string(), |filter| format!("delete ACLs: {filter}"))
            })
            .collect()
    }

    fn errors(response: &DeleteAclsResponse) -> Vec<String> {
        numbered_failures(response.filter_results.iter().map(|result| result.error_code))
    }
}

pub(crate) async fn delete(context: &RequestContext, request: DeleteAclsRequest) -> DeleteAclsResponse {
    // Bring this broker's copy of the ACLs up to date first, because the filters are matched against that
    // copy. A stale copy would miss newer ACLs, which would then stay in force.
    let is_current = context.security.store.catch_up().await;
    let mut to_delete = BTreeSet::new();
    let mut selections = Vec::new();
    for filter in &request.filters {
        let timed_out =
            || Err(AdminError::new(ErrorCode::REQUEST_TIMED_OUT, "The coordinator doesn't respond."));
        let mut selected = if is_current { select(context, filter) } else { timed_out() };
        if let Ok(acls) = &mut selected {
            // If several filters match an ACL, report the ACL only in the result of the first filter.
            acls.retain(|acl| to_delete.insert(acl.clone()));
        }
        selections.push(selected);
        tokio::task::consume_budget().await;
    }

    let failures = context
        .security
        .store
        .alter_acls(AclChange::Delete, to_delete.into_iter().collect(), &context.transitions())
        .await;

    let results = selections.into_iter().map(|selected| {
        let acls = || selected.iter().flatten();
        let matching = acls().filter(|acl| !failures.contains_key(&acl.pattern)).map(deleted).collect();
        let failure = selected.as_ref().err().or_else(|| acls().find_map(|acl| failures.get(&acl.pattern)));
        DeleteAclsFilterResult::from_result(failure.cloned().map_or(Ok(()), Err)).with_matching_acls(matching)
    });
    DeleteAclsResponse::default().with_filter_results(results.collect())
}

fn deleted(Acl { pattern, entry }: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(pattern.resource_type.code())
        .with_resource_name(names::text(&pattern.name))
        .with_pattern_type(pattern.pattern_type.code())
        .with_principal(names::text(&entry.principal))
        .with_host(names::text(&entry.host))
        .with_operation(entry.operation.code())
        .with_permission_type(entry.permission.code())
}

fn select(context: &BrokerContext, filter: &DeleteAclsFilter) -> Result<Vec<Acl>, AdminError> {
    let filter = filter_of(filter).map_err(invalid_request)?;
    Ok(context.security.store.state().authorizer.acls(&filter))
}

fn filter_of(filter: &DeleteAclsFilter) -> Result<AclFilter, InvalidValue> {
    let given = |code: i8| (code != ANY_CODE).then_some(code);
    Ok(AclFilter {
        resource_type: given(filter.resource_type_filter).map(ResourceType::decode).transpose()?,
        name: filter.resource_name_filter.as_deref().map(str::to_owned),
        pattern_type: given(filter.pattern_type_filter).map(PatternFilter::decode).transpose()?,
        principal: filter.principal_filter.as_deref().map(str::to_owned),
        host: filter.host_filter.as_deref().map(str::to_owned),
        operation: given(filter.operation).map(Operation::decode).transpose()?,
        permission: given(filter.permission_type).map(Permission::decode).transpose()?,
    })
}

fn acl_of(creation: &AclCreation) -> Result<Acl, InvalidAcl> {
    let AclCreation { resource_name, principal, host, .. } = creation;
    if [resource_name, principal, host].iter().any(|text| !(1..=TEXT_BYTES_MAX).contains(&text.len())) {
        return Err(InvalidAcl::TextLength);
    }

    let pattern = ResourcePattern {
        resource_type: ResourceType::decode(creation.resource_type)?,
        name: resource_name.to_string(),
        pattern_type: PatternType::decode(creation.resource_pattern_type)?,
    };
    if pattern.resource_type == ResourceType::Cluster && pattern.name != CLUSTER_NAME {
        return Err(InvalidAcl::ClusterName);
    }
    if !principal.contains(':') {
        return Err(InvalidAcl::PrincipalType(principal.to_string()));
    }
    // As in Kafka, only a host that is meant as a network must be valid.
    if host.contains('/') && host.parse::<HostPattern>().is_err() {
        return Err(InvalidAcl::Network(host.to_string()));
    }

    Ok(Acl {
        pattern,
        entry: AclEntry {
            principal: principal.to_string(),
            permission: Permission::decode(creation.permission_type)?,
            operation: Operation::decode(creation.operation)?,
            host: host.to_string(),
        },
    })
}

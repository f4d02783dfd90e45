//! DescribeCluster: the brokers and the controller (KIP-700). Loggos's tagged fields carry statistics for the
//! console, the status of tiered storage, and schemas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::address_facts;
use loggos_protocol::facts::{self, Query};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::describe_cluster_response::DescribeClusterBroker;
use loggos_protocol::kafka::messages::{DescribeClusterRequest, DescribeClusterResponse};
use loggos_protocol::tiering::{self, Tagged, TierQuery};

use crate::api::guard::{AuthorizationResult, RequestAuthorizer, restrict};
use crate::api::results::WithError;
use crate::api::{RequestContext, admin_timeout, names, operations};
use crate::security::audit;
use crate::stats::query::MayDescribe;
use crate::tier_tasks::SnapshotRequestError;

/// The endpoint type of brokers. The endpoint type of controllers (2) is not supported.
const BROKERS: i8 = 1;

/// Authorizes DescribeCluster. The plain request needs no permission. Three tiered-storage commands in a
/// Loggos-only tagged field do: uploading now, blocking appends to topics before their deletion (`fence`),
/// and taking a backup snapshot. The handler itself omits the statistics and schemas that the client may not
/// describe.
pub(crate) fn guard(
    request: &DescribeClusterRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DescribeClusterResponse> {
    let query = tier_query(request).unwrap_or_default();
    let needed = [
        (query.upload || !query.fence.is_empty()).then_some(Operation::ClusterAction),
        query.snapshot_timeout_ms.map(|_| Operation::Alter),
    ];
    if let Some(denial) =
        needed.into_iter().flatten().find_map(|needed| check.deny(needed, Resource::CLUSTER))
    {
        return AuthorizationResult::Deny(DescribeClusterResponse::failed(denial));
    }

    let is_inspection = request.unknown_tagged_fields.contains_key(&facts::EXTRA_TAG);
    AuthorizationResult::amend(move |response: &mut DescribeClusterResponse, access| {
        let operations = &mut response.cluster_authorized_operations;
        restrict(operations, access, Resource::CLUSTER);

        // Kafka reports no authorized operations to a user without Describe. Report DescribeConfigs anyway to
        // Loggos's inspection tools, which otherwise would not request the configs that the user may read.
        if is_inspection && *operations >= 0 && access.allows(Operation::DescribeConfigs, Resource::CLUSTER) {
            *operations |= 1 << Operation::DescribeConfigs.code();
        }
    })
}

fn tier_query(request: &DescribeClusterRequest) -> Option<TierQuery> {
    TierQuery::from_bytes(request.unknown_tagged_fields.get(&tiering::TAG)?)
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let [query, extra_query] = [facts::TAG, facts::EXTRA_TAG]
        .map(|tag| request.unknown_tagged_fields.get(&tag).and_then(|bytes| Query::from_bytes(bytes)));
    let tier_query = tier_query(&request);

    let mut response = describe(context, &request);
    if request.unknown_tagged_fields.contains_key(&facts::REFUSES_SECURE_TAG) {
        let refuses = u8::from(context.trust.is_open_by_default());
        response.unknown_tagged_fields.insert(facts::REFUSES_SECURE_TAG, vec![refuses].into());
    }

    let access = context.access.clone();
    let may_describe: MayDescribe =
        Box::new(move |resource: Resource<'_>| access.allows(Operation::Describe, resource));
    if let Some(schemas) = context.validation.validator.get() {
        response
            .unknown_tagged_fields
            .extend(schemas.respond(&request.unknown_tagged_fields, &*may_describe).await);
    }

    if let Some(query) = tier_query {
        if let Some(timeout_ms) = query.snapshot_timeout_ms
            && let Err(error) = context.tier_reporter.take_snapshot(admin_timeout(timeout_ms)).await
        {
            let code = match error {
                SnapshotRequestError::Unused => ErrorCode::INVALID_REQUEST,
                SnapshotRequestError::Timeout => ErrorCode::REQUEST_TIMED_OUT,
                SnapshotRequestError::Failed(_) => ErrorCode::KAFKA_STORAGE_ERROR,
            };
            return response.with_error((code, error.to_string()));
        }
        let facts = context.tier_reporter.query(&query, &may_describe).await;
        response.unknown_tagged_fields.insert(tiering::TAG, facts.to_bytes());
    }

    if request.unknown_tagged_fields.contains_key(&address_facts::TAG) && may_describe(Resource::CLUSTER) {
        let facts = context.address_facts(context.connection.local);
        response.unknown_tagged_fields.insert(address_facts::TAG, facts.to_bytes());
    }

    if let Some(query) = extra_query {
        let mut extra = context.facts.query_extra_facts(&query, &may_describe).await;
        extra.hidden_replicas = Some(hidden_replicas(context));
        response.unknown_tagged_fields.insert(facts::EXTRA_TAG, extra.to_bytes());
    }

    let Some(query) = query else { return response };
    let facts = Arc::clone(&context.facts).query_facts(query, may_describe).await;
    response.with_unknown_tagged_field(facts::TAG, facts.to_bytes())
}

/// The brokers that have a replica of a topic that the client may not describe. This reveals neither the
/// names nor the number of such topics.
fn hidden_replicas(context: &RequestContext) -> BTreeSet<BrokerId> {
    // The internal audit topic counts as hidden only for a user who may alter the cluster. No ACL makes that
    // topic visible to other users, so a monitoring user would always be told that replicas are hidden.
    // Omitting the topic is safe, because such a user can't drain a broker, and so can't overlook replicas in
    // doing so.
    let counts_audit_log = context.access.allows(Operation::Alter, Resource::CLUSTER);

    let view = context.metadata.view();
    let mut brokers = BTreeSet::new();
    for topic in view.topics.values() {
        let name = topic.name.as_str();
        let counts = counts_audit_log || name != audit::TOPIC;
        if counts && !context.access.allows(Operation::Describe, Resource::topic(name)) {
            brokers
                .extend(topic.partitions.values().flat_map(|partition| partition.replicas.iter().copied()));
        }
    }
    brokers
}

fn describe(context: &RequestContext, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    let view = context.metadata.view();
    let response = DescribeClusterResponse::default()
        .with_endpoint_type(request.endpoint_type)
        .with_cluster_id(names::text(&view.cluster_id))
        .with_controller_id(names::broker(view.controller.unwrap_or(BrokerId::NONE)))
        .with_cluster_authorized_operations(operations::if_requested(
            request.include_cluster_authorized_operations,
            operations::CLUSTER,
        ));
    if request.endpoint_type != BROKERS {
        return response
            .with_error((ErrorCode::UNSUPPORTED_ENDPOINT_TYPE, "Only broker endpoints are supported."));
    }

    let departed = context.departed.missing_from(&view, Instant::now());
    let listed = if request.include_fenced_brokers { departed.as_slice() } else { &[] };
    let fenced = listed.iter().map(|(id, broker, _)| (id, broker));
    let brokers = view.brokers.iter().chain(fenced).filter_map(|(id, broker)| {
        let endpoint = context.advertised(context.connection.local, *id, broker)?;
        let described = DescribeClusterBroker::default()
            .with_broker_id(endpoint.id)
            .with_host(endpoint.host)
            .with_port(endpoint.port)
            .with_rack(endpoint.rack);
        Some(described.with_is_fenced(!view.brokers.contains_key(id)))
    });
    response.with_brokers(brokers.collect())
}

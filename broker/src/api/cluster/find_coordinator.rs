//! FindCoordinator: the coordinator of a group or a transactional id. The state of groups and transactions is
//! in the registry, so any broker could be the coordinator, and all brokers compute the same choice.

use std::sync::Arc;

use loggos_protocol::acl::Operation::{ClusterAction, Describe};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerId, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::find_coordinator_response::Coordinator;
use loggos_protocol::kafka::messages::{FindCoordinatorRequest, FindCoordinatorResponse};
use loggos_registry::clock;

use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::results::WithError;
use crate::api::{BrokerContext, RequestContext, names};
use crate::group::ownership::routing::coordinator_of;
use crate::metadata::ClusterView;
use crate::partition::fencing::BrokerLeaseState;

/// The first version with batched keys.
const BATCHED: i16 = 4;
/// Kafka's key types.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

pub(crate) fn guard(
    request: &mut FindCoordinatorRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<FindCoordinatorResponse> {
    let key_type = request.key_type;
    let version = check.version;
    let mut deny = |key: &str| match key_type {
        GROUP => check.deny(Describe, Resource::group(key)),
        TRANSACTION => check.deny(Describe, Resource::transactional_id(key)),
        _ => check.deny(ClusterAction, Resource::CLUSTER),
    };

    if version < BATCHED {
        let Some(denial) = deny(&request.key) else { return AuthorizationResult::Pass };
        let not_found =
            FindCoordinatorResponse::default().with_node_id(names::broker(BrokerId::NONE)).with_port(-1);
        return AuthorizationResult::Deny(not_found.with_error(denial));
    }

    let denied = take_denied(&mut request.coordinator_keys, |key| {
        deny(key).map(|denial| not_found(key).with_error(denial))
    });
    AuthorizationResult::append(denied, |response| &mut response.coordinators)
}

pub(crate) fn handle(context: &RequestContext, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    if let Some((code, reason)) = unsupported(request.key_type) {
        context.log_error_with(code, "the lookup of a coordinator", reason);
    }

    let view = view_of_cluster(context);
    if context.version() >= BATCHED {
        let found =
            request.coordinator_keys.iter().map(|key| find(context, &view, key.as_str(), request.key_type));
        return FindCoordinatorResponse::default().with_coordinators(found.collect());
    }

    let found = find(context, &view, request.key.as_str(), request.key_type);
    FindCoordinatorResponse::default()
        .with_error_code(found.error_code)
        .with_error_message(found.error_message)
        .with_node_id(found.node_id)
        .with_host(found.host)
        .with_port(found.port)
}

/// The cluster metadata from which to choose coordinators. A broker that is cut off from the cluster can't
/// coordinate anything, but is still in its own stale metadata. So such a broker removes itself here, and
/// clients are sent to the brokers that take over once its session expires.
fn view_of_cluster(context: &BrokerContext) -> Arc<ClusterView> {
    let mut view = context.metadata.view();
    let is_cut_off = matches!(context.table.fencing().standing(clock::moment()), BrokerLeaseState::CutOff(_));
    if is_cut_off && view.brokers.len() > 1 {
        Arc::make_mut(&mut view).brokers.remove(&context.me);
    }
    view
}

/// The error for a key type that Loggos has no coordinators for; `None` for groups and transactional ids.
fn unsupported(key_type: i8) -> Option<(ErrorCode, &'static str)> {
    match key_type {
        GROUP | TRANSACTION => None,
        _ => Some((ErrorCode::INVALID_REQUEST, "only groups and transactional ids have a coordinator")),
    }
}

fn not_found(key: &str) -> Coordinator {
    Coordinator::default()
        .with_key(names::text(key))
        .with_node_id(names::broker(BrokerId::NONE))
        .with_port(-1)
}

fn find(context: &RequestContext, view: &ClusterView, key: &str, key_type: i8) -> Coordinator {
    let not_found = not_found(key);
    if let Some((code, reason)) = unsupported(key_type) {
        return not_found.with_error((code, reason));
    }

    let coordinator = match key_type {
        TRANSACTION => context.transactions.coordinator(view, &TransactionalId::new(key)),
        _ => coordinator_of(view.group_coordinators(), key),
    };
    let chosen = coordinator.and_then(|id| view.brokers.get_key_value(&id));
    match chosen.and_then(|(id, broker)| context.advertised(context.connection.local, *id, broker)) {
        Some(endpoint) => {
            not_found.with_node_id(endpoint.id).with_host(endpoint.host).with_port(endpoint.port)
        }
        None => not_found.with_error_code(ErrorCode::COORDINATOR_NOT_AVAILABLE.raw()),
    }
}

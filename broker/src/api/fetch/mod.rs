//! Fetch: passes a request to the handler for consumers or to the handler for followers. The section "Walk 2:
//! a fetch" of docs/ARCHITECTURE.md follows a request through the code.

pub(super) mod backlog;
mod consumer;
mod follower;
pub(super) mod interruption;
mod pacing;
pub(super) mod pipeline;
mod read;
mod redirect;
pub(super) mod request;
pub mod result;
pub mod session;
pub(super) mod session_cache;
pub(super) mod stale_clients;

use loggos_protocol::acl::Operation::{ClusterAction, Read};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_protocol::kafka::RequestHeader;
use loggos_protocol::kafka::corruption::REPAIR_TAG;
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};
use tokio::time::Instant;

use super::guard::{AuthorizationResult, RequestAuthorizer};
use super::{AdmissionError, HandlerResult, RequestAttempt};
use crate::partition::FetchOrigin;
use crate::security::ConnectionThrottle;
use request::{DEBUGGING_REPLICA, FetchContext};
use session::TOPIC_IDS;

/// Logs the request's authorization denials, but lets the request pass. ACLs are enforced at each read of a
/// partition instead, because a fetch session outlives the request that names its topics.
pub(super) fn guard(
    request: &FetchRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<FetchResponse> {
    if request.replica_id.0 >= 0 || request.replica_state.replica_id.0 >= 0 {
        check.deny(ClusterAction, Resource::CLUSTER);
        return AuthorizationResult::Pass;
    }

    for topic in &request.topics {
        if check.version < TOPIC_IDS {
            check.deny_topic(Read, &topic.topic);
        } else if let Some(name) = check.topic_name(topic.topic_id) {
            check.deny_topic(Read, name.as_str());
        }
    }
    AuthorizationResult::Pass
}

pub(super) fn begin(call: &RequestAttempt<'_>) -> Result<HandlerResult, AdmissionError> {
    let arrived = Instant::now();
    let (body, _) = call.admit::<FetchRequest>()?;
    let mut context = call.context.clone();
    let origin = origin_of(&context.header, &body);
    if !origin.is_consumer() {
        context.throttle = ConnectionThrottle::default();
    }

    let fetch = FetchContext { context, body, origin, arrived };
    Ok(match origin {
        FetchOrigin::Follower(follower, _) => follower::begin(fetch, follower),
        _ => consumer::begin(fetch),
    })
}

/// Who the request claims to be from. `FetchContext::session` refuses a client that poses as a broker.
fn origin_of(header: &RequestHeader, body: &FetchRequest) -> FetchOrigin {
    // Version 15 moved the replica id into `replica_state`, and added the broker epoch (KIP-903).
    let (id, epoch) = if header.version >= 15 {
        (body.replica_state.replica_id.0, body.replica_state.replica_epoch)
    } else {
        (body.replica_id.0, -1)
    };

    match id {
        DEBUGGING_REPLICA if body.unknown_tagged_fields.contains_key(&REPAIR_TAG) => FetchOrigin::Repairer,
        DEBUGGING_REPLICA => FetchOrigin::Verifier,
        0.. => FetchOrigin::Follower(BrokerId::new(id), BrokerEpoch::new(epoch)),
        _ if !body.rack_id.is_empty() => FetchOrigin::RackConsumer,
        _ => FetchOrigin::Consumer,
    }
}

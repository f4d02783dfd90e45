//! The steps that all fetches share: updating the session, the limits, and building the response.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::fetch_response::FetchEncoder;
use loggos_protocol::kafka::messages::FetchRequest;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinError;
use tokio::time::Instant;

use super::read::{FetchParams, find_replica};
use super::result::{FetchResult, encode_response};
use super::session::{CachedFetchSession, CachedPartition, FetchPartitionKey, is_full};
use super::session_cache;
use crate::api::{READ_COMMITTED, RequestContext, ResponseAction, leader_hints};
use crate::partition::FetchOrigin;
use crate::rejection_log::{self, ClientRejection, RejectionKind};
use crate::security::Principal;

/// The replica id of a consumer that reads every replica to compare them (kafka-replica-verification).
pub(crate) const DEBUGGING_REPLICA: i32 = -2;
/// The first version in which a follower may serve a consumer (KIP-392).
const FROM_FOLLOWER: i16 = 11;
/// The first version with a top-level error code.
const TOP_LEVEL_ERROR: i16 = 7;
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(120);
/// A response keeps its segment files open until it is sent. So the number of partitions with records in one
/// response is at most the limit on open segment files divided by this value.
const OPEN_FILES_SHARE: usize = 4;

/// Why a request fails as a whole.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("{0}")]
    Refused(ErrorCode),
    #[error("a read was interrupted")]
    Interrupted(#[from] JoinError),
}

/// A decoded Fetch request with its context, from a consumer or a follower.
pub(crate) struct FetchContext {
    pub context: RequestContext,
    pub body: FetchRequest,
    pub origin: FetchOrigin,
    pub arrived: Instant,
}

impl FetchContext {
    /// Finds or creates the request's session, and updates its partitions.
    pub(crate) async fn session(&self) -> Result<OwnedMutexGuard<CachedFetchSession>, FetchError> {
        let Self { context, body, origin, .. } = self;
        check_replica(context, *origin).map_err(FetchError::Refused)?;

        let locked = session_cache::lock(context, body, *origin).await;
        let mut session = locked.map_err(FetchError::Refused)?;

        session.update(context.header.version, body, *origin, |requested| find_replica(context, requested));
        Ok(session)
    }

    pub(crate) fn max_wait(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.body.max_wait_ms).unwrap_or(0)).min(MAX_WAIT)
    }

    pub(crate) fn max_bytes(&self) -> usize {
        usize::try_from(self.body.max_bytes).unwrap_or(0).min(self.context.table.configs().fetch_max_bytes)
    }

    /// The limits that consumers and followers have in common.
    pub(crate) fn limits(&self, max_bytes: usize) -> FetchParams<'_> {
        FetchParams {
            max_slices: self.context.table.dir().open_files_limit().div_ceil(OPEN_FILES_SHARE),
            max_bytes,
            min_bytes: usize::try_from(self.body.min_bytes).unwrap_or(0).min(max_bytes.max(1)),
            enough_bytes: usize::MAX,
            origin: self.origin,
            accepts_follower: self.origin == FetchOrigin::Consumer && self.context.version() >= FROM_FOLLOWER,
            read_committed: self.body.isolation_level == READ_COMMITTED,
            rack: Some(self.body.rack_id.as_str()).filter(|rack| !rack.is_empty()),
            sends_high_watermark: false,
            is_full: is_full(&self.body),
            avoids_empty_pairs: false,
            is_over_quota: false,
            access: &self.context.access,
        }
    }

    pub(crate) fn respond(
        &self,
        session: &CachedFetchSession,
        results: BTreeMap<FetchPartitionKey, FetchResult>,
    ) -> ResponseAction {
        let leaders = results.values().filter_map(|(result, _)| Some(result.leader?.0));
        let endpoints = leader_hints::endpoints(&self.context, leaders, leader_hints::node_endpoint);

        ResponseAction::Reply(encode_response(&self.context.header, &self.body, session, results, &endpoints))
    }

    /// Responds with the error's code, or closes the connection if the response can't express it.
    pub(super) fn fail(&self, error: &FetchError) -> ResponseAction {
        let header = &self.context.header;
        match error {
            FetchError::Refused(code) if header.version >= TOP_LEVEL_ERROR => {
                ResponseAction::Reply(FetchEncoder::new(header, *code, 0, 0).finish(&[]))
            }
            FetchError::Refused(_) | FetchError::Interrupted(_) => ResponseAction::Close(error.to_string()),
        }
    }
}

/// Fails if a fetch claims to come from a replica, but its connection isn't authenticated as a server of the
/// cluster. A replica's fetch reads past the high watermark and advances it, so only a broker may send one.
pub(super) fn check_replica(context: &RequestContext, origin: FetchOrigin) -> Result<(), ErrorCode> {
    let id = match origin {
        FetchOrigin::Follower(id, _) => id,
        FetchOrigin::Repairer => BrokerId::new(DEBUGGING_REPLICA),
        FetchOrigin::Consumer | FetchOrigin::RackConsumer | FetchOrigin::Verifier => return Ok(()),
    };

    if context.connection.identity().principal == Principal::Server {
        return Ok(());
    }

    let code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
    let remedy = "only live brokers may; a consumer's replica id is -1";
    let reason = ClientRejection::new(
        RejectionKind::ErrorCode(code.raw()),
        format_args!("{code} for a fetch as replica {id}"),
        remedy,
    );
    rejection_log::report(context.connection.peer, context.client_id(), &reason);
    Err(code)
}

pub(super) fn count_traffic(
    session: &CachedFetchSession,
    results: &BTreeMap<FetchPartitionKey, FetchResult>,
) {
    for (key, (result, _)) in results {
        if let Some(slice) = &result.records
            && let Some(CachedPartition { partition: Some(partition), .. }) = session.get(key)
        {
            partition.traffic.fetched(slice.len(), session.is_follower);
        }
    }
}

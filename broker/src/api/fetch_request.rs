//! The steps that all fetches share: updating the session, the limits, and building the response.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::fetch_response::FetchEncoder;
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::{ErrorCode, RequestHeader};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::fetch_read::{FetchResult, Limits, idle_result, look_up};
use super::fetch_session::{CachedPartition, FetchPartition, PartitionKey, Session};
use super::{Context, Outcome, READ_COMMITTED, RequestContext, fetch_session_cache, leader_hints, names};
use crate::partition::FetchOrigin;
use crate::rejection_log::{self, Kind, Reason};
use crate::security::Principal;

/// The first version that names topics by their ids.
pub(super) const TOPIC_IDS: i16 = 13;
/// The replica id of a consumer that reads every replica to compare them (kafka-replica-verification).
pub(super) const DEBUGGING_REPLICA: i32 = -2;
/// The first version in which a follower may serve a consumer (KIP-392).
const FROM_FOLLOWER: i16 = 11;
/// The first version with a top-level error code.
const TOP_LEVEL_ERROR: i16 = 7;
pub(super) const MAX_WAIT: Duration = Duration::from_secs(120);
/// A response keeps its segment files open, so it may use only this fraction of the limit on open files.
const OPEN_FILES_SHARE: usize = 4;

/// An admitted request.
pub(super) struct Fetch {
    pub context: RequestContext,
    pub body: FetchRequest,
    pub origin: FetchOrigin,
    pub arrived: Instant,
}

impl Fetch {
    /// Finds or creates the request's session, and updates its partitions.
    pub(super) async fn session(&self) -> Result<OwnedMutexGuard<Session>, Outcome> {
        let Self { context, body, origin, .. } = self;
        let header = &context.header;
        let session = match check_replica(context, *origin) {
            Ok(()) => fetch_session_cache::lock(context, body, *origin).await,
            Err(error) if header.version < TOP_LEVEL_ERROR => return Err(Outcome::Close(error.to_string())),
            Err(error) => Err(error),
        };
        let mut session =
            session.map_err(|error| Outcome::Reply(FetchEncoder::new(header, error, 0, 0).finish(&[])))?;

        session.is_follower = matches!(origin, FetchOrigin::Follower(..));
        if self.is_full() {
            session.begin_full_request();
            set_partitions(context, header, body, &mut session);
            session.end_full_request();
        } else {
            forget_partitions(header, body, &mut session);
            set_partitions(context, header, body, &mut session);
            // A partition that was absent when the session began may have arrived.
            for requested in session.absent() {
                look_up(context, &mut session, requested);
            }
        }
        Ok(session)
    }

    /// Epoch 0 creates a session and -1 has none. All later requests are incremental.
    const fn is_full(&self) -> bool {
        self.body.session_epoch <= 0
    }

    pub(super) fn max_wait(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.body.max_wait_ms).unwrap_or(0)).min(MAX_WAIT)
    }

    pub(super) fn max_bytes(&self) -> usize {
        usize::try_from(self.body.max_bytes).unwrap_or(0).min(self.context.table.configs().fetch_max_bytes)
    }

    /// The limits that consumers and followers have in common.
    pub(super) fn limits(&self, max_bytes: usize) -> Limits<'_> {
        Limits {
            max_slices: self.context.table.dir().open_files_limit().div_ceil(OPEN_FILES_SHARE),
            max_bytes,
            min_bytes: usize::try_from(self.body.min_bytes).unwrap_or(0).min(max_bytes.max(1)),
            enough_bytes: usize::MAX,
            origin: self.origin,
            accepts_follower: self.origin == FetchOrigin::Consumer && self.context.version() >= FROM_FOLLOWER,
            read_committed: self.body.isolation_level == READ_COMMITTED,
            rack: Some(self.body.rack_id.as_str()).filter(|rack| !rack.is_empty()),
            sends_high_watermark: false,
            is_full: self.is_full(),
            avoids_empty_pairs: false,
            is_over_quota: false,
            access: &self.context.access,
        }
    }

    pub(super) fn respond(
        &self,
        session: &Session,
        mut results: BTreeMap<PartitionKey, FetchResult>,
    ) -> Outcome {
        let leaders = results.values().filter_map(|(result, _)| Some(result.leader?.0));
        let endpoints = leader_hints::endpoints(&self.context, leaders, leader_hints::node_endpoint);

        // A follower's pipeline may have taken partitions out of the session, so the results name them.
        let result_keys;
        let listed: Vec<_> = if self.is_full() && !session.is_follower {
            let named = session.in_request_order().map(|cached| (&cached.key, cached.idle));
            named.filter(|(key, idle)| idle.is_some() || results.contains_key(*key)).collect()
        } else {
            result_keys = Vec::from_iter(results.keys().cloned());
            result_keys.iter().map(|key| (key, None)).collect()
        };
        let topics = Vec::from_iter(listed.chunk_by(|(one, _), (next, _)| is_same_topic(one, next)));

        let read_committed = self.body.isolation_level == READ_COMMITTED;
        let mut encoder = FetchEncoder::new(&self.context.header, ErrorCode::NONE, session.id, topics.len());
        for topic in topics {
            let partitions = topic.iter().map(|&(key @ (.., partition), idle)| {
                let idle = || idle.map(|idle| idle_result(*partition, idle, read_committed));
                results.remove(key).or_else(idle).expect("a listed partition is idle or has a result")
            });
            let ((name, id, _), _) = topic[0];
            encoder.topic(name, *id, partitions);
        }
        Outcome::Reply(encoder.finish(&endpoints))
    }
}

fn is_same_topic((name, id, _): &PartitionKey, (other_name, other_id, _): &PartitionKey) -> bool {
    id == other_id && name == other_name
}

/// Takes the partitions out of the session that the request has forgotten.
fn forget_partitions(header: &RequestHeader, body: &FetchRequest, session: &mut Session) {
    for topic in &body.forgotten_topics_data {
        let (name, id) = if header.version >= TOPIC_IDS {
            (TopicName::new(""), TopicId::new(topic.topic_id))
        } else {
            (names::topic(&topic.topic), TopicId::NONE)
        };
        for partition in &topic.partitions {
            session.remove(&(name.clone(), id, PartitionId::new(*partition)));
        }
    }
}

/// Applies the request's added and changed partitions to the session.
fn set_partitions(context: &Context, header: &RequestHeader, body: &FetchRequest, session: &mut Session) {
    let by_id = header.version >= TOPIC_IDS;
    let no_name = TopicName::new("");
    for topic in &body.topics {
        let topic_id = if by_id { TopicId::new(topic.topic_id) } else { TopicId::NONE };
        let name = if by_id { no_name.clone() } else { names::topic(&topic.topic) };
        for data in &topic.partitions {
            let id = PartitionId::new(data.partition);
            let requested = FetchPartition {
                topic: name.clone(),
                topic_id,
                by_id,
                partition: id,
                offset: Offset::new(data.fetch_offset),
                max_bytes: usize::try_from(data.partition_max_bytes).unwrap_or(0),
                current_leader_epoch: LeaderEpoch::new(data.current_leader_epoch),
                last_fetched_epoch: LeaderEpoch::new(data.last_fetched_epoch),
                log_start: Offset::new(data.log_start_offset),
            };
            let token = look_up(context, session, requested);
            if session.is_follower
                && let Some(cached) = session.slot_mut(token)
            {
                cached.cursor.update(data);
            }
        }
    }
}

/// A replica's fetch reads past the high watermark and advances it, so only a broker may send one. The
/// exception is a live broker of an older release, which can't authenticate.
fn check_replica(context: &RequestContext, origin: FetchOrigin) -> Result<(), ErrorCode> {
    let id = match origin {
        FetchOrigin::Follower(id, _) => id,
        FetchOrigin::Repairer => BrokerId::new(DEBUGGING_REPLICA),
        FetchOrigin::Consumer | FetchOrigin::RackConsumer => return Ok(()),
    };

    let is_older = || {
        context.metadata.view().brokers.get(&id).is_some_and(|broker| broker.endpoints.token_digest.is_none())
    };
    if context.connection.identity().principal == Principal::Server || is_older() {
        return Ok(());
    }

    let code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
    let remedy = "only live brokers may; a consumer's replica id is -1";
    let reason =
        Reason::new(Kind::ErrorCode(code.raw()), format_args!("{code} for a fetch as replica {id}"), remedy);
    rejection_log::report(context.connection.peer, context.header.client_id.as_deref(), &reason);
    Err(code)
}

pub(super) fn count_traffic(session: &Session, results: &BTreeMap<PartitionKey, FetchResult>) {
    for (key, (result, _)) in results {
        if let Some(slice) = &result.records
            && let Some(CachedPartition { partition: Some(partition), .. }) = session.get(key)
        {
            partition.traffic.fetched(slice.len(), session.is_follower);
        }
    }
}

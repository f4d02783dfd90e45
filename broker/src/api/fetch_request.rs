//! The steps that all fetches share: updating the session, the limits, and building the response.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::fetch_response::{
    FetchAnswer, FetchedTopic, Transactions, encode_fetch_with_transactions,
};
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::{ErrorCode, RequestHeader};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::fetch_read::{FetchResult, Limits, look_up};
use super::fetch_session::{CachedPartition, FetchPartition, PartitionKey, Session};
use super::{Context, Outcome, READ_COMMITTED, RequestContext, fetch_session_cache, leader_hints, names};
use crate::log::LogSlice;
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
        let mut session = session.map_err(|error| {
            let topics = Vec::new();
            let endpoints = Vec::new();
            reply(header, FetchAnswer { error, session_id: 0, topics, endpoints }, Vec::new())
        })?;

        session.is_follower = matches!(origin, FetchOrigin::Follower(..));
        update(context, header, body, &mut session);
        Ok(session)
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
            // Epoch 0 creates a session and -1 has none. All later requests are incremental.
            is_full: self.body.session_epoch <= 0,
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

        let error = ErrorCode::NONE;
        let session_id = session.id;
        let count = results.len();
        let (topics, transactions) = if count > 1 && self.body.session_epoch <= 0 && !session.is_follower {
            group_by_topic(session.in_request_order().filter_map(|key| results.remove_entry(key)), count)
        } else {
            group_by_topic(results.into_iter(), count)
        };
        reply(&self.context.header, FetchAnswer { error, session_id, topics, endpoints }, transactions)
    }
}

/// Applies the request's added, changed and removed partitions to the session.
fn update(context: &Context, header: &RequestHeader, body: &FetchRequest, session: &mut Session) {
    let by_id = header.version >= TOPIC_IDS;
    let name_of = |name: &loggos_protocol::kafka::messages::TopicName| {
        if by_id { TopicName::new("") } else { names::topic(name) }
    };

    for topic in &body.forgotten_topics_data {
        for partition in &topic.partitions {
            let id = if by_id { TopicId::new(topic.topic_id) } else { TopicId::NONE };
            session.remove(&(name_of(&topic.topic), id, PartitionId::new(*partition)));
        }
    }

    for topic in &body.topics {
        let topic_id = if by_id { TopicId::new(topic.topic_id) } else { TopicId::NONE };
        let name = name_of(&topic.topic);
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
            look_up(context, session, requested);
            if session.is_follower
                && let Some(cached) = session.partitions.get_mut(&(name.clone(), topic_id, id))
            {
                cached.cursor.update(data);
            }
        }
    }

    // A partition that was absent when the session began may have arrived.
    for requested in session.absent() {
        look_up(context, session, requested);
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
            && let Some(CachedPartition { partition: Some(partition), .. }) = session.partitions.get(key)
        {
            partition.traffic.fetched(slice.len(), session.is_follower);
        }
    }
}

fn group_by_topic(
    results: impl Iterator<Item = (PartitionKey, FetchResult)>,
    count: usize,
) -> (Vec<FetchedTopic<LogSlice>>, Vec<Transactions>) {
    let mut transactions = Vec::with_capacity(count);
    let mut topics: Vec<FetchedTopic<LogSlice>> = Vec::new();
    for ((name, id, _), (partition, of_partition)) in results {
        transactions.push(of_partition);
        match topics.last_mut().filter(|last| last.name == name && last.id == id) {
            Some(last) => last.partitions.push(partition),
            None => topics.push(FetchedTopic { name, id, partitions: vec![partition] }),
        }
    }
    (topics, transactions)
}

fn reply(
    header: &RequestHeader,
    response: FetchAnswer<LogSlice>,
    transactions: Vec<Transactions>,
) -> Outcome {
    Outcome::Reply(encode_fetch_with_transactions(header, response, transactions))
}

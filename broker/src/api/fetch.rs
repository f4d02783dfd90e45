//! Fetch: updates the session, applies the quota and builds the response. Walk 2 of docs/ARCHITECTURE.md.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::acl::Operation::{ClusterAction, Read};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::corruption::REPAIR_TAG;
use loggos_protocol::kafka::fetch_response::{
    FetchAnswer, FetchedTopic, Transactions, encode_fetch_with_transactions,
};
use loggos_protocol::kafka::messages::fetch_response::NodeEndpoint;
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};
use loggos_protocol::kafka::{ErrorCode, RequestHeader};
use loggos_protocol::quota::QuotaType;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::fetch_read::{FetchResult, Limits, collect, keep_whole_batches, look_up, verify_slices};
use super::fetch_session::{CachedPartition, FetchPartition, FetchSessions, PartitionKey, Session};
use super::guard::{Check, Verdict};
use super::{
    Call, Context, EarlyExit, Outcome, Progress, READ_COMMITTED, RequestContext, fetch_pipeline,
    leader_hints, names, stale_clients, throttling,
};
use crate::log::LogSlice;
use crate::offsets_topic;
use crate::partition::FetchOrigin;
use crate::rejection_log::{self, Kind, Reason};
use crate::security::{Principal, Throttle};

/// The first version that names topics by their ids.
const TOPIC_IDS: i16 = 13;
/// The first version with the consumer's rack (KIP-392).
const RACKS: i16 = 11;
/// The last version of kafka-go's reader, which can't parse two empty batches in a row.
const KAFKA_GO: i16 = 10;
/// The epoch of a request that ends its session, or has none.
const FINAL_EPOCH: i32 = -1;
/// The replica id of a consumer that reads every replica to compare them (kafka-replica-verification).
const DEBUGGING_REPLICA: i32 = -2;
/// The first version with a top-level error code.
const TOP_LEVEL_ERROR: i16 = 7;
pub(super) const MAX_WAIT: Duration = Duration::from_secs(120);
/// A response keeps its segment files open, so it may use only this fraction of the limit on open files.
const OPEN_FILES_SHARE: usize = 4;
/// The most partitions with records for a follower, which acknowledges none before it has written all.
const FOLLOWER_SLICES_MAX: usize = 1000;

/// Only reports denials. A session outlives the request that names its topics, so each read is checked.
pub(super) fn guard(request: &FetchRequest, check: &mut Check<'_>) -> Verdict<FetchResponse> {
    if request.replica_id.0 >= 0 || request.replica_state.replica_id.0 >= 0 {
        check.deny(ClusterAction, Resource::CLUSTER);
        return Verdict::Pass;
    }
    for topic in &request.topics {
        if check.version < TOPIC_IDS {
            check.deny_topic(Read, &topic.topic);
        } else if let Some(name) = check.topic_name(topic.topic_id) {
            check.deny_topic(Read, name.as_str());
        }
    }
    Verdict::Pass
}

pub(super) fn begin(call: &Call<'_>) -> Result<Progress, EarlyExit> {
    let arrived = Instant::now();
    let (body, _) = call.admit::<FetchRequest>()?;
    let mut context = call.context.clone();
    let origin = origin_of(&context.header, &body, false);
    if matches!(origin, FetchOrigin::Follower(..) | FetchOrigin::Repairer) {
        context.throttle = Throttle::default();
    }
    let pipelined = fetch_pipeline::arrive(&context, &body, origin);
    Ok(Progress::pending(async move {
        // Pipelined requests wait one after the other, or an idle follower would get all their responses.
        let arrived = if pipelined.is_some() { Instant::now() } else { arrived };
        let outcome = handle(&context, body, arrived, pipelined).await;
        throttling::stamp_fetch(&context.throttle, &context.header, outcome)
    }))
}

async fn handle(
    context: &RequestContext,
    body: FetchRequest,
    arrived: Instant,
    pipelined: Option<u64>,
) -> Outcome {
    let RequestContext { connection, header, access, throttle, .. } = context;
    let session = match check_replica(context, &body) {
        Ok(()) => session_for(&connection.fetch_sessions, header, &body).await,
        Err(error) if header.version < TOP_LEVEL_ERROR => return Outcome::Close(error.to_string()),
        Err(error) => Err(error),
    };
    let session = match session {
        Ok(session) => session,
        Err(error) => {
            let (topics, endpoints) = (Vec::new(), Vec::new());
            return reply(header, FetchAnswer { error, session_id: 0, topics, endpoints }, Vec::new());
        }
    };
    let mut session = session.lock().await;
    let is_full = body.session_epoch <= 0;
    let rack = (header.version >= RACKS && !body.rack_id.is_empty()).then(|| body.rack_id.to_string());
    let origin = origin_of(header, &body, rack.is_some());
    session.is_follower = matches!(origin, FetchOrigin::Follower(..));
    update(context, header, &body, &mut session);
    if let FetchOrigin::Follower(follower, _) = origin {
        if pipelined.is_none() {
            context.table.fencing().follower_fetched(follower, loggos_registry::clock::moment());
        }
        session.recheck(follower, arrived.into_std());
    } else {
        connection.client.fetches(
            arrived.into_std(),
            body.isolation_level == READ_COMMITTED,
            session.due_positions(),
        );
        if reads_offsets_topic(context, &session) {
            context.offsets_topic.note_reader().await;
            session.absent().into_iter().for_each(|requested| look_up(context, &mut session, requested));
        }
    }
    let allowance = throttling::fetch_allowance(throttle).await;
    let max_bytes = usize::try_from(body.max_bytes)
        .unwrap_or(0)
        .min(allowance.unwrap_or(0))
        .min(context.table.configs().fetch_max_bytes);
    let pipeline = &connection.fetch_pipeline;
    let max_bytes = if pipelined.is_some() { pipeline.allowance(max_bytes) } else { max_bytes };
    // A closing consumer names no partition. So does a flushing follower, which needs the wait.
    let is_empty = session.partitions.is_empty() && !session.is_follower;
    let files = context.table.dir().open_files_limit().div_ceil(OPEN_FILES_SHARE);
    let wait = Duration::from_millis(u64::try_from(body.max_wait_ms).unwrap_or(0)).min(MAX_WAIT);
    let min_bytes = if is_empty || allowance.is_none() {
        0
    } else {
        usize::try_from(body.min_bytes).unwrap_or(0).min(max_bytes.max(1))
    };
    let has_quota = throttle.limit(QuotaType::Fetch).is_some();
    // A quota paces its client already.
    let is_paced = matches!(origin, FetchOrigin::Consumer | FetchOrigin::RackConsumer) && !has_quota;
    let enough_bytes = match pipelined {
        Some(_) => max_bytes,
        None if is_paced => connection.backlog.begin(&mut session, max_bytes, arrived, wait).await,
        None => usize::MAX,
    };
    let limits = Limits {
        max_slices: if session.is_follower { files.min(FOLLOWER_SLICES_MAX) } else { files },
        max_bytes,
        min_bytes,
        enough_bytes: enough_bytes.max(min_bytes),
        origin,
        read_committed: body.isolation_level == READ_COMMITTED,
        rack,
        sends_high_watermark: session.is_follower && context.has_rack(),
        is_full,
        avoids_empty_pairs: header.version <= KAFKA_GO && !session.is_follower,
        is_over_quota: allowance.is_none(),
        access: access.clone(),
    };
    let mut results = if pipelined.is_some() && max_bytes == 0 {
        BTreeMap::new()
    } else {
        collect(context, &mut session, &limits, (arrived + wait, pipeline.overtaken(pipelined))).await
    };
    if let Err(outcome) = verify_slices(context, &session, &limits, &connection.backlog, &mut results).await {
        return outcome;
    }
    stale_clients::fail_one_partition(context, &mut session, &mut results);
    if has_quota || pipelined.is_some() {
        let bytes = keep_whole_batches(&session, &mut results);
        throttle.charge(QuotaType::Fetch, bytes as f64);
    }
    count_traffic(&session, &results);
    if is_paced {
        let slices = results.values().filter_map(|(result, _)| result.records.as_ref());
        connection.backlog.finish(&mut session, slices.map(LogSlice::len).sum());
    }
    if pipelined.is_some() {
        pipeline.respond(&mut session, &results);
    }
    let leaders = results.values().filter_map(|(result, _)| Some(result.leader?.0));
    let endpoints = leader_hints::endpoints(context, leaders, |endpoint| {
        NodeEndpoint::default()
            .with_node_id(endpoint.id)
            .with_host(endpoint.host)
            .with_port(endpoint.port)
            .with_rack(endpoint.rack)
    });
    let (error, session_id) = (ErrorCode::NONE, session.id);
    let (topics, transactions) = group_by_topic(results);
    reply(header, FetchAnswer { error, session_id, topics, endpoints }, transactions)
}

/// Whether the session has `__consumer_offsets`, and the client may read it.
fn reads_offsets_topic(context: &RequestContext, session: &Session) -> bool {
    use offsets_topic::{ID, NAME, PARTITION, TOPIC};
    let key = match session.partitions.first_key_value() {
        None => return false,
        Some(((_, TopicId::NONE, _), _)) => (NAME.clone(), TopicId::NONE, PARTITION),
        Some(((no_name, ..), _)) => {
            let id = context.metadata.view().topics.get(&*NAME).map_or(ID, |topic| topic.id);
            (no_name.clone(), id, PARTITION)
        }
    };
    session.partitions.contains_key(&key) && context.access.allows(Read, Resource::topic(TOPIC))
}

async fn session_for(
    sessions: &FetchSessions,
    header: &RequestHeader,
    body: &FetchRequest,
) -> Result<Arc<Mutex<Session>>, ErrorCode> {
    let is_sessionless = header.version < 7 || body.session_epoch == FINAL_EPOCH;
    if !is_sessionless && body.session_epoch != 0 {
        return sessions.resume(body.session_id, body.session_epoch).await;
    }
    if body.session_id != 0 {
        sessions.end(body.session_id).await;
    }
    if is_sessionless {
        return Ok(Arc::new(Mutex::new(Session::new(0))));
    }
    Ok(sessions.create(rand::random_range(1..i32::MAX)).await)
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
    let mut first = None;
    for topic in &body.topics {
        let topic_id = if by_id { TopicId::new(topic.topic_id) } else { TopicId::NONE };
        let name = name_of(&topic.topic);
        for data in &topic.partitions {
            let id = PartitionId::new(data.partition);
            let requested = FetchPartition {
                topic: name.clone(),
                topic_id,
                partition: id,
                offset: Offset::new(data.fetch_offset),
                max_bytes: usize::try_from(data.partition_max_bytes).unwrap_or(0),
                current_leader_epoch: LeaderEpoch::new(data.current_leader_epoch),
                last_fetched_epoch: LeaderEpoch::new(data.last_fetched_epoch),
                log_start: Offset::new(data.log_start_offset),
            };
            let key = (name.clone(), topic_id, id);
            look_up(context, session, requested);
            if session.is_follower
                && let Some(cached) = session.partitions.get_mut(&key)
            {
                cached.cursor.update(data);
            }
            first.get_or_insert(key);
        }
    }
    if let Some(first) = first.filter(|_| body.session_epoch <= 0) {
        session.start_at(first);
    }
    // A partition that was absent when the session began may have arrived.
    for requested in session.absent() {
        look_up(context, session, requested);
    }
}

/// A replica's fetch reads past the high watermark and advances it, so only a broker may send one. The
/// exception is a live broker of an older release, which can't authenticate.
fn check_replica(context: &RequestContext, body: &FetchRequest) -> Result<(), ErrorCode> {
    let id = match origin_of(&context.header, body, false) {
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
    let (code, remedy) =
        (ErrorCode::CLUSTER_AUTHORIZATION_FAILED, "only live brokers may; a consumer's replica id is -1");
    let reason =
        Reason::new(Kind::ErrorCode(code.raw()), format_args!("{code} for a fetch as replica {id}"), remedy);
    rejection_log::report(context.connection.peer, context.header.client_id.as_deref(), &reason);
    Err(code)
}

fn origin_of(header: &RequestHeader, body: &FetchRequest, has_rack: bool) -> FetchOrigin {
    let (id, epoch) = if header.version >= 15 {
        (body.replica_state.replica_id.0, body.replica_state.replica_epoch)
    } else {
        (body.replica_id.0, -1)
    };
    match id {
        DEBUGGING_REPLICA if body.unknown_tagged_fields.contains_key(&REPAIR_TAG) => FetchOrigin::Repairer,
        DEBUGGING_REPLICA => FetchOrigin::RackConsumer,
        0.. => FetchOrigin::Follower(BrokerId::new(id), BrokerEpoch::new(epoch)),
        _ if has_rack => FetchOrigin::RackConsumer,
        _ => FetchOrigin::Consumer,
    }
}

fn count_traffic(session: &Session, results: &BTreeMap<PartitionKey, FetchResult>) {
    for (key, (result, _)) in results {
        if let Some(slice) = &result.records
            && let Some(CachedPartition { partition: Some(partition), .. }) = session.partitions.get(key)
        {
            partition.traffic.fetched(slice.len(), session.is_follower);
        }
    }
}

fn group_by_topic(
    results: BTreeMap<PartitionKey, FetchResult>,
) -> (Vec<FetchedTopic<LogSlice>>, Vec<Transactions>) {
    let mut transactions = Vec::with_capacity(results.len());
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

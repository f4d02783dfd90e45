//! Fetch: collects slices of segment files until there are enough bytes or the wait has ended. Walk 2 of
//! docs/ARCHITECTURE.md.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::acl::Operation::{ClusterAction, Read};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::corruption::REPAIR_TAG;
use loggos_protocol::kafka::fetch_response::{
    FetchAnswer, FetchedPartition, FetchedTopic, Transactions, encode_fetch_with_transactions,
};
use loggos_protocol::kafka::messages::fetch_response::NodeEndpoint;
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};
use loggos_protocol::kafka::{ErrorCode, RequestHeader};
use loggos_protocol::quota::QuotaType;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::fetch_session::{FetchSessions, Member, MemberKey, Session, Wanted};
use super::guard::{Check, Verdict};
use super::{
    Answer, Call, Context, Outcome, READ_COMMITTED, RequestContext, Stopped, leader_hints, names, throttling,
};
use crate::log::LogSlice;
use crate::partition::{self, Asker, Partition};
use crate::rejection_log::{self, Kind, Reason};
use crate::security::Principal;
use crate::security::{Access, Throttle};

/// The first version that names topics by their ids.
const TOPIC_IDS: i16 = 13;
/// The first version with the consumer's rack (KIP-392).
const RACKS: i16 = 11;
/// The last version of kafka-go's reader, which can't parse two empty batches in a row.
const KAFKA_GO: i16 = 10;
/// The epoch of a request that ends its session, or has none.
const FINAL_EPOCH: i32 = -1;
/// The replica id of a consumer that reads every replica to compare them (kafka-replica-verification).
const DEBUGGER: i32 = -2;
/// The first version with a top-level error code.
const TOP_LEVEL_ERROR: i16 = 7;
/// The upper bound on `max_wait_ms`.
const MAX_WAIT: Duration = Duration::from_secs(120);
/// A response keeps its segment files open, so it may use only this fraction of the limit on open files.
const OPEN_FILES_SHARE: usize = 4;
/// The most partitions with records in a response to a follower, which acknowledges none before it has
/// written all.
const FOLLOWER_SLICES_MAX: usize = 1000;

/// The result of a fetch for one partition.
struct Found {
    partition: PartitionId,
    error: ErrorCode,
    high_watermark: Offset,
    log_start: Offset,
    transactions: Transactions,
    diverging: Option<(LeaderEpoch, Offset)>,
    leader: Option<(BrokerId, LeaderEpoch)>,
    preferred: Option<BrokerId>,
    records: Option<LogSlice>,
}

/// Only reports denials. A session outlives the request that names its topics, so each read is authorized
/// separately.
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

pub(super) fn begin(call: &Call<'_>) -> Result<Answer, Stopped> {
    let arrived = Instant::now();
    let (body, _) = call.admit::<FetchRequest>()?;
    let mut context = call.context.clone();
    let is_broker = matches!(asker_of(&context.header, &body, false), Asker::Follower(..) | Asker::Repairer);
    if is_broker {
        context.throttle = Throttle::default();
    }
    Ok(Answer::later(async move {
        let outcome = handle(&context, body, arrived).await;
        throttling::stamp_fetch(&context.throttle, &context.header, outcome)
    }))
}

async fn handle(context: &RequestContext, body: FetchRequest, arrived: Instant) -> Outcome {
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
            return answer(header, FetchAnswer { error, session_id: 0, topics, endpoints }, Vec::new());
        }
    };
    let mut session = session.lock().await;
    let is_full = body.session_epoch <= 0;
    let rack = (header.version >= RACKS && !body.rack_id.is_empty()).then(|| body.rack_id.to_string());
    let asker = asker_of(header, &body, rack.is_some());
    session.follows = matches!(asker, Asker::Follower(..));
    update(context, header, &body, &mut session);
    if let Asker::Follower(follower, _) = asker {
        context.table.fencing().follower_fetched(follower, loggos_registry::clock::moment());
        session.repeat(follower, arrived.into_std());
    } else {
        connection.client.fetches(
            arrived.into_std(),
            body.isolation_level == READ_COMMITTED,
            session.due_positions(),
        );
    }
    let allowance = throttling::fetch_allowance(throttle).await;
    let max_bytes = usize::try_from(body.max_bytes)
        .unwrap_or(0)
        .min(allowance.unwrap_or(0))
        .min(context.table.configs().fetch_max_bytes);
    // A consumer that closes its session names no partition. A follower does so while it flushes, and needs
    // the wait.
    let is_pointless = session.members.is_empty() && !session.follows;
    let files = context.table.dir().open_files_limit().div_ceil(OPEN_FILES_SHARE);
    let limits = Limits {
        max_slices: if session.follows { files.min(FOLLOWER_SLICES_MAX) } else { files },
        max_bytes,
        min_bytes: if is_pointless || allowance.is_none() {
            0
        } else {
            usize::try_from(body.min_bytes).unwrap_or(0).min(max_bytes.max(1))
        },
        asker,
        read_committed: body.isolation_level == READ_COMMITTED,
        rack,
        tells_marks: session.follows && context.has_rack(),
        is_full,
        avoids_empty_pairs: header.version <= KAFKA_GO && !session.follows,
        is_over_quota: allowance.is_none(),
        access: access.clone(),
    };
    let wait = Duration::from_millis(u64::try_from(body.max_wait_ms).unwrap_or(0)).min(MAX_WAIT);
    let mut found = collect(context, &mut session, &limits, arrived + wait).await;
    if let Err(outcome) = check(context, &session, &limits, &mut found).await {
        return outcome;
    }
    if throttle.limit(QuotaType::Fetch).is_some() {
        throttle.charge(QuotaType::Fetch, keep_whole_batches(&session, &mut found) as f64);
    }
    count_traffic(&session, &found);
    let leaders = found.values().filter_map(|one| Some(one.leader?.0));
    let endpoints = leader_hints::endpoints(context, leaders, |told| {
        NodeEndpoint::default()
            .with_node_id(told.id)
            .with_host(told.host)
            .with_port(told.port)
            .with_rack(told.rack)
    });
    let (error, session_id) = (ErrorCode::NONE, session.id);
    let (topics, transactions) = group(found);
    answer(header, FetchAnswer { error, session_id, topics, endpoints }, transactions)
}

/// What decides the content of a response.
struct Limits {
    /// The most partitions with records.
    max_slices: usize,
    max_bytes: usize,
    min_bytes: usize,
    asker: Asker,
    read_committed: bool,
    /// The consumer's rack, for fetching from the nearest replica (KIP-392).
    rack: Option<String>,
    /// Whether a new high watermark ends a follower's wait, because consumers that fetch from it wait for
    /// that.
    tells_marks: bool,
    /// Whether the response has every partition, or only those that changed.
    is_full: bool,
    avoids_empty_pairs: bool,
    /// Whether the client is throttled, and so gets no records.
    is_over_quota: bool,
    access: Access,
}

async fn session_for(
    sessions: &FetchSessions,
    header: &RequestHeader,
    body: &FetchRequest,
) -> Result<Arc<Mutex<Session>>, ErrorCode> {
    let without = || Arc::new(Mutex::new(Session::new(0)));
    if header.version < 7 || body.session_epoch == FINAL_EPOCH {
        if body.session_id != 0 {
            sessions.end(body.session_id).await;
        }
        return Ok(without());
    }
    if body.session_epoch == 0 {
        if body.session_id != 0 {
            sessions.end(body.session_id).await;
        }
        return Ok(sessions.begin(rand::random_range(1..i32::MAX)).await);
    }
    sessions.resume(body.session_id, body.session_epoch).await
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
            session.forget(&(name_of(&topic.topic), id, PartitionId::new(*partition)));
        }
    }
    let mut first = None;
    for topic in &body.topics {
        let topic_id = if by_id { TopicId::new(topic.topic_id) } else { TopicId::NONE };
        let name = name_of(&topic.topic);
        for asked in &topic.partitions {
            let id = PartitionId::new(asked.partition);
            let wanted = Wanted {
                topic: name.clone(),
                topic_id,
                partition: id,
                offset: Offset::new(asked.fetch_offset),
                max_bytes: usize::try_from(asked.partition_max_bytes).unwrap_or(0),
                believed: LeaderEpoch::new(asked.current_leader_epoch),
                last_fetched: LeaderEpoch::new(asked.last_fetched_epoch),
                log_start: Offset::new(asked.log_start_offset),
            };
            first.get_or_insert_with(|| (name.clone(), topic_id, id));
            look_up(context, session, wanted);
        }
    }
    if let Some(first) = first.filter(|_| body.session_epoch <= 0) {
        session.begin_with(first);
    }
    // A partition that was absent when the session began may have arrived.
    for wanted in session.absent() {
        look_up(context, session, wanted);
    }
}

/// Binds a session's partition to the current local replica, if there is one.
fn look_up(context: &Context, session: &mut Session, wanted: Wanted) {
    let partition = context.replica(wanted.topic(), wanted.partition).ok();
    session.set(wanted, partition);
}

/// A replica's fetch reads past the high watermark and advances it, so only a broker may send one. The
/// exception is a live broker of an older release, which can't authenticate.
fn check_replica(context: &RequestContext, body: &FetchRequest) -> Result<(), ErrorCode> {
    let id = match asker_of(&context.header, body, false) {
        Asker::Follower(id, _) => id,
        Asker::Repairer => BrokerId::new(DEBUGGER),
        Asker::Consumer | Asker::NearConsumer => return Ok(()),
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

fn asker_of(header: &RequestHeader, body: &FetchRequest, has_rack: bool) -> Asker {
    let (id, life) = if header.version >= 15 {
        (body.replica_state.replica_id.0, body.replica_state.replica_epoch)
    } else {
        (body.replica_id.0, -1)
    };
    match id {
        DEBUGGER if body.unknown_tagged_fields.contains_key(&REPAIR_TAG) => Asker::Repairer,
        DEBUGGER => Asker::NearConsumer,
        0.. => Asker::Follower(BrokerId::new(id), BrokerEpoch::new(life)),
        _ if has_rack => Asker::NearConsumer,
        _ => Asker::Consumer,
    }
}

/// The records that a response has so far.
#[derive(Default)]
struct Size {
    bytes: usize,
    slices: usize,
}

/// Reads the due partitions until there is enough data, or until `deadline`.
async fn collect(
    context: &Context,
    session: &mut Session,
    limits: &Limits,
    deadline: Instant,
) -> BTreeMap<MemberKey, Found> {
    let mut found: BTreeMap<MemberKey, Found> = BTreeMap::new();
    let mut size = Size::default();
    loop {
        let must_answer = look(context, session, limits, &mut found, &mut size);
        if must_answer
            || size.bytes >= limits.min_bytes
            || size.slices >= limits.max_slices
            || Instant::now() >= deadline
        {
            break;
        }
        let watch = Arc::clone(&session.watch);
        if tokio::time::timeout_at(deadline, watch.moved()).await.is_err() {
            break;
        }
        session.take_moved();
    }
    if !limits.is_full {
        // An incremental response omits unchanged partitions.
        found.retain(|key, one| {
            let told = session.members.get(key).and_then(|member| member.told);
            let says = one.records.is_some() || one.diverging.is_some() || one.preferred.is_some();
            says || !one.error.is_none() || told != Some(marks(one))
        });
    }
    for (key, one) in &found {
        if let Some(member) = session.members.get_mut(key) {
            member.told = Some(marks(one));
        }
    }
    found
}

/// The offsets that can change without new records. The last stable offset moves only with one of them.
const fn marks(one: &Found) -> (Offset, Offset) {
    (one.high_watermark, one.log_start)
}

/// Reads the due partitions once. Returns whether the response must be sent at once, as for an error.
fn look(
    context: &Context,
    session: &mut Session,
    limits: &Limits,
    found: &mut BTreeMap<MemberKey, Found>,
    Size { bytes, slices }: &mut Size,
) -> bool {
    session.take_moved();
    let mut must_answer = false;
    let is_follower = matches!(limits.asker, Asker::Follower(..));
    let mut due = session.take_due();
    while let Some(key) =
        (*slices < limits.max_slices).then(|| session.next_deferred()).flatten().or_else(|| due.next())
    {
        let Some(mut member) = session.members.get(&key) else { continue };
        let is_closed = member.partition.as_deref().is_some_and(Partition::is_closed);
        if is_closed {
            look_up(context, session, member.wanted.clone());
            member = &session.members[&key];
        }
        if let Some(Found { records: Some(slice), high_watermark, .. }) = found.get(&key) {
            let end = member.partition.as_deref().map(Partition::high_watermark);
            if !is_closed && end == Some(*high_watermark) {
                session.due.insert(key);
                continue;
            }
            // The response is still too small and this partition has grown, so a longer slice replaces this
            // one.
            *bytes -= slice.len();
            *slices -= 1;
        }
        let has_place = *slices < limits.max_slices;
        let left = if has_place { limits.max_bytes.saturating_sub(*bytes) } else { 0 };
        let throttled = match (limits.asker, &member.partition) {
            (Asker::Follower(follower, _), Some(partition)) => {
                partition.is_throttled_for(context.me, follower)
            }
            _ => false,
        };
        // A consumer's response has at least one batch, however large. A follower gets one of each partition,
        // so that busy partitions can't keep the others out of sync.
        let at_least_one = *bytes == 0 && !limits.is_over_quota || is_follower && left > 0;
        let room = if throttled && !context.table.may_give() { (0, false) } else { (left, at_least_one) };
        let mut one = read(context, member, room, limits);
        if throttled {
            context.table.gave(one.records.as_ref().map_or(0, LogSlice::len));
        }
        if let (Some(rack), Some(partition)) = (&limits.rack, &member.partition)
            && one.error.is_none()
            && let Some(near) = context.nearest(partition, member.wanted.offset, rack)
        {
            (one.preferred, one.records) = (Some(near), None);
        }
        must_answer |= !one.error.is_none() || one.diverging.is_some() || one.preferred.is_some();
        // Waiting would not make this slice any longer.
        must_answer |= one.records.as_ref().is_some_and(LogSlice::has_more);
        must_answer |= limits.tells_marks && member.told != Some(marks(&one));
        let len = one.records.as_ref().map_or(0, LogSlice::len);
        if *bytes == 0 && len > 0 {
            session.served_first(key.clone());
        }
        *bytes += len;
        *slices += usize::from(one.records.is_some());
        if !has_place {
            session.defer(&key);
        } else if len > 0 || room.0 == 0 {
            // The partition may have more records.
            session.due.insert(key.clone());
        }
        if !one.error.is_none() {
            session.due.insert(key.clone());
        }
        found.insert(key, one);
    }
    must_answer
}

fn read(
    context: &Context,
    Member { partition, wanted, .. }: &Member,
    (left, at_least_one): (usize, bool),
    limits: &Limits,
) -> Found {
    let none = Offset::new(-1);
    let mut found = Found {
        partition: wanted.partition,
        error: ErrorCode::NONE,
        high_watermark: none,
        log_start: none,
        transactions: Transactions { last_stable_offset: none, aborted: None },
        diverging: None,
        leader: None,
        preferred: None,
        records: None,
    };
    if !may_read(context, wanted, partition.as_deref(), limits) {
        found.error = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
        return found;
    }
    let Some(partition) = partition else {
        let absent = context.absent(wanted.topic(), wanted.partition);
        (found.error, found.leader) = (absent.code, absent.leader);
        return found;
    };
    let want = partition::Wanted {
        offset: wanted.offset,
        last_epoch: wanted.last_fetched,
        log_start: wanted.log_start,
        max_bytes: wanted.max_bytes.min(left),
        at_least_one,
        asker: limits.asker,
        read_committed: limits.read_committed,
    };
    match partition.read(want, wanted.believed) {
        Ok(read) => {
            found.high_watermark = read.high_watermark;
            found.log_start = read.log_start;
            found.diverging = read.diverging;
            found.records = read.slice;
            found
                .records
                .iter_mut()
                .filter(|_| limits.avoids_empty_pairs)
                .for_each(LogSlice::avoid_empty_pairs);
            let aborted = read.aborted.iter().map(|aborted| (aborted.producer_id, aborted.first_offset));
            found.transactions.aborted = limits.read_committed.then(|| aborted.collect());
            found.transactions.last_stable_offset = read.last_stable_offset;
        }
        Err(code) => {
            found.error = code;
            if code == ErrorCode::OFFSET_OUT_OF_RANGE {
                found.log_start = partition.log().log_start();
                found.transactions.last_stable_offset = partition.last_stable_offset();
                found.high_watermark = partition.high_watermark();
            } else if code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                found.leader = leader_hints::successor(partition, context.me);
            } else if code == ErrorCode::FENCED_LEADER_EPOCH {
                // This broker leads, in an epoch that the client doesn't know yet.
                found.leader = Some(partition.leader());
            }
        }
    }
    found
}

/// Drops partial batches, which a client would discard and be charged for again. Returns the remaining bytes.
fn keep_whole_batches(session: &Session, found: &mut BTreeMap<MemberKey, Found>) -> usize {
    let mut bytes = 0;
    for (key, one) in found {
        let Some(slice) = &mut one.records else { continue };
        if let Some(partition) = session.members.get(key).and_then(|member| member.partition.as_ref()) {
            partition.log().drop_partial_batch(slice);
        }
        bytes += slice.len();
    }
    bytes
}

/// Authorizes one read, so that a revoked ACL also stops a session or a fetch that is waiting.
fn may_read(context: &Context, wanted: &Wanted, partition: Option<&Partition>, limits: &Limits) -> bool {
    let allows = |topic: &TopicName| limits.access.allows(Read, Resource::topic(topic.as_str()));
    match (limits.asker, partition) {
        (Asker::Follower(..) | Asker::Repairer, _) => limits.access.allows(ClusterAction, Resource::CLUSTER),
        (_, Some(partition)) => allows(partition.topic()),
        _ if wanted.topic_id == TopicId::NONE => allows(&wanted.topic),
        _ => context.metadata.view().names.get(&wanted.topic_id).is_none_or(allows),
    }
}

/// Verifies unchecked slices, on a blocking thread.
async fn check(
    context: &Context,
    session: &Session,
    limits: &Limits,
    found: &mut BTreeMap<MemberKey, Found>,
) -> Result<(), Outcome> {
    let interrupted = |_| Outcome::Close("a read was interrupted".to_owned());
    for (key, one) in found {
        if one.error.is_none() && one.records.as_ref().is_none_or(LogSlice::is_checked) {
            continue;
        }
        let Some(member @ Member { partition: Some(partition), .. }) = session.members.get(key) else {
            continue;
        };
        if !one.error.is_none() && partition.log().needs_survey() {
            // The batch may be intact, after corruption that its lookup could not pass.
            let log = Arc::clone(partition.log());
            let _ = tokio::task::spawn_blocking(move || log.survey()).await.map_err(interrupted)?;
            *one = read(context, member, (1, true), limits);
        }
        let (Some(mut slice), partition) = (one.records.take(), Arc::clone(partition)) else { continue };
        let checked = tokio::task::spawn_blocking(move || partition.check(&mut slice).map(|()| slice));
        match checked.await.map_err(interrupted)? {
            Ok(slice) => one.records = Some(slice),
            Err(code) => one.error = code,
        }
    }
    Ok(())
}

fn count_traffic(session: &Session, found: &BTreeMap<MemberKey, Found>) {
    for (key, one) in found {
        if let Some(slice) = &one.records
            && let Some(Member { partition: Some(partition), .. }) = session.members.get(key)
        {
            partition.traffic.fetched(slice.len(), session.follows);
        }
    }
}

fn group(found: BTreeMap<MemberKey, Found>) -> (Vec<FetchedTopic<LogSlice>>, Vec<Transactions>) {
    let mut transactions = Vec::with_capacity(found.len());
    let mut topics: Vec<FetchedTopic<LogSlice>> = Vec::new();
    for ((name, id, _), one) in found {
        let Found {
            partition, error, high_watermark, log_start, diverging, leader, preferred, records, ..
        } = one;
        let partition = FetchedPartition {
            partition,
            error,
            high_watermark,
            log_start,
            diverging,
            leader,
            preferred,
            records,
        };
        transactions.push(one.transactions);
        match topics.last_mut().filter(|last| last.name == name && last.id == id) {
            Some(last) => last.partitions.push(partition),
            None => topics.push(FetchedTopic { name, id, partitions: vec![partition] }),
        }
    }
    (topics, transactions)
}

fn answer(header: &RequestHeader, answer: FetchAnswer<LogSlice>, transactions: Vec<Transactions>) -> Outcome {
    Outcome::Reply(encode_fetch_with_transactions(header, answer, transactions))
}

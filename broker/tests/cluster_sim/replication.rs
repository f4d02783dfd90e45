//! Fetch sessions between brokers: the production `FollowerSession` on one side, and the production
//! `CachedFetchSession` and `fetch::result` on the other. A connection keeps its messages in order, so a lost
//! one stalls it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_broker::api::fetch::result::{self, FetchResult};
use loggos_broker::api::fetch::session::{CachedFetchSession, FetchPartition, FetchPartitionKey, is_full};
use loggos_broker::log::Log;
use loggos_broker::partition::changes::PartitionSubscription;
use loggos_broker::partition::fencing::IDLE_FETCH_INTERVAL;
use loggos_broker::partition::pipelining::{LeaderPipeline, PipelineHeader};
use loggos_broker::partition::replica_fetcher::follower_session::FollowerSession;
use loggos_broker::partition::{
    FetchOrigin, LogReadResult, Partition, ReadRequest, RepairResponse, ReplicaManager, fetch_arrival,
    replica_fetcher,
};
use loggos_broker::repair_request;
use loggos_protocol::frame::PREFIX_LEN;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId};
use loggos_protocol::kafka::fetch_response::Part;
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};
use loggos_protocol::kafka::{ApiKey, ErrorCode, RequestHeader, api, decode_response};
use loggos_registry::clock;
use rand::RngExt;

use crate::world::{Address, BrokerEvent, Event, World};

/// How long a follower waits for a response before it connects again.
const REQUEST_TIMEOUT_MS: i64 = 160;
/// A leader keeps so many connections, so that late requests still find theirs.
const CONNECTIONS_MAX: usize = 12;
/// An idle follower fetches so often in the time after which it would count as silent.
const IDLE_FETCHES_PER_SILENCE: u32 = 3;
/// How often an empty response that is held back is read again. The broker is notified of changes instead.
const HELD_POLL: Duration = Duration::from_millis(50);
/// The version in which followers and repairs fetch.
const FETCH_VERSION: i16 = 17;
/// The limit of a response to a repair, so small that a hole takes several fetches.
const REPAIR_BYTES: usize = 500;

/// The receiving end of a connection, which puts messages back in the order of their session epochs.
struct Inbox<T> {
    next: i32,
    early: BTreeMap<i32, T>,
}

impl<T> Inbox<T> {
    const fn new() -> Self {
        Self { next: 0, early: BTreeMap::new() }
    }

    fn pop(&mut self) -> Option<T> {
        self.early.remove(&self.next).inspect(|_| self.next += 1)
    }
}

/// A follower's connection to one leader.
pub struct Fetcher {
    connection: u64,
    session: FollowerSession,
    changes: PartitionSubscription,
    responses: Inbox<FetchResponse>,
    in_flight: usize,
    /// Since when it expects the next response.
    waits_since: i64,
    /// Whether it waits for a hung disk, until the connection times out.
    is_stuck: bool,
}

/// A leader's side of that connection.
pub struct FetchSession {
    from: Address,
    requests: Inbox<FetchRequest>,
    /// The requests without a response, each with its number.
    queue: VecDeque<(FetchRequest, u64)>,
    /// Whether the first of them has been applied to the session, and waits for records.
    is_parked: bool,
    partitions: CachedFetchSession,
    pipeline: LeaderPipeline,
}

impl FetchSession {
    fn origin(&self, request: &FetchRequest) -> FetchOrigin {
        FetchOrigin::Follower(self.from.broker, BrokerEpoch::new(request.replica_state.replica_epoch))
    }
}

/// The reads for one response.
#[derive(Default)]
struct Reads {
    results: BTreeMap<FetchPartitionKey, FetchResult>,
    /// The bytes of the results' slices, in their order.
    records: VecDeque<Bytes>,
    /// Whether any records were read at a cursor, ahead of the fetch offset.
    is_ahead: bool,
}

impl Reads {
    /// Reads up to `max_bytes` of every partition. The fetch handler reads only those that are due.
    fn of(
        session: &mut CachedFetchSession,
        table: &ReplicaManager,
        me: BrokerId,
        origin: FetchOrigin,
        max_bytes: usize,
    ) -> Self {
        let mut all = Vec::from_iter(session.partitions().map(|cached| cached.requested.clone()));
        all.sort_by_key(|requested| (requested.topic_id, requested.partition));

        let mut reads = Self::default();
        for requested in all {
            // The replica may have been replaced since the last read.
            let token = session.set(requested, |requested| find_replica(table, requested));
            let cached = session.slot(token).unwrap();
            let id = cached.requested.partition;
            let Some(partition) = &cached.partition else {
                let absent = result::without_records(id, ErrorCode::NOT_LEADER_OR_FOLLOWER);
                reads.results.insert(cached.key.clone(), absent);
                continue;
            };

            let request = cached.read_request(origin, false, max_bytes, true);
            let found = read(partition, request, cached.requested.current_leader_epoch);
            if let Ok((_, bytes)) = &found
                && !bytes.is_empty()
            {
                reads.records.push_back(bytes.clone());
                reads.is_ahead |= request.is_ahead;
            }

            let result = result::result_of(id, partition, &request, found.map(|(read, _)| read), me);
            reads.results.insert(cached.key.clone(), result);
        }
        reads
    }

    /// The response as its receiver decodes it.
    fn into_response(self, request: &FetchRequest, session: &CachedFetchSession) -> FetchResponse {
        let Self { results, mut records, .. } = self;
        let api = api::find(ApiKey::Fetch as i16).unwrap();
        let header = RequestHeader { api, version: FETCH_VERSION, correlation_id: 0, client_id: None };

        let mut frame: Vec<u8> = Vec::new();
        for part in result::encode_response(&header, request, session, results, &[]) {
            let bytes = match part {
                Part::Bytes(bytes) => bytes,
                // The slice may have lost a partial batch since it was read.
                Part::Records(slice) => records.pop_front().unwrap().slice(..slice.len()),
            };
            frame.extend_from_slice(&bytes);
        }
        assert!(records.is_empty(), "a response has all records that were read for it");

        let frame = Bytes::from(frame).slice(PREFIX_LEN..);
        let (_, response) = decode_response::<FetchRequest>(frame, FETCH_VERSION).unwrap();
        response
    }
}

fn find_replica(table: &ReplicaManager, requested: &FetchPartition) -> Option<Arc<Partition>> {
    table.get_by_id(requested.topic_id, requested.partition)
}

fn instant(now: i64) -> Instant {
    static ZERO: LazyLock<Instant> = LazyLock::new(Instant::now);
    *ZERO + Duration::from_millis(now.unsigned_abs())
}

/// Reads as the fetch handler does: the result, and its bytes once they are checked.
pub fn read(
    partition: &Partition,
    read_request: ReadRequest,
    epoch: LeaderEpoch,
) -> Result<(LogReadResult, Bytes), ErrorCode> {
    checked(partition, partition.read(read_request, epoch)?)
}

pub fn checked(partition: &Partition, mut read: LogReadResult) -> Result<(LogReadResult, Bytes), ErrorCode> {
    let Some(slice) = &mut read.slice else { return Ok((read, Bytes::new())) };
    if !slice.is_checked() {
        partition.check(slice)?;
    }
    let bytes = slice.read().map_err(|_| ErrorCode::KAFKA_STORAGE_ERROR)?;
    Ok((read, bytes))
}

impl World {
    /// Sends the requests that are due to each leader.
    pub fn fetch(&mut self, broker: BrokerId) {
        let (now, process) = (self.now, self.process(broker));
        let Some(view) = &process.view else { return };
        let leaders = replica_fetcher::leaders(broker, &process.table, view);
        let leaders: Vec<_> = leaders.into_iter().map(|(leader, known)| (leader, known.epoch)).collect();
        process.fetchers.retain(|leader, fetcher| {
            let is_waiting = fetcher.in_flight > 0 || fetcher.is_stuck;
            leaders.contains(leader) && (!is_waiting || now - fetcher.waits_since < REQUEST_TIMEOUT_MS)
        });
        for key @ (leader, _) in leaders {
            let connection = self.next_serial();
            let idle_interval = self.idle_interval();
            let process = self.process(broker);
            let (table, from) = (&process.table, process.address);
            let fetcher = process.fetchers.entry(key).or_insert_with(|| Fetcher {
                connection,
                session: FollowerSession::new(broker, leader, idle_interval),
                changes: table.subscribe(),
                responses: Inbox::new(),
                in_flight: 0,
                waits_since: now,
                is_stuck: false,
            });
            if fetcher.is_stuck {
                continue;
            }
            fetcher.session.update_members(table, fetcher.changes.take());
            let requests: Vec<_> =
                std::iter::from_fn(|| fetcher.session.request(instant(now), || true)).collect();
            if fetcher.in_flight == 0 {
                fetcher.waits_since = now;
            }
            let idle_wait = fetcher.session.idle_wait();
            if !requests.is_empty() && !idle_wait.is_zero() {
                fetcher.waits_since = now + idle_wait.as_millis() as i64;
            }
            fetcher.in_flight += requests.len();
            let connection = fetcher.connection;
            for request in requests.into_iter().map(Box::new) {
                let is_lost =
                    self.faults.broken_links.contains(&(broker, leader)) && !self.faults.passes_small_packets;
                if !is_lost && let Some(to) = self.running.get(&leader) {
                    self.send(Event::Broker(to.address, BrokerEvent::Fetch { from, connection, request }));
                }
            }
        }
    }

    /// How often an idle follower fetches.
    fn idle_interval(&self) -> Duration {
        // Silences are far shorter here than in a real cluster.
        let silence = Duration::from_millis(self.plan.timeouts().silence_ms.unsigned_abs());
        (silence / IDLE_FETCHES_PER_SILENCE).min(IDLE_FETCH_INTERVAL)
    }

    pub fn take_fetch(
        &mut self,
        leader: BrokerId,
        (from, connection): (Address, u64),
        request: FetchRequest,
    ) {
        let process = self.process(leader);
        if request.session_epoch == 0 {
            if process.fetch_sessions.len() >= CONNECTIONS_MAX {
                process.fetch_sessions.pop_first();
            }
            let session = FetchSession {
                from,
                requests: Inbox::new(),
                queue: VecDeque::new(),
                is_parked: false,
                partitions: CachedFetchSession::new(0),
                pipeline: LeaderPipeline::default(),
            };
            process.fetch_sessions.insert(connection, session);
        }
        let Some(session) = process.fetch_sessions.get_mut(&connection) else { return };
        session.requests.early.insert(request.session_epoch, request);
        while let Some(request) = session.requests.pop() {
            let table = &process.table;
            let header = PipelineHeader::of(&request).expect("a follower's request has a header");
            let number = fetch_arrival::note_request(table, &mut session.pipeline, from.broker, header);
            fetch_arrival::apply_reports(table, &request, session.origin(&request));
            session.queue.push_back((request, number));
        }
        self.serve(leader, connection, None);
    }

    /// Responds to a connection's requests in order, until one has to wait. `timed_out` is the session epoch
    /// of one whose wait has ended.
    pub fn serve(&mut self, leader: BrokerId, connection: u64, timed_out: Option<i32>) {
        loop {
            let process = self.process(leader);
            let Some(session) = process.fetch_sessions.get_mut(&connection) else { return };
            let Some((request, number)) = session.queue.front() else { return };
            let (address, turn, wait) = (process.address, request.session_epoch, request.max_wait_ms);
            let is_overtaken = session.pipeline.is_overtaken(*number);
            let is_new = !std::mem::replace(&mut session.is_parked, true);
            if is_new {
                let (origin, table) = (session.origin(request), &process.table);
                session
                    .partitions
                    .update(FETCH_VERSION, request, origin, |requested| find_replica(table, requested));
            }
            if !self.respond(leader, connection, is_overtaken || wait == 0 || timed_out == Some(turn)) {
                if is_new {
                    let timeout = BrokerEvent::FetchTimeout { connection, turn };
                    self.after(wait.into(), Event::Broker(address, timeout));
                }
                return;
            }
        }
    }

    /// Delivers a repair's fetch and its response, without a delay.
    pub fn supply(
        &self,
        (broker, source): (BrokerId, BrokerId),
        id: PartitionId,
        offset: Offset,
    ) -> RepairResponse {
        let process =
            self.running.get(&source).filter(|_| !self.faults.broken_links.contains(&(broker, source)));
        let Some(partition) = process.and_then(|process| process.partition(id)) else {
            return RepairResponse::failed(ErrorCode::NETWORK_EXCEPTION);
        };

        let table = &self.running[&source].table;
        let (request, origin) = (repair_request(&partition, offset), FetchOrigin::Repairer);
        let mut session = CachedFetchSession::new(0);
        session.update(FETCH_VERSION, &request, origin, |requested| find_replica(table, requested));

        let reads = Reads::of(&mut session, table, source, origin, REPAIR_BYTES);
        let mut response = reads.into_response(&request, &session);
        RepairResponse::from(response.responses[0].partitions.remove(0))
    }

    /// Responds to the waiting requests after an append.
    pub fn wake_fetches(&mut self, leader: BrokerId) {
        let connections: Vec<u64> = self.process(leader).fetch_sessions.keys().copied().collect();
        connections.into_iter().for_each(|connection| self.serve(leader, connection, None));
    }

    /// Responds to the first request if there is news or it `is_due`; returns whether it did.
    fn respond(&mut self, leader: BrokerId, connection: u64, is_due: bool) -> bool {
        let max_bytes = self.rng.random_range(100..3_000);
        let process = self.process(leader);
        let session = process.fetch_sessions.get_mut(&connection).unwrap();
        let (request, _) = &session.queue[0];
        let (origin, turn) = (session.origin(request), request.session_epoch);

        let partitions = &mut session.partitions;
        let mut reads = Reads::default();
        if request.max_bytes > 0 {
            reads = Reads::of(partitions, &process.table, leader, origin, max_bytes);
            let has_news = reads.results.values().any(|(result, _)| result::has_more_than_offsets(result));
            if !is_due && !has_news {
                return false;
            }
        }

        result::select_for_response(partitions, &mut reads.results, is_full(request));
        if reads.results.is_empty()
            && request.max_bytes > 0
            && let Some(left) = session.pipeline.idle_wait_left(process.table.fencing(), clock::moment())
        {
            let timeout = Event::Broker(process.address, BrokerEvent::FetchTimeout { connection, turn });
            self.after(left.min(HELD_POLL).as_millis() as i64, timeout);
            self.count("idle fetch held");
            return false;
        }

        result::keep_whole_batches(partitions, &mut reads.results);
        result::advance_cursors(partitions, &reads.results);
        let is_ahead = reads.is_ahead;
        let is_large = !reads.records.is_empty();
        let response = Box::new(reads.into_response(request, partitions));

        let to = session.from;
        session.queue.pop_front();
        session.is_parked = false;
        session.pipeline.respond(0, clock::moment());
        if is_ahead {
            self.count("read ahead");
        }

        let is_narrow =
            self.faults.passes_small_packets && self.faults.broken_links.contains(&(to.broker, leader));
        if is_narrow && is_large {
            self.count("large response lost");
        } else {
            self.send(Event::Broker(to, BrokerEvent::Fetched { connection, turn, response }));
        }
        true
    }

    pub fn take_response(
        &mut self,
        broker: BrokerId,
        (connection, turn): (u64, i32),
        response: FetchResponse,
    ) {
        let (now, is_hung, mut arrived) = (self.now, self.is_hung(broker), Some(response));
        loop {
            let mut fetchers = self.process(broker).fetchers.values_mut();
            let Some(fetcher) = fetchers.find(|fetcher| fetcher.connection == connection) else { return };
            fetcher.responses.early.extend(arrived.take().map(|response| (turn, response)));
            let Some(response) = fetcher.responses.pop().filter(|_| !fetcher.is_stuck) else { return };
            (fetcher.in_flight, fetcher.waits_since) = (fetcher.in_flight - 1, now);
            let parts = fetcher.session.parts_of(response, instant(now));
            if is_hung && !replica_fetcher::is_small(&parts) {
                fetcher.is_stuck = true;
                return;
            }
            let ends = |log: &Log| (log.log_end(), log.flushed_end());
            let before: Vec<_> =
                parts.iter().map(|part| (part.partition.clone(), ends(part.partition.log()))).collect();
            // Brokers are busy in every other second.
            fetcher.session.applied(replica_fetcher::take(parts), instant(now), |_| now / 1000 % 2 == 1);
            for (partition, (end, flushed)) in before {
                if partition.log().log_end() < end {
                    self.trace(format_args!("broker {broker} truncates {:?} from {end}", partition.log()));
                    self.count("truncated");
                    self.check_candidates();
                } else if partition.log().log_end() > end && flushed < end {
                    self.count("appended during a flush");
                }
            }
            self.fetch(broker);
        }
    }
}

//! Fetch sessions between brokers: the production `FollowerSession` on one side, and the production cursors
//! and `Partition::read` on the other. A connection keeps its messages in order, so a lost one stalls it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_broker::log::Log;
use loggos_broker::partition::changes::Subscription;
use loggos_broker::partition::follower_session::FollowerSession;
use loggos_broker::partition::pipelining::{Cursor, Header, Pipeline};
use loggos_broker::partition::{
    FetchOrigin, Partition, Read, ReadRequest, RepairResponse, arrival, follower,
};
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::FetchPartition;
use loggos_protocol::kafka::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};
use loggos_registry::clock;
use rand::RngExt;

use crate::registry::TOPIC_ID;
use crate::world::{Address, BrokerEvent, Event, World};

/// How long a follower waits for a response before it connects again.
const REQUEST_TIMEOUT_MS: i64 = 160;
/// A leader keeps so many connections, so that late requests still find theirs.
const CONNECTIONS_MAX: usize = 12;
/// The share of connections on which one side is of a version without pipelining.
const UNPIPELINED: f64 = 0.2;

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
    changes: Subscription,
    responses: Inbox<FetchResponse>,
    in_flight: usize,
    /// Since when it waits for the next response.
    waits_since: i64,
    /// Whether it waits for a hung disk, until the connection times out.
    is_stuck: bool,
}

/// A leader's side of that connection.
pub struct FetchSession {
    from: Address,
    requests: Inbox<FetchRequest>,
    /// The requests without a response, each with its number if it is pipelined.
    queue: VecDeque<(FetchRequest, Option<u64>)>,
    /// Whether the first of them has been applied to the session, and waits for records.
    is_parked: bool,
    partitions: BTreeMap<i32, (FetchPartition, Cursor)>,
    pipeline: Pipeline,
}

impl FetchSession {
    fn origin(&self, request: &FetchRequest) -> FetchOrigin {
        FetchOrigin::Follower(self.from.broker, BrokerEpoch::new(request.replica_state.replica_epoch))
    }

    /// Applies the first request, as the fetch handler's `update` does.
    fn update(&mut self) {
        let (request, _) = &self.queue[0];
        for id in request.forgotten_topics_data.iter().flat_map(|topic| &topic.partitions) {
            self.partitions.remove(id);
        }
        for entry in request.topics.iter().flat_map(|topic| &topic.partitions) {
            let (requested, cursor) = self.partitions.entry(entry.partition).or_default();
            cursor.update(entry);
            *requested = entry.clone();
        }
    }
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
) -> Result<(Read, Bytes), ErrorCode> {
    checked(partition, partition.read(read_request, epoch)?)
}

pub fn checked(partition: &Partition, mut read: Read) -> Result<(Read, Bytes), ErrorCode> {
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
        let leaders = follower::leaders(broker, &process.table, view);
        let leaders: Vec<_> = leaders.into_iter().map(|(leader, known)| (leader, known.epoch)).collect();
        process.fetchers.retain(|leader, fetcher| {
            let is_waiting = fetcher.in_flight > 0 || fetcher.is_stuck;
            leaders.contains(leader) && (!is_waiting || now - fetcher.waits_since < REQUEST_TIMEOUT_MS)
        });
        for key @ (leader, _) in leaders {
            let (connection, is_pipelined) = (self.next_serial(), !self.rng.random_bool(UNPIPELINED));
            let process = self.process(broker);
            let (table, from) = (&process.table, process.address);
            let fetcher = process.fetchers.entry(key).or_insert_with(|| Fetcher {
                connection,
                session: FollowerSession::new(broker, leader, is_pipelined),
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
            fetcher.in_flight += requests.len();
            let connection = fetcher.connection;
            for request in requests.into_iter().map(Box::new) {
                if let Some(to) = self
                    .running
                    .get(&leader)
                    .filter(|_| !self.faults.broken_links.contains(&(broker, leader)))
                {
                    self.send(Event::Broker(to.address, BrokerEvent::Fetch { from, connection, request }));
                }
            }
        }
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
                partitions: BTreeMap::new(),
                pipeline: Pipeline::default(),
            };
            process.fetch_sessions.insert(connection, session);
        }
        let Some(session) = process.fetch_sessions.get_mut(&connection) else { return };
        session.requests.early.insert(request.session_epoch, request);
        while let Some(request) = session.requests.pop() {
            let table = &process.table;
            let number = if let Some(header) = Header::of(&request) {
                let number = arrival::note_request(table, &mut session.pipeline, from.broker, header);
                arrival::apply_reports(table, &request, session.origin(&request));
                Some(number)
            } else {
                table.fencing().follower_fetched(from.broker, clock::moment());
                None
            };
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
            let is_overtaken = number.is_some_and(|number| session.pipeline.is_overtaken(number));
            let is_new = !std::mem::replace(&mut session.is_parked, true);
            if is_new {
                session.update();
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
        let read_request = ReadRequest {
            offset,
            last_epoch: LeaderEpoch::NONE,
            is_ahead: false,
            log_start: Offset::ZERO,
            max_bytes: 500,
            at_least_one: true,
            origin: FetchOrigin::Repairer,
            read_committed: false,
        };
        let (error, records) = match read(&partition, read_request, LeaderEpoch::NONE) {
            Ok((_, records)) => (ErrorCode::NONE, records),
            Err(error) => (error, Bytes::new()),
        };
        RepairResponse { error, log_start: partition.log().log_start(), records }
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
        let (request, number) = &session.queue[0];
        let (origin, turn, is_pipelined) = (session.origin(request), request.session_epoch, number.is_some());
        let (allows_records, mut parts, mut is_ahead) = (request.max_bytes > 0, Vec::new(), false);
        session.partitions.retain(|id, (requested, cursor)| {
            if !allows_records {
                return true;
            }
            let report = ReadRequest::report(origin, requested);
            let read_request = ReadRequest { max_bytes, at_least_one: true, ..report }.at(*cursor);
            let partition = process.table.get_by_id(TOPIC_ID, PartitionId::new(*id));
            let (data, end) = partition_data(partition.as_deref(), requested, read_request);
            let stays = !is_pipelined || !has_records(&data) || cursor.advance(end);
            is_ahead |= read_request.is_ahead && has_records(&data);
            parts.push(data);
            stays
        });
        let is_news = |data: &PartitionData| {
            data.error_code != 0 || data.diverging_epoch.epoch >= 0 || has_records(data)
        };
        if !is_due && allows_records && !parts.iter().any(is_news) {
            return false;
        }
        let to = session.from;
        session.queue.pop_front();
        session.is_parked = false;
        session.pipeline.respond(0, clock::moment());
        if is_ahead {
            self.count("read ahead");
        }
        let topic = FetchableTopicResponse::default().with_topic_id(TOPIC_ID.raw()).with_partitions(parts);
        let response = Box::new(FetchResponse::default().with_responses(vec![topic]));
        self.send(Event::Broker(to, BrokerEvent::Fetched { connection, turn, response }));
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
            if is_hung && !follower::is_small(&parts) {
                fetcher.is_stuck = true;
                return;
            }
            let ends = |log: &Log| (log.log_end(), log.flushed_end());
            let before: Vec<_> =
                parts.iter().map(|part| (part.partition.clone(), ends(part.partition.log()))).collect();
            // Brokers are busy in every other second.
            fetcher.session.applied(follower::take(parts), instant(now), |_| now / 1000 % 2 == 1);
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

fn has_records(data: &PartitionData) -> bool {
    data.records.as_ref().is_some_and(|bytes| !bytes.is_empty())
}

/// A partition of a response, and the offset after its records.
fn partition_data(
    partition: Option<&Partition>,
    request: &FetchPartition,
    read_request: ReadRequest,
) -> (PartitionData, Option<Offset>) {
    let mut data = PartitionData::default().with_partition_index(request.partition);
    let Some(partition) = partition else {
        return (data.with_error_code(ErrorCode::NOT_LEADER_OR_FOLLOWER.raw()), None);
    };
    data.log_start_offset = partition.log().log_start().raw();
    match read(partition, read_request, LeaderEpoch::new(request.current_leader_epoch)) {
        Ok((mut read, mut bytes)) => {
            if let Some((epoch, end)) = read.diverging {
                (data.diverging_epoch.epoch, data.diverging_epoch.end_offset) = (epoch.raw(), end.raw());
            }
            let end = read.slice.as_mut().and_then(|slice| {
                partition.log().drop_partial_batch(slice);
                bytes.truncate(slice.len());
                partition.log().offset_after(slice)
            });
            (data.with_high_watermark(read.high_watermark.raw()).with_records(Some(bytes)), end)
        }
        Err(code) => (data.with_error_code(code.raw()), None),
    }
}

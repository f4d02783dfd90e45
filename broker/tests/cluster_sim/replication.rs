//! Fetch sessions between brokers: the production `FollowerSession` on one side, and `Partition::read` on the
//! other.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_broker::partition::changes::Subscription;
use loggos_broker::partition::follower_session::FollowerSession;
use loggos_broker::partition::{FetchOrigin, Partition, Read, ReadRequest, RepairResponse, follower};
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::fetch_request::FetchPartition;
use loggos_protocol::kafka::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};
use loggos_registry::clock;
use rand::RngExt;

use crate::Bug;
use crate::registry::TOPIC_ID;
use crate::world::{Address, BrokerEvent, Event, World};

/// How long a follower waits for a response before it connects again.
const REQUEST_TIMEOUT_MS: i64 = 160;
/// A leader keeps so many connections, so that late requests still find theirs.
const CONNECTIONS_MAX: usize = 12;

/// A follower's connection to one leader.
pub struct Fetcher {
    connection: u64,
    session: FollowerSession,
    changes: Subscription,
    /// When the request in flight was sent.
    sent: Option<i64>,
}

/// A leader's side of that connection.
pub struct FetchSession {
    from: Address,
    broker_epoch: BrokerEpoch,
    partitions: BTreeMap<i32, FetchPartition>,
    /// The session epoch of the request that waits for records.
    parked: Option<i32>,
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
    let mut read = partition.read(read_request, epoch)?;
    let Some(slice) = &mut read.slice else { return Ok((read, Bytes::new())) };
    if !slice.is_checked() {
        partition.check(slice)?;
    }
    let bytes = slice.read().map_err(|_| ErrorCode::KAFKA_STORAGE_ERROR)?;
    Ok((read, bytes))
}

impl World {
    /// As `follower::run`: sends the next request to each leader that has none in flight.
    pub fn fetch(&mut self, broker: BrokerId) {
        let (now, process) = (self.now, self.process(broker));
        let Some(view) = &process.view else { return };
        let leaders = process.table.leaders().into_iter().filter(|leader| *leader != broker);
        let leaders: Vec<_> =
            leaders.filter_map(|leader| Some((leader, view.brokers.get(&leader)?.epoch))).collect();
        process.fetchers.retain(|leader, fetcher| {
            leaders.contains(leader) && fetcher.sent.is_none_or(|sent| now - sent < REQUEST_TIMEOUT_MS)
        });
        for key @ (leader, _) in leaders {
            let (connection, process) = (self.next_serial(), self.process(broker));
            let (table, from) = (&process.table, process.address);
            let fetcher = process.fetchers.entry(key).or_insert_with(|| {
                let session = FollowerSession::new(broker, leader);
                Fetcher { connection, session, changes: table.subscribe(), sent: None }
            });
            if fetcher.sent.is_some() {
                continue;
            }
            fetcher.session.update_members(table, fetcher.changes.take());
            if fetcher.session.is_empty() {
                continue;
            }
            fetcher.sent = Some(now);
            let (connection, request) =
                (fetcher.connection, Box::new(fetcher.session.request(instant(now), || true)));
            if let Some(to) =
                self.running.get(&leader).filter(|_| !self.faults.broken_links.contains(&(broker, leader)))
            {
                self.send(Event::Broker(to.address, BrokerEvent::Fetch { from, connection, request }));
            }
        }
    }

    pub fn take_fetch(
        &mut self,
        leader: BrokerId,
        (from, connection): (Address, u64),
        request: FetchRequest,
    ) {
        let is_heard = self.bug != Some(Bug::IgnoresFollowersWithoutLease);
        let process = self.process(leader);
        let (turn, broker_epoch) =
            (request.session_epoch, BrokerEpoch::new(request.replica_state.replica_epoch));
        if turn == 0 {
            if process.fetch_sessions.len() >= CONNECTIONS_MAX {
                process.fetch_sessions.pop_first();
            }
            process.fetch_sessions.insert(
                connection,
                FetchSession { from, broker_epoch, partitions: BTreeMap::new(), parked: None },
            );
        }
        let Some(session) = process.fetch_sessions.get_mut(&connection) else { return };
        if is_heard {
            process.table.fencing().follower_fetched(from.broker, clock::moment());
        }
        for id in request.forgotten_topics_data.iter().flat_map(|topic| &topic.partitions) {
            session.partitions.remove(id);
        }
        session.partitions.extend(
            request.topics.into_iter().flat_map(|topic| topic.partitions).map(|one| (one.partition, one)),
        );
        (session.broker_epoch, session.parked) = (broker_epoch, Some(turn));
        let address = process.address;
        if !self.respond(leader, connection, false) {
            self.after(
                request.max_wait_ms.into(),
                Event::Broker(address, BrokerEvent::FetchTimeout { connection, turn }),
            );
        }
    }

    pub fn end_fetch(&mut self, leader: BrokerId, connection: u64, turn: i32) {
        if self
            .process(leader)
            .fetch_sessions
            .get(&connection)
            .is_some_and(|session| session.parked == Some(turn))
        {
            self.respond(leader, connection, true);
        }
    }

    /// As `Repairer::fetch`, without a delay.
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
        let sessions = self.process(leader).fetch_sessions.iter();
        let parked: Vec<u64> =
            sessions.filter(|(_, session)| session.parked.is_some()).map(|(id, _)| *id).collect();
        for connection in parked {
            self.respond(leader, connection, false);
        }
    }

    /// Sends the response if it has news or `is_due`; returns whether it did.
    fn respond(&mut self, leader: BrokerId, connection: u64, is_due: bool) -> bool {
        let max_bytes = self.rng.random_range(100..3_000);
        let process = &self.running[&leader];
        let session = &process.fetch_sessions[&connection];
        let parts = session.partitions.values().map(|request| {
            let ignores_epoch = self.bug == Some(Bug::IgnoresDivergence);
            let read_request = ReadRequest {
                offset: Offset::new(request.fetch_offset),
                last_epoch: if ignores_epoch {
                    LeaderEpoch::NONE
                } else {
                    LeaderEpoch::new(request.last_fetched_epoch)
                },
                // The leader takes a log that starts at its end for an empty one.
                log_start: Offset::new(if self.bug == Some(Bug::ContinuesAcrossRemovals) {
                    request.fetch_offset
                } else {
                    request.log_start_offset
                }),
                max_bytes,
                at_least_one: true,
                origin: FetchOrigin::Follower(session.from.broker, session.broker_epoch),
                read_committed: false,
            };
            partition_data(
                process.partition(PartitionId::new(request.partition)).as_deref(),
                request,
                read_request,
            )
        });
        let parts: Vec<PartitionData> = parts.collect();
        let has_records = |data: &PartitionData| data.records.as_ref().is_some_and(|bytes| !bytes.is_empty());
        if !is_due
            && !parts
                .iter()
                .any(|data| data.error_code != 0 || data.diverging_epoch.epoch >= 0 || has_records(data))
        {
            return false;
        }
        let to = session.from;
        self.process(leader).fetch_sessions.get_mut(&connection).unwrap().parked = None;
        let topic = FetchableTopicResponse::default().with_topic_id(TOPIC_ID.raw()).with_partitions(parts);
        let response = Box::new(FetchResponse::default().with_responses(vec![topic]));
        self.send(Event::Broker(to, BrokerEvent::Fetched { connection, response }));
        true
    }

    pub fn take_response(&mut self, broker: BrokerId, connection: u64, response: FetchResponse) {
        let (now, is_hung) = (self.now, self.is_hung(broker));
        let mut fetchers = self.process(broker).fetchers.values_mut();
        let Some(fetcher) = fetchers.find(|fetcher| fetcher.connection == connection) else { return };
        let parts = fetcher.session.partitions_of(response);
        if is_hung && !follower::is_small(&parts) {
            // It would wait for the disk, and the connection would time out.
            return;
        }
        let ends: Vec<_> = parts
            .iter()
            .map(|(member, _)| (member.partition.clone(), member.partition.log().log_end()))
            .collect();
        let (flushes, failed) = follower::take(parts);
        fetcher.session.rest(&failed, instant(now));
        fetcher.sent = None;
        for (partition, end) in ends.into_iter().filter(|(partition, end)| partition.log().log_end() < *end) {
            self.trace(format_args!("broker {broker} truncates {:?} from {end}", partition.log()));
            self.count("truncated");
            self.check_candidates();
        }
        if flushes.is_empty() {
            self.fetch(broker);
        }
    }
}

fn partition_data(
    partition: Option<&Partition>,
    request: &FetchPartition,
    read_request: ReadRequest,
) -> PartitionData {
    let mut data = PartitionData::default().with_partition_index(request.partition);
    let Some(partition) = partition else {
        return data.with_error_code(ErrorCode::NOT_LEADER_OR_FOLLOWER.raw());
    };
    data.log_start_offset = partition.log().log_start().raw();
    match read(partition, read_request, LeaderEpoch::new(request.current_leader_epoch)) {
        Ok((read, bytes)) => {
            if let Some((epoch, end)) = read.diverging {
                (data.diverging_epoch.epoch, data.diverging_epoch.end_offset) = (epoch.raw(), end.raw());
            }
            data.with_high_watermark(read.high_watermark.raw()).with_records(Some(bytes))
        }
        Err(code) => data.with_error_code(code.raw()),
    }
}

//! Plain, idempotent and transactional producers, mirrors, and consumers that read from any replica.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use loggos_broker::log::{AbortedTransaction, MarkerSource};
use loggos_broker::partition::{
    AckTicket, Acks, AppendParams, DelayedProduce, FetchOrigin, Partition, ProducerOrder, ReadRequest,
};
use loggos_protocol::batch::{
    Batch, BatchBuilder, BatchOptions, BatchProducer, Marker, Record, RecordView, records, split,
};
use loggos_protocol::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, TopicName,
    TransactionalId,
};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::produce_in_place::{Target, Topic};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record as _;
use loggos_protocol::registry::transaction::{
    self, Outcome, Participant, TransactionRecord, TransactionState,
};
use loggos_registry::clock;
use loggos_tier::snapshot::Nodes;
use rand::RngExt;

use crate::faults::Scenario;
use crate::oracle::History;
use crate::registry::TOPIC;
use crate::replication;
use crate::world::{Address, Event, PARTITIONS, World};

/// By so much the id of a producer exceeds that of the one it replaces.
const RENEWAL: i64 = 100;
const KEYS: u8 = 12;
const IN_FLIGHT_MAX: usize = 3;
const REQUEST_TIMEOUT_MS: i64 = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Never retries, and sometimes sends `acks=1` or `acks=0`.
    Plain,
    Idempotent,
    Transactional,
    /// Gives its offsets, and leaves some without a record.
    Mirror,
}

/// A producer of one partition.
pub struct Producer {
    pub id: ProducerId,
    partition: PartitionId,
    kind: Kind,
    /// For a mirror, its next offset.
    sequence: i32,
    /// Whether its open transaction has records.
    has_records: bool,
    /// Its batches from the oldest that is not acknowledged.
    queue: VecDeque<Request>,
    /// The brokers' ends of its connections.
    connections: BTreeMap<Address, ProducerOrder>,
    straggler: Option<Straggler>,
}

/// A batch that was in flight behind a refused one. It arrives before the retry, perhaps at the next leader.
struct Straggler {
    batch: Batch,
    refused_in: LeaderEpoch,
}

impl Straggler {
    fn arrive(self, connection: &ProducerOrder, partition: &Partition) {
        if partition.replica.leader().1 < self.refused_in {
            return;
        }
        let header = self.batch.header;
        let has_predecessor = partition.log().producers().has(&header, header.base_sequence.plus(-1));
        let appended = append(connection, partition, self.batch, Acks::All);
        assert!(has_predecessor || appended.is_err(), "{header:?} overtakes a refused batch");
    }
}

/// Appends a batch as the handler of Produce does.
fn append(
    connection: &ProducerOrder,
    partition: &Partition,
    batch: Batch,
    acks: Acks,
) -> Result<DelayedProduce, ErrorCode> {
    let target = Target { topic: Topic::Id(partition.topic_id()), partition: partition.id() };
    let order = connection.of(&target);
    let header = batch.header;
    let ticket = AckTicket::new(1);
    let params = AppendParams::new(acks, clock::now());
    match partition.appender.append_in_order(order, batch, &params, ticket.waiter(0)) {
        Ok(appended) => Ok(DelayedProduce { appended: appended.offsets, ticket }),
        Err(error) => {
            order.refused(&header, error.code(), partition.replica.leader().1);
            Err(error.code())
        }
    }
}

/// A batch or a marker, until it is acknowledged.
pub struct Request {
    pub batch: Batch,
    pub acks: Acks,
    /// The number of its transaction.
    pub transaction: Option<usize>,
    attempt: Option<Attempt>,
    is_done: bool,
}

/// A request that a leader has appended.
pub struct Attempt {
    pub leader: Address,
    pub epoch: LeaderEpoch,
    pub ticket: DelayedProduce,
    sent: i64,
}

impl Producer {
    /// In a compacted topic a record that was never acknowledged could hide one that was, so there all
    /// producers retry.
    pub fn all(is_compacted: bool, is_copy: bool) -> Vec<Self> {
        let kinds = [Kind::Idempotent, Kind::Transactional, Kind::Plain, Kind::Mirror];
        let kinds = kinds.into_iter().filter(|kind| !is_compacted || *kind != Kind::Plain);
        let kinds = kinds.filter(|kind| is_copy == (*kind == Kind::Mirror));
        let of = |(id, (kind, partition))| Self {
            id: ProducerId::new(id),
            partition,
            kind,
            sequence: 0,
            has_records: false,
            queue: VecDeque::new(),
            connections: BTreeMap::new(),
            straggler: None,
        };
        (0..).zip(kinds.flat_map(|kind| PARTITIONS.map(|partition| (kind, partition)))).map(of).collect()
    }

    /// Replaces it by a new producer.
    pub fn renew(&mut self) {
        (self.id, self.sequence, self.has_records) = (ProducerId::new(self.id.raw() + RENEWAL), 0, false);
        self.queue.clear();
        self.straggler = None;
    }

    /// The nodes of its transactional id, and of those that it has replaced.
    pub fn transaction_nodes(&self, histories: &BTreeMap<PartitionId, History>) -> Nodes {
        let next_number = histories[&self.partition].outcomes.len() as i32 * 2;
        let node = |id: i64| {
            let producer = transaction::Producer::new(id, 0);
            let mut record = TransactionRecord::new(producer, 60_000, Default::default());
            record.participants.insert(Participant::Partition(TopicName::new(TOPIC), self.partition));
            let marker = self.queue.iter().find_map(|request| Marker::of(&request.batch));
            (record.number, record.state) = match marker.filter(|marker| marker.producer_id == producer.id) {
                Some(Marker { coordinator_epoch: number, committed, .. }) => {
                    let outcome = Outcome::of(committed);
                    (number, TransactionState::Prepare(transaction::Marker { producer, number, outcome }))
                }
                None => (next_number, TransactionState::Ongoing),
            };
            (path::transaction(&TransactionalId::new(id.to_string())), record.to_bytes())
        };
        let has_begun = self.kind == Kind::Transactional && (next_number > 0 || self.has_records);
        (0..=self.id.raw()).rev().step_by(RENEWAL as usize).filter(|_| has_begun).map(node).collect()
    }

    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && !self.has_records
    }

    /// Gives up all requests in flight, so that they are sent again in order.
    fn retry(&mut self) {
        self.queue.iter_mut().for_each(|request| request.attempt = None);
        if self.kind == Kind::Plain {
            self.queue.clear();
        }
    }
}

/// One response as a consumer sees it.
pub struct Consumed {
    pub records: Vec<Record>,
    /// The consumer's position after it.
    pub next: Offset,
}

pub const fn read_request(from: Offset, max_bytes: usize, read_committed: bool) -> ReadRequest {
    ReadRequest {
        offset: from,
        last_epoch: LeaderEpoch::NONE,
        is_ahead: false,
        log_start: Offset::new(-1),
        max_bytes,
        at_least_one: true,
        origin: FetchOrigin::Verifier,
        read_committed,
    }
}

/// Fetches from any replica, and filters as Kafka's consumers do.
pub fn consume(
    partition: &Partition,
    from: Offset,
    max_bytes: usize,
    read_committed: bool,
) -> Result<Consumed, ErrorCode> {
    let (read, bytes) =
        replication::read(partition, read_request(from, max_bytes, read_committed), LeaderEpoch::NONE)?;
    Ok(filter(bytes, read.aborted, from))
}

/// The records of a response from the offset `from` on, without the `aborted` ones.
pub fn filter(bytes: Bytes, mut aborted: Vec<AbortedTransaction>, from: Offset) -> Consumed {
    let (mut consumed, mut hidden) = (Consumed { records: Vec::new(), next: from }, BTreeSet::new());
    for batch in split(bytes) {
        let batch = batch.expect("a response has only whole batches and one partial one");
        batch.check_crc().expect("a corrupt batch is never served");
        let begun = aborted.extract_if(.., |aborted| aborted.first_offset <= batch.header.last_offset());
        hidden.extend(begun.map(|aborted| aborted.producer_id));
        if let Some(marker) = Marker::of(&batch) {
            hidden.retain(|producer| marker.committed || *producer != marker.producer_id);
        } else if !hidden.contains(&batch.header.producer_id) {
            consumed
                .records
                .extend(records(&batch).unwrap().map(Result::unwrap).filter(|record| record.offset >= from));
        }
        consumed.next = batch.header.next_offset();
    }
    consumed
}

impl World {
    pub fn produce(&mut self, id: PartitionId) {
        let delay =
            self.rng.random_range(if self.plan.scenario == Scenario::Storm { 5..50 } else { 20..120 });
        self.after(delay, Event::Produce(id));
        self.check_progress(id);
        // Clients may know an old leader, so any broker that takes itself for the leader gets requests.
        let processes = self.running.values().filter(|process| process.paused_until <= self.now);
        let leading =
            processes.filter(|process| process.partition(id).is_some_and(|partition| partition.leads()));
        let leaders: Vec<Address> = leading.map(|process| process.address).collect();
        if leaders.is_empty() || self.now < self.faults.idle_until {
            return;
        }
        let own: Vec<usize> =
            (0..self.producers.len()).filter(|at| self.producers[*at].partition == id).collect();
        let (leader, at) = (self.any(&leaders), self.any(&own));
        self.enqueue(at);
        self.send_queued(at, leader);
        self.wake_fetches(leader.broker);
        self.run_due_work(leader.broker);
    }

    /// Gives a producer its next batch or marker, if it may have one.
    fn enqueue(&mut self, at: usize) {
        let (producer, now) = (&mut self.producers[at], clock::now());
        let history = self.histories.get_mut(&producer.partition).unwrap();
        // Only a producer that has stopped has no batch in the local log.
        if self.tier.is_used
            && producer.kind == Kind::Idempotent
            && producer.is_idle()
            && self.rng.random_bool(0.15)
        {
            producer.renew();
        }
        let (producer_id, producer_epoch) = (producer.id, ProducerEpoch::new(0));
        let transaction = (producer.kind == Kind::Transactional).then_some(history.outcomes.len());
        let request = |batch, acks| Request { batch, acks, transaction, attempt: None, is_done: false };
        if producer.has_records
            && producer.queue.is_empty()
            && (self.is_draining || self.rng.random_bool(0.6))
        {
            let (committed, coordinator_epoch) =
                (self.rng.random_bool(0.6), history.outcomes.len() as i32 * 2);
            history.outcomes.push(committed);
            producer.has_records = false;
            let marker = Marker { producer_id, producer_epoch, committed, coordinator_epoch };
            producer.queue.push_back(request(marker.to_batch(now), Acks::All));
            return self.count(if committed { "committed" } else { "aborted" });
        }
        let is_ending = producer.queue.iter().any(|request| request.batch.header.is_control());
        if self.is_draining || is_ending || producer.queue.len() >= IN_FLIGHT_MAX {
            return;
        }
        let numbered = BatchProducer {
            id: producer_id,
            epoch: producer_epoch,
            base_sequence: Sequence::new(producer.sequence),
        };
        let mut builder = BatchBuilder::new(BatchOptions {
            producer: (!matches!(producer.kind, Kind::Plain | Kind::Mirror)).then_some(numbered),
            transactional: transaction.is_some(),
            ..BatchOptions::default()
        });
        for _ in 0..self.rng.random_range(1..4) {
            let (key, value): (_, [u8; 8]) = ([self.rng.random_range(0..KEYS)], self.rng.random());
            let value = (!self.is_compacted || self.rng.random_bool(0.7)).then_some(&value[..]);
            builder.push(&RecordView { timestamp: now, key: Some(&key), value, headers: &[] });
            producer.sequence += 1;
        }
        let acks = if producer.kind == Kind::Plain && self.plan.mixes_acks {
            self.plan.draw_acks()
        } else if producer.kind == Kind::Plain && self.plan.scenario == Scenario::Storm && self.rng.random() {
            Acks::Leader
        } else {
            Acks::All
        };
        producer.has_records = transaction.is_some();
        let mut batch = builder.build();
        if producer.kind == Kind::Mirror {
            let (offset, gap) =
                (Offset::new(numbered.base_sequence.raw().into()), self.rng.random_range(0..3));
            batch.header.last_offset_delta += gap;
            batch.seal();
            if self.rng.random_bool(0.3) {
                batch = Batch::placeholder(offset, gap, LeaderEpoch::NONE);
            }
            batch.header.give_offset(offset);
            producer.sequence = batch.header.next_offset().raw() as i32;
        }
        let is_padding = batch.header.record_count == 0;
        producer.queue.push_back(request(batch, acks));
        if is_padding {
            self.count("padded");
        }
    }

    fn send_queued(&mut self, at: usize, leader: Address) {
        let producer = &mut self.producers[at];
        let attempts = || producer.queue.iter().filter_map(|request| request.attempt.as_ref());
        if attempts().any(|attempt| self.now - attempt.sent > REQUEST_TIMEOUT_MS) {
            producer.retry();
        } else if attempts().any(|attempt| attempt.leader != leader) {
            return;
        }
        let partition = self.running[&leader.broker].partition(producer.partition).unwrap();
        let connection = producer.connections.entry(leader).or_default();
        if let Some(straggler) = producer.straggler.take() {
            straggler.arrive(connection, &partition);
        }

        for (position, request) in producer.queue.iter_mut().enumerate() {
            if request.attempt.is_some() || request.is_done {
                continue;
            }
            // A mirror resumes at the target's end, and trusts what is below the high watermark.
            let header = request.batch.header;
            if producer.kind == Kind::Mirror && header.base_offset < partition.log().log_end() {
                if partition.high_watermark() < header.next_offset() {
                    return;
                }
                request.is_done = true;
                self.histories.get_mut(&producer.partition).unwrap().found(&request.batch, self.now);
                continue;
            }
            let appended = match Marker::of(&request.batch) {
                Some(marker) => {
                    partition.appender.append_marker(&marker, MarkerSource::CoordinatorV1, clock::now())
                }
                None => append(connection, &partition, request.batch.clone(), request.acks),
            };
            match appended {
                Ok(ticket) => {
                    request.attempt =
                        Some(Attempt { leader, epoch: partition.replica.leader().1, ticket, sent: self.now })
                }
                Err(code) => {
                    let is_retriable = [
                        ErrorCode::NOT_LEADER_OR_FOLLOWER,
                        ErrorCode::NOT_ENOUGH_REPLICAS,
                        ErrorCode::KAFKA_STORAGE_ERROR,
                        ErrorCode::CORRUPT_MESSAGE,
                    ];
                    // A deposed leader lacks the batches that its successor has acknowledged.
                    let is_current = partition.replica.leader().1
                        == self.registry.partition(producer.partition).leader_epoch;
                    // A replica that began after retention deleted a batch can't recognise its retry.
                    let age_ms = self.now - header.max_timestamp.raw();
                    let has_expired = code == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                        && partition.log_start() > Offset::ZERO
                        && partition.config().retention_ms.is_some_and(|ms| age_ms > ms);
                    assert!(
                        is_retriable.contains(&code) || position > 0 || !is_current || has_expired,
                        "{code} for {:?}",
                        request.batch.header
                    );
                    if producer.kind == Kind::Idempotent && code.retriable() {
                        let refused_in = partition.replica.leader().1;
                        let next = producer.queue.get(position + 1);
                        producer.straggler =
                            next.map(|next| Straggler { batch: next.batch.clone(), refused_in });
                    }
                    return;
                }
            }
        }
    }

    /// Takes the responses that a broker has for producers.
    pub fn collect_acknowledgements(&mut self, broker: BrokerId) {
        let address = self.running[&broker].address;
        let mut producers = std::mem::take(&mut self.producers);
        for producer in &mut producers {
            let mut has_failed = false;
            for request in &mut producer.queue {
                let Some(attempt) = request.attempt.as_mut().filter(|attempt| attempt.leader == address)
                else {
                    continue;
                };
                match attempt.ticket.ticket.verdict(0) {
                    None => {}
                    Some(Ok(())) => {
                        let attempt = request.attempt.take().unwrap();
                        request.is_done = true;
                        if request.acks == Acks::None {
                            self.count("sent with acks=0");
                        } else {
                            self.acknowledged(producer.partition, request, &attempt);
                        }
                    }
                    Some(Err(_)) => has_failed = true,
                }
            }
            if has_failed {
                producer.retry();
            }
            while producer.queue.pop_front_if(|request| request.is_done).is_some() {}
        }
        for (id, history) in &mut self.histories {
            let mut own = producers.iter().filter(|producer| producer.partition == *id);
            if own.all(|producer| producer.kind == Kind::Plain || producer.queue.is_empty()) {
                history.never_retried_end = history.acknowledged_end;
            }
        }
        self.producers = producers;
    }

    pub fn consume(&mut self) {
        let delay = self.rng.random_range(10..80);
        self.after(delay, Event::Consume);
        let (broker, id) = (self.any(&self.brokers()), self.any(&PARTITIONS));
        let process = self.running.get(&broker).filter(|process| process.paused_until <= self.now);
        let Some(partition) = process.and_then(|process| process.partition(id)) else { return };
        self.check_sent_away(broker, &partition);
        if self.has_direct_reads {
            self.read_directly(broker, partition.log());
        }
        let (start, end) = (partition.log().log_start().raw(), partition.high_watermark().raw());
        let from =
            Offset::new(self.rng.random_range(start..=end).max(if self.rng.random() { end - 6 } else { 0 }));
        let read_committed = self.rng.random();
        match consume(&partition, from, 600, read_committed) {
            Ok(consumed) => {
                self.count("read");
                self.check_consumed((broker, id), from, &consumed, read_committed);
            }
            Err(code) => {
                let is_healthy_leader = partition.leads()
                    && partition.remote.unsettled_epoch().is_none()
                    && self.faults.corrupted != Some(broker);
                // At an open transaction the consumer would wait, which a leader that is cut off refuses.
                let visible_end =
                    if read_committed { partition.replica.last_stable_offset().raw() } else { end };
                let is_committed = from >= partition.log_start() && from.raw() < visible_end;
                let must_serve = is_healthy_leader && !self.faults.has_had_sick_disk && is_committed;
                assert!(!must_serve, "broker {broker} refuses the committed offset {from}: {code}");
            }
        }
    }
}

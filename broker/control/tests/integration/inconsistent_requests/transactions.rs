//! The transaction coordinator under inconsistent requests, and with panics at random steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use loggos_control::group::ClientConnection;
use loggos_control::quarantine::Quarantine;
use loggos_control::transaction::machine::{
    InitProducerParams, MarkerDestination, TransactionAction, TransactionEvent, TransactionOperation,
    TransactionReply, TransactionRequest, TransactionStateMachine, TransactionTicket, TransactionTime,
    TransactionVersion, WriteResult,
};
use loggos_protocol::ids::{BrokerId, ProducerId, Timestamp, TransactionalId};
use loggos_protocol::registry::transaction::{
    Marker, Outcome, Participant, Producer, TransactionRecord, TransactionState,
};
use loggos_registry::{StoredTransaction, TransactionWrite};

use super::{Dice, for_each_seed};

const SEEDS: u64 = 100;
const STEPS: usize = 300;
const PLANTED_PANICS: u64 = 4;
/// The first is about to exhaust its epochs and its transaction numbers. The second is new.
const IDS: [&str; 2] = ["old", "new"];

struct World {
    dice: Dice,
    coordinator: TransactionStateMachine,
    now: TransactionTime,
    registry: BTreeMap<TransactionalId, StoredTransaction>,
    /// Every decision that was ever durable.
    decisions: Vec<Marker>,
    in_flight: Vec<TransactionAction>,
    waiting: BTreeSet<TransactionTicket>,
    last_reply: Option<TransactionReply>,
    /// The source of tickets and producer ids.
    counter: u32,
}

impl World {
    fn new(dice: Dice, quarantine: Arc<Quarantine>) -> Self {
        let now = TransactionTime { instant: Instant::now(), wall: Timestamp::new(0) };
        let mut record = TransactionRecord::new(Producer::new(0, i16::MAX - 3), 1000, now.wall);
        record.number = i32::MAX - 1;
        Self {
            dice,
            coordinator: TransactionStateMachine::new(quarantine),
            now,
            registry: BTreeMap::from([(IDS[0].into(), StoredTransaction { record, version: 0 })]),
            decisions: Vec::new(),
            in_flight: Vec::new(),
            waiting: BTreeSet::new(),
            last_reply: None,
            counter: 0,
        }
    }

    fn any_producer(&mut self, id: &str) -> Producer {
        let id = if self.dice.one_in(8) { self.dice.pick(&IDS) } else { id };
        let Some(StoredTransaction { record, .. }) = self.registry.get(&TransactionalId::from(id)) else {
            return Producer::new(i64::from(self.counter) + 2, 0);
        };
        match self.dice.below(8) {
            0 => record.previous.unwrap_or(Producer::NONE),
            1 => Producer::new(record.producer.id.raw(), self.dice.pick(&[-1, 0, 1, i16::MAX])),
            _ => record.producer,
        }
    }

    fn any_operation(&mut self, id: &str) -> TransactionOperation {
        let producer = self.any_producer(id);
        let participants = [
            Participant::from_wire("a", 0),
            Participant::from_wire("a", i32::MAX),
            Participant::Group("g".into()),
        ];
        match self.dice.below(10) {
            0 => TransactionOperation::Describe,
            1 => TransactionOperation::Verify(producer, self.dice.pick(&participants)),
            2..4 => TransactionOperation::Init(InitProducerParams {
                timeout_ms: self.dice.pick(&[1, 1000, i32::MAX]),
                expected: self.dice.maybe(&[producer]),
                may_create: !self.dice.one_in(4),
            }),
            4..7 => TransactionOperation::Add(producer, self.dice.some(3, &participants)),
            _ => {
                let outcome = self.dice.pick(&[Outcome::Commit, Outcome::Abort]);
                TransactionOperation::End(
                    producer,
                    outcome,
                    self.dice.pick(&[TransactionVersion::V1, TransactionVersion::V2]),
                )
            }
        }
    }

    fn send(&mut self, id: &str, operation: TransactionOperation) {
        self.counter += 1;
        let ticket = TransactionTicket(self.counter.into());
        self.waiting.insert(ticket);

        let connection = self.dice.one_in(2).then(ClientConnection::default);
        let request =
            TransactionRequest { id: id.into(), operation, connection, max_wait: Duration::from_secs(1) };
        self.coordinator.handle(self.now, TransactionEvent::Request(ticket, request));
    }

    fn poll_after(&mut self, ms: u32) {
        self.now.instant += Duration::from_millis(ms.into());
        self.now.wall = Timestamp::new(self.now.wall.raw() + i64::from(ms));

        let mut actions = Vec::new();
        self.coordinator.poll(self.now, &|_| Some(MarkerDestination::Leader(BrokerId::new(1))), &mut actions);
        for action in actions {
            match action {
                TransactionAction::Reply(ticket, reply) => {
                    assert!(self.waiting.remove(&ticket), "a request gets two responses");
                    self.last_reply = Some(reply);
                }
                TransactionAction::Report(..) => {}
                action => self.in_flight.push(action),
            }
        }
    }

    /// Performs any one of the actions in flight.
    fn complete_one(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }

        let index = self.dice.below(self.in_flight.len());
        let event = match self.in_flight.swap_remove(index) {
            TransactionAction::Read(ids) => TransactionEvent::Read(
                ids.iter().map(|id| (id.clone(), Ok(self.registry.get(id).cloned()))).collect(),
            ),
            TransactionAction::Write(writes) => {
                let ids = writes.into_iter().map(|write| self.write(write)).collect();
                TransactionEvent::Written(ids, WriteResult::Durable)
            }
            TransactionAction::AllocateProducerId(id) => {
                self.counter += 1;
                TransactionEvent::Allocated(id, Some(ProducerId::new(self.counter.into())))
            }
            TransactionAction::SendMarkers(destination, deliveries) => {
                for delivery in &deliveries {
                    assert!(self.decisions.contains(&delivery.marker), "a marker precedes its decision");
                }
                TransactionEvent::Delivered(destination, vec![true; deliveries.len()])
            }
            TransactionAction::Reply(..) | TransactionAction::Report(..) => {
                unreachable!("they have no result")
            }
        };
        self.coordinator.handle(self.now, event);
    }

    fn write(&mut self, TransactionWrite { id, record, expected }: TransactionWrite) -> TransactionalId {
        let current = self.registry.get(&id).map(|stored| stored.version);
        assert_eq!(expected, current, "the only coordinator has a stale record");
        if let TransactionState::Prepare(marker) = record.state {
            self.decisions.push(marker);
        }

        let version = current.map_or(0, |version| version + 1);
        self.registry.insert(id.clone(), StoredTransaction { record, version });
        id
    }

    fn random_step(&mut self) {
        let id = self.dice.pick(&IDS);
        match self.dice.below(20) {
            0 => self.coordinator.handle(self.now, TransactionEvent::Found(id.into())),
            1 => {
                let ms = self.dice.pick(&[100, 1000, 400_000]);
                self.poll_after(ms);
            }
            2..7 => {
                let operation = self.any_operation(id);
                self.send(id, operation);
            }
            7..14 => self.complete_one(),
            _ => self.poll_after(0),
        }
    }

    /// Runs without requests until nothing is left to do.
    fn settle(&mut self) {
        for _ in 0..1000 {
            self.complete_one();
            self.poll_after(0);
            if self.in_flight.is_empty() {
                if self.coordinator.next_deadline().is_none() {
                    assert!(self.waiting.is_empty(), "a request gets no response");
                    return;
                }
                self.poll_after(u32::MAX);
            }
        }
        panic!("the coordinator never comes to rest");
    }

    fn assert_recovers(&mut self) {
        self.settle();
        for stored in self.registry.values() {
            assert!(!stored.record.state.is_unfinished(), "a transaction never ends");
        }

        for id in IDS {
            self.send(
                id,
                TransactionOperation::Init(InitProducerParams {
                    timeout_ms: 1000,
                    expected: None,
                    may_create: true,
                }),
            );
            self.settle();
            assert!(matches!(self.last_reply, Some(Ok(_))), "{id} is unusable: {:?}", self.last_reply);
        }
    }
}

#[test]
fn a_transactional_id_survives() {
    for_each_seed(SEEDS, |dice| {
        let mut world = World::new(dice, Arc::default());
        for _ in 0..STEPS {
            world.random_step();
        }
        world.assert_recovers();
    });
}

#[test]
fn a_panic_in_any_step_loses_no_response_and_no_transaction() {
    for_each_seed(SEEDS, |dice| {
        let steps_until_panic = Arc::new(AtomicI64::new(-1));
        let countdown = Arc::clone(&steps_until_panic);
        let is_armed = move |_: &str| countdown.fetch_sub(1, Ordering::Relaxed) == 0;
        let quarantine = Arc::new(Quarantine::catching(Some(Box::new(is_armed))));
        let mut world = World::new(dice, Arc::clone(&quarantine));

        for _ in 0..PLANTED_PANICS {
            steps_until_panic.store(world.dice.below(40) as i64, Ordering::Relaxed);
            while steps_until_panic.load(Ordering::Relaxed) >= 0 {
                world.random_step();
            }
        }

        world.assert_recovers();
        assert_eq!(quarantine.panic_count(), PLANTED_PANICS, "a reload has caused another panic");
    });
}

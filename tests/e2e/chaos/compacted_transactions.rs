//! A transactional producer on a compacted topic, and a reader that checks the whole `read_committed` view
//! again and again.
//!
//! Transaction `n` writes two records with the value `n` to every partition: one with a key of its own, which
//! compaction must keep, and one with a shared key, which it removes later.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rand::RngExt;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::BaseConsumer;
use rdkafka::error::KafkaResult;
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext, Message, Offset};

use super::random_faults::{PARTITIONS, TIMEOUT, World};
use crate::support::client_log::ClientLog;
use crate::support::librdkafka;
use crate::support::random::seeded;

pub const TOPIC: &str = "ledger";
const CONFIGS: [&str; 3] =
    ["cleanup.policy=compact", "max.compaction.lag.ms=5000", "delete.retention.ms=10000"];
const SHARED_KEYS: usize = 5;
const CALL: Duration = Duration::from_secs(30);
const PACE: Duration = Duration::from_millis(50);
const READ_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    NotCommitted,
    /// The commit was requested, and has not been acknowledged.
    Unacknowledged,
    Committed,
}

#[derive(Default)]
struct Ledger {
    bootstrap: String,
    is_over: AtomicBool,
    /// By transaction.
    outcomes: Mutex<Vec<Outcome>>,
}

#[derive(Clone)]
struct Logged(Arc<Mutex<ClientLog>>);

impl ClientContext for Logged {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        self.0.lock().expect("no panic").write(facility, message);
    }
}

impl ProducerContext for Logged {
    type DeliveryOpaque = ();

    fn delivery(&self, _: &DeliveryResult<'_>, (): ()) {}
}

/// What one partition shows.
#[derive(Default)]
struct View {
    /// The transactions of the records with their own keys.
    own: Vec<usize>,
    /// The transactions of those with shared keys.
    shared: Vec<usize>,
}

impl Ledger {
    fn config(&self) -> ClientConfig {
        librdkafka::config(
            &self.bootstrap,
            "socket.timeout.ms=5000 socket.connection.setup.timeout.ms=2000 reconnect.backoff.max.ms=500 \
             topic.metadata.refresh.interval.ms=2000",
        )
    }

    fn outcomes(&self) -> Vec<Outcome> {
        self.outcomes.lock().expect("no panic").clone()
    }

    /// Writes transactions until the run is over; the last one is committed.
    fn write(&self, log: Logged) -> KafkaResult<()> {
        let mut config = self.config();
        config.set("transactional.id", TOPIC).set("transaction.timeout.ms", "30000");
        config.set("debug", "eos").set_log_level(RDKafkaLogLevel::Debug);
        let producer: ThreadedProducer<Logged> = config.create_with_context(log)?;
        producer.init_transactions(CALL)?;
        loop {
            let number = {
                let mut outcomes = self.outcomes.lock().expect("no panic");
                outcomes.push(Outcome::NotCommitted);
                outcomes.len() - 1
            };
            let set = |outcome| self.outcomes.lock().expect("no panic")[number] = outcome;
            producer.begin_transaction()?;
            let value = number.to_string();
            for key in [format!("shared {}", number % SHARED_KEYS), format!("own {number}")] {
                for partition in 0..PARTITIONS {
                    let record = BaseRecord::to(TOPIC).partition(partition).key(&key).payload(&value);
                    producer.send(record).map_err(|(error, _)| error)?;
                }
            }
            thread::sleep(PACE);
            if seeded(number).random_bool(0.25) {
                producer.flush(CALL)?;
                producer.abort_transaction(CALL)?;
                continue;
            }
            set(Outcome::Unacknowledged);
            producer.commit_transaction(CALL)?;
            set(Outcome::Committed);
            if self.is_over.load(SeqCst) {
                return Ok(());
            }
        }
    }

    /// Reads each partition from its start until transaction `last`.
    fn read(&self, last: usize) -> Vec<View> {
        let mut config = self.config();
        config.set("group.id", TOPIC).set("enable.auto.commit", "false").set("check.crcs", "true");
        let consumer: BaseConsumer =
            config.set("isolation.level", "read_committed").create().expect("a consumer");
        librdkafka::assign(&consumer, TOPIC, 0..PARTITIONS, Offset::Beginning);
        let mut views: Vec<View> = (0..PARTITIONS).map(|_| View::default()).collect();
        let mut deadline = Instant::now() + TIMEOUT;
        while views.iter().any(|view| view.own.last() < Some(&last)) {
            let reached = || views.iter().map(|view| view.own.last()).collect::<Vec<_>>();
            assert!(Instant::now() < deadline, "{TOPIC}: stuck at transactions {:?} of {last}", reached());
            let Some(Ok(message)) = consumer.poll(PACE) else { continue };
            let number =
                String::from_utf8_lossy(message.payload().expect("a value")).parse().expect("a number");
            let view = &mut views[message.partition() as usize];
            if view.own.last() < Some(&last) {
                let is_own = message.key().expect("a key").starts_with(b"own");
                if is_own { &mut view.own } else { &mut view.shared }.push(number);
                deadline = Instant::now() + TIMEOUT;
            }
        }
        views
    }

    /// Checks that all partitions show exactly the committed transactions, in order.
    fn check(&self) -> Vec<View> {
        let outcomes = self.outcomes();
        let Some(last) = outcomes.iter().rposition(|outcome| *outcome == Outcome::Committed) else {
            return Vec::new();
        };
        let views = self.read(last);
        let is_visible = |number: &usize| match outcomes[*number] {
            Outcome::Unacknowledged => views[0].own.binary_search(number).is_ok(),
            outcome => outcome == Outcome::Committed,
        };
        let due: Vec<usize> = (0..=last).filter(is_visible).collect();
        for (partition, view) in views.iter().enumerate() {
            let wrong = view.own.iter().zip(&due).find(|(found, due)| found != due);
            assert_eq!(wrong, None, "{TOPIC}-{partition}: the transaction found, and the one due");
            let wrong = view.shared.iter().find(|number| due.binary_search(number).is_err());
            assert_eq!(wrong, None, "{TOPIC}-{partition} shows a transaction that is not committed");
        }
        views
    }
}

/// The producer and the reader, until they are ended.
pub struct CompactedTransactions {
    ledger: Arc<Ledger>,
    writer: JoinHandle<()>,
    reader: JoinHandle<()>,
}

impl CompactedTransactions {
    pub fn start(world: &mut World) -> Self {
        world.create_with(TOPIC, &CONFIGS);
        let ledger = Arc::new(Ledger { bootstrap: world.bootstrap.clone(), ..Ledger::default() });
        let (writing, reading) = (Arc::clone(&ledger), Arc::clone(&ledger));
        let log =
            Logged(Arc::new(Mutex::new(ClientLog::create(&world.logs().join("producer-transactional.log")))));
        let writer = thread::spawn(move || {
            while let Err(error) = writing.write(log.clone()) {
                eprintln!("{TOPIC}: the producer restarts: {error}");
            }
        });
        let reader = thread::spawn(move || {
            while !reading.is_over.load(SeqCst) {
                reading.check();
                thread::sleep(READ_PAUSE);
            }
        });
        Self { ledger, writer, reader }
    }

    /// Panics if the reader has seen a wrong view.
    pub fn assert_unharmed(&self) {
        assert!(!self.reader.is_finished(), "{TOPIC}: the reader has found a fault");
    }

    /// Checks the final view, in which each shared key has its latest value and compaction has removed older
    /// ones.
    pub fn end(self) {
        self.ledger.is_over.store(true, SeqCst);
        let deadline = Instant::now() + TIMEOUT;
        while !self.writer.is_finished() {
            assert!(Instant::now() < deadline, "{TOPIC}: no transaction commits");
            thread::sleep(PACE);
        }
        self.writer.join().expect("the producer ends");
        let latest = |numbers: &[usize]| BTreeMap::from_iter(numbers.iter().map(|n| (n % SHARED_KEYS, *n)));
        loop {
            let views = self.ledger.check();
            for (partition, view) in views.iter().enumerate() {
                assert_eq!(latest(&view.shared), latest(&view.own), "{TOPIC}-{partition}: the shared keys");
            }
            if views.iter().all(|view| view.shared.len() < view.own.len()) {
                let (committed, all) = (views[0].own.len(), self.ledger.outcomes().len());
                eprintln!("read back: {committed} committed of {all} transactions, compacted");
                break;
            }
            assert!(Instant::now() < deadline, "{TOPIC} is not compacted");
            thread::sleep(READ_PAUSE);
        }
        self.reader.join().expect("every view was right");
    }
}

//! Transactional copiers under the faults of `random_faults`. librdkafka (protocol 1) and Java (protocol 2)
//! share a group, and kafkajs, franz-go and our own client each have an input and a group of their own. A
//! read_committed consumer of the copy sees every input once, and none before its commit was requested. In
//! the end every replica returns the same view.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use loggos_client::{
    AnyError, GroupConfig, OffsetReset, Output, Pipeline, Received, Subscription, TransactionalConfig,
    TransactionalConsumer, TransactionalProducer,
};
use loggos_harness::{eventually, fetched, loggos_ok, peer_path, root};
use rand::RngExt;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::KafkaResult;
use rdkafka::message::OwnedMessage;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext, Message, Offset, TopicPartitionList};

use super::assignment::Assignment;
use super::random_faults::{PARTITIONS, TIMEOUT, World};
use super::schedule::{Event, RECOPYING, planned_faults, planned_faults_of};
use crate::support::librdkafka;
use crate::support::random::seeded;
use crate::transactions::java_with_peers as java;

const INPUT: &str = "input";
const OUTPUT: &str = "output";
const GROUP: &str = "copiers";
/// These copiers read a topic of their name in a group of their name, which they also write as each copy's
/// value.
const RUST: &str = "rust";
const KAFKAJS: &str = "kafkajs";
const FRANZ_GO: &str = "franz-go";
const POLL: Duration = Duration::from_millis(50);
const CALL: Duration = Duration::from_secs(30);
/// The value of the records that follow the last copy in each partition.
const END: &str = "end";

type Sender = ThreadedProducer<DefaultProducerContext>;

/// Input `n` is the value `n`. Its copy has the key `n`, and names its transaction in the value.
#[derive(Default)]
struct Workload {
    bootstrap: String,
    inputs: Vec<&'static str>,
    stop_feeding: AtomicBool,
    stop_copying: AtomicBool,
    fed: AtomicU64,
    /// The transactions whose commit was requested.
    committing: Mutex<BTreeSet<String>>,
    /// The transaction of each copy that was seen.
    seen: Mutex<BTreeMap<String, String>>,
}

/// Notes rebalances, which void the records polled before.
#[derive(Default)]
struct Rebalanced(AtomicBool);

impl ClientContext for Rebalanced {}

impl ConsumerContext for Rebalanced {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, _: &Rebalance<'_>) {
        self.0.store(true, SeqCst);
    }
}

impl Workload {
    fn spawn(self: &Arc<Self>, work: fn(&Self)) -> JoinHandle<()> {
        let shared = Arc::clone(self);
        thread::spawn(move || work(&shared))
    }

    /// Requests time out sooner than most faults end, so that abandoned ones arrive late.
    fn config(&self) -> ClientConfig {
        librdkafka::config(
            &self.bootstrap,
            "socket.timeout.ms=2000 reconnect.backoff.max.ms=500 topic.metadata.refresh.interval.ms=2000 \
             socket.connection.setup.timeout.ms=2000",
        )
    }

    fn consumer(&self, group: &str) -> BaseConsumer<Rebalanced> {
        let mut config = self.config();
        config
            .set("group.id", group)
            .set("isolation.level", "read_committed")
            .set("enable.auto.commit", "false");
        config.set("auto.offset.reset", "earliest").set("session.timeout.ms", "10000");
        // A copier that hangs in its client library must not hold up a rebalance for minutes.
        config.set("max.poll.interval.ms", "20000");
        config.create_with_context(Rebalanced::default()).expect("a consumer")
    }

    fn plain_producer(&self) -> Sender {
        self.config()
            .set("enable.idempotence", "true")
            .set("message.timeout.ms", "0")
            .create()
            .expect("a producer")
    }

    fn feed(&self) {
        let producer = self.plain_producer();
        while !self.stop_feeding.load(SeqCst) {
            for input in &self.inputs {
                let number = self.fed.fetch_add(1, SeqCst).to_string();
                producer
                    .send(BaseRecord::to(input).key(&number).payload(&number))
                    .expect("capacity in the queue");
            }
            thread::sleep(Duration::from_millis(10));
        }
        producer.flush(TIMEOUT).expect("all input is written");
    }

    fn keep_copying(&self, id: &str) {
        while !self.stop_copying.load(SeqCst)
            && let Err(error) = self.copy(id)
        {
            eprintln!("copier {id} restarts: {error}");
        }
    }

    fn copy(&self, id: &str) -> KafkaResult<()> {
        let producer: Sender =
            self.config().set("transactional.id", id).set("transaction.timeout.ms", "15000").create()?;
        producer.init_transactions(CALL)?;
        let consumer = self.consumer(GROUP);
        consumer.subscribe(&[INPUT])?;
        let mut random = seeded(id);
        while !self.stop_copying.load(SeqCst) {
            let batch = poll_batch(&consumer);
            if batch.is_empty() {
                continue;
            }
            if random.random_bool(0.2) {
                write(&producer, &consumer, &batch)?;
                producer.abort_transaction(CALL)?;
            }
            let transaction = write(&producer, &consumer, &batch)?;
            self.committing.lock().expect("no panic").insert(transaction);
            producer.commit_transaction(CALL)?;
        }
        Ok(())
    }

    /// Runs a pipeline of our own client, which must survive every fault.
    #[tokio::main(flavor = "current_thread")]
    async fn copy_with_pipeline(&self, id: &str, epoch_per_transaction: bool) {
        let mut config = TransactionalConfig::new(&self.bootstrap, id);
        (config.timeout, config.epoch_per_transaction) = (Duration::from_secs(15), epoch_per_transaction);
        config.producer.cluster.request_timeout = Duration::from_secs(3);
        let producer = TransactionalProducer::init(config).await.expect("a producer");
        let consumer = TransactionalConsumer::new(GroupConfig {
            reset: OffsetReset::Earliest,
            ..GroupConfig::new(&self.bootstrap, RUST)
        });
        let mut pipeline =
            Pipeline::start(consumer, Subscription::topics([RUST]), producer).await.expect("a pipeline");
        let copy = async |record: Received| {
            Ok::<_, AnyError>([Output::new(
                OUTPUT,
                loggos_client::Message::of(RUST).with_key(record.payload().to_vec()),
            )])
        };
        while !self.stop_copying.load(SeqCst) {
            pipeline.process(copy).await.expect("a pipeline recovers by itself");
        }
    }

    /// Runs a program that copies until its input is closed, and starts it again after a failure.
    fn keep_running(&self, name: &str, program: &Path, arguments: &[&str]) {
        while !self.stop_copying.load(SeqCst) {
            let mut command = Command::new(program);
            command
                .args(arguments)
                .args([&self.bootstrap, name, OUTPUT, name])
                .current_dir(root().join("tests/interop"));
            let mut child = command
                .env("NODE_PATH", peer_path("node/node_modules"))
                .stdin(Stdio::piped())
                .spawn()
                .expect("it starts");
            while !self.stop_copying.load(SeqCst) && child.try_wait().expect("a child").is_none() {
                thread::sleep(POLL);
            }
            child.wait().expect("it ends");
        }
    }

    /// Reads the copy up to the `END` of each partition, as inputs with their transactions.
    fn read_copy(&self, mut each: impl FnMut(String, String)) {
        let (consumer, mut partitions, mut ended) = (self.consumer("verifier"), TopicPartitionList::new(), 0);
        partitions.add_partition_range(OUTPUT, 0, PARTITIONS - 1);
        consumer.assign(&partitions).expect("partitions");
        while ended < PARTITIONS {
            let Some(Ok(message)) = consumer.poll(POLL) else { continue };
            let [input, transaction] = [message.key(), message.payload()]
                .map(|bytes| String::from_utf8_lossy(bytes.unwrap_or_default()).into_owned());
            if transaction == END {
                ended += 1;
            } else {
                each(input, transaction);
            }
        }
    }

    fn verify(&self) {
        self.read_copy(|input, transaction| {
            let is_committing = ["java", RUST, KAFKAJS, FRANZ_GO].contains(&transaction.as_str())
                || self.committing.lock().expect("no panic").contains(&transaction);
            assert!(is_committing, "input {input} of transaction {transaction} was seen without a commit");
            let before = self.seen.lock().expect("no panic").insert(input.clone(), transaction.clone());
            assert_eq!(before, None, "input {input} was copied again by {transaction}");
        });
    }

    /// Checks that the current leaders serve what `verify` saw.
    fn verify_again(&self) {
        let mut due = self.seen.lock().expect("no panic").clone();
        self.read_copy(|input, transaction| {
            assert_eq!(due.remove(&input), Some(transaction), "the copy of input {input}");
        });
        assert_eq!(due.first_key_value(), None, "{} copies are missing", due.len());
    }
}

fn poll_batch(consumer: &BaseConsumer<Rebalanced>) -> Vec<OwnedMessage> {
    let (mut batch, until) = (Vec::new(), Instant::now() + POLL);
    while Instant::now() < until {
        let polled = consumer.poll(POLL);
        if consumer.context().0.swap(false, SeqCst) {
            batch.clear();
        }
        batch.extend(polled.and_then(Result::ok).map(|message| message.detach()));
    }
    batch
}

/// Begins a transaction with the batch's copies and offsets, and returns its name.
fn write(
    producer: &Sender,
    consumer: &BaseConsumer<Rebalanced>,
    batch: &[OwnedMessage],
) -> KafkaResult<String> {
    let (transaction, mut offsets) = (rand::random::<u64>().to_string(), std::collections::HashMap::new());
    producer.begin_transaction()?;
    for message in batch {
        let copy = BaseRecord::to(OUTPUT).key(message.payload().unwrap_or_default()).payload(&transaction);
        producer.send(copy).map_err(|(error, _)| error)?;
        offsets.insert((INPUT.to_owned(), message.partition()), Offset::Offset(message.offset() + 1));
    }
    let member = consumer.group_metadata().expect("a member of a group");
    producer.send_offsets_to_transaction(&TopicPartitionList::from_topic_map(&offsets)?, &member, CALL)?;
    producer.flush(CALL)?;
    Ok(transaction)
}

/// What could hold the copy back.
fn status(bootstrap: &str) -> String {
    let commands =
        [&["transaction", "list"][..], &["transaction", "find-hanging"], &["group", "describe", GROUP]];
    commands.map(|command| loggos_ok(&[command, &["--bootstrap", bootstrap]].concat())).concat()
}

#[test]
#[ignore = "minutes of faults: make chaos"]
fn a_transactional_copy_is_exact_under_faults() {
    // Every other fault is left out, so that the rest meet transactions in full flow.
    let faults: Vec<_> = planned_faults(3).1.into_iter().step_by(2).collect();
    copy_under(&faults, &[]);
}

/// Compaction can hide a duplicate from a verifier that lags, so this test does not replace the one above.
#[test]
#[ignore = "minutes of faults: make chaos"]
fn a_transactional_copy_is_exact_on_compacted_topics() {
    let configs = ["cleanup.policy=compact", "max.compaction.lag.ms=2000", "delete.retention.ms=1000"];
    copy_under(&planned_faults_of(3, &RECOPYING).1, &configs);
}

fn copy_under(faults: &[Event], configs: &[&str]) {
    let Some(mut world) = World::make(3) else { return };
    let installed = [(KAFKAJS, "node/node_modules"), (FRANZ_GO, "go/copier")]
        .into_iter()
        .filter(|(_, path)| fetched(path).is_some());
    let inputs: Vec<_> = [INPUT, RUST].into_iter().chain(installed.map(|(name, _)| name)).collect();
    inputs.iter().chain([&OUTPUT]).for_each(|topic| world.create_with(topic, configs));
    let bootstrap = world.bootstrap.clone();
    let work = Arc::new(Workload { bootstrap: bootstrap.clone(), inputs, ..Workload::default() });
    let java = java::start("java", &[&bootstrap, "copy", INPUT, OUTPUT, GROUP]);
    let (feeder, verifier) = (work.spawn(Workload::feed), work.spawn(Workload::verify));
    let mut copiers = vec![
        work.spawn(|work| work.keep_copying("first")),
        work.spawn(|work| work.keep_copying("second")),
        work.spawn(|work| work.copy_with_pipeline("rust-v1", false)),
        work.spawn(|work| work.copy_with_pipeline("rust-v2", true)),
    ];
    if work.inputs.contains(&KAFKAJS) {
        copiers.push(work.spawn(|work| work.keep_running(KAFKAJS, Path::new("node"), &["node/copier.js"])));
    }
    if work.inputs.contains(&FRANZ_GO) {
        copiers.push(work.spawn(|work| work.keep_running(FRANZ_GO, &peer_path("go/copier"), &[])));
    }
    let copied = || {
        assert!(!verifier.is_finished(), "the verifier has found a fault");
        work.seen.lock().expect("no panic").len() as u64
    };
    let copied_by = |name: &str| {
        work.seen.lock().expect("no panic").values().filter(|transaction| *transaction == name).count()
    };
    let named: Vec<_> = work.inputs[1..].iter().copied().chain(java.as_ref().map(|_| "java")).collect();
    let shares = || Vec::from_iter(named.iter().map(|name| (name, copied_by(name))));
    let wait_until = |what: &str, is_done: &dyn Fn() -> bool| {
        let deadline = Instant::now() + TIMEOUT;
        while !is_done() {
            assert!(
                Instant::now() < deadline,
                "{what}: stalled at {} copies, {:?}\n{}",
                copied(),
                shares(),
                status(&bootstrap)
            );
            thread::sleep(POLL);
        }
    };
    wait_until("the copiers work", &|| named.iter().all(|name| copied_by(name) > 0));
    world.run(faults, &copied);

    work.stop_feeding.store(true, SeqCst);
    feeder.join().expect("all input is written");
    let fed = work.fed.load(SeqCst);
    wait_until("all input is copied", &|| copied() >= fed);
    work.stop_copying.store(true, SeqCst);
    copiers
        .into_iter()
        .filter(JoinHandle::is_finished)
        .for_each(|copier| copier.join().expect("no copier has failed"));
    assert!(java.is_none_or(|mut child| child.wait().expect("our child").success()));
    let producer = work.plain_producer();
    (0..PARTITIONS).for_each(|index| {
        producer
            .send(BaseRecord::to(OUTPUT).partition(index).key("").payload(END))
            .expect("capacity in the queue")
    });
    eventually("no transaction holds the verifier back", || verifier.is_finished());
    verifier.join().expect("the copy is exact");
    assert_eq!(loggos_ok(&["transaction", "find-hanging", "--json", "--bootstrap", &bootstrap]).trim(), "[]");
    for broker in 1..=3 {
        let assignment = Assignment::read(&world.servers, OUTPUT).preferring(broker);
        assignment.start(&world.servers);
        assignment.wait(&world.servers);
        let reader = work.spawn(Workload::verify_again);
        eventually("the copy is read again", || reader.is_finished());
        assert!(reader.join().is_ok(), "broker {broker} serves another view");
    }
    eprintln!("{fed} inputs were copied exactly once: {:?}", shares());
}

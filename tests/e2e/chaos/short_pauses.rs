//! Each of three servers pauses in turn, until just after its session has ended. Every client of librdkafka
//! must go on afterwards: transactional producers of each coordinator, a plain producer, and groups of both
//! protocols. No client is ever replaced, since a new client would hide that the old one had stopped.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use loggos_harness::combined::{PARTITIONS, cluster, in_sync};
use loggos_harness::wire::{Client, text};
use loggos_harness::{Server, eventually, loggos_ok};
use loggos_protocol::kafka::messages::{FindCoordinatorRequest, MetadataRequest};
use rand::RngExt;
use rdkafka::consumer::{CommitMode, Consumer, ConsumerGroupMetadata};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::util::Timeout;
use rdkafka::{Offset, TopicPartitionList};
use tempfile::TempDir;

use crate::support::librdkafka;
use crate::support::random::seeded;
use crate::support::requests::create_on;

/// The topic that has replicas on all servers.
const TOPIC: &str = "storm";
const PAUSES: usize = 9;
/// The time between two steps of a client.
const PACE: Duration = Duration::from_millis(20);
/// How many steps each client must complete after a pause. The first may have begun before the pause.
const STEPS: u64 = 3;
/// FindCoordinator's key type for a transactional id.
const TRANSACTION: i8 = 1;

type Sender = ThreadedProducer<DefaultProducerContext>;

/// A client on its own thread, which repeats a step until the `Worker` is dropped.
struct Worker {
    name: String,
    completed: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Worker {
    /// `step` returns whether the client has made progress.
    fn start(name: String, mut step: impl FnMut() -> bool + Send + 'static) -> Self {
        let completed = Arc::new(AtomicU64::new(0));
        let counter = Arc::downgrade(&completed);
        let thread = thread::spawn(move || {
            while let Some(counter) = counter.upgrade() {
                counter.fetch_add(u64::from(step()), SeqCst);
                thread::sleep(PACE);
            }
        });
        Self { name, completed, thread }
    }
}

/// Commits one record to `topic` in each step. With `sends_offsets`, each transaction also has an offset of
/// the group `id`.
fn transactional_producer(bootstrap: &str, id: &str, topic: &str, sends_offsets: bool) -> Worker {
    let settings = format!("transactional.id={id} transaction.timeout.ms=600000");
    let producer: Sender = librdkafka::client(bootstrap, &settings);
    retried(|| producer.init_transactions(Timeout::Never)).expect("a producer id");
    let group =
        sends_offsets.then(|| librdkafka::consumer(bootstrap, id, "").group_metadata().expect("a group"));

    let topic = topic.to_owned();
    Worker::start(format!("{id} on {topic}"), move || match transact(&producer, &topic, group.as_ref()) {
        Ok(()) => true,
        Err(KafkaError::Transaction(error)) if error.txn_requires_abort() => {
            retried(|| producer.abort_transaction(Timeout::Never)).expect("an abort");
            false
        }
        Err(error) => panic!("the producer can't go on: {error}"),
    })
}

fn transact(producer: &Sender, topic: &str, group: Option<&ConsumerGroupMetadata>) -> KafkaResult<()> {
    producer.begin_transaction()?;
    producer.send(BaseRecord::<(), _>::to(topic).payload("v")).map_err(|(error, _)| error)?;

    if let Some(group) = group {
        let offsets = HashMap::from([((TOPIC.to_owned(), 0), Offset::Offset(0))]);
        let offsets = TopicPartitionList::from_topic_map(&offsets)?;
        retried(|| producer.send_offsets_to_transaction(&offsets, group, Timeout::Never))?;
    }
    retried(|| producer.commit_transaction(Timeout::Never))
}

fn retried(call: impl Fn() -> KafkaResult<()>) -> KafkaResult<()> {
    loop {
        match call() {
            Err(KafkaError::Transaction(error)) if error.is_retriable() => thread::sleep(PACE),
            outcome => return outcome,
        }
    }
}

/// Writes to every partition in each step.
fn plain_producer(bootstrap: &str) -> Worker {
    let producer = librdkafka::producer(bootstrap, "enable.idempotence=true message.timeout.ms=0");
    Worker::start("the plain producer".to_owned(), move || {
        for partition in 0..PARTITIONS {
            producer.send(BaseRecord::<(), _>::to(TOPIC).partition(partition).payload("v")).expect("queued");
        }
        producer.flush(Timeout::Never).is_ok()
    })
}

/// Reads what has arrived in each step, and commits it.
fn group_member(bootstrap: &str, protocol: &str) -> Worker {
    let settings = format!("group.protocol={protocol} enable.auto.commit=false");
    let consumer = librdkafka::consumer(bootstrap, protocol, &settings);
    consumer.subscribe(&[TOPIC]).expect("subscribed");
    Worker::start(format!("the group of protocol {protocol}"), move || {
        let records = std::iter::from_fn(|| consumer.poll(Duration::ZERO)).flatten().count();
        records > 0 && consumer.commit_consumer_state(CommitMode::Sync).is_ok()
    })
}

/// The ids of the brokers that `server` takes for live, by their ports.
fn live_brokers(server: &Server) -> BTreeMap<i32, i32> {
    let response = Client::connect(server).call(9, &MetadataRequest::default().with_topics(Some(Vec::new())));
    response.brokers.iter().map(|broker| (broker.port, broker.node_id.0)).collect()
}

/// Transactional ids whose coordinator is `broker`.
fn ids_coordinated_by(server: &Server, broker: i32) -> impl Iterator<Item = String> {
    let mut client = Client::connect(server);
    (0..u32::MAX).map(|number| format!("job-{number}")).filter(move |id| {
        let request = FindCoordinatorRequest::default().with_key(text(id)).with_key_type(TRANSACTION);
        client.call(3, &request).node_id.0 == broker
    })
}

fn await_progress(workers: &[Worker], when: &str) {
    let before = Vec::from_iter(workers.iter().map(|worker| worker.completed.load(SeqCst)));
    for (worker, before) in workers.iter().zip(before) {
        eventually(&format!("{} goes on {when}", worker.name), || {
            assert!(!worker.thread.is_finished(), "{} has failed {when}", worker.name);
            worker.completed.load(SeqCst) >= before + STEPS
        });
    }
}

#[test]
#[ignore = "minutes of faults: make chaos"]
fn every_client_goes_on_after_short_pauses_of_each_server() {
    let dir = TempDir::with_prefix("loggos-pauses-").expect("a temporary directory");
    let servers = cluster(&dir, &[]);
    let bootstrap = Vec::from_iter(servers.iter().map(Server::bootstrap)).join(",");
    eventually("all brokers are live", || live_brokers(&servers[0]).len() == servers.len());
    let brokers = Vec::from_iter(live_brokers(&servers[0]).into_values());

    // A producer whose topic is on another server than its coordinator has no reason to refresh its metadata
    // when the coordinator returns.
    loggos_ok(&["topic", "create", TOPIC, "--partitions", &PARTITIONS.to_string(), "-b", &bootstrap]);
    let mut topics = vec![TOPIC.to_owned()];
    for broker in &brokers {
        let topic = format!("only-on-{broker}");
        create_on(&servers[0], &topic, &[*broker], "1");
        topics.push(topic);
    }

    let mut workers = vec![plain_producer(&bootstrap)];
    workers.extend(["classic", "consumer"].map(|protocol| group_member(&bootstrap, protocol)));
    for broker in &brokers {
        for (id, topic) in ids_coordinated_by(&servers[0], *broker).zip(&topics) {
            let sends_offsets = workers.len().is_multiple_of(3);
            workers.push(transactional_producer(&bootstrap, &id, topic, sends_offsets));
        }
    }
    await_progress(&workers, "before any pause");

    let mut random = seeded("short pauses");
    for turn in 0..PAUSES {
        let (paused, witness) = (&servers[turn % servers.len()], &servers[(turn + 1) % servers.len()]);
        let port = i32::from(paused.addresses().kafka.port());
        paused.pause();
        eventually("the session ends", || !live_brokers(witness).contains_key(&port));
        thread::sleep(Duration::from_millis(random.random_range(200..1_500)));
        paused.resume();

        eventually("the server is back", || live_brokers(witness).contains_key(&port));
        eventually("all replicas are in sync", || in_sync(&bootstrap, servers.len()));
        await_progress(&workers, &format!("after pause {turn}"));
    }

    // The clients close while the servers still run. Each thread ends once its counter is dropped.
    let threads = Vec::from_iter(workers.into_iter().map(|worker| worker.thread));
    threads.into_iter().for_each(|thread| thread.join().expect("no client has failed"));
}

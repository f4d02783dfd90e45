//! Clients that must survive any fault: idempotent producers whose every record must be acknowledged in the
//! end, and groups whose consumers come and go. Afterwards each partition must hold each producer's records
//! once and in order, and each group must have read and committed all of it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use loggos_client::{ClusterConfig, Message as OwnMessage, Producer as OwnProducer, ProducerConfig};
use loggos_harness::eventually;
use loggos_protocol::ids::{PartitionId, TopicName};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientContext, Offset, TopicPartitionList};

use super::librdkafka;
use crate::support::client_log::ClientLog;
use crate::support::produce_load::watermarks;

/// Pause between two records of one producer.
const PACE: Duration = Duration::from_micros(1_500);
/// Records of one producer in flight at once.
const OUTSTANDING_LIMIT: i32 = 2_000;
/// The delivery timeout, which ends long after all faults.
const DELIVERY: Duration = Duration::from_secs(600);
/// How long the last records and commits may take after all faults have ended.
const TIMEOUT: Duration = Duration::from_secs(180);
/// How often a member commits. Commits are synchronous, because librdkafka retries a failed one after later
/// ones, which no broker can distinguish from a rewind. So an offset that goes back is the brokers' fault.
const COMMIT_EVERY: Duration = Duration::from_millis(300);
/// How many of a partition's problems a failure lists.
const PROBLEMS_SHOWN: usize = 10;
/// How many members each group has.
const MEMBERS: usize = 3;

/// The cluster and topic of the workload.
#[derive(Clone)]
pub struct Target {
    pub bootstrap: String,
    pub topic: String,
    pub partitions: i32,
}

/// One producer's sent records and their outcomes.
#[derive(Default)]
struct Tally {
    sent: AtomicU64,
    /// The numbers of the records that are not acknowledged.
    pending: Mutex<BTreeSet<u64>>,
    acknowledged: AtomicU64,
    /// Records given up, and sequence gaps that brokers reported.
    errors: Mutex<Vec<String>>,
}

impl Tally {
    fn sending(&self, number: u64) {
        self.pending.lock().expect("no panic").insert(number);
        self.sent.store(number + 1, Ordering::Relaxed);
    }

    fn completed(&self, number: u64, error: Option<String>) {
        if let Some(error) = error {
            return self.errors.lock().expect("no panic").push(format!("record {number} failed: {error}"));
        }
        self.pending.lock().expect("no panic").remove(&number);
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
    }
}

/// librdkafka's callbacks.
struct Count {
    tally: Arc<Tally>,
    log: Option<Mutex<ClientLog>>,
}

impl ClientContext for Count {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        // librdkafka recovers from a gap with a new epoch, in which it can repeat records.
        if message.contains("out of order sequence number") || message.contains("bumped epoch") {
            self.tally.errors.lock().expect("no panic").push(message.to_owned());
        }
        if let Some(log) = &self.log {
            log.lock().expect("no panic").write(facility, message);
        }
    }
}

impl ProducerContext for Count {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, number: usize) {
        self.tally.completed(number as u64, result.as_ref().err().map(|(error, _)| error.to_string()));
    }
}

/// Producers, until they are ended.
pub struct Producers {
    target: Target,
    over: Arc<AtomicBool>,
    tallies: Vec<Arc<Tally>>,
    threads: Vec<JoinHandle<()>>,
}

impl Producers {
    /// Starts two of librdkafka's, of which one sends each record by itself, and one of our own. librdkafka's
    /// debug logs go to the directory `logs`.
    pub fn start(target: &Target, logs: Option<&Path>) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let tallies: Vec<Arc<Tally>> = (0..3).map(|_| Arc::default()).collect();
        let threads = tallies.iter().enumerate().map(|(id, tally)| {
            let (target, over, tally) = (target.clone(), Arc::clone(&over), Arc::clone(tally));
            let path = logs.map(|logs| logs.join(format!("producer-{id}.log")));
            let log = move || path.as_deref().map(ClientLog::create);
            std::thread::spawn(move || match id {
                0 => librdkafka(id, &target, "5", &over, &tally, log()),
                1 => librdkafka(id, &target, "0", &over, &tally, log()),
                _ => own(id, &target, &over, &tally),
            })
        });
        let threads = threads.collect();
        Self { target: target.clone(), over, tallies, threads }
    }

    /// How many records have been acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.tallies.iter().map(|tally| tally.acknowledged.load(Ordering::Relaxed)).sum()
    }

    /// Panics if a record was given up, or a broker has reported a sequence gap.
    pub fn assert_unharmed(&self) {
        for (id, tally) in self.tallies.iter().enumerate() {
            let errors = tally.errors.lock().expect("no panic").clone();
            assert!(errors.is_empty(), "producer {id}: {} errors, the first: {}", errors.len(), errors[0]);
        }
    }

    /// Waits for every record, and reads all partitions back before it judges anything. Returns their
    /// lengths.
    pub fn end(mut self) -> BTreeMap<i32, i64> {
        self.over.store(true, Ordering::Release);
        let mut problems = Vec::new();
        for (id, thread) in self.threads.drain(..).enumerate() {
            problems.extend(thread.join().err().map(|_| format!("producer {id} panicked")));
            let pending = self.tallies[id].pending.lock().expect("no panic").len();
            problems.extend(
                (pending > 0).then(|| format!("producer {id}: {pending} records are not acknowledged")),
            );
        }
        let ends = (0..self.target.partitions).map(|partition| {
            let (end, found) = read_back(&self.target, partition, &self.tallies);
            let named = |problem: &String| format!("{}-{partition}: {problem}", self.target.topic);
            problems.extend(found.iter().take(PROBLEMS_SHOWN).map(named));
            problems
                .extend((found.len() > PROBLEMS_SHOWN).then(|| named(&format!("{} in all", found.len()))));
            (partition, end)
        });
        let ends = ends.collect();
        assert!(problems.is_empty(), "{}", problems.join("\n"));
        eprintln!("read back: all {} acknowledged records, once and in order", self.acknowledged());
        self.assert_unharmed();
        ends
    }
}

fn payload(id: usize, number: u64) -> String {
    format!("{id} {number} {:.>80}", "")
}

fn librdkafka(
    id: usize,
    target: &Target,
    linger: &str,
    over: &AtomicBool,
    tally: &Arc<Tally>,
    log: Option<ClientLog>,
) {
    let producer: BaseProducer<Count> = librdkafka::config(
        &target.bootstrap,
        "enable.idempotence=true acks=all socket.timeout.ms=5000 \
         socket.connection.setup.timeout.ms=2000 reconnect.backoff.ms=10 reconnect.backoff.max.ms=200 \
         retry.backoff.ms=20",
    )
    .set("linger.ms", linger)
    .set("message.timeout.ms", DELIVERY.as_millis().to_string())
    .set("debug", "msg,eos,broker,topic")
    .set_log_level(RDKafkaLogLevel::Debug)
    .create_with_context(Count { tally: Arc::clone(tally), log: log.map(Mutex::new) })
    .expect("a producer");
    let mut number = 0;
    while !over.load(Ordering::Acquire) {
        producer.poll(PACE);
        if producer.in_flight_count() >= OUTSTANDING_LIMIT {
            continue;
        }
        let text = payload(id, number);
        let partition = i32::try_from(number % target.partitions as u64).expect("small");
        let record = BaseRecord::<str, str, _>::with_opaque_to(&target.topic, number as usize);
        if producer.send(record.partition(partition).payload(&text)).is_ok() {
            tally.sending(number);
            number += 1;
        }
    }
    let _ = producer.flush(TIMEOUT);
}

fn own(id: usize, target: &Target, over: &AtomicBool, tally: &Arc<Tally>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let config = ProducerConfig {
            cluster: ClusterConfig::new(&target.bootstrap),
            idempotence: true,
            delivery_timeout: DELIVERY,
            max_block: DELIVERY,
            ..ProducerConfig::default()
        };
        let producer = OwnProducer::new(config);
        let topic = TopicName::new(target.topic.clone());
        let outstanding = Arc::new(tokio::sync::Semaphore::new(OUTSTANDING_LIMIT as usize));
        for number in (0_u64..).take_while(|_| !over.load(Ordering::Acquire)) {
            tokio::time::sleep(PACE).await;
            let permit = Arc::clone(&outstanding).acquire_owned().await.expect("open");
            let partition = i32::try_from(number % target.partitions as u64).expect("small");
            let message = OwnMessage::of(payload(id, number));
            tally.sending(number);
            let queued = producer.queue(&topic, Some(PartitionId::new(partition)), message).await;
            let tally = Arc::clone(tally);
            tokio::spawn(async move {
                let _permit = permit;
                let written = match queued {
                    Ok(delivery) => delivery.await,
                    Err(error) => Err(error),
                };
                tally.completed(number, written.err().map(|error| error.to_string()));
            });
        }
        let _ = tokio::time::timeout(TIMEOUT, producer.flush()).await;
        let all = u32::try_from(OUTSTANDING_LIMIT).expect("small");
        let _ = tokio::time::timeout(TIMEOUT, outstanding.acquire_many(all)).await;
    });
}

/// Reads a partition, which must hold each producer's acknowledged records once and in order. Returns its
/// length and all that is wrong.
fn read_back(target: &Target, partition: i32, tallies: &[Arc<Tally>]) -> (i64, Vec<String>) {
    let consumer =
        librdkafka::consumer(&target.bootstrap, "crowd-check", "enable.auto.commit=false check.crcs=true");
    let (low, high) = watermarks(&consumer, &target.topic, partition);
    librdkafka::assign(&consumer, &target.topic, [partition], Offset::Offset(low));
    let mut problems = Vec::new();
    let mut numbers: Vec<Vec<(u64, i64)>> = vec![Vec::new(); tallies.len()];
    let (mut next, deadline) = (0, Instant::now() + TIMEOUT);
    while next < high && Instant::now() < deadline {
        let Some(Ok(message)) = consumer.poll(Duration::from_millis(200)) else { continue };
        let offset = message.offset();
        problems.extend((offset != next).then(|| format!("offset {offset} came where {next} was due")));
        next = offset + 1;
        let text = std::str::from_utf8(message.payload().expect("a payload")).expect("text");
        let mut words = text.split(' ').map(|word| word.parse::<u64>().expect("a number"));
        let (id, number) = (words.next().expect("an id") as usize, words.next().expect("a number"));
        numbers[id].push((number, offset));
    }
    problems.extend((next < high).then(|| format!("reading is stuck at {next} of {high}")));
    for (id, (tally, numbers)) in tallies.iter().zip(numbers).enumerate() {
        let due = (partition as u64..tally.sent.load(Ordering::Relaxed)).step_by(target.partitions as usize);
        let found = compare(&numbers, due.collect(), &tally.pending.lock().expect("no panic"));
        problems.extend(found.into_iter().map(|problem| format!("producer {id}'s {problem}")));
    }
    (high, problems)
}

/// Compares the numbers that were `read`, each with its offset, to those that were `sent`. Losses come first.
fn compare(read: &[(u64, i64)], mut sent: BTreeSet<u64>, pending: &BTreeSet<u64>) -> Vec<String> {
    let (mut misplaced, mut latest) = (Vec::new(), 0);
    for &(number, offset) in read {
        if !sent.remove(&number) {
            misplaced.push(format!("record {number} is repeated at offset {offset}"));
        } else if number < latest {
            misplaced.push(format!("record {number} comes after {latest}, at offset {offset}"));
        }
        latest = latest.max(number);
    }
    sent.difference(pending).map(|number| format!("record {number} is lost")).chain(misplaced).collect()
}

/// A group's progress: for each partition the offset before which all was read.
#[derive(Default)]
struct Progress {
    read: Mutex<BTreeMap<i32, i64>>,
    /// The sum of its committed offsets, as they were seen last.
    committed: AtomicI64,
}

/// A group of consumers.
pub struct Group {
    name: String,
    target: Target,
    over: Arc<AtomicBool>,
    progress: Arc<Progress>,
    threads: Vec<JoinHandle<()>>,
    offset_client: JoinHandle<()>,
}

impl Group {
    /// Starts its members; `protocol` is librdkafka's `group.protocol`. They live for some seconds each,
    /// which `seed` says, and are replaced.
    pub fn start(target: &Target, protocol: &'static str, seed: u64) -> Self {
        let name = format!("crowd-{protocol}");
        let (over, progress) = (Arc::new(AtomicBool::new(false)), Arc::new(Progress::default()));
        // Each partition has an offset from now on, and a member that finds none fails.
        let first = offset_client(target, &name);
        let zeros: BTreeMap<i32, i64> = (0..target.partitions).map(|partition| (partition, 0)).collect();
        let mut offsets = TopicPartitionList::new();
        for partition in zeros.keys() {
            offsets.add_partition_offset(&target.topic, *partition, Offset::Offset(0)).expect("an offset");
        }
        eventually("the group has its first offsets", || first.commit(&offsets, CommitMode::Sync).is_ok());
        let threads = (0..MEMBERS).map(|at| {
            let (target, name) = (target.clone(), name.clone());
            let (over, progress) = (Arc::clone(&over), Arc::clone(&progress));
            std::thread::spawn(move || {
                let mut rng = SmallRng::seed_from_u64(seed.wrapping_add(at as u64));
                while !over.load(Ordering::Acquire) {
                    let lifetime = Duration::from_millis(rng.random_range(5_000..40_000));
                    run_member(&target, &name, protocol, lifetime, &over, &progress);
                }
            })
        });
        let threads = threads.collect();
        let offset_client = {
            let (target, name) = (target.clone(), name.clone());
            let (over, progress) = (Arc::clone(&over), Arc::clone(&progress));
            std::thread::spawn(move || {
                let mut last = zeros;
                while !over.load(Ordering::Acquire) {
                    std::thread::sleep(Duration::from_millis(300));
                    let Some(now) = committed(&first, &target) else { continue };
                    let read = progress.read.lock().expect("nobody skipped a record").clone();
                    for (partition, offset) in &now {
                        let (before, read) = (last[partition], read.get(partition).copied().unwrap_or(0));
                        assert!(
                            *offset >= before,
                            "group {name}: {partition} went back from {before} to {offset}"
                        );
                        assert!(
                            *offset <= read,
                            "group {name}: {partition} stands at {offset}, read is {read}"
                        );
                    }
                    last.extend(now);
                    progress.committed.store(last.values().sum(), Ordering::Relaxed);
                }
            })
        };
        Self { name, target: target.clone(), threads, over, progress, offset_client }
    }

    /// How many records precede its committed offsets.
    pub fn committed(&self) -> i64 {
        self.progress.committed.load(Ordering::Relaxed)
    }

    /// Waits until the group has read and committed all of it.
    pub fn end(self, ends: &BTreeMap<i32, i64>) {
        let (offset_client, deadline) = (offset_client(&self.target, &self.name), Instant::now() + TIMEOUT);
        let mut known = BTreeMap::new();
        while known != *ends {
            let read = self.progress.read.lock().expect("nobody skipped a record").clone();
            assert!(Instant::now() < deadline, "group {}: {known:?} of {ends:?}, read {read:?}", self.name);
            std::thread::sleep(Duration::from_millis(200));
            known = committed(&offset_client, &self.target).unwrap_or(known);
        }
        self.over.store(true, Ordering::Release);
        for thread in self.threads.into_iter().chain([self.offset_client]) {
            thread.join().expect("a member ends well");
        }
        assert_eq!(*self.progress.read.lock().expect("unharmed"), *ends, "group {}: read", self.name);
    }
}

/// A consumer that queries a group's offsets without joining it.
pub fn offset_client(target: &Target, name: &str) -> BaseConsumer {
    librdkafka::consumer(&target.bootstrap, name, "socket.timeout.ms=5000")
}

/// A group's offsets, if its coordinator is reachable.
pub fn committed(offset_client: &BaseConsumer, target: &Target) -> Option<BTreeMap<i32, i64>> {
    let mut requested = TopicPartitionList::new();
    for partition in 0..target.partitions {
        requested.add_partition(&target.topic, partition);
    }
    let response = offset_client.committed_offsets(requested, Duration::from_secs(5)).ok()?;
    let offset = |of: &rdkafka::topic_partition_list::TopicPartitionListElem<'_>| match of.offset() {
        Offset::Offset(offset) if of.error().is_ok() => Some((of.partition(), offset)),
        Offset::Invalid if of.error().is_ok() => panic!("a committed offset of {} is lost", of.partition()),
        _ => None,
    };
    response.elements().iter().map(offset).collect()
}

/// Runs one member for its lifetime.
fn run_member(
    target: &Target,
    name: &str,
    protocol: &str,
    lifetime: Duration,
    over: &AtomicBool,
    progress: &Progress,
) {
    let mut config = librdkafka::config(
        &target.bootstrap,
        "enable.auto.commit=false enable.auto.offset.store=false auto.offset.reset=error \
         socket.timeout.ms=5000 socket.connection.setup.timeout.ms=2000 reconnect.backoff.ms=10 \
         reconnect.backoff.max.ms=200",
    );
    config.set("group.id", name).set("group.protocol", protocol);
    if protocol == "classic" {
        config.set("session.timeout.ms", "6000").set("partition.assignment.strategy", "cooperative-sticky");
    }
    let consumer: BaseConsumer = config.create().expect("a consumer");
    consumer.subscribe(&[&target.topic]).expect("subscribed");
    let end = Instant::now() + lifetime;
    let mut committed = Instant::now();
    while Instant::now() < end && !over.load(Ordering::Acquire) {
        if committed.elapsed() > COMMIT_EVERY {
            let _ = consumer.commit_consumer_state(CommitMode::Sync);
            committed = Instant::now();
        }
        let message = match consumer.poll(Duration::from_millis(100)) {
            None => continue,
            Some(Ok(message)) => message,
            Some(Err(KafkaError::MessageConsumption(RDKafkaErrorCode::AutoOffsetReset))) => {
                panic!("group {name}: an offset is lost, or one that isn't there was given");
            }
            Some(Err(_)) => continue,
        };
        let (partition, offset) = (message.partition(), message.offset());
        {
            let mut read = progress.read.lock().expect("nobody skipped a record");
            let next = read.entry(partition).or_insert(0);
            assert!(offset <= *next, "group {name}: {partition} skips from {next} to {offset}");
            *next = (*next).max(offset + 1);
        }
        // The partition may have been revoked; its next owner then reads the record again.
        let _ = consumer.store_offset_from_message(&message);
    }
    let _ = consumer.commit_consumer_state(CommitMode::Sync);
}

#[test]
fn reading_back_distinguishes_lost_repeated_and_reordered() {
    let compare =
        |read: &[u64]| compare(&Vec::from_iter(read.iter().copied().zip(0..)), (0..4).collect(), &[3].into());
    assert!(compare(&[0, 1, 2]).is_empty() && compare(&[0, 1, 2, 3]).is_empty());
    assert_eq!(
        compare(&[2, 0, 2]),
        ["record 1 is lost", "record 0 comes after 2, at offset 1", "record 2 is repeated at offset 2"]
    );
}

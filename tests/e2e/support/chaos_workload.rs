//! Clients that live through anything: idempotent producers whose every record must be acknowledged in the end, and
//! groups of consumers that share what they write, come and go. Afterwards each partition must hold what each producer
//! sent it, once and in order, and each group must have read all of it and stand at its end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use loggos_client::{ClusterConfig, Message as OwnMessage, Producer as OwnProducer, ProducerConfig};
use loggos_protocol::ids::{PartitionId, TopicName};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientContext, Offset, TopicPartitionList};

use crate::support::process::eventually;
use crate::support::produce_load::watermarks;

/// Pause between two records of one producer.
const PACE: Duration = Duration::from_micros(1_500);
/// Records of one producer on their way at once.
const OUTSTANDING_LIMIT: i32 = 2_000;
/// A record that isn't acknowledged by then never will be: long after everything is mended.
const DELIVERY: Duration = Duration::from_secs(600);
/// How long the last records and commits may take when everything is mended.
const PATIENCE: Duration = Duration::from_secs(180);
/// How often a member commits. It waits for each commit: librdkafka repeats one that was refused after it has committed
/// further, and no broker can tell that from a wish to read again. So a group that goes back is the brokers' doing.
const COMMIT_EVERY: Duration = Duration::from_millis(300);
/// How many members each group has.
const MEMBERS: usize = 3;

/// The cluster and topic of the workload.
#[derive(Clone)]
pub struct Place {
    pub bootstrap: String,
    pub topic: String,
    pub partitions: i32,
}

/// One producer's sent records and their outcomes.
#[derive(Default)]
struct Tally {
    sent: AtomicU64,
    acknowledged: AtomicU64,
    failed: Mutex<Vec<String>>,
    /// Numbers of records that it sent again without need, and how often.
    repeated: Mutex<BTreeMap<u64, usize>>,
    /// Numbers of records of which it doesn't know whether they were written.
    doubtful: Mutex<BTreeSet<u64>>,
    /// The broker that last refused a batch of each partition.
    refused: Mutex<BTreeMap<u64, String>>,
    /// Sequence gaps that a broker reported behind a batch that it had refused itself.
    gaps: Mutex<Vec<String>>,
}

impl Tally {
    /// Hears what became of records. librdkafka sends some again under a new epoch, where no broker can know them
    /// (2.12.1 and 2.16.0): those under way to a broker that left the metadata, which it takes for never written
    /// (`RD_KAFKA_RESP_ERR__DESTROY_BROKER` in `rd_kafka_err_action`), and, when it has made a gap itself in one partition,
    /// whatever is in doubt in all others.
    fn hear(&self, said: &str, partitions: u64) {
        let mut doubtful = self.doubtful.lock().expect("whole");
        let again = |number| *self.repeated.lock().expect("whole").entry(number).or_default() += 1;
        if said.contains("All partitions drained, bumped epoch") {
            std::mem::take(&mut *doubtful).into_iter().for_each(again);
        }
        let Some(Spoken { broker, partition, first, count, rest }) = spoken_of(said) else { return };
        let numbers = (first..first + count).map(|place| place * partitions + partition);
        if rest.contains("Broker handle destroyed") {
            numbers.for_each(again);
        } else if rest.contains("MsgPossiblyPersisted") {
            doubtful.extend(numbers);
        } else if rest.ends_with(" delivered") {
            for number in numbers {
                doubtful.remove(&number);
            }
        }
        if rest.contains("encountered error") {
            // When a partition moves, librdkafka may send the next batch to the new leader before the one that the old leader
            // refused (2.16.0, both within a millisecond): that gap is its own.
            let last = self.refused.lock().expect("whole").insert(partition, broker.to_owned());
            if rest.contains("out of order sequence number") && last.as_deref() == Some(broker) {
                self.gaps.lock().expect("whole").push(said.to_owned());
            }
        }
    }
}

/// A batch as librdkafka's debug log describes it.
struct Spoken<'a> {
    broker: &'a str,
    partition: u64,
    /// The first record's place among its producer's, and how many there are.
    first: u64,
    count: u64,
    rest: &'a str,
}

fn spoken_of(said: &str) -> Option<Spoken<'_>> {
    let (before, after) = said.split_once("]: MessageSet with ")?;
    let (broker, partition) = before.rsplit_once('[')?;
    let (count, rest) = after.split_once(' ')?;
    let (first, _) = after.split_once("(MsgId ")?.1.split_once(',')?;
    let first = first.parse::<u64>().ok()? - 1;
    Some(Spoken { broker, partition: partition.parse().ok()?, first, count: count.parse().ok()?, rest })
}

/// librdkafka's callbacks.
struct Count {
    tally: Arc<Tally>,
    partitions: u64,
    /// The file for librdkafka's idempotence log, where servers keep their logs.
    log: Option<Mutex<std::fs::File>>,
}

impl ClientContext for Count {
    fn log(&self, _: RDKafkaLogLevel, what: &str, message: &str) {
        use std::io::Write as _;
        self.tally.hear(message, self.partitions);
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970");
        if let Some(log) = &self.log {
            let at = now.as_secs_f64() % 86_400.0;
            writeln!(log.lock().expect("whole"), "{at:.3} {what} {message}").expect("room for logs");
        }
    }
}

impl ProducerContext for Count {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        match result {
            Ok(_) => drop(self.tally.acknowledged.fetch_add(1, Ordering::Relaxed)),
            Err((error, _)) => self.tally.failed.lock().expect("unharmed").push(error.to_string()),
        }
    }
}

/// Producers, until they are ended.
pub struct Producers {
    place: Place,
    over: Arc<AtomicBool>,
    tallies: Vec<Arc<Tally>>,
    threads: Vec<JoinHandle<()>>,
}

impl Producers {
    /// Starts two of librdkafka's, of which one sends each record by itself, and one of our own.
    pub fn start(place: &Place) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let tallies: Vec<Arc<Tally>> = (0..3).map(|_| Arc::default()).collect();
        let threads = tallies.iter().enumerate().map(|(id, tally)| {
            let (place, over, tally) = (place.clone(), Arc::clone(&over), Arc::clone(tally));
            std::thread::spawn(move || match id {
                0 => librdkafka(id, &place, "5", &over, &tally),
                1 => librdkafka(id, &place, "0", &over, &tally),
                _ => own(id, &place, &over, &tally),
            })
        });
        let threads = threads.collect();
        Self { place: place.clone(), over, tallies, threads }
    }

    /// How many records have been acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.tallies.iter().map(|tally| tally.acknowledged.load(Ordering::Relaxed)).sum()
    }

    /// Panics if a record was given up.
    pub fn assert_unharmed(&self) {
        for (id, tally) in self.tallies.iter().enumerate() {
            let failed = tally.failed.lock().expect("unharmed");
            assert!(
                failed.is_empty(),
                "producer {id}: {} records given up: {:?}",
                failed.len(),
                failed.first()
            );
            let gaps = tally.gaps.lock().expect("whole");
            assert!(gaps.is_empty(), "producer {id}: brokers missed what was on its way: {gaps:?}");
        }
    }

    /// Waits for every record, and reads everything again. Gives each partition's length.
    pub fn end(mut self) -> BTreeMap<i32, i64> {
        self.over.store(true, Ordering::Release);
        for thread in self.threads.drain(..) {
            thread.join().expect("a producer ends");
        }
        self.assert_unharmed();
        let mut sent = Vec::new();
        for (id, tally) in self.tallies.iter().enumerate() {
            sent.push(tally.sent.load(Ordering::Relaxed));
            assert_eq!(
                tally.acknowledged.load(Ordering::Relaxed),
                sent[id],
                "producer {id}: acknowledged of sent"
            );
        }
        eprintln!("crowd: {sent:?} records sent and acknowledged");
        let mut repeated: Vec<BTreeMap<u64, usize>> =
            self.tallies.iter().map(|tally| tally.repeated.lock().expect("whole").clone()).collect();
        let partitions = 0..self.place.partitions;
        partitions
            .map(|partition| (partition, check_partition(&self.place, partition, &sent, &mut repeated)))
            .collect()
    }
}

fn payload(id: usize, number: u64) -> String {
    format!("{id} {number} {:.>80}", "")
}

fn librdkafka(id: usize, place: &Place, linger: &str, over: &AtomicBool, tally: &Arc<Tally>) {
    let log = std::env::var_os("LOGGOS_E2E_LOG").map(|dir| {
        let path = std::path::Path::new(&dir).join(format!("producer-{id}"));
        Mutex::new(std::fs::File::create(path).expect("a directory for logs"))
    });
    let producer: BaseProducer<Count> = ClientConfig::new()
        .set("bootstrap.servers", &place.bootstrap)
        .set("enable.idempotence", "true")
        .set("acks", "all")
        .set("linger.ms", linger)
        .set("message.timeout.ms", DELIVERY.as_millis().to_string())
        .set("socket.timeout.ms", "5000")
        .set("socket.connection.setup.timeout.ms", "2000")
        .set("reconnect.backoff.ms", "10")
        .set("reconnect.backoff.max.ms", "200")
        .set("retry.backoff.ms", "20")
        .set("debug", if log.is_some() { "msg,eos,broker,topic" } else { "msg" })
        .set_log_level(RDKafkaLogLevel::Debug)
        .create_with_context(Count { tally: Arc::clone(tally), partitions: place.partitions as u64, log })
        .expect("a producer");
    let mut number = 0;
    while !over.load(Ordering::Acquire) {
        producer.poll(PACE);
        if producer.in_flight_count() >= OUTSTANDING_LIMIT {
            continue;
        }
        let text = payload(id, number);
        let partition = i32::try_from(number % place.partitions as u64).expect("small");
        if producer.send(BaseRecord::<str, str>::to(&place.topic).partition(partition).payload(&text)).is_ok()
        {
            number += 1;
            tally.sent.store(number, Ordering::Relaxed);
        }
    }
    let _ = producer.flush(PATIENCE);
}

fn own(id: usize, place: &Place, over: &AtomicBool, tally: &Arc<Tally>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let config = ProducerConfig {
            cluster: ClusterConfig::new(&place.bootstrap),
            idempotence: true,
            delivery_timeout: DELIVERY,
            max_block: DELIVERY,
            ..ProducerConfig::default()
        };
        let producer = OwnProducer::new(config);
        let topic = TopicName::new(place.topic.clone());
        let outstanding = Arc::new(tokio::sync::Semaphore::new(OUTSTANDING_LIMIT as usize));
        let mut number = 0_u64;
        while !over.load(Ordering::Acquire) {
            tokio::time::sleep(PACE).await;
            let permit = Arc::clone(&outstanding).acquire_owned().await.expect("open");
            let partition = i32::try_from(number % place.partitions as u64).expect("small");
            let message = OwnMessage::of(payload(id, number));
            number += 1;
            tally.sent.store(number, Ordering::Relaxed);
            let queued = producer.queue(&topic, Some(PartitionId::new(partition)), message).await;
            let tally = Arc::clone(tally);
            tokio::spawn(async move {
                let _permit = permit;
                let written = match queued {
                    Ok(delivery) => delivery.await,
                    Err(error) => Err(error),
                };
                match written {
                    Ok(_) => drop(tally.acknowledged.fetch_add(1, Ordering::Relaxed)),
                    Err(error) => tally.failed.lock().expect("unharmed").push(error.to_string()),
                }
            });
        }
        let _ = tokio::time::timeout(PATIENCE, producer.flush()).await;
        let all = u32::try_from(OUTSTANDING_LIMIT).expect("small");
        let _ = tokio::time::timeout(PATIENCE, outstanding.acquire_many(all)).await;
    });
}

/// Reads a partition: from each producer what it sent there, once and in order, and nothing else, but for what it has
/// `repeated`. Gives its length.
fn check_partition(
    place: &Place,
    partition: i32,
    sent: &[u64],
    repeated: &mut [BTreeMap<u64, usize>],
) -> i64 {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", &place.bootstrap)
        .set("group.id", "crowd-check")
        .set("enable.auto.commit", "false")
        .set("check.crcs", "true")
        .create()
        .expect("a consumer");
    let (low, high) = watermarks(&consumer, &place.topic, partition);
    assert_eq!(low, 0, "nothing expires");
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(&place.topic, partition, Offset::Offset(low)).expect("an offset");
    consumer.assign(&assignment).expect("an assignment");
    let step = place.partitions as u64;
    let mut due: Vec<u64> = sent.iter().map(|_| u64::try_from(partition).expect("small")).collect();
    let (mut next, deadline) = (low, Instant::now() + PATIENCE);
    while next < high {
        assert!(Instant::now() < deadline, "{}-{partition}: stuck at {next} of {high}", place.topic);
        let Some(Ok(message)) = consumer.poll(Duration::from_millis(200)) else { continue };
        assert_eq!(message.offset(), next, "{}-{partition}: offsets are dense", place.topic);
        next += 1;
        let text = std::str::from_utf8(message.payload().expect("a payload")).expect("text");
        let mut words = text.split(' ').map(|word| word.parse::<u64>().unwrap_or(u64::MAX));
        let (id, number) = (words.next().expect("an id") as usize, words.next().expect("a number"));
        if number < due[id]
            && let Some(left) = repeated[id].get_mut(&number).filter(|left| **left > 0)
        {
            *left -= 1;
            eprintln!("{}-{partition} at {}: its client sent {number} again", place.topic, message.offset());
            continue;
        }
        assert_eq!(
            number,
            due[id],
            "{}-{partition} at {}: of producer {id} came {number}, due was {} (less: twice; more: lost)",
            place.topic,
            message.offset(),
            due[id]
        );
        due[id] += step;
    }
    for (id, (due, sent)) in due.iter().zip(sent).enumerate() {
        assert!(*due >= *sent, "{}-{partition}: producer {id}'s {due} of {sent} is lost", place.topic);
    }
    high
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
    place: Place,
    over: Arc<AtomicBool>,
    progress: Arc<Progress>,
    threads: Vec<JoinHandle<()>>,
    asker: JoinHandle<()>,
}

impl Group {
    /// Starts its members; `protocol` is librdkafka's `group.protocol`. They live for some seconds each, which `seed`
    /// says, and are replaced.
    pub fn start(place: &Place, protocol: &'static str, seed: u64) -> Self {
        let name = format!("crowd-{protocol}");
        let (over, progress) = (Arc::new(AtomicBool::new(false)), Arc::new(Progress::default()));
        // Each partition has an offset from now on, and a member that finds none fails.
        let first = asker(place, &name);
        let zeros: BTreeMap<i32, i64> = (0..place.partitions).map(|partition| (partition, 0)).collect();
        let mut offsets = TopicPartitionList::new();
        for partition in zeros.keys() {
            offsets.add_partition_offset(&place.topic, *partition, Offset::Offset(0)).expect("an offset");
        }
        eventually("the group has its first offsets", || first.commit(&offsets, CommitMode::Sync).is_ok());
        let threads = (0..MEMBERS).map(|at| {
            let (place, name) = (place.clone(), name.clone());
            let (over, progress) = (Arc::clone(&over), Arc::clone(&progress));
            std::thread::spawn(move || {
                let mut rng = SmallRng::seed_from_u64(seed.wrapping_add(at as u64));
                while !over.load(Ordering::Acquire) {
                    let life = Duration::from_millis(rng.random_range(5_000..40_000));
                    live(&place, &name, protocol, life, &over, &progress);
                }
            })
        });
        let threads = threads.collect();
        let asker = {
            let (place, name) = (place.clone(), name.clone());
            let (over, progress) = (Arc::clone(&over), Arc::clone(&progress));
            std::thread::spawn(move || {
                let mut last = zeros;
                while !over.load(Ordering::Acquire) {
                    std::thread::sleep(Duration::from_millis(300));
                    let Some(now) = committed(&first, &place) else { continue };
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
        Self { name, place: place.clone(), threads, over, progress, asker }
    }

    /// How many records are behind its committed offsets.
    pub fn committed(&self) -> i64 {
        self.progress.committed.load(Ordering::Relaxed)
    }

    /// Waits until the group has read and committed all of it.
    pub fn end(self, ends: &BTreeMap<i32, i64>) {
        let (asker, deadline) = (asker(&self.place, &self.name), Instant::now() + PATIENCE);
        let mut known = BTreeMap::new();
        while known != *ends {
            let read = self.progress.read.lock().expect("nobody skipped a record").clone();
            assert!(Instant::now() < deadline, "group {}: {known:?} of {ends:?}, read {read:?}", self.name);
            std::thread::sleep(Duration::from_millis(200));
            known = committed(&asker, &self.place).unwrap_or(known);
        }
        self.over.store(true, Ordering::Release);
        for thread in self.threads.into_iter().chain([self.asker]) {
            thread.join().expect("a member ends well");
        }
        assert_eq!(*self.progress.read.lock().expect("unharmed"), *ends, "group {}: read", self.name);
    }
}

/// A consumer that queries a group's offsets without joining it.
pub fn asker(place: &Place, name: &str) -> BaseConsumer {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &place.bootstrap).set("group.id", name).set("socket.timeout.ms", "5000");
    config.create().expect("a consumer")
}

/// A group's offsets, if its broker can be asked.
pub fn committed(asker: &BaseConsumer, place: &Place) -> Option<BTreeMap<i32, i64>> {
    let mut wanted = TopicPartitionList::new();
    for partition in 0..place.partitions {
        wanted.add_partition(&place.topic, partition);
    }
    let answer = asker.committed_offsets(wanted, Duration::from_secs(5)).ok()?;
    let offset = |of: &rdkafka::topic_partition_list::TopicPartitionListElem<'_>| match of.offset() {
        Offset::Offset(offset) if of.error().is_ok() => Some((of.partition(), offset)),
        Offset::Invalid if of.error().is_ok() => panic!("a committed offset of {} is lost", of.partition()),
        _ => None,
    };
    answer.elements().iter().map(offset).collect()
}

/// One member's life.
fn live(place: &Place, name: &str, protocol: &str, life: Duration, over: &AtomicBool, progress: &Progress) {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", &place.bootstrap)
        .set("group.id", name)
        .set("group.protocol", protocol)
        .set("enable.auto.commit", "false")
        .set("enable.auto.offset.store", "false")
        .set("auto.offset.reset", "error")
        .set("socket.timeout.ms", "5000")
        .set("socket.connection.setup.timeout.ms", "2000")
        .set("reconnect.backoff.ms", "10")
        .set("reconnect.backoff.max.ms", "200");
    if protocol == "classic" {
        config.set("session.timeout.ms", "6000").set("partition.assignment.strategy", "cooperative-sticky");
    }
    let consumer: BaseConsumer = config.create().expect("a consumer");
    consumer.subscribe(&[&place.topic]).expect("subscribed");
    let end = Instant::now() + life;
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
        // It may have been taken from us: then somebody else reads it again.
        let _ = consumer.store_offset_from_message(&message);
    }
    let _ = consumer.commit_consumer_state(CommitMode::Sync);
}

#[test]
fn what_librdkafka_may_send_again_is_heard() {
    let tally = Tally::default();
    let hear = |place: u64, what: &str| {
        let sequence = place - 1;
        let records = format!("MessageSet with 2 message(s) (MsgId {place}, BaseSeq {sequence})");
        tally.hear(&format!("[thrd:10.0.0.5:9092/5]: 10.0.0.5:9092/5: chaos [2]: {records} {what}"), 6);
    };
    let repeated = || tally.repeated.lock().expect("whole").keys().copied().collect::<Vec<_>>();
    hear(
        11,
        "encountered error: Local: Broker handle destroyed without termination (actions Refresh,MsgNotPersisted)",
    );
    assert_eq!(repeated(), [62, 68]);
    for place in [21, 31] {
        hear(
            place,
            "encountered error: Local: Broker transport failure (actions Refresh,MsgPossiblyPersisted)",
        );
    }
    hear(21, "delivered");
    assert_eq!(repeated(), [62, 68], "what is in doubt is asked for under the same epoch");
    tally.hear("[thrd:10.0.0.3:9092/3]: All partitions drained, bumped epoch to PID{Id:1000,Epoch:1}", 6);
    assert_eq!(repeated(), [62, 68, 182, 188]);
    let gap =
        "encountered error: Broker: Broker received an out of order sequence number (actions Permanent)";
    hear(41, gap);
    assert_eq!(tally.gaps.lock().expect("whole").len(), 1, "that broker has refused the batch before it");
}

//! A produce load whose every acknowledgement is remembered, and the check that nothing of it was lost.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use loggos_harness::DEADLINE;
use loggos_harness::cluster::Cluster;
use loggos_seeds::sized;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientContext, Offset};

use super::librdkafka;

/// Records in flight at once: enough to keep the broker busy, few enough to end soon.
const OUTSTANDING_LIMIT: usize = 2_000;
/// Paces the load, so that a test's data stays small.
const PAUSE_EVERY: u64 = 64;
const SHORT_PAUSE: Duration = Duration::from_millis(1);
/// The pause of a light load while the test waits for none of its records.
const LONG_PAUSE: Duration = Duration::from_millis(50);

/// The target and settings of a load.
#[derive(Clone)]
pub struct Plan {
    pub bootstrap: String,
    pub topic: String,
    pub partitions: i32,
    pub idempotent: bool,
    pub record_bytes: usize,
}

impl Plan {
    /// An idempotent load of small records on a topic of this cluster.
    pub fn on(cluster: &Cluster, topic: &str, partitions: i32) -> Self {
        let (bootstrap, topic) = (cluster.bootstrap(), topic.to_owned());
        Self { bootstrap, topic, partitions, idempotent: true, record_bytes: 150 }
    }
}

/// Numbers acknowledged, by partition, in the order of acknowledgement.
type Acknowledged = Arc<Mutex<BTreeMap<i32, Vec<u64>>>>;

struct Remember {
    acknowledged: Acknowledged,
}

impl ClientContext for Remember {}

impl ProducerContext for Remember {
    type DeliveryOpaque = Box<(i32, u64)>;

    fn delivery(&self, result: &DeliveryResult<'_>, sent: Self::DeliveryOpaque) {
        if result.is_ok() {
            let (partition, number) = *sent;
            self.acknowledged.lock().expect("no panic holds it").entry(partition).or_default().push(number);
        }
    }
}

/// A running load.
pub struct ProduceLoad {
    stop: Arc<AtomicBool>,
    is_awaited: Arc<AtomicBool>,
    acknowledged: Acknowledged,
    thread: JoinHandle<()>,
}

impl ProduceLoad {
    /// Starts to produce numbered records, round-robin over the partitions.
    pub fn start(plan: Plan) -> Self {
        Self::start_with_pause(plan, SHORT_PAUSE)
    }

    /// For a test that needs traffic, and no more volume than it waits for. In the gate this load has its
    /// full rate only during [`Self::wait_for`], so that a slow machine doesn't also get more to check.
    pub fn start_light(plan: Plan) -> Self {
        Self::start_with_pause(plan, sized(LONG_PAUSE, SHORT_PAUSE))
    }

    fn start_with_pause(plan: Plan, unawaited_pause: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let is_awaited = Arc::new(AtomicBool::new(false));
        let acknowledged = Acknowledged::default();
        let thread = {
            let (stop, acknowledged) = (Arc::clone(&stop), Arc::clone(&acknowledged));
            let is_awaited = Arc::clone(&is_awaited);
            let pause =
                move || if is_awaited.load(Ordering::Relaxed) { SHORT_PAUSE } else { unawaited_pause };
            std::thread::spawn(move || produce(&plan, &stop, pause, acknowledged))
        };
        Self { stop, is_awaited, acknowledged, thread }
    }

    /// How many records have been acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.lock().expect("no panic holds it").values().map(Vec::len).sum()
    }

    /// The same for one partition.
    pub fn acknowledged_in(&self, partition: i32) -> usize {
        self.acknowledged.lock().expect("no panic holds it").get(&partition).map_or(0, Vec::len)
    }

    /// Waits until `count` more records are acknowledged.
    pub fn wait_for(&self, count: usize) {
        let goal = self.acknowledged() + count;
        let deadline = Instant::now() + DEADLINE;
        self.is_awaited.store(true, Ordering::Relaxed);
        while self.acknowledged() < goal {
            assert!(Instant::now() < deadline, "{} of {goal} acknowledged in time", self.acknowledged());
            std::thread::sleep(Duration::from_millis(2));
        }
        self.is_awaited.store(false, Ordering::Relaxed);
    }

    /// The records acknowledged so far; the load goes on.
    pub fn snapshot(&self) -> BTreeMap<i32, Vec<u64>> {
        self.acknowledged.lock().expect("no panic holds it").clone()
    }

    /// Stops the load without waiting for records in flight, for a broker that is gone for good.
    pub fn abandon(self) {
        self.stop.store(true, Ordering::Release);
    }

    /// Stops the load, and returns what was acknowledged.
    pub fn end(self) -> BTreeMap<i32, Vec<u64>> {
        self.stop.store(true, Ordering::Release);
        self.thread.join().expect("the load's thread ends");
        Arc::try_unwrap(self.acknowledged).map_or_else(
            |shared| shared.lock().expect("no panic holds it").clone(),
            |mutex| mutex.into_inner().expect("no panic holds it"),
        )
    }
}

fn produce(plan: &Plan, stop: &AtomicBool, pause: impl Fn() -> Duration, acknowledged: Acknowledged) {
    let producer: BaseProducer<Remember> =
        librdkafka::config(&plan.bootstrap, "acks=all linger.ms=2 message.timeout.ms=120000")
            .set("enable.idempotence", if plan.idempotent { "true" } else { "false" })
            // Requests to a paused broker must time out before the test does.
            .set("socket.timeout.ms", "5000")
            .set("reconnect.backoff.ms", "10")
            .set("reconnect.backoff.max.ms", "100")
            .set("retry.backoff.ms", "20")
            .set("queue.buffering.max.messages", "100000")
            .create_with_context(Remember { acknowledged })
            .expect("a producer");
    let mut number = 0_u64;
    while !stop.load(Ordering::Acquire) {
        if producer.in_flight_count() as usize >= OUTSTANDING_LIMIT {
            producer.poll(Duration::from_millis(5));
            continue;
        }
        let partition = (number % plan.partitions as u64) as i32;
        let mut payload = number.to_string().into_bytes();
        payload.resize(plan.record_bytes.max(payload.len()), b' ');
        let record = BaseRecord::<(), [u8], _>::with_opaque_to(&plan.topic, Box::new((partition, number)))
            .partition(partition)
            .payload(&payload);
        if producer.send(record).is_ok() {
            number += 1;
        }
        if number.is_multiple_of(PAUSE_EVERY) {
            producer.poll(pause());
        }
    }
    let _ = producer.flush(DEADLINE);
}

/// The numbers of all records of a partition.
pub fn read_numbers(bootstrap: &str, topic: &str, partition: i32) -> Vec<u64> {
    let consumer = librdkafka::consumer(
        bootstrap,
        "storm-check",
        "enable.auto.commit=false check.crcs=true enable.partition.eof=false",
    );
    let (low, high) = watermarks(&consumer, topic, partition);
    librdkafka::assign(&consumer, topic, [partition], Offset::Offset(low));
    let mut numbers = Vec::new();
    let mut next = low;
    let mut deadline = Instant::now() + DEADLINE;
    while next < high {
        assert!(Instant::now() < deadline, "{topic}-{partition}: stuck at {next} of {high}");
        let Some(message) = consumer.poll(Duration::from_millis(200)) else { continue };
        let message = match message {
            Ok(message) => message,
            // A connection that broke, or a leader that has just changed: the client goes on by itself.
            Err(_) => continue,
        };
        assert_eq!(message.offset(), next, "{topic}-{partition}: offsets are dense");
        next += 1;
        // Only a consumer that gets nothing is stuck. A busy machine makes it slow.
        deadline = Instant::now() + DEADLINE;
        let text = std::str::from_utf8(message.payload().expect("a payload")).expect("text");
        numbers.push(text.trim_end().parse().expect("a number"));
    }
    numbers
}

/// Where a partition begins and ends; its leader may just be changing.
pub fn watermarks(consumer: &BaseConsumer, topic: &str, partition: i32) -> (i64, i64) {
    let deadline = Instant::now() + DEADLINE;
    loop {
        match consumer.fetch_watermarks(topic, partition, Duration::from_secs(10)) {
            Ok(found) => return found,
            Err(error) => assert!(Instant::now() < deadline, "{topic}-{partition}: no watermarks: {error}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Panics unless everything acknowledged is there, once under idempotence, and in order.
pub fn check(plan: &Plan, acknowledged: &BTreeMap<i32, Vec<u64>>) {
    for (&partition, numbers) in acknowledged {
        let read = read_numbers(&plan.bootstrap, &plan.topic, partition);
        let mut position = 0;
        for number in numbers {
            let found = read[position..].iter().position(|candidate| candidate == number);
            let Some(found) = found else {
                let anywhere = read.contains(number);
                panic!(
                    "partition {partition}: acknowledged record {number} is lost or out of order (there: {anywhere})"
                );
            };
            position += found + 1;
        }
        if plan.idempotent {
            assert!(
                read.windows(2).all(|pair| pair[0] < pair[1]),
                "partition {partition}: a duplicate or a swap"
            );
        }
    }
}

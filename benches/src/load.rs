//! Loads by librdkafka: as fast as it goes, at a fixed rate with latencies, many producers with one record in
//! flight.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hdrhistogram::Histogram;
use loggos_client::{ClientError, Compression, PartitionId, ProducerConfig, TopicName};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientContext, Offset, TopicPartitionList};

/// No load waits longer than this for what is outstanding.
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// A producer's sleep. The crate's `poll` spins through any wait below a millisecond, and takes a core from
/// the broker.
const PAUSE: Duration = Duration::from_micros(130);
/// The most that a producer puts into one batch.
const BATCH_BYTES: usize = 1_000_000;
/// The most records of a producer that wait for their acknowledgements.
const QUEUED_RECORDS: usize = 200_000;
/// Latencies are kept in microseconds, up to this many.
const LATENCY_LIMIT_US: u64 = 120_000_000;

/// The shape of the produced load.
#[derive(Clone, Debug)]
pub struct Shape {
    /// The topic.
    pub topic: String,
    /// Its partitions.
    pub partitions: i32,
    /// Bytes of a record's value.
    pub record_bytes: usize,
    /// `linger.ms`.
    pub linger_ms: u32,
}

/// Latencies in microseconds.
pub type Latencies = Histogram<u64>;

/// A histogram for latencies.
pub fn latencies() -> Latencies {
    Histogram::new_with_bounds(1, LATENCY_LIMIT_US, 3).expect("bounds in order")
}

/// Creates the topic with one replica.
pub fn create_topic(bootstrap: &str, shape: &Shape) -> Result<(), String> {
    create_replicated(bootstrap, shape, 1)
}

/// Creates a topic with one replica, and produces a record to each partition, so that all have a leader.
pub fn ready_topic(bootstrap: &str, partitions: i32, record_bytes: usize) -> std::io::Result<Shape> {
    let shape = Shape { topic: "bench".to_owned(), partitions, record_bytes, linger_ms: 5 };
    create_topic(bootstrap, &shape).map_err(std::io::Error::other)?;
    produce(bootstrap, &shape, partitions as u64).map_err(std::io::Error::other)?;
    Ok(shape)
}

/// Creates the topic with this replication factor, and a `min.insync.replicas` of one less.
pub fn create_replicated(bootstrap: &str, shape: &Shape, replicas: i32) -> Result<(), String> {
    let admin: AdminClient<DefaultClientContext> = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .create()
        .map_err(|error| error.to_string())?;
    let in_sync = (replicas - 1).max(1).to_string();
    let topic = NewTopic::new(&shape.topic, shape.partitions, TopicReplication::Fixed(replicas))
        .set("min.insync.replicas", &in_sync);
    let options = AdminOptions::new().operation_timeout(Some(TIMEOUT)).request_timeout(Some(TIMEOUT));
    let made = block_on(admin.create_topics([&topic], &options)).map_err(|error| error.to_string())?;
    made.into_iter()
        .next()
        .map_or(Ok(()), |one| one.map(|_| ()).map_err(|(topic, code)| format!("{topic}: {code}")))
}

fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(future)
}

/// Counts and times what is acknowledged.
pub struct Acknowledge {
    delivered: AtomicU64,
    failed: AtomicU64,
    latencies: Mutex<Option<Latencies>>,
}

impl Acknowledge {
    fn new(timed: bool) -> Self {
        Self {
            delivered: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            latencies: Mutex::new(timed.then(latencies)),
        }
    }
}

impl ClientContext for Acknowledge {}

impl ProducerContext for Acknowledge {
    type DeliveryOpaque = Box<Instant>;

    fn delivery(&self, result: &DeliveryResult<'_>, sent: Self::DeliveryOpaque) {
        match result {
            Ok(_) => self.delivered.fetch_add(1, Ordering::Relaxed),
            Err(_) => self.failed.fetch_add(1, Ordering::Relaxed),
        };
        if let Some(latencies) = self.latencies.lock().expect("no panic holds it").as_mut() {
            latencies.saturating_record(sent.elapsed().as_micros() as u64);
        }
    }
}

fn producer(bootstrap: &str, shape: &Shape, timed: bool) -> KafkaResult<BaseProducer<Acknowledge>> {
    ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("acks", "all")
        .set("linger.ms", shape.linger_ms.to_string())
        .set("batch.size", BATCH_BYTES.to_string())
        .set("queue.buffering.max.messages", QUEUED_RECORDS.to_string())
        .set("queue.buffering.max.kbytes", "262144")
        .set("message.timeout.ms", TIMEOUT.as_millis().to_string())
        .create_with_context(Acknowledge::new(timed))
}

/// Lines of JSON that compress about fourfold. There are more than a batch holds, so none repeats in one.
fn texts(bytes: usize) -> Vec<Vec<u8>> {
    let event = || {
        let (user, item, cents): (u16, u16, u16) = rand::random();
        format!(r#"{{"user":{user},"item":"sku-{item}","cents":{cents},"state":"paid"}}"#).into_bytes()
    };
    (0..16_381).map(|_| std::iter::repeat_with(event).flatten().take(bytes).collect()).collect()
}

fn payloads(bytes: usize) -> Vec<Vec<u8>> {
    (0..64)
        .map(|_| {
            let mut payload = vec![0_u8; bytes];
            rand::fill(&mut payload[..]);
            payload
        })
        .collect()
}

/// Handles a delivery report, or pauses if there is none.
fn take_deliveries(producer: &BaseProducer<Acknowledge>) {
    let before = producer.in_flight_count();
    producer.poll(Duration::ZERO);
    if producer.in_flight_count() == before {
        std::thread::sleep(PAUSE);
    }
}

/// Waits until every record is acknowledged or has timed out. The crate's `flush` returns up to 100 ms late.
fn flush(producer: &BaseProducer<Acknowledge>) {
    while producer.in_flight_count() > 0 {
        take_deliveries(producer);
    }
}

/// Sends `count` records as fast as possible, and returns the time until the last is acknowledged.
pub fn produce(bootstrap: &str, shape: &Shape, count: u64) -> Result<Duration, String> {
    let producer = producer(bootstrap, shape, false).map_err(|error| error.to_string())?;
    let payloads = payloads(shape.record_bytes);

    let began = Instant::now();
    for number in 0..count {
        let payload = &payloads[number as usize % payloads.len()];
        let mut record = BaseRecord::<(), _, _>::with_opaque_to(&shape.topic, Box::new(began))
            .partition((number % shape.partitions as u64) as i32)
            .payload(payload);
        while let Err((_, back)) = producer.send(record) {
            record = back;
            take_deliveries(&producer);
        }
        if number % 256 == 0 {
            producer.poll(Duration::ZERO);
        }
    }
    flush(&producer);
    let took = began.elapsed();
    let delivered = producer.context().delivered.load(Ordering::Relaxed);
    if delivered == count { Ok(took) } else { Err(format!("{delivered} of {count} acknowledged")) }
}

/// As [`produce`], with text in `codec`. Our client sends it, because the linked librdkafka has no zstd.
pub fn produce_compressed(
    bootstrap: &str,
    shape: &Shape,
    count: u64,
    codec: Compression,
) -> Result<Duration, String> {
    let mut config = ProducerConfig::new(bootstrap);
    config.compression = codec;
    config.linger = Duration::from_millis(shape.linger_ms.into());
    config.batch_bytes = BATCH_BYTES;
    let messages = Vec::from_iter(texts(shape.record_bytes).into_iter().map(loggos_client::Message::of));

    let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
    let sent = runtime.block_on(async {
        let (producer, topic) = (loggos_client::Producer::new(config), TopicName::from(shape.topic.as_str()));
        let began = Instant::now();
        let mut deliveries = VecDeque::new();
        for (number, message) in (0..count).zip(messages.iter().cycle()) {
            let partition = PartitionId::new((number % shape.partitions as u64) as i32);
            deliveries.push_back(producer.queue(&topic, Some(partition), message).await?);
            if deliveries.len() > QUEUED_RECORDS
                && let Some(oldest) = deliveries.pop_front()
            {
                oldest.await?;
            }
        }

        for delivery in deliveries {
            delivery.await?;
        }
        Ok(began.elapsed())
    });
    sent.map_err(|error: ClientError| error.to_string())
}

/// Reads `count` records of all partitions from the beginning, and returns the time from the first on. Before
/// that, librdkafka sleeps for half a second with any broker.
pub fn consume(bootstrap: &str, shape: &Shape, count: u64) -> Result<Duration, String> {
    let consumer = consumer(bootstrap, shape, Offset::Beginning)?;
    let (mut began, mut read) = (Instant::now(), 0);
    while read < count {
        match consumer.poll(Duration::from_millis(500)) {
            Some(Ok(_)) if read == 0 => (began, read) = (Instant::now(), 1),
            Some(Ok(_)) => read += 1,
            Some(Err(error)) => return Err(error.to_string()),
            None if began.elapsed() > TIMEOUT => return Err(format!("{read} of {count} read in time")),
            None => {}
        }
    }
    Ok(began.elapsed())
}

fn consumer(bootstrap: &str, shape: &Shape, from: Offset) -> Result<BaseConsumer, String> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "bench")
        .set("enable.auto.commit", "false")
        .set("fetch.wait.max.ms", "100")
        .set("queued.max.messages.kbytes", "65536")
        .create()
        .map_err(|error| error.to_string())?;
    let mut list = TopicPartitionList::new();
    for partition in 0..shape.partitions {
        list.add_partition_offset(&shape.topic, partition, from).map_err(|error| error.to_string())?;
    }
    consumer.assign(&list).map_err(|error| error.to_string())?;
    Ok(consumer)
}

/// Acknowledgement and produce→consume latencies of a load at a fixed rate.
pub struct Paced {
    /// From `send` to the acknowledgement, microseconds.
    pub acknowledged: Latencies,
    /// From `send` to the consumer's `poll`, microseconds.
    pub consumed: Latencies,
}

/// Sends `rate` records per second for `time`, while a consumer tails all partitions.
pub fn pace(bootstrap: &str, shape: &Shape, rate: u64, time: Duration) -> Result<Paced, String> {
    let stop = Arc::new(AtomicBool::new(false));
    let reading = {
        let (bootstrap, shape, stop) = (bootstrap.to_owned(), shape.clone(), Arc::clone(&stop));
        let consumer = consumer(&bootstrap, &shape, Offset::End)?;
        std::thread::spawn(move || read_along(&consumer, &stop))
    };
    // The consumer must be at the log end before the first record arrives.
    std::thread::sleep(Duration::from_secs(2));
    let producer = Arc::new(producer(bootstrap, shape, true).map_err(|error| error.to_string())?);
    // Connecting is not part of a record's latency.
    producer.client().fetch_metadata(Some(&shape.topic), TIMEOUT).map_err(|error| error.to_string())?;
    let timing = {
        let (producer, stop) = (Arc::clone(&producer), Arc::clone(&stop));
        std::thread::spawn(move || {
            while !stop.load(Ordering::Acquire) {
                producer.poll(Duration::from_millis(500));
            }
        })
    };
    let mut payloads = payloads(shape.record_bytes.max(8));
    let began = Instant::now();
    let mut number = 0_u64;
    while began.elapsed() < time {
        let due = (began.elapsed().as_secs_f64() * rate as f64) as u64;
        while number < due {
            let payload = &mut payloads[(number % 64) as usize];
            payload[..8].copy_from_slice(&unix_nanos().to_be_bytes());
            let mut record = BaseRecord::<(), _, _>::with_opaque_to(&shape.topic, Box::new(Instant::now()))
                .partition((number % shape.partitions as u64) as i32)
                .payload(&*payload);
            while let Err((_, back)) = producer.send(record) {
                record = back;
                std::thread::sleep(PAUSE);
            }
            number += 1;
        }
        std::thread::sleep(PAUSE);
    }
    flush(&producer);
    std::thread::sleep(Duration::from_millis(500));
    stop.store(true, Ordering::Release);
    timing.join().map_err(|_| "the producer ended badly".to_owned())?;
    let consumed = reading.join().map_err(|_| "the consumer ended badly".to_owned())?;
    let acknowledged =
        producer.context().latencies.lock().expect("no panic holds it").take().unwrap_or_else(latencies);
    Ok(Paced { acknowledged, consumed })
}

fn read_along(consumer: &BaseConsumer, stop: &AtomicBool) -> Latencies {
    let mut consumed = latencies();
    while !stop.load(Ordering::Acquire) {
        let Some(Ok(message)) = consumer.poll(Duration::from_millis(50)) else { continue };
        let Some(sent) = message.payload().and_then(|payload| payload.first_chunk::<8>()) else { continue };
        let nanos = unix_nanos().saturating_sub(u64::from_be_bytes(*sent));
        consumed.saturating_record(nanos / 1_000);
    }
    consumed
}

pub(crate) fn unix_nanos() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}

/// `producers` connections to one partition, each with one record in flight, for `time`: records a second.
pub fn one_in_flight(
    bootstrap: &str,
    shape: &Shape,
    producers: usize,
    time: Duration,
) -> Result<f64, String> {
    let all: Vec<BaseProducer<Acknowledge>> = (0..producers)
        .map(|_| producer(bootstrap, shape, false))
        .collect::<KafkaResult<_>>()
        .map_err(|e| e.to_string())?;
    let payload = payloads(shape.record_bytes).swap_remove(0);
    let delivered =
        |producer: &BaseProducer<Acknowledge>| producer.context().delivered.load(Ordering::Relaxed);
    let began = Instant::now();
    let mut sent = vec![0_u64; producers];
    while began.elapsed() < time {
        let mut idle = true;
        for (index, producer) in all.iter().enumerate() {
            producer.poll(Duration::ZERO);
            if delivered(producer) == sent[index] {
                let record = BaseRecord::<(), _, _>::with_opaque_to(&shape.topic, Box::new(began))
                    .partition(0)
                    .payload(&payload);
                producer.send(record).map_err(|(error, _)| error.to_string())?;
                sent[index] += 1;
                idle = false;
            }
        }
        if idle {
            std::thread::sleep(Duration::from_micros(20));
        }
    }
    let total: u64 = all.iter().map(delivered).sum();
    Ok(total as f64 / began.elapsed().as_secs_f64())
}

//! The client's CPU time per record: beside rust-rdkafka's, and with many partitions. Prints a Markdown table
//! of medians with their ranges.
//!
//! `cargo bench -p loggos-benches --bench client_cpu -- --runs 3`
//!
//! Both producers are idempotent and await each record's future; both consumers check CRCs and return single
//! records. The time is this process's, from a client's start to its end.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use clap::Parser;
use loggos_benches::broker::{Broker, Kind};
use loggos_benches::kernel;
use loggos_benches::load::{self, Shape};
use loggos_benches::table::{Figures, side_by_side};
use loggos_client::{
    Bytes, GroupConfig, GroupConsumer, Message, OffsetReset, Producer, ProducerConfig, Subscription,
};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::producer::{FutureProducer, FutureRecord};
use tokio::runtime::Runtime;

/// One topic can't have 100,000 partitions.
const TOPICS: [&str; 10] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
const VALUE: &[u8] = &[b'x'; 100];
/// Unacknowledged records; below the limit of librdkafka's queue.
const WINDOW: usize = 90_000;
const TIMEOUT: Duration = Duration::from_secs(900);

#[derive(Parser)]
struct Options {
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Records of 100 bytes in each run
    #[arg(long, default_value_t = 20_000_000)]
    records: u64,
    /// Partitions of all ten topics; rust-rdkafka runs with the first number only
    #[arg(long, value_delimiter = ',', default_value = "100,100000")]
    partitions: Vec<i32>,
    /// Give each record its own key, so that batches shrink as partitions are added
    #[arg(long)]
    keyed: bool,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

#[expect(clippy::print_stdout, reason = "a bench reports on stdout")]
fn main() {
    let options = Options::parse();
    let [mut ours, mut theirs]: [Figures; 2] = Default::default();
    for _ in 0..options.runs {
        for &partitions in &options.partitions {
            measure(&options, partitions, &mut ours, produce, consume);
        }
        measure(&options, options.partitions[0], &mut theirs, produce_rdkafka, consume_rdkafka);
    }
    println!("{}", side_by_side(&["loggos-client", "rust-rdkafka"], &[ours, theirs]));
}

fn measure(
    options: &Options,
    partitions: i32,
    figures: &mut Figures,
    produce: impl AsyncFn(&str, &Options),
    consume: impl AsyncFn(&str, &Options),
) {
    let broker = Broker::start(&Kind::LoggosUnflushed, Path::new("target/peers")).expect("a broker");
    for topic in TOPICS {
        let partitions = partitions / TOPICS.len() as i32;
        let shape = Shape { topic: topic.to_owned(), partitions, record_bytes: VALUE.len(), linger_ms: 5 };
        load::create_topic(&broker.bootstrap, &shape).expect("a topic");
    }
    let produced = cpu_time(produce(&broker.bootstrap, options));
    let consumed = cpu_time(consume(&broker.bootstrap, options));
    for (name, time) in [("produced", produced), ("consumed", consumed), ("in all", produced + consumed)] {
        let nanos = time.as_secs_f64() * 1e9 / options.records as f64;
        figures.note(format!("{partitions} partitions: CPU ns per record {name}"), nanos);
    }
}

fn cpu_time(work: impl Future<Output = ()>) -> Duration {
    let before = kernel::cpu_time(std::process::id());
    let in_time = async { tokio::time::timeout(TIMEOUT, work).await };
    Runtime::new().expect("a runtime").block_on(in_time).expect("done in time");
    kernel::cpu_time(std::process::id()) - before
}

async fn produce(bootstrap: &str, options: &Options) {
    let producer = Producer::new(ProducerConfig::new(bootstrap));
    let (topics, mut message, mut window) = (TOPICS.map(Into::into), Message::of(VALUE), VecDeque::new());
    for (number, topic) in (0..options.records).zip(topics.iter().cycle()) {
        message.key = options.keyed.then(|| Bytes::copy_from_slice(&number.to_be_bytes()));
        window.push_back(producer.queue(topic, None, &message).await.expect("queued"));
        if window.len() == WINDOW {
            window.pop_front().expect("the oldest").await.expect("written");
        }
    }
    for delivery in window {
        delivery.await.expect("written");
    }
}

async fn produce_rdkafka(bootstrap: &str, options: &Options) {
    let producer: FutureProducer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("enable.idempotence", "true")
        .create()
        .expect("a producer");
    let mut window = VecDeque::new();
    for (number, topic) in (0..options.records).zip(TOPICS.iter().cycle()) {
        let (key, mut record) = (number.to_be_bytes(), FutureRecord::to(topic).payload(VALUE));
        record.key = options.keyed.then_some(&key[..]);
        window.push_back(producer.send_result(record).expect("queued"));
        if window.len() == WINDOW {
            window.pop_front().expect("the oldest").await.expect("an outcome").expect("written");
        }
    }
    for delivery in window {
        delivery.await.expect("an outcome").expect("written");
    }
}

async fn consume(bootstrap: &str, options: &Options) {
    let mut consumer = GroupConsumer::new(GroupConfig {
        reset: OffsetReset::Earliest,
        ..GroupConfig::new(bootstrap, "readers")
    });
    consumer.subscribe(Subscription::topics(TOPICS)).await.expect("subscribed");
    for _ in 0..options.records {
        assert_eq!(consumer.recv().await.expect("a record").payload().len(), VALUE.len());
    }
    consumer.close().await.expect("left");
}

async fn consume_rdkafka(bootstrap: &str, options: &Options) {
    let consumer: StreamConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "readers")
        .set("auto.offset.reset", "earliest")
        .set("check.crcs", "true")
        // By default it sleeps for a second whenever its queue is full.
        .set("fetch.queue.backoff.ms", "10")
        .create()
        .expect("a consumer");
    consumer.subscribe(&TOPICS).expect("subscribed");
    for _ in 0..options.records {
        assert_eq!(consumer.recv().await.expect("a record").payload_len(), VALUE.len());
    }
}

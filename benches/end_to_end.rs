//! Loggos beside Apache Kafka, end to end: the same machine, the same run, the same client, one broker at a
//! time, in turn. Prints a Markdown table of medians with their ranges.
//!
//! `cargo bench -p loggos-benches --bench end_to_end -- --runs 5 loggos loggos-slow kafka kafka-flushed`

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;
use loggos_benches::bare::Requests;
use loggos_benches::broker::{Broker, Kind};
use loggos_benches::load::{self, Latencies, Shape};
use loggos_benches::table::{Figures, in_turn};
use loggos_benches::{kernel, raw_disk};

#[derive(Parser)]
struct Options {
    /// Which brokers
    #[arg(value_enum, default_value = "loggos")]
    kinds: Vec<Kind>,
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Where Kafka's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Records of the unpaced loads; twice as many go to a hundred partitions
    #[arg(long, default_value_t = 1_500_000)]
    records: u64,
    /// Seconds of each paced load
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Only these measures
    #[arg(long, value_delimiter = ',', value_parser = MEASURES.map(|(name, _)| name))]
    only: Vec<String>,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

#[expect(clippy::print_stderr, reason = "a bench reports its progress on stderr")]
fn main() {
    let options = Options::parse();
    in_turn(options.runs, &options.kinds, Kind::name, |kind, figures| {
        for measure in MEASURES.iter().filter(|(name, _)| is_selected(name, &options)) {
            if let Err(error) = with_broker(kind, &options, figures, measure.1) {
                eprintln!("{} {}: {error}", kind.name(), measure.0);
            }
        }
        Ok(())
    });
}

fn is_selected(name: &str, options: &Options) -> bool {
    options.only.is_empty() || options.only.iter().any(|only| only == name)
}

type Measure = fn(&mut Broker, &Options, &mut Figures) -> Result<(), String>;

const MEASURES: [(&str, Measure); 18] = [
    ("cold-start", cold_start),
    ("throughput-1k", throughput_1k),
    ("with-consumer", with_consumer),
    ("large-batches", large_batches),
    ("small-batches", small_batches),
    ("raw-disk", raw_disk),
    ("echo", echo),
    ("throughput-200b", throughput_200b),
    ("throughput-100b", throughput_100b),
    ("hundred-partitions", hundred_partitions),
    ("twelve-partitions", twelve_partitions),
    ("million", million),
    ("paced", paced),
    ("linger0", linger0),
    ("one-in-flight", one_in_flight),
    ("thousand-partitions", thousand_partitions),
    ("stored-data", stored_data),
    ("ten-thousand-partitions", ten_thousand_partitions),
];

fn with_broker(
    kind: &Kind,
    options: &Options,
    figures: &mut Figures,
    measure: Measure,
) -> Result<(), String> {
    let mut broker = Broker::start(kind, &options.peers).map_err(|error| error.to_string())?;
    measure(&mut broker, options, figures)
}

fn shape(topic: &str, partitions: i32, record_bytes: usize, linger_ms: u32) -> Shape {
    Shape { topic: topic.to_owned(), partitions, record_bytes, linger_ms }
}

/// Runs a load of `count` records, which returns its duration, and notes its rate and the broker's CPU time.
fn note_rate(
    broker: &Broker,
    name: &str,
    count: u64,
    figures: &mut Figures,
    load: impl FnOnce() -> Result<Duration, String>,
) -> Result<(), String> {
    let before = kernel::cpu_time(broker.pid());
    let took = load()?;
    let cpu = kernel::cpu_time(broker.pid()) - before;
    figures.note(format!("{name}, records/s"), count as f64 / took.as_secs_f64());
    figures.note(format!("{name}, broker CPU µs per record"), cpu.as_secs_f64() * 1e6 / count as f64);
    Ok(())
}

/// A bulk load, and then a consumer that reads it for the first time.
fn throughput(
    broker: &Broker,
    count: u64,
    bytes: usize,
    partitions: i32,
    figures: &mut Figures,
) -> Result<(), String> {
    // The same loads run once before, for a JVM to compile its hot code.
    let warm_up = shape("warm-up", partitions, bytes, 5);
    load::create_topic(&broker.bootstrap, &warm_up)?;
    load::produce(&broker.bootstrap, &warm_up, count)?;
    load::consume(&broker.bootstrap, &warm_up, count)?;
    let (shape, name) =
        (shape("throughput", partitions, bytes, 5), format!("{bytes} B, {partitions} partitions"));
    load::create_topic(&broker.bootstrap, &shape)?;
    let before = kernel::written_bytes(broker.pid());
    note_rate(broker, &format!("produce {name}"), count, figures, || {
        load::produce(&broker.bootstrap, &shape, count)
    })?;
    let written = (kernel::written_bytes(broker.pid()) - before) as f64 / (count as f64 * bytes as f64);
    figures.note(format!("produce {name}, bytes written per byte"), written);
    note_rate(broker, &format!("consume {name}"), count, figures, || {
        load::consume(&broker.bootstrap, &shape, count)
    })?;
    figures.note(format!("{name}, peak resident MiB"), kernel::memory_mib(broker.pid()).1);
    figures.note("start to first connection, ms", broker.started_in.as_secs_f64() * 1e3);
    Ok(())
}

/// A consumer tails the topic, so the records go through the page cache.
fn with_consumer(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    let (shape, count, bootstrap) = (shape("read", 6, 1024, 5), options.records, &broker.bootstrap);
    load::create_topic(bootstrap, &shape)?;
    std::thread::scope(|scope| {
        let consumer = scope.spawn(|| load::consume(bootstrap, &shape, 2 * count));
        load::produce(bootstrap, &shape, count)?;
        note_rate(broker, "produce and consume 1024 B at once", count, figures, || {
            let began = Instant::now();
            load::produce(bootstrap, &shape, count)?;
            consumer.join().map_err(|_| "the consumer ended badly".to_owned())?.map(|_| began.elapsed())
        })
    })
}

/// A client that leaves the processors to the broker, as one on another machine does.
fn bare(broker: &Broker, count: u64, per_batch: u64, figures: &mut Figures) -> Result<(), String> {
    let (shape, batches) = (shape("bare", 6, 1024, 0), count / per_batch);
    load::create_topic(&broker.bootstrap, &shape)?;
    load::produce(&broker.bootstrap, &shape, 6)?;
    let requests = Requests::produce(&shape, per_batch as usize).map_err(failed)?;
    let send = |batches: u64| {
        let began = Instant::now();
        requests
            .send(&broker.bootstrap, batches as u32, Duration::ZERO)
            .map(|_| began.elapsed())
            .map_err(failed)
    };
    send(batches)?;
    let name = format!("bare requests of {per_batch} × 1024 B");
    note_rate(broker, &name, batches * per_batch, figures, || send(batches))
}

/// librdkafka's `batch.size`.
fn large_batches(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    bare(broker, options.records, 960, figures)
}

/// The Java producer's.
fn small_batches(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    bare(broker, options.records / 2, 15, figures)
}

/// The broker is idle, so this measures the disk alone at the time of the broker's run.
fn raw_disk(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    let latencies = raw_disk::overwrite_latencies(broker.dir(), 5_000).map_err(failed)?;
    note_latencies(figures, "the disk alone: a durable page", &latencies);
    let rate = raw_disk::append_rate(broker.dir(), 6, options.records * 1024).map_err(failed)?;
    figures.note("the disk alone: durable appends to six files, KiB/s", rate / 1024.0);
    Ok(())
}

/// Single records beside requests that write nothing.
fn echo(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    // Slow enough for the processors to sleep, so that a virtual machine stays within its host's quota.
    const RATE: u32 = 2_000;
    let (shape, count) = (shape("echo", 6, 1024, 0), RATE * options.seconds as u32);
    load::create_topic(&broker.bootstrap, &shape)?;
    load::produce(&broker.bootstrap, &shape, 6)?;
    for (name, requests) in
        [("ApiVersions", Requests::echo()), ("Produce of 1 KiB", Requests::produce(&shape, 1))]
    {
        let (requests, name) = (requests.map_err(failed)?, format!("2,000/s bare {name}:"));
        let send =
            |count| requests.send(&broker.bootstrap, count, Duration::from_secs(1) / RATE).map_err(failed);
        send(count / 2)?;
        let before = kernel::cpu_time(broker.pid());
        note_latencies(figures, &name, &send(count)?);
        let cpu = kernel::cpu_time(broker.pid()) - before;
        figures.note(format!("{name} broker CPU µs"), cpu.as_secs_f64() * 1e6 / f64::from(count));
    }
    Ok(())
}

fn failed(error: std::io::Error) -> String {
    error.to_string()
}

fn throughput_1k(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    throughput(broker, options.records, 1024, 6, figures)
}

fn throughput_200b(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    throughput(broker, options.records, 200, 6, figures)
}

fn throughput_100b(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    throughput(broker, options.records, 100, 6, figures)
}

fn hundred_partitions(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    throughput(broker, 2 * options.records, 100, 100, figures)
}

fn at_rate(
    broker: &Broker,
    shape: &Shape,
    rate: u64,
    seconds: u64,
    name: &str,
    figures: &mut Figures,
) -> Result<(), String> {
    load::create_topic(&broker.bootstrap, shape)?;
    load::produce(&broker.bootstrap, shape, (shape.partitions as u64).max(1_000))?;
    if broker.kind.is_kafka() {
        load::pace(&broker.bootstrap, shape, rate, Duration::from_secs(seconds))?;
    }
    let before = kernel::cpu_time(broker.pid());
    let paced = load::pace(&broker.bootstrap, shape, rate, Duration::from_secs(seconds))?;
    let cpu = kernel::cpu_time(broker.pid()) - before;
    note_latencies(figures, &format!("{name}: ack"), &paced.acknowledged);
    note_latencies(figures, &format!("{name}: produce→consume"), &paced.consumed);
    let count = paced.acknowledged.len().max(1);
    figures.note(format!("{name}: broker CPU µs per record"), cpu.as_secs_f64() * 1e6 / count as f64);
    figures.note(format!("{name}: peak resident MiB"), kernel::memory_mib(broker.pid()).1);
    Ok(())
}

fn note_latencies(figures: &mut Figures, name: &str, latencies: &Latencies) {
    for (label, quantile) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
        figures.note(format!("{name} {label} ms"), latencies.value_at_quantile(quantile) as f64 / 1e3);
    }
}

fn paced(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    at_rate(broker, &shape("paced", 6, 1024, 5), 50_000, options.seconds, "50,000/s 1 KiB linger 5", figures)
}

fn linger0(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    at_rate(broker, &shape("linger0", 6, 1024, 0), 5_000, options.seconds, "5,000/s 1 KiB linger 0", figures)
}

/// From exec to the first acknowledged record, on an empty directory and on one with data.
fn cold_start(broker: &mut Broker, _options: &Options, figures: &mut Figures) -> Result<(), String> {
    let shape = shape("first", 1, 100, 0);
    let began = Instant::now();
    load::create_topic(&broker.bootstrap, &shape)?;
    load::produce(&broker.bootstrap, &shape, 1)?;
    let took = broker.started_in + began.elapsed();
    figures.note("exec to first acknowledged record, topic made in between, ms", took.as_secs_f64() * 1e3);
    broker.restart().map_err(|error| error.to_string())?;
    let began = Instant::now();
    load::produce(&broker.bootstrap, &shape, 1)?;
    let took = broker.started_in + began.elapsed();
    figures.note("exec to first acknowledged record, again, ms", took.as_secs_f64() * 1e3);
    Ok(())
}

/// One partition, and twelve.
fn twelve_partitions(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    for partitions in [1, 12] {
        let shape = shape(&format!("spread-{partitions}"), partitions, 1024, 5);
        load::create_topic(&broker.bootstrap, &shape)?;
        let took = load::produce(&broker.bootstrap, &shape, options.records)?;
        let rate = options.records as f64 / took.as_secs_f64();
        figures.note(format!("{partitions} partitions, produce 1024 B, records/s"), rate);
        let took = load::consume(&broker.bootstrap, &shape, options.records)?;
        let rate = options.records as f64 / took.as_secs_f64();
        figures.note(format!("{partitions} partitions, consume 1024 B, records/s"), rate);
    }
    Ok(())
}

/// The 2011 paper's messages of 200 bytes, from two producers at once, against its goal of a million per
/// second.
fn million(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    let shape = shape("million", 6, 200, 5);
    load::create_topic(&broker.bootstrap, &shape)?;
    let began = Instant::now();
    let producers: Vec<_> = (0..2)
        .map(|_| {
            let (bootstrap, shape, count) = (broker.bootstrap.clone(), shape.clone(), options.records);
            std::thread::spawn(move || load::produce(&bootstrap, &shape, count))
        })
        .collect();
    for producer in producers {
        producer.join().map_err(|_| "a producer ended badly".to_owned())??;
    }
    let rate = (2 * options.records) as f64 / began.elapsed().as_secs_f64();
    figures.note("two producers of 200 B: records/s", rate);
    Ok(())
}

/// The cost of creating, recovering and keeping many partitions.
fn ten_thousand_partitions(
    broker: &mut Broker,
    _options: &Options,
    figures: &mut Figures,
) -> Result<(), String> {
    const PARTITIONS: i32 = 10_000;
    let before = kernel::memory_mib(broker.pid()).0;
    let shape = shape("many", PARTITIONS, 100, 5);
    let began = Instant::now();
    load::create_topic(&broker.bootstrap, &shape)?;
    load::produce(&broker.bootstrap, &shape, PARTITIONS as u64)?;
    figures.note("10,000 partitions: made, and a record in each, s", began.elapsed().as_secs_f64());
    let kib = (kernel::memory_mib(broker.pid()).0 - before) * 1024.0 / f64::from(PARTITIONS);
    figures.note("10,000 partitions: memory of each, KiB", kib);
    broker.restart().map_err(|error| error.to_string())?;
    figures.note("10,000 partitions: killed, to accepting again, s", broker.started_in.as_secs_f64());
    let began = Instant::now();
    load::produce(&broker.bootstrap, &shape, PARTITIONS as u64)?;
    let took = broker.started_in + began.elapsed();
    figures.note("10,000 partitions: killed, to a record in each again, s", took.as_secs_f64());
    Ok(())
}

/// The same load with little stored, and with a hundred times as much.
fn stored_data(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    let shape = shape("stored", 1, 1024, 5);
    load::create_topic(&broker.bootstrap, &shape)?;
    for (name, count) in [("1 ×", 20_000), ("100 ×", 1_980_000)] {
        load::produce(&broker.bootstrap, &shape, count)?;
        let paced = load::pace(&broker.bootstrap, &shape, 5_000, Duration::from_secs(options.seconds))?;
        note_latencies(figures, &format!("{name} 20 MB stored, 5,000/s: ack"), &paced.acknowledged);
        note_latencies(figures, &format!("{name} 20 MB stored, 5,000/s: produce→consume"), &paced.consumed);
    }
    Ok(())
}

fn thousand_partitions(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    at_rate(
        broker,
        &shape("thousand", 1_000, 200, 5),
        4_000,
        options.seconds,
        "1,000 partitions, 4,000/s 200 B",
        figures,
    )
}

fn one_in_flight(broker: &mut Broker, options: &Options, figures: &mut Figures) -> Result<(), String> {
    let shape = shape("one", 1, 200, 0);
    load::create_topic(&broker.bootstrap, &shape)?;
    let run = |seconds| load::one_in_flight(&broker.bootstrap, &shape, 64, Duration::from_secs(seconds));
    run(if broker.kind.is_kafka() { options.seconds.max(8) } else { 1 })?;
    let before = kernel::cpu_time(broker.pid());
    let rate = run(options.seconds)?;
    let cpu = (kernel::cpu_time(broker.pid()) - before).as_secs_f64();
    let name = "64 producers, one 200 B record in flight each";
    figures.note(format!("{name}: records/s"), rate);
    figures.note(format!("{name}: broker CPU µs per record"), cpu * 1e6 / (rate * options.seconds as f64));
    figures.note(format!("{name}: peak resident MiB"), kernel::memory_mib(broker.pid()).1);
    Ok(())
}

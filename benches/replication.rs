//! The cost of replication beside Apache Kafka: three processes each, three replicas of each partition,
//! acks=all, the same machine, the same client. Prints a Markdown table of medians with their ranges: records
//! a second, and the CPU time of all three processes for each record.
//!
//! `cargo bench -p loggos-benches --bench replication -- --runs 3 loggos loggos-unflushed kafka
//! kafka-flushed`

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;
use loggos_benches::broker::Kind;
use loggos_benches::cluster::{Cluster, SERVERS, TopicState};
use loggos_benches::load::{self, Shape};
use loggos_benches::table::{Figures, in_turn};

/// Partitions of each topic: four for each server.
const PARTITIONS: i32 = 12;
/// Producers of the load that aims at a million records per second.
const PRODUCERS: u64 = 2;

#[derive(Parser)]
struct Options {
    /// Which clusters
    #[arg(value_enum, default_value = "loggos")]
    kinds: Vec<Kind>,
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Records of 200 bytes; of 1 KiB it's a third
    #[arg(long, default_value_t = 1_500_000)]
    records: u64,
    /// Seconds of the load at a fixed rate
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Records a second of that load
    #[arg(long, default_value_t = 20_000)]
    rate: u64,
    /// Records a second of the load without a linger
    #[arg(long, default_value_t = 5_000)]
    linger0_rate: u64,
    /// Only this measure
    #[arg(long, value_parser = ["200", "1024", "million", "paced", "linger0"])]
    only: Option<String>,
    /// Where Kafka's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

fn shape(topic: &str, record_bytes: usize, linger_ms: u32) -> Shape {
    Shape { topic: topic.to_owned(), partitions: PARTITIONS, record_bytes, linger_ms }
}

/// Makes the topic and waits until all of its replicas are in sync.
fn create(cluster: &Cluster, shape: &Shape) -> Result<(), String> {
    load::create_replicated(&cluster.bootstrap(), shape, SERVERS as i32)?;
    let waited = cluster.wait(0, &shape.topic, "all in sync", TopicState::is_healthy);
    waited.map(drop).map_err(|error| error.to_string())
}

/// The throughput of one producer.
fn throughput(cluster: &Cluster, bytes: usize, count: u64, figures: &mut Figures) -> Result<(), String> {
    let shape = shape(&format!("throughput-{bytes}"), bytes, 5);
    create(cluster, &shape)?;
    load::produce(&cluster.bootstrap(), &shape, count)?;
    let before = cluster.cpu_time();
    let took = load::produce(&cluster.bootstrap(), &shape, count)?;
    let cpu = cluster.cpu_time() - before;
    figures.note(format!("{bytes} B: records/s"), count as f64 / took.as_secs_f64());
    figures.note(format!("{bytes} B: CPU µs per record, all three"), cpu.as_secs_f64() * 1e6 / count as f64);
    figures.note(format!("{bytes} B: resident MiB, all three"), cluster.memory_mib());
    Ok(())
}

/// The 2011 paper's records from several producers at once, against its goal of a million per second.
fn million(cluster: &Cluster, count: u64, figures: &mut Figures) -> Result<(), String> {
    let shape = shape("million", 200, 5);
    create(cluster, &shape)?;
    let began = Instant::now();
    let producers: Vec<_> = (0..PRODUCERS)
        .map(|_| {
            let (bootstrap, shape) = (cluster.bootstrap(), shape.clone());
            std::thread::spawn(move || load::produce(&bootstrap, &shape, count))
        })
        .collect();
    for producer in producers {
        producer.join().map_err(|_| "a producer ended badly".to_owned())??;
    }
    let rate = (PRODUCERS * count) as f64 / began.elapsed().as_secs_f64();
    figures.note(format!("{PRODUCERS} producers of 200 B: records/s"), rate);
    Ok(())
}

/// At a rate that every system sustains.
fn paced(
    cluster: &Cluster,
    rate: u64,
    linger_ms: u32,
    seconds: u64,
    figures: &mut Figures,
) -> Result<(), String> {
    let shape = shape(&format!("paced-{linger_ms}"), 1024, linger_ms);
    create(cluster, &shape)?;
    load::produce(&cluster.bootstrap(), &shape, 1_000)?;
    let before = cluster.cpu_time();
    let paced = load::pace(&cluster.bootstrap(), &shape, rate, Duration::from_secs(seconds))?;
    let cpu = cluster.cpu_time() - before;
    let name = format!("{rate}/s 1 KiB linger {linger_ms}");
    for (what, latencies) in [("ack", &paced.acknowledged), ("produce→consume", &paced.consumed)] {
        for (label, quantile) in [("p50", 0.5), ("p99", 0.99)] {
            let value = latencies.value_at_quantile(quantile) as f64 / 1e3;
            figures.note(format!("{name}: {what} {label} ms"), value);
        }
    }
    let count = paced.acknowledged.len().max(1) as f64;
    figures.note(format!("{name}: CPU µs per record, all three"), cpu.as_secs_f64() * 1e6 / count);
    figures.note(format!("{name}: peak resident MiB of one"), cluster.peak_memory_mib());
    Ok(())
}

fn measure(kind: &Kind, options: &Options, figures: &mut Figures) -> Result<(), String> {
    let cluster = Cluster::start(kind, &options.peers, &[]).map_err(|error| error.to_string())?;
    let is_selected = |name: &str| options.only.as_ref().is_none_or(|only| only == name);
    if is_selected("200") {
        throughput(&cluster, 200, options.records, figures)?;
    }
    if is_selected("1024") {
        throughput(&cluster, 1024, options.records / 3, figures)?;
    }
    if is_selected("million") {
        million(&cluster, options.records, figures)?;
    }
    if is_selected("paced") {
        paced(&cluster, options.rate, 5, options.seconds, figures)?;
    }
    if is_selected("linger0") {
        paced(&cluster, options.linger0_rate, 0, options.seconds, figures)?;
    }
    Ok(())
}

fn main() {
    let options = Options::parse();
    in_turn(options.runs, &options.kinds, Kind::name, |kind, figures| measure(kind, &options, figures));
}

//! What small requests and idleness cost a broker, and its memory under a limit. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench costs -- --only commits loggos kafka`
//!
//! `LOGGOS_BINARY` and `LOGGOS_BASELINE_BINARY` name the servers. This program need not be optimised.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use loggos_benches::bare::Requests;
use loggos_benches::bare_consumer::{self, Fetcher};
use loggos_benches::broker::{Broker, Extra, Kind};
use loggos_benches::member::{self, Failure};
use loggos_benches::table::{Figures, in_turn};
use loggos_benches::{kernel, load};
use loggos_harness::Process;
use loggos_harness::cgroup::Cgroup;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

/// The time for a broker to finish the work of its start, or of a load.
const SETTLE: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Measure {
    /// System calls of a small Fetch behind the log end; needs strace
    SmallFetch,
    /// Offset commits on 64 connections
    Commits,
    /// CPU time for a librdkafka consumer of 5,000 idle partitions
    IdleConsumer,
    /// The memory of an empty server
    IdleMemory,
    /// Bulk loads in a cgroup of 256 MiB; needs root
    MemoryLimit,
}

#[derive(Parser)]
struct Options {
    /// Which brokers
    #[arg(value_enum, default_value = "loggos")]
    kinds: Vec<Kind>,
    /// Only these measures
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Measure::value_variants().to_vec())]
    only: Vec<Measure>,
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Seconds of each load
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Seconds of commits that warm up Kafka's JVM
    #[arg(long, default_value_t = 30)]
    warm: u64,
    /// Where Kafka's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

#[expect(clippy::print_stderr, reason = "a bench reports its progress on stderr")]
fn main() {
    let options = Options::parse();
    in_turn(options.runs, &options.kinds, Kind::name, |kind, figures| {
        for measure in &options.only {
            let run = match measure {
                Measure::SmallFetch => small_fetch,
                Measure::Commits => commits,
                Measure::IdleConsumer => idle_consumer,
                Measure::IdleMemory => idle_memory,
                Measure::MemoryLimit => memory_limit,
            };
            if let Err(error) = run(kind, &options, figures) {
                eprintln!("{} {measure:?} failed: {error}", kind.name());
            }
        }
        Ok(())
    });
}

fn small_fetch(kind: &Kind, options: &Options, figures: &mut Figures) -> Result<(), Failure> {
    const FETCHES: u32 = 2_000;
    let broker = Broker::start(kind, &options.peers)?;
    let shape = load::ready_topic(&broker.bootstrap, 1, 200)?;
    Requests::produce(&shape, 1)?.send(&broker.bootstrap, 10 * FETCHES, Duration::ZERO)?;
    std::thread::sleep(SETTLE);

    // One batch fits into each response.
    let mut fetcher = Fetcher::connect(&broker.bootstrap, &shape.topic, 0, 300)?;
    fetcher.fetch()?;

    let mut strace = Command::new("strace");
    strace.args(["-f", "-c", "-U", "name,calls", "-p", &broker.pid().to_string()]);
    let mut strace = Process::spawn(strace.stderr(Stdio::piped()))?;
    let mut lines = BufReader::new(strace.stderr.take().expect("stderr is piped")).lines();
    let first_line = lines.next().transpose()?.unwrap_or_default();
    if !first_line.contains("attached") {
        return Err(first_line.into());
    }

    for _ in 0..FETCHES {
        fetcher.fetch()?;
    }
    strace.stop();

    for line in lines {
        let line = line?;
        let Some((name, calls)) = line.split_once(' ') else { continue };
        let Ok(calls) = calls.trim().parse::<u32>() else { continue };
        if calls >= FETCHES / 20 {
            figures.note(format!("calls per small Fetch: {name}"), f64::from(calls) / f64::from(FETCHES));
        }
    }
    Ok(())
}

fn commits(kind: &Kind, options: &Options, figures: &mut Figures) -> Result<(), Failure> {
    const GROUP: &str = "commits";
    let broker = Broker::start(kind, &options.peers)?;
    let shape = load::ready_topic(&broker.bootstrap, 64, 200)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let connection = member::open(&broker.bootstrap).await?;
        member::ready(&connection, GROUP, &shape.topic).await
    })?;

    let commit =
        |seconds| bare_consumer::commit(&broker.bootstrap, GROUP, &shape, Duration::from_secs(seconds));
    commit(if kind.is_kafka() { options.warm } else { 1 })?;

    let before = kernel::cpu_time(broker.pid());
    let count = commit(options.seconds)? as f64;
    let cpu = kernel::cpu_time(broker.pid()) - before;
    figures.note("commits/s on 64 connections", count / options.seconds as f64);
    figures.note("broker CPU µs per commit", cpu.as_secs_f64() * 1e6 / count);
    Ok(())
}

fn idle_consumer(kind: &Kind, options: &Options, figures: &mut Figures) -> Result<(), Failure> {
    let broker = Broker::start(kind, &options.peers)?;
    let shape = load::ready_topic(&broker.bootstrap, 5_000, 200)?;
    let percent_of_core = || {
        std::thread::sleep(SETTLE);
        let before = kernel::cpu_time(broker.pid());
        std::thread::sleep(Duration::from_secs(options.seconds));
        (kernel::cpu_time(broker.pid()) - before).as_secs_f64() * 100.0 / options.seconds as f64
    };

    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", &broker.bootstrap)
        .set("group.id", "idle")
        .set("enable.auto.commit", "false")
        .create()?;
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_range(&shape.topic, 0, shape.partitions - 1);
    partitions.set_all_offsets(Offset::Offset(0))?;
    consumer.assign(&partitions)?;

    // Each partition's record shows that it is being fetched. librdkafka's threads then go on without polls.
    for _ in 0..shape.partitions {
        consumer.poll(load::TIMEOUT).ok_or("a partition's record didn't arrive")??;
    }
    figures.note("5,000 idle partitions with a consumer, % of a core", percent_of_core());

    drop(consumer);
    figures.note("5,000 idle partitions alone, % of a core", percent_of_core());
    Ok(())
}

fn idle_memory(kind: &Kind, options: &Options, figures: &mut Figures) -> Result<(), Failure> {
    let broker = Broker::start(kind, &options.peers)?;
    std::thread::sleep(SETTLE);
    figures.note("idle: resident MiB", kernel::memory_mib(broker.pid()).0);
    figures.note("idle: anonymous MiB", kernel::anonymous_mib(broker.pid()));
    Ok(())
}

/// The producers offer more than the limit at once. If the kernel kills the broker, the load fails.
fn memory_limit(kind: &Kind, options: &Options, figures: &mut Figures) -> Result<(), Failure> {
    let cgroup = Cgroup::with_memory_limit(256 << 20)?;
    let broker =
        Broker::start_with(kind, &options.peers, Extra { cgroup: Some(&cgroup), ..Extra::default() })?;
    let shape = load::ready_topic(&broker.bootstrap, 64, 1_000)?;

    for records in [960, 15] {
        let requests = Requests::across_partitions(&shape, records)?;
        let began = Instant::now();
        let acknowledged =
            requests.saturate(&broker.bootstrap, 16, 20, Duration::from_secs(options.seconds))?;
        let rate = acknowledged.bytes as f64 / 1e6 / began.elapsed().as_secs_f64();
        figures.note(format!("within 256 MiB: batches of {records} kB, MB/s"), rate);
    }
    figures.note("within 256 MiB: peak resident MiB", kernel::memory_mib(broker.pid()).1);
    Ok(())
}

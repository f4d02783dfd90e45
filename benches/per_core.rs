//! Requests a second, and the broker's CPU time for each, under bare requests. These cost the client so
//! little that the broker is the limit. Prints a Markdown table, with ratios to the first broker.
//!
//! `cargo bench -p loggos-benches --bench per_core -- --runs 3 kafka loggos loggos-unflushed`
//!
//! With `--instructions`, it counts the broker's instructions for each request instead, which shows a
//! regression of a few percent on a busy machine: `--instructions --runs 1 baseline loggos`.
//!
//! `LOGGOS_BINARY` and `LOGGOS_BASELINE_BINARY` name the servers.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a bench reports on stdout, and its progress on stderr"
)]

use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Instant;

use clap::{Parser, ValueEnum};
use loggos_benches::bare::{Requests, on_threads};
use loggos_benches::broker::{Broker, Extra, Kind};
use loggos_benches::load::{self, Shape};
use loggos_benches::member::{self, Failure};
use loggos_benches::table::{Figures, side_by_side};
use loggos_benches::{bare_consumer, callgrind, kernel};

/// The passes of a load before the one that is measured. A JVM compiles its hot code meanwhile.
const WARM_UP_PASSES: usize = 1;
const KAFKA_WARM_UP_PASSES: usize = 3;
/// Under callgrind, a pass has this many times fewer requests.
const COUNTED_DIVISOR: usize = 20;
/// The connections of the loads with batches, and the Produce requests in flight on each, as Java allows.
const CONNECTIONS: usize = 4;
const IN_FLIGHT: usize = 5;
/// Records of 1 KiB within the `batch.size` of Java's producer.
const BATCH_RECORDS: usize = 15;
/// The `max.partition.fetch.bytes` of Java's consumer.
const FETCH_BYTES: i32 = 1 << 20;

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Load {
    /// Single records of 200 B, one at a time
    OneProducer,
    /// The same on 64 connections
    #[value(name = "64-producers")]
    ManyProducers,
    /// The same for 64 partitions
    #[value(name = "64-partitions")]
    ManyPartitions,
    /// 64 producers with producer ids, for one partition
    #[value(name = "64-idempotent-producers")]
    ManyIdempotentProducers,
    /// Requests with 100 partitions of five records of 100 B
    WideRequests,
    /// The same with producer ids
    IdempotentWideRequests,
    /// Requests with one batch of 16 kB, for 12 partitions
    #[value(name = "batches-16k")]
    Batches,
    /// Four consumers of such batches; each batch counts as a request
    #[value(name = "fetch-16k")]
    Fetch,
    /// One group commits an offset, one commit at a time
    OneCommitter,
    /// 64 groups do so
    #[value(name = "64-committers")]
    ManyCommitters,
}

impl Load {
    fn name(self) -> String {
        self.to_possible_value().expect("no load is hidden").get_name().to_owned()
    }

    const fn connections(self) -> usize {
        match self {
            Self::OneProducer | Self::OneCommitter => 1,
            Self::ManyProducers
            | Self::ManyPartitions
            | Self::ManyIdempotentProducers
            | Self::ManyCommitters => 64,
            Self::WideRequests | Self::IdempotentWideRequests | Self::Batches | Self::Fetch => CONNECTIONS,
        }
    }

    /// In each pass.
    const fn requests_per_connection(self) -> usize {
        match self {
            Self::OneProducer => 6_000,
            Self::ManyProducers | Self::ManyPartitions | Self::ManyIdempotentProducers => 1_500,
            Self::WideRequests | Self::IdempotentWideRequests | Self::ManyCommitters => 1_000,
            Self::Batches | Self::Fetch => 10_000,
            Self::OneCommitter => 4_000,
        }
    }

    fn shape(self) -> Shape {
        let (partitions, record_bytes) = match self {
            Self::OneProducer | Self::ManyProducers | Self::ManyIdempotentProducers => (1, 200),
            Self::OneCommitter | Self::ManyCommitters => (1, 200),
            Self::ManyPartitions => (64, 200),
            Self::WideRequests | Self::IdempotentWideRequests => (100, 100),
            Self::Batches | Self::Fetch => (12, 1024),
        };
        Shape { topic: self.name(), partitions, record_bytes, linger_ms: 0 }
    }
}

#[derive(Parser)]
struct Options {
    /// Which brokers; ratios are to the first
    #[arg(value_enum, default_values = ["kafka", "loggos", "loggos-unflushed"])]
    kinds: Vec<Kind>,
    /// Only these loads
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Load::value_variants().to_vec())]
    only: Vec<Load>,
    /// Runs, each of which measures all brokers in turn
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// The requests of each pass, in percent of the usual number
    #[arg(long, default_value = "100")]
    percent: NonZeroUsize,
    /// Count instructions under callgrind, instead of timing; Loggos only
    #[arg(long)]
    instructions: bool,
    /// Where Kafka's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

/// The measured pass of one load on one broker.
#[derive(Clone, Copy, Debug)]
struct PassCost {
    requests_per_second: f64,
    broker_micros: f64,
    client_micros: f64,
}

/// Sends all requests of a load once.
type LoadPass<'a> = Box<dyn Fn() -> io::Result<()> + 'a>;

fn main() -> Result<(), Failure> {
    let options = Options::parse();
    let mut columns = vec![Figures::default(); options.kinds.len()];

    for run in 1..=options.runs {
        eprintln!("run {run} of {}", options.runs);
        if options.instructions {
            count_run(&options, &mut columns)?;
        } else {
            time_run(&options, &mut columns)?;
        }
    }

    let names: Vec<&str> = options.kinds.iter().map(Kind::name).collect();
    println!("{}", side_by_side(&names, &columns));
    Ok(())
}

fn time_run(options: &Options, columns: &mut [Figures]) -> Result<(), Failure> {
    let mut costs_of_first = None;
    for (kind, figures) in options.kinds.iter().zip(columns) {
        let costs = measure_loads(kind, options)?;

        let references = costs_of_first.get_or_insert_with(|| costs.clone());
        for ((load, cost), reference) in options.only.iter().zip(&costs).zip(references) {
            note_cost(figures, &load.name(), cost, reference);
        }
    }
    Ok(())
}

fn count_run(options: &Options, columns: &mut [Figures]) -> Result<(), Failure> {
    if options.kinds.iter().any(Kind::is_kafka) {
        return Err("--instructions can't count Kafka; name the brokers, such as `baseline loggos`".into());
    }

    for load in &options.only {
        let mut count_of_first = None;
        for (kind, figures) in options.kinds.iter().zip(&mut *columns) {
            let count = instructions_per_request(kind, *load, options)?;
            let reference = *count_of_first.get_or_insert(count);
            figures.note(format!("{}: instructions per request", load.name()), count);
            figures.note(format!("{}: ratio of instructions", load.name()), count / reference);
        }
    }
    Ok(())
}

fn instructions_per_request(kind: &Kind, load: Load, options: &Options) -> Result<f64, Failure> {
    let broker = Broker::start_with(kind, &options.peers, Extra { is_counted: true, ..Extra::default() })?;
    let per_connection =
        (load.requests_per_connection() * options.percent.get() / 100).div_ceil(COUNTED_DIVISOR);
    let pass = prepare(&broker.bootstrap, load, per_connection)?;
    pass()?;

    let instructions = callgrind::instructions(&broker, pass)?;
    Ok(instructions as f64 / (per_connection * load.connections()) as f64)
}

/// The `reference` is of the same run, so that a machine whose speed drifts hardly changes the ratios.
fn note_cost(figures: &mut Figures, load: &str, cost: &PassCost, reference: &PassCost) {
    figures.note(format!("{load}: requests/s"), cost.requests_per_second);
    figures.note(format!("{load}: ratio of rates"), cost.requests_per_second / reference.requests_per_second);
    figures.note(format!("{load}: broker CPU µs per request"), cost.broker_micros);
    figures.note(format!("{load}: ratio of broker CPU"), cost.broker_micros / reference.broker_micros);
    figures.note(format!("{load}: client CPU µs per request"), cost.client_micros);
}

/// One broker serves all loads, so that a JVM stays warm.
fn measure_loads(kind: &Kind, options: &Options) -> Result<Vec<PassCost>, Failure> {
    let broker = Broker::start(kind, &options.peers)?;
    options.only.iter().map(|&load| measure(&broker, load, options.percent.get())).collect()
}

fn measure(broker: &Broker, load: Load, percent: usize) -> Result<PassCost, Failure> {
    let per_connection = load.requests_per_connection() * percent / 100;
    let pass = prepare(&broker.bootstrap, load, per_connection)?;
    // The write-back of earlier loads would compete with this one.
    rustix::fs::syncfs(File::open(broker.dir())?)?;

    let warm_up_passes = if broker.kind.is_kafka() { KAFKA_WARM_UP_PASSES } else { WARM_UP_PASSES };
    for _ in 0..warm_up_passes {
        pass()?;
    }

    let broker_before = kernel::cpu_time(broker.pid());
    let client_before = kernel::cpu_time(std::process::id());
    let began = Instant::now();
    pass()?;
    let took = began.elapsed();

    let requests = (per_connection * load.connections()) as f64;
    let micros_each =
        |pid, before| kernel::cpu_time(pid).saturating_sub(before).as_secs_f64() * 1e6 / requests;
    Ok(PassCost {
        requests_per_second: requests / took.as_secs_f64(),
        broker_micros: micros_each(broker.pid(), broker_before),
        client_micros: micros_each(std::process::id(), client_before),
    })
}

/// Creates what the load needs on the broker, and encodes its requests.
fn prepare(broker: &str, load: Load, per_connection: usize) -> Result<LoadPass<'_>, Failure> {
    let shape = load.shape();
    load::create_topic(broker, &shape)?;
    // A record in each partition waits for its leader.
    load::produce(broker, &shape, shape.partitions as u64)?;

    let producers = |requests: Requests, in_flight| -> LoadPass<'_> {
        Box::new(move || requests.exchange(broker, load.connections(), in_flight, per_connection))
    };
    Ok(match load {
        Load::OneProducer | Load::ManyProducers | Load::ManyPartitions => {
            producers(Requests::produce(&shape, 1)?, 1)
        }
        Load::ManyIdempotentProducers => producers(Requests::produce(&shape, 1)?.idempotent(), 1),
        Load::WideRequests => producers(Requests::across_partitions(&shape, 5)?, IN_FLIGHT),
        Load::IdempotentWideRequests => {
            producers(Requests::across_partitions(&shape, 5)?.idempotent(), IN_FLIGHT)
        }
        Load::Batches => producers(Requests::produce(&shape, BATCH_RECORDS)?, IN_FLIGHT),
        Load::Fetch => {
            let fill = producers(Requests::produce(&shape, BATCH_RECORDS)?, IN_FLIGHT);
            fill()?;
            consumers(broker, shape)
        }
        Load::OneCommitter | Load::ManyCommitters => {
            committers(broker, shape.topic, load.connections(), per_connection)?
        }
    })
}

/// Each consumer reads its share of the partitions from their beginnings.
fn consumers(broker: &str, shape: Shape) -> LoadPass<'_> {
    Box::new(move || {
        on_threads(CONNECTIONS, |consumer| {
            let partitions = (0..shape.partitions).skip(consumer).step_by(CONNECTIONS);
            bare_consumer::drain(broker, &shape.topic, partitions, FETCH_BYTES).map(drop)
        })
    })
}

fn committers(broker: &str, topic: String, count: usize, commits: usize) -> Result<LoadPass<'_>, Failure> {
    let groups: Vec<String> = (0..count).map(|number| format!("{topic}-{number}")).collect();
    tokio::runtime::Runtime::new()?.block_on(async {
        let connection = member::open(broker).await?;
        for group in &groups {
            member::ready(&connection, group, &topic).await?;
        }
        Ok::<_, Failure>(())
    })?;

    Ok(Box::new(move || {
        on_threads(count, |number| bare_consumer::commit_in_turn(broker, &groups[number], &topic, commits))
    }))
}

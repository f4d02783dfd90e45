//! Share groups beside Apache Kafka, with the same client: the bare consumer of `loggos-harness`, which
//! checks and parses each batch. Records have 1 KiB. Kafka is warmed up with the same kind of load.
//!
//! `cargo bench -p loggos-benches --bench queues -- deliver loggos kafka`

mod faults;
mod key_order;
mod queue;
mod rates;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use loggos_benches::broker::Kind;
use loggos_benches::cluster::{Cluster, SERVERS};
use loggos_benches::table::{Figures, in_turn};

use queue::Bench;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Eight consumers drain 1 and 12 partitions; a new member waits for its first record
    Deliver,
    /// Consumers in strict mode fetch and acknowledge one record at a time
    Single,
    /// Eight consumers drain a partition with one record held, or with 5,000 that back off
    Retry,
    /// The CPU time of 20,000 share partitions whose members send nothing
    Idle,
    /// Four workers without a strict mode, like confluent-kafka's, on a backlog in one large batch
    Spread,
    /// Jobs of 50 ms on 1,000 keys in one partition: 32 workers with and without order; a consumer group
    KeyOrder,
    /// Jobs that take no time on 1,000 keys: eight workers with order, and 1 to 100 records a fetch
    QuickJobs,
    /// One of four members dies
    MemberKilled,
    /// One of three servers is killed
    LeaderKilled,
    /// Offset commits while 4,096 share partitions are acknowledged without a pause
    WriteBudget,
}

#[derive(Parser)]
struct Options {
    #[arg(value_enum, default_value = "deliver")]
    scenario: Scenario,
    /// Which clusters
    #[arg(value_enum, default_values = ["loggos", "kafka"])]
    kinds: Vec<Kind>,
    /// Runs of each
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// Servers, and replicas of each partition; leader-killed always has three
    #[arg(long, default_value_t = 1)]
    servers: usize,
    /// Seconds of each load
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Seconds of load before Kafka is measured, for the JVM's compiler
    #[arg(long, default_value_t = 15)]
    warm_up: u64,
    /// Records in each backlog
    #[arg(long, default_value_t = 240_000)]
    records: usize,
    /// Where Kafka's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

fn measure(kind: &Kind, options: &Options, figures: &mut Figures) -> Result<(), String> {
    let servers = if options.scenario == Scenario::LeaderKilled { SERVERS } else { options.servers };
    // Otherwise each of the many new groups waits a second for its assignment.
    let settings: &[_] = if kind.is_kafka() { &[("group.share.assignment.interval.ms", "0")] } else { &[] };
    let cluster =
        Cluster::of_size(servers, kind, &options.peers, settings).map_err(|error| error.to_string())?;
    let warm_up = Duration::from_secs(if kind.is_kafka() { options.warm_up } else { 1 });
    let mut bench = Bench::new(cluster, options.records, warm_up, Duration::from_secs(options.seconds));
    let scenario = || match options.scenario {
        Scenario::Deliver => rates::deliver(&bench, figures),
        Scenario::Single => rates::single(&bench, figures),
        Scenario::Retry => rates::retry(&bench, !kind.is_kafka(), figures),
        Scenario::Idle => rates::idle(&bench, figures),
        Scenario::Spread => rates::spread(&bench, !kind.is_kafka(), figures),
        Scenario::KeyOrder => key_order::jobs(&bench, !kind.is_kafka(), figures),
        Scenario::QuickJobs => key_order::quick_jobs(&bench, figures),
        Scenario::MemberKilled => faults::member_killed(&bench, figures),
        Scenario::LeaderKilled => faults::leader_killed(&mut bench, figures),
        Scenario::WriteBudget => faults::write_budget(&bench, figures),
    };
    // The harness reports a failure by a panic.
    catch_unwind(AssertUnwindSafe(scenario)).map_err(|_| "failed, as reported above".to_owned())
}

fn main() {
    let options = Options::parse();
    in_turn(options.runs, &options.kinds, Kind::name, |kind, figures| measure(kind, &options, figures));
}

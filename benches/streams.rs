//! How soon a streams group settles, and the broker's CPU time until then: Loggos beside Apache Kafka, both
//! on their defaults, with bare members that keep the heartbeat intervals that the broker gives them.
//!
//! Members learn of a change at their next heartbeat, so the figures for leaving and joining are means over
//! changes that are spread evenly across the heartbeat interval.
//!
//! `cargo bench -p loggos-benches --bench streams -- --runs 3 loggos kafka`

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use clap::Parser;
use loggos_benches::broker::{Broker, Kind};
use loggos_benches::kernel::cpu_time;
use loggos_benches::table::{Figures, in_turn};
use loggos_harness::brokers::Brokers;
use loggos_harness::streams::{Member, subtopology};
use loggos_harness::{eventually, until};
use loggos_protocol::kafka::ErrorCode;

const TOPIC: &str = "input";
const SUBTOPOLOGIES: usize = 10;
/// The default of both systems.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest pause before a change, so that Kafka's minimum interval between assignments has passed.
const CALM: Duration = Duration::from_secs(1);

#[derive(Parser)]
struct Options {
    /// Systems to measure
    #[arg(value_enum, default_values = ["loggos", "kafka"])]
    systems: Vec<Kind>,
    /// Runs of each
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// Members, each with ten tasks
    #[arg(long, default_value_t = 100)]
    members: usize,
    /// How often half of them leave and join in each run
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    cycles: u32,
    /// Seconds of rebalances before the measurement, to warm up a JVM
    #[arg(long, default_value_t = 10)]
    warm: u64,
    /// Where the peers' jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

/// Runs a member, and publishes the number of its tasks, until the sender of `stop` is dropped. One that is
/// `eager` doesn't wait between heartbeats.
fn run_member(
    brokers: &Brokers,
    group: &str,
    id: &str,
    tasks: &AtomicUsize,
    stop: &Receiver<()>,
    eager: bool,
) {
    let topology = (0..SUBTOPOLOGIES).map(|id| subtopology(&id.to_string(), TOPIC, None));
    let mut member = Member::new(group, id, topology.collect());
    let mut coordinator = until("a coordinator", || brokers.try_coordinator(group));
    while stop.recv_timeout(if eager { Duration::ZERO } else { member.wait })
        == Err(RecvTimeoutError::Timeout)
    {
        let code = ErrorCode::new(member.heartbeat(&mut coordinator).expect("a response").error_code);
        assert!(code.is_none() || code.retriable(), "{code}");
        tasks.store(member.tasks(), Relaxed);
    }
    member.leave(&mut coordinator);
}

/// Members join and leave a group as fast as they can.
fn warm_up(brokers: &Brokers, time: Duration) {
    let configs = [("streams.initial.rebalance.delay.ms", "0"), ("streams.assignment.interval.ms", "0")];
    brokers.configure_group("warm", &configs);
    let (end, tasks) = (Instant::now() + time, &AtomicUsize::new(0));
    loop {
        std::thread::scope(|scope| {
            let mut stops = Vec::new();
            for id in 0..10 {
                let (sender, stop) = mpsc::channel();
                scope.spawn(move || run_member(brokers, "warm", &id.to_string(), tasks, &stop, true));
                stops.push(sender);
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        if Instant::now() > end {
            return;
        }
    }
}

fn measure(kind: &Kind, options: &Options, figures: &mut Figures) -> Result<(), String> {
    let broker = Broker::start(kind, &options.peers).map_err(|error| error.to_string())?;
    let (brokers, all) = (&Brokers::new(&broker.bootstrap), options.members);
    brokers.create(TOPIC, all as i32, 1, &[]);
    until("a coordinator", || brokers.try_coordinator("warm"));
    warm_up(brokers, Duration::from_secs(options.warm));
    let held = &Vec::from_iter((0..all).map(|_| AtomicUsize::new(0)));
    std::thread::scope(|scope| {
        let (mut stops, mut joined) = (Vec::new(), 0_usize);
        let mut resize = |members: usize, pause: Duration| {
            std::thread::sleep(pause);
            let (began, cpu) = (Instant::now(), cpu_time(broker.pid()));
            stops.truncate(members);
            for tasks in held[..members].iter().skip(stops.len()) {
                let (sender, stop) = mpsc::channel();
                tasks.store(0, Relaxed);
                joined += 1;
                let id = joined.to_string();
                scope.spawn(move || run_member(brokers, "app", &id, tasks, &stop, false));
                stops.push(sender);
            }
            let share = all * SUBTOPOLOGIES / members;
            eventually("a settled group", || {
                held[..members].iter().all(|tasks| tasks.load(Relaxed) == share)
            });
            [began.elapsed().as_secs_f64(), (cpu_time(broker.pid()) - cpu).as_secs_f64() * 1e3]
        };
        let (start, mut leaves, mut joins) = (vec![resize(all, CALM)], Vec::new(), Vec::new());
        for cycle in 0..options.cycles {
            let pause = CALM + HEARTBEAT_INTERVAL * (2 * cycle + 1) / (2 * options.cycles);
            leaves.push(resize(all / 2, pause));
            joins.push(resize(all, pause));
        }
        for (change, samples) in [("start", start), ("half leave", leaves), ("half join", joins)] {
            for (at, figure) in ["settled, s", "broker CPU, ms"].into_iter().enumerate() {
                let sum: f64 = samples.iter().map(|sample| sample[at]).sum();
                figures.note(format!("{change}: {figure}"), sum / samples.len() as f64);
            }
        }
    });
    Ok(())
}

fn main() {
    let options = Options::parse();
    assert!(options.members >= 2 && options.members.is_multiple_of(2), "--members must be even");
    in_turn(options.runs, &options.systems, Kind::name, |kind, figures| measure(kind, &options, figures));
}

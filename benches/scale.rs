//! Many partitions on three brokers, and many of them on the move. `partitions`: made, filled with a record each, a
//! broker killed and started again, the controller killed; memory of each. `moves`: a hundred partitions reassigned
//! under a throttle while another topic is written and read at a fixed rate. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench scale -- partitions moves`

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Parser;
use loggos_benches::broker::{self, Kind};
use loggos_benches::cluster::{Cluster, SERVERS, Standing};
use loggos_benches::load::{self, Latencies, Shape};
use loggos_benches::table::{Figures, side_by_side};

#[derive(Parser)]
struct Options {
    /// Measurements to run; both by default
    #[arg(value_parser = ["partitions", "moves"])]
    measures: Vec<String>,
    /// Partitions in all, with three replicas each
    #[arg(long, default_value_t = 10_000)]
    partitions: i32,
    /// Partitions that move
    #[arg(long, default_value_t = 100)]
    moving: i32,
    /// MiB that they hold in all
    #[arg(long, default_value_t = 100)]
    mib: u64,
    /// MiB a second that the move may copy
    #[arg(long, default_value_t = 10)]
    throttle_mib: u64,
    /// Records a second of the foreground
    #[arg(long, default_value_t = 5_000)]
    rate: u64,
    /// Runs of each
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

fn shape(topic: &str, partitions: i32, record_bytes: usize) -> Shape {
    Shape { topic: topic.to_owned(), partitions, record_bytes, linger_ms: 5 }
}

fn is_whole(standing: &Standing) -> bool {
    standing.in_sync == SERVERS && !standing.led.contains_key(&0)
}

fn failed(error: std::io::Error) -> String {
    error.to_string()
}

fn partitions(options: &Options, figures: &mut Figures) -> Result<(), String> {
    let mut cluster = Cluster::start(&Kind::Loggos, Path::new(""), &[]).map_err(failed)?;
    let shape = shape("many", options.partitions, 100);
    let count = options.partitions as u64;
    let note = |figures: &mut Figures, what: &str, value: f64| {
        figures.note(format!("{count} partitions × {SERVERS}: {what}"), value);
    };
    let empty = cluster.memory_mib();
    let began = Instant::now();
    load::create_replicated(&cluster.bootstrap(), &shape, SERVERS as i32)?;
    note(figures, "made, s", began.elapsed().as_secs_f64());
    cluster.wait(0, "many", "all in sync", is_whole)?;
    note(figures, "made, to all in sync, s", began.elapsed().as_secs_f64());
    let began = Instant::now();
    load::produce(&cluster.bootstrap(), &shape, count)?;
    note(figures, "a record in each, s", began.elapsed().as_secs_f64());
    let kib = (cluster.memory_mib() - empty) * 1024.0 / f64::from(options.partitions) / SERVERS as f64;
    note(figures, "memory of each replica, KiB", kib);
    let (before, idle) = (cluster.cpu_time(), Duration::from_secs(5));
    std::thread::sleep(idle);
    let part = (cluster.cpu_time() - before).as_secs_f64() / idle.as_secs_f64();
    note(figures, "idle, % of a core, all three", part * 100.0);
    // A broker that isn't the controller's, by chance or not: what it led is led by others at once.
    let began = Instant::now();
    cluster.kill(2).map_err(failed)?;
    cluster.wait(0, "many", "led by others", |standing| {
        !standing.led.contains_key(&3) && !standing.led.contains_key(&0)
    })?;
    note(figures, "a broker killed, to all led by others, s", began.elapsed().as_secs_f64());
    let began = Instant::now();
    let accepts = cluster.restart(2).map_err(failed)?;
    note(figures, "killed and started again, to accepting, s", accepts.as_secs_f64());
    cluster.wait(0, "many", "all in sync again", is_whole)?;
    note(figures, "killed and started again, to all in sync, s", began.elapsed().as_secs_f64());
    let controller = cluster.controller(0).map_err(failed)?;
    let (victim, asked) = (controller - 1, controller % SERVERS);
    let began = Instant::now();
    cluster.kill(victim).map_err(failed)?;
    let gone = controller as i32;
    cluster.wait(asked, "many", "led by others", |standing| {
        !standing.led.contains_key(&gone) && !standing.led.contains_key(&0)
    })?;
    note(figures, "the controller killed, to all led by others, s", began.elapsed().as_secs_f64());
    let began = Instant::now();
    load::produce(&cluster.bootstrap(), &shape, count)?;
    note(figures, "a record in each, two brokers, s", began.elapsed().as_secs_f64());
    Ok(())
}

/// `loggos topic reassign`, to its end.
fn reassign(cluster: &Cluster, topic: &str, brokers: &str, throttle: Option<u64>) -> Result<(), String> {
    let mut command = Command::new(broker::loggos_binary());
    command.args(["topic", "reassign", topic, "--brokers", brokers, "--bootstrap", &cluster.bootstrap()]);
    if let Some(bytes) = throttle {
        command.args(["--throttle", &bytes.to_string()]);
    }
    let done = command.output().map_err(failed)?;
    if done.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&done.stderr).into_owned()) }
}

fn moves(options: &Options, figures: &mut Figures) -> Result<(), String> {
    let cluster = Cluster::start(&Kind::Loggos, Path::new(""), &[]).map_err(failed)?;
    let (front, back) = (shape("front", 12, 1024), shape("back", options.moving, 1024));
    load::create_replicated(&cluster.bootstrap(), &front, SERVERS as i32)?;
    load::create_replicated(&cluster.bootstrap(), &back, 2)?;
    cluster.wait(0, "front", "all in sync", is_whole)?;
    reassign(&cluster, "back", "1,2", None)?;
    load::produce(&cluster.bootstrap(), &back, options.mib * 1024)?;
    let note = |figures: &mut Figures, name: &str, latencies: &Latencies| {
        for (label, quantile) in [("p50", 0.5), ("p99", 0.99)] {
            let value = latencies.value_at_quantile(quantile) as f64 / 1e3;
            figures.note(format!("{}/s 1 KiB, {name} {label} ms", options.rate), value);
        }
    };
    // Half of the replicas move: that takes so long at the throttle.
    let time = Duration::from_secs((options.mib / options.throttle_mib / 2).max(5));
    load::pace(&cluster.bootstrap(), &front, options.rate, Duration::from_secs(2))?;
    let calm = load::pace(&cluster.bootstrap(), &front, options.rate, time)?;
    note(figures, "calm: ack", &calm.acknowledged);
    note(figures, "calm: produce→consume", &calm.consumed);
    let began = Instant::now();
    let (moved, busy) = std::thread::scope(|scope| {
        let moving = scope.spawn(|| {
            let done = reassign(&cluster, "back", "2,3", Some(options.throttle_mib << 20));
            done.map(|()| began.elapsed())
        });
        let busy = load::pace(&cluster.bootstrap(), &front, options.rate, time);
        (moving.join(), busy)
    });
    let (took, busy) = (moved.map_err(|_| "the move ended badly".to_owned())??, busy?);
    note(figures, "while they move: ack", &busy.acknowledged);
    note(figures, "while they move: produce→consume", &busy.consumed);
    let what =
        format!("{} partitions, {} MiB, at {} MiB/s", options.moving, options.mib, options.throttle_mib);
    figures.note(format!("{what}: moved in s"), took.as_secs_f64());
    Ok(())
}

#[expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a bench reports on stdout, its troubles on stderr"
)]
fn main() {
    let options = Options::parse();
    let is_wanted =
        |name: &str| options.measures.is_empty() || options.measures.iter().any(|wanted| wanted == name);
    let mut figures = Figures::default();
    for _ in 0..options.runs {
        if is_wanted("partitions")
            && let Err(error) = partitions(&options, &mut figures)
        {
            eprintln!("partitions: {error}");
        }
        if is_wanted("moves")
            && let Err(error) = moves(&options, &mut figures)
        {
            eprintln!("moves: {error}");
        }
    }
    println!("{}", side_by_side(&["loggos"], &[figures]));
}

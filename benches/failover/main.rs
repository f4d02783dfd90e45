//! How long producers wait when one of three servers is killed, paused or stopped, beside Apache Kafka: the
//! same machine, the same client, a thousand partitions with three replicas each. Prints a Markdown table:
//! the longest time between two acknowledgements of a partition and the longest that a record waited for its
//! own, over all partitions and runs.
//!
//! `cargo bench -p loggos-benches --bench failover -- --runs 30 --events killed,paused,stopped loggos kafka`
//!
//! `--client librdkafka` or `--client java`, with `--partitions 100`, measures those on their defaults.

mod producers;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Parser;
use loggos_benches::broker::Kind;
use loggos_benches::cluster::{Cluster, SERVERS};
use loggos_benches::load::{self, Latencies, Shape, TIMEOUT, latencies};
use loggos_benches::table::markdown;

use producers::{Client, Load, RECORD_BYTES};

/// The quiet time before and after each event.
const CALM: Duration = Duration::from_secs(2);
const TOPIC: &str = "gaps";

#[derive(Parser)]
struct Options {
    /// Which clusters
    #[arg(value_enum, default_value = "loggos")]
    kinds: Vec<Kind>,
    /// Events of each kind
    #[arg(long, default_value_t = 30)]
    runs: usize,
    /// Scenarios to run
    #[arg(long, value_delimiter = ',', default_value = "calm,killed,paused,stopped",
          value_parser = ["calm", "killed", "paused", "stopped"])]
    events: Vec<String>,
    /// Partitions
    #[arg(long, default_value_t = 1_000)]
    partitions: i32,
    /// Records a second, over all partitions
    #[arg(long, default_value_t = 4_000)]
    rate: u64,
    /// The producer
    #[arg(long, value_enum, default_value = "loggos")]
    client: Client,
    /// A setting of librdkafka or Java, as name=value
    #[arg(long = "set")]
    settings: Vec<String>,
    /// Our producer's first pause before a retry, in ms; Kafka's clients default to 100
    #[arg(long, default_value_t = 10)]
    retry_backoff_ms: u64,
    /// Tiers the topic in a directory, and keeps 20 s of it locally (Loggos only)
    #[arg(long)]
    tiered: bool,
    /// A directory that keeps the servers' logs (LOGGOS_BENCH_LOG sets their level)
    #[arg(long)]
    logs: Option<PathBuf>,
    /// Where Kafka's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

/// The observations of one partition.
#[derive(Clone, Copy, Default)]
struct Known {
    /// The time of its last acknowledgement.
    last: Option<Instant>,
    /// The longest time between two acknowledgements.
    gap: Duration,
    /// The longest that a record waited for its acknowledgement.
    wait: Duration,
    /// When that record was sent.
    waited_from: Option<Instant>,
    /// When the longest gap ended.
    over: Option<Instant>,
    /// How many records are acknowledged, and how many there are up to the last of those. A producer that is
    /// not idempotent can leave some with the old leader.
    acknowledged: u64,
    reached: u64,
}

type Partitions = Arc<Mutex<Vec<Known>>>;

/// Notes an acknowledgement.
fn acknowledged(partitions: &Partitions, number: u64, sent: Instant) {
    let now = Instant::now();
    let mut partitions = partitions.lock().expect("no panic holds it");
    let count = partitions.len() as u64;
    let known = &mut partitions[(number % count) as usize];
    (known.acknowledged, known.reached) = (known.acknowledged + 1, known.reached.max(number / count + 1));
    if now - sent > known.wait {
        (known.wait, known.waited_from) = (now - sent, Some(sent));
    }
    let gap = known.last.map_or(Duration::ZERO, |last| now - last);
    if gap > known.gap {
        (known.gap, known.over) = (gap, Some(now));
    }
    known.last = Some(now);
}

/// Gaps and waits of many events.
struct Seen {
    gaps: Latencies,
    waits: Latencies,
    /// Only of the partitions that the victim led.
    hit: Latencies,
    /// The longest gap of each event.
    longest: Latencies,
}

impl Seen {
    fn new() -> Self {
        Self { gaps: latencies(), waits: latencies(), hit: latencies(), longest: latencies() }
    }

    fn note(&mut self, known: &[Known], leaders: &[i32], victim: i32) {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        for (known, leader) in known.iter().zip(leaders) {
            self.gaps.saturating_record(micros(known.gap));
            self.waits.saturating_record(micros(known.wait));
            if *leader == victim {
                self.hit.saturating_record(micros(known.gap));
            }
        }
        let longest = known.iter().map(|known| known.gap).max().unwrap_or_default();
        self.longest.saturating_record(micros(longest));
    }
}

struct Run<'a> {
    cluster: &'a mut Cluster,
    partitions: Partitions,
    seen: Seen,
}

impl Run<'_> {
    /// Waits until the cluster is healthy and `victim` leads its share, applies `event` to it, and waits
    /// until every partition is acknowledged again.
    fn once(&mut self, event: &str, victim: usize) -> io::Result<()> {
        let observer = (victim + 1) % SERVERS;
        let id = victim as i32 + 1;
        self.cluster.wait(observer, TOPIC, "whole again", |topic_state| {
            topic_state.is_healthy() && topic_state.led.len() == SERVERS
        })?;
        self.await_acknowledgements(Instant::now() + CALM, "before the event")?;
        let leaders = self.cluster.topic_state(observer, TOPIC)?.leaders;
        for known in self.lock().iter_mut() {
            (known.gap, known.wait) = (Duration::ZERO, Duration::ZERO);
        }
        let (at, began) = (SystemTime::now(), Instant::now());
        match event {
            "killed" => self.cluster.kill(victim),
            "paused" => self.cluster.pause(victim),
            "stopped" => {
                self.cluster.stop(victim)?;
            }
            _ => {}
        }
        self.await_acknowledgements(began + CALM, event)?;
        let known = self.lock().clone();
        self.seen.note(&known, &leaders, id);
        report_event(event, id, (at, began), &known, &leaders);
        match event {
            // A broker that was paused requests a longer session for five minutes, so each pause needs a
            // fresh process.
            "paused" => {
                self.cluster.resume(victim);
                self.cluster.stop(victim)?;
                self.cluster.restart(victim)?;
            }
            "killed" | "stopped" => {
                self.cluster.restart(victim)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Waits until every partition has had an acknowledgement after `time`, and misses no earlier record.
    fn await_acknowledgements(&self, time: Instant, what: &str) -> io::Result<()> {
        let is_calm =
            |known: &Known| known.last.is_some_and(|last| last > time) && known.acknowledged == known.reached;
        while !self.lock().iter().all(is_calm) {
            if time.elapsed() > TIMEOUT {
                return Err(io::Error::other(format!("{what}: not every partition is acknowledged")));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Known>> {
        self.partitions.lock().expect("no panic holds it")
    }
}

/// Prints the time of an event, in the format of the servers' logs, and when the longest gaps ended after it.
#[expect(clippy::print_stderr, reason = "a bench reports its progress on stderr")]
fn report_event(
    event: &str,
    victim: i32,
    (at, began): (SystemTime, Instant),
    known: &[Known],
    leaders: &[i32],
) {
    let millis = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let (seconds, millis) = (millis / 1_000 % 86_400, millis % 1_000);
    let ended = |was_led: bool| {
        let concerned = known.iter().zip(leaders).filter(|(_, leader)| (**leader == victim) == was_led);
        let over = concerned.filter_map(|(known, _)| Some(known.over?.saturating_duration_since(began)));
        let mut over: Vec<u128> = over.map(|after| after.as_millis()).collect();
        over.sort_unstable();
        let show = |part: usize| over.get(over.len().saturating_sub(1) * part / 100).copied().unwrap_or(0);
        format!("{} / {} / {} / {}", show(5), show(50), show(95), show(100))
    };
    let slowest = known.iter().max_by_key(|known| known.wait).copied().unwrap_or_default();
    let wait = slowest.wait.as_millis();
    let sent = slowest.waited_from.map_or(0, |sent| sent.saturating_duration_since(began).as_millis());
    eprintln!(
        "{:02}:{:02}:{:02}.{millis:03} {event} {victim}: gaps ended after ms (5, 50, 95, 100 %): its own {}, others' {}; \
         the slowest record was sent after {sent} and waited {wait}",
        seconds / 3_600,
        seconds / 60 % 60,
        seconds % 60,
        ended(true),
        ended(false),
    );
}

type Rows = Vec<(String, Vec<String>)>;

fn measure(kind: &Kind, options: &Options, rows: &mut Rows) -> Result<(), String> {
    let settings =
        [("leader.imbalance.check.interval.seconds", "1"), ("auto.leader.rebalance.enable", "true")];
    let store = tempfile::tempdir().map_err(|error| error.to_string())?;
    let tier = ["--tier", &store.path().to_string_lossy(), "--set", "log.local.retention.ms=20000"]
        .map(str::to_owned);
    let flags = |_| Ok(if options.tiered { tier.to_vec() } else { Vec::new() });
    let mut cluster = Cluster::with_flags(SERVERS, kind, &options.peers, &settings, flags)
        .map_err(|error| error.to_string())?;
    let shape = Shape {
        topic: TOPIC.to_owned(),
        partitions: options.partitions,
        record_bytes: RECORD_BYTES,
        linger_ms: 1,
    };
    load::create_replicated(&cluster.bootstrap(), &shape, SERVERS as i32)?;
    let partitions: Partitions = Arc::new(Mutex::new(vec![Known::default(); options.partitions as usize]));
    let stop = Arc::new(AtomicBool::new(false));
    let producing = {
        let load = Load {
            bootstrap: cluster.bootstrap(),
            topic: TOPIC,
            partitions: options.partitions as u64,
            rate: options.rate,
            retry_backoff: Duration::from_millis(options.retry_backoff_ms),
            settings: options.settings.clone(),
            peers: options.peers.clone(),
        };
        let (client, partitions, stop) = (options.client, Arc::clone(&partitions), Arc::clone(&stop));
        let report = Box::new(move |number, sent| acknowledged(&partitions, number, sent));
        std::thread::spawn(move || load.run(client, report, &stop))
    };
    let mut outcome = Ok(());
    for event in &options.events {
        let mut run = Run { cluster: &mut cluster, partitions: Arc::clone(&partitions), seen: Seen::new() };
        let mut runs = 0;
        while runs < options.runs && outcome.is_ok() {
            outcome = run.once(event, runs % SERVERS).map_err(|error| error.to_string());
            runs += usize::from(outcome.is_ok());
        }
        rows.push((format!("{}, {event}, {runs} runs", kind.name()), cells(&run.seen)));
    }
    if let Some(dir) = &options.logs {
        cluster.keep_logs(&dir.join(kind.name())).map_err(|error| error.to_string())?;
    }
    stop.store(true, Ordering::Release);
    producing.join().map_err(|_| "the producer ended badly".to_owned())??;
    outcome
}

fn cells(seen: &Seen) -> Vec<String> {
    let show = |latencies: &Latencies| {
        let at = |quantile| latencies.value_at_quantile(quantile) as f64 / 1e3;
        format!("{:.0} / {:.0} / {:.0}", at(0.5), at(0.99), at(1.0))
    };
    vec![show(&seen.longest), show(&seen.hit), show(&seen.gaps), show(&seen.waits)]
}

#[expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a bench reports on stdout, its troubles on stderr"
)]
fn main() {
    let options = Options::parse();
    let mut rows = Rows::new();
    for kind in &options.kinds {
        if let Err(error) = measure(kind, &options, &mut rows) {
            eprintln!("{}: {error}", kind.name());
        }
    }
    println!(
        "{:?}, {} partitions, {} records/s; p50 / p99 / max, ms\n\n{}",
        options.client,
        options.partitions,
        options.rate,
        markdown(
            &[
                "longest gap of each run",
                "gap of each partition that it led",
                "gap of every partition",
                "longest wait of a record, every partition"
            ],
            &rows
        )
    );
}

//! The coordinator beside Apache ZooKeeper: the same machine, the same run, the same client (the crate
//! `zookeeper-client`), fsync on in both. Prints a Markdown table of medians with their ranges.
//!
//! | module | what is measured there |
//! |---|---|
//! | `loads` | requests a second, and how long each waits |
//! | `sessions` | sessions that come, wait, watch and expire |
//! | `bare_server`, `bare_quorum` | the least that a ping and a write can cost |
//! | `cache` | the lock service's consistent cache |
//! | `outages` | a leader that gives way or dies, servers that come back |
//!
//! `cargo bench -p loggos-benches --bench registry -- --runs 3`, or a part of it: `-- loggos --only set
//! --only idle`

mod bare_quorum;
mod bare_server;
mod cache;
mod loads;
mod outages;
mod sessions;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use loggos_benches::ensemble::{Ensemble, Kind};
use loggos_benches::table::{Figures, side_by_side};
use zookeeper_client::{Acls, Client, Connector, CreateMode, CreateOptions};

use crate::loads::Span;

const LASTING: CreateOptions<'static> = CreateMode::Persistent.with_acls(Acls::anyone_all());
const PASSING: CreateOptions<'static> = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
/// The default size of a value.
const SMALL: usize = 100;
/// The client pings after 15 to 20 % of this time.
const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest wait.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Parser)]
struct Options {
    /// Systems to measure
    #[arg(value_enum, default_values_t = [Kind::Loggos, Kind::ZooKeeper])]
    kinds: Vec<Kind>,
    /// Only these measures; may be repeated
    #[arg(long, value_enum)]
    only: Vec<Measure>,
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Servers of each ensemble
    #[arg(long, default_value_t = 3)]
    servers: usize,
    /// Seconds of each load that count
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Seconds of each load before the measurement, to warm up a JVM
    #[arg(long, default_value_t = 5)]
    warm: u64,
    /// A file that keeps the figures, so that runs can be spread over several windows
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Bytes of a large value
    #[arg(long, default_value_t = 1024)]
    large: usize,
    /// Watchers of one node
    #[arg(long, default_value_t = 10_000)]
    watchers: usize,
    /// Idle sessions
    #[arg(long, default_value_t = 10_000)]
    sessions: usize,
    /// Sessions that expire together
    #[arg(long, default_value_t = 5_000)]
    expiring: usize,
    /// Nodes that a server has missed, or that all servers recover
    #[arg(long, default_value_t = 1_000_000)]
    nodes: usize,
    /// Where ZooKeeper's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Run as a server that keeps no state
    #[arg(long, hide = true)]
    bare_server: bool,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

/// A measurement that can run alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Measure {
    Set,
    /// Lone sets on a server that only sends and writes what a quorum needs
    SetBound,
    Get,
    Create,
    /// Sets of large values
    SetLarge,
    /// Gets of large values
    GetLarge,
    /// Nine gets for each set
    Mixed,
    /// Gets that see whatever was written before
    SyncedGet,
    /// Many sets in one request, as the transaction coordinator writes
    Multi,
    /// Reads and writes through the consistent cache
    Cache,
    /// Sessions opened and closed
    Churn,
    /// Many watches of a few nodes
    FanOut,
    /// One node that many sessions watch
    OneNode,
    /// Sessions that do nothing
    Idle,
    /// The same sessions on servers that only respond to pings
    IdleBound,
    /// Many sessions with ephemeral nodes that expire together
    Expiry,
    /// A transfer of leadership; Loggos only
    Transfer,
    /// The leader killed
    FailOver,
    /// A server rejoins after missing many writes
    Rejoin,
    /// All servers restart with many nodes
    ColdStart,
}

impl Options {
    fn wants(&self, measure: Measure) -> bool {
        self.only.is_empty() || self.only.contains(&measure)
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a bench reports on stdout, and its progress on stderr"
)]
fn main() {
    let options = Options::parse();
    if options.bare_server {
        return bare_server::serve().expect("a listener as standard input");
    }
    let kinds = &options.kinds;
    let kept = options.keep.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
    let mut kept: serde_json::Value = serde_json::from_str(&kept.unwrap_or_default()).unwrap_or_default();
    let mut figures: Vec<Figures> = kinds.iter().map(|kind| Figures::from_json(&kept[kind.name()])).collect();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for run in 0..options.runs {
        for (kind, figures) in kinds.iter().zip(&mut figures) {
            eprintln!("run {} of {}: {}", run + 1, options.runs, kind.name());
            if let Err(error) = runtime.block_on(measure(*kind, &options, figures)) {
                eprintln!("{}: {error}", kind.name());
            }
            kept[kind.name()] = figures.to_json();
        }
        if let Some(path) = &options.keep {
            std::fs::write(path, kept.to_string()).expect("--keep names a file that can be written");
        }
    }
    let names: Vec<&str> = kinds.iter().map(|kind| kind.name()).collect();
    println!("{}", side_by_side(&names, &figures));
}

async fn measure(kind: Kind, options: &Options, figures: &mut Figures) -> Result<(), Failure> {
    let began = Instant::now();
    let mut ensemble = Ensemble::start(kind, options.servers, &options.peers)?;
    figures.note("exec to a leader, ms", began.elapsed().as_secs_f64() * 1e3);
    let time = Span { warm: Duration::from_secs(options.warm), counts: Duration::from_secs(options.seconds) };
    loads::all(&ensemble, options, time, figures).await?;
    if kind == Kind::Loggos && options.wants(Measure::SetBound) {
        loads::set_bound(time, figures).await?;
    }
    if options.wants(Measure::Cache) {
        cache::all(&ensemble.addresses(), time, figures).await?;
    }
    if options.wants(Measure::Churn) {
        sessions::churn(&ensemble, time, figures).await?;
    }
    if options.wants(Measure::FanOut) {
        sessions::fan_out(&ensemble, options.watchers, figures).await?;
    }
    if options.wants(Measure::OneNode) {
        sessions::one_node(&ensemble, options.watchers, figures).await?;
    }
    if options.wants(Measure::Idle) {
        sessions::idle(&ensemble, options.sessions, figures).await?;
    }
    if kind == Kind::Loggos && options.wants(Measure::IdleBound) {
        sessions::idle_bound(options.servers, options.sessions, figures).await?;
    }
    if options.wants(Measure::Expiry) {
        sessions::expiry(&ensemble, options.expiring, figures).await?;
    }
    let others = options.servers > 1;
    if others && kind == Kind::Loggos && options.wants(Measure::Transfer) {
        outages::transfer(&ensemble, figures).await?;
    }
    if others && options.wants(Measure::FailOver) {
        outages::fail_over(&mut ensemble, figures).await?;
    }
    drop(ensemble);
    let (rejoin, cold_start) = (others && options.wants(Measure::Rejoin), options.wants(Measure::ColdStart));
    if !rejoin && !cold_start {
        return Ok(());
    }
    let mut ensemble = Ensemble::start(kind, options.servers, &options.peers)?;
    ensemble.wait_for_all()?;
    let empty = ensemble.memory_mib();
    if rejoin {
        outages::rejoin(&mut ensemble, options.nodes, figures).await?;
    } else {
        loads::create(&ensemble, options.nodes).await?;
    }
    if cold_start {
        outages::cold_start(&mut ensemble, options.nodes, &empty, figures).await?;
    }
    Ok(())
}

fn connector() -> Connector {
    Client::connector().with_session_timeout(SESSION_TIMEOUT)
}

async fn connect(addresses: &str) -> Result<Client, Failure> {
    Ok(tokio::time::timeout(TIMEOUT, connector().connect(addresses)).await??)
}

//! What uploads cost producers, and how long an empty broker takes to be in sync, each beside an untiered
//! topic. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench tier_uploads -- upload` (or `replace`)

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use loggos_benches::broker::Kind;
use loggos_benches::cluster::{Cluster, SERVERS, TopicState};
use loggos_benches::load::{self, Shape, TIMEOUT};
use loggos_benches::table::{Figures, in_turn};
use loggos_harness::{Minio, StoreFault, StoreProxy};
use tempfile::TempDir;

const RECORD_BYTES: usize = 1024;
const TOPIC: &str = "history";

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    /// One server: full load, and then half of the first store's
    Upload,
    /// Three servers and 100 partitions; one server loses its logs
    Replace,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Store {
    Untiered,
    Directory,
    /// A directory in /dev/shm, which like a bucket doesn't share the broker's disk
    Memory,
    Minio,
    /// MinIO that stops responding once the cluster owns it
    Down,
}

#[derive(Parser)]
struct Options {
    #[arg(value_enum)]
    scenario: Scenario,
    /// Which stores
    #[arg(long, value_enum, value_delimiter = ',', default_value = "untiered,directory")]
    stores: Vec<Store>,
    /// MiB of history
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Seconds at half of the full load
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// Cargo passes it
    #[arg(long, hide = true)]
    bench: bool,
}

/// A cluster with its store, which outlives it.
struct Setup {
    cluster: Cluster,
    shape: Shape,
    bucket: Option<(StoreProxy, Minio)>,
    directory: TempDir,
}

impl Setup {
    fn start(store: Store, servers: usize, partitions: i32, settings: &[(&str, &str)]) -> Outcome<Self> {
        let parent = if store == Store::Memory { "/dev/shm".into() } else { std::env::temp_dir() };
        let directory = TempDir::with_prefix_in("loggos-bench-", parent)?;
        let minio = matches!(store, Store::Minio | Store::Down).then(|| Minio::start().ok_or("no MinIO"));
        let bucket = minio.transpose()?.map(|minio| (StoreProxy::start(minio.address()), minio));
        let url =
            bucket.as_ref().map_or(directory.path().display().to_string(), |(proxy, _)| proxy.url("bench"));
        let flags = if store == Store::Untiered { Vec::new() } else { vec!["--tier".to_owned(), url] };
        let cluster =
            Cluster::with_flags(servers, &Kind::Loggos, Path::new(""), settings, |_| Ok(flags.clone()))?;
        let shape = Shape { topic: TOPIC.to_owned(), partitions, record_bytes: RECORD_BYTES, linger_ms: 5 };
        load::create_replicated(&cluster.bootstrap(), &shape, servers as i32)?;
        let setup = Self { cluster, shape, bucket, directory };
        if store != Store::Untiered {
            wait("the cluster owns its store", || setup.puts("snapshots") > 0)?;
        }
        Ok(setup)
    }

    /// The objects that were written below a directory of the store.
    fn puts(&self, below: &str) -> usize {
        match &self.bucket {
            Some((proxy, _)) => proxy.count("PUT", &format!("/{below}/")),
            None => lengths(self.directory.path().join(below), "").len(),
        }
    }

    /// The MiB of a server's segments.
    fn local_mib(&self, server: usize) -> f64 {
        lengths(self.cluster.log_dir(server), ".log").iter().sum::<u64>() as f64 / f64::from(1 << 20)
    }

    fn produce(&self, mib: u64) -> Outcome<Duration> {
        Ok(load::produce(&self.cluster.bootstrap(), &self.shape, (mib << 20) / RECORD_BYTES as u64)?)
    }
}

/// The lengths of the files below a directory whose names end so.
fn lengths(directory: PathBuf, ending: &str) -> Vec<u64> {
    let of_entry = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => lengths(entry.path(), ending),
        Ok(metadata) if entry.file_name().to_string_lossy().ends_with(ending) => vec![metadata.len()],
        _ => Vec::new(),
    };
    fs::read_dir(directory).into_iter().flatten().flatten().flat_map(of_entry).collect()
}

fn wait(what: &str, condition: impl Fn() -> bool) -> Outcome {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() > TIMEOUT {
            return Err(format!("{what}: not within {TIMEOUT:?}").into());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn upload(store: Store, options: &Options, half_rate: &mut Option<u64>, figures: &mut Figures) -> Outcome {
    let setup = Setup::start(store, 1, 4, &[])?;
    if let Some((proxy, _)) = setup.bucket.as_ref().filter(|_| store == Store::Down) {
        proxy.set(StoreFault::Hang);
    }
    let mib_per_second = options.mib as f64 / setup.produce(options.mib)?.as_secs_f64();
    figures.note("Full load, MiB/s", mib_per_second);
    if matches!(store, Store::Directory | Store::Memory | Store::Minio) {
        // Up to one part of each partition waits for more records.
        let full_parts = (options.mib as usize / 8).saturating_sub(setup.shape.partitions as usize);
        wait("the parts are uploaded", || setup.puts("parts") >= full_parts)?;
        std::thread::sleep(Duration::from_secs(2));
        let puts = ["parts", "packs", "snapshots"].map(|below| setup.puts(below)).iter().sum::<usize>();
        let puts = puts + setup.shape.partitions as usize;
        figures.note("PUTs per GiB, with the parts that wait", puts as f64 * 1024.0 / options.mib as f64);
    }
    figures.note("Peak memory, MiB", setup.cluster.peak_memory_mib());
    figures.note(
        "Broker's CPU, s per GiB",
        setup.cluster.cpu_time().as_secs_f64() * 1024.0 / options.mib as f64,
    );
    let rate = *half_rate.get_or_insert((mib_per_second * f64::from(1 << 19)) as u64 / RECORD_BYTES as u64);
    let paced =
        load::pace(&setup.cluster.bootstrap(), &setup.shape, rate, Duration::from_secs(options.seconds))?;
    for (name, quantile) in [("Half load, ack p50, ms", 0.5), ("Half load, ack p99, ms", 0.99)] {
        figures.note(name, paced.acknowledged.value_at_quantile(quantile) as f64 / 1000.0);
    }
    Ok(())
}

fn replace(store: Store, options: &Options, figures: &mut Figures) -> Outcome {
    let mut setup = Setup::start(store, SERVERS, 100, &[("log.local.retention.ms", "5000")])?;
    setup.produce(options.mib)?;
    if store != Store::Untiered {
        wait("the history is evicted", || setup.local_mib(0) < 1.0)?;
    }
    setup.produce(10)?;
    let replaced = SERVERS - 1;
    setup.cluster.kill(replaced);
    setup.cluster.wait(0, TOPIC, "it has left all ISRs", |state| state.most_in_sync < SERVERS)?;
    fs::remove_dir_all(setup.cluster.log_dir(replaced))?;
    let began = Instant::now();
    setup.cluster.restart(replaced)?;
    setup.cluster.wait(0, TOPIC, "it is in sync", TopicState::is_healthy)?;
    figures.note("From its start until it is in sync, s", began.elapsed().as_secs_f64());
    figures.note("Its segments then, MiB", setup.local_mib(replaced));
    Ok(())
}

fn main() {
    let (options, mut half_rate) = (Options::parse(), None);
    let name = |store: &Store| match store {
        Store::Untiered => "Untiered",
        Store::Directory => "Directory",
        Store::Memory => "Directory in memory",
        Store::Minio => "MinIO",
        Store::Down => "Store down",
    };
    in_turn(options.runs, &options.stores, name, |store, figures| {
        let measured = match options.scenario {
            Scenario::Upload => upload(*store, &options, &mut half_rate, figures),
            Scenario::Replace => replace(*store, &options, figures),
        };
        measured.map_err(|error| error.to_string())
    });
}

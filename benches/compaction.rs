//! Compaction beside Apache Kafka: its CPU time per GB, and the latency of a producer to the same partition
//! while it runs. A topic is filled under `cleanup.policy=delete` and then switched to `compact`. Prints a
//! Markdown table.
//!
//! `cargo bench -p loggos-benches --bench compaction -- --runs 3`

use std::error::Error;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Parser;
use futures::executor::block_on;
use loggos_benches::broker::{Broker, Extra, Kind};
use loggos_benches::kernel::cpu_time;
use loggos_benches::load::{Latencies, Shape, TIMEOUT, create_topic, latencies};
use loggos_benches::table::{Figures, in_turn};
use loggos_harness::binary;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, FutureProducer, FutureRecord, Producer};

const VALUE: [u8; 200] = [b'v'; 200];
/// Writes per key, on average.
const VERSIONS: usize = 10;
const CALM: Duration = Duration::from_secs(4);
/// The pause between an acknowledgement and the probe's next record.
const PROBE_PAUSE: Duration = Duration::from_millis(1);

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Parser)]
struct Options {
    /// The brokers
    #[arg(long, value_enum, value_delimiter = ',', default_value = "loggos,kafka")]
    brokers: Vec<Kind>,
    /// Runs of each
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// The size of the values in the log
    #[arg(long, default_value_t = 1000)]
    megabytes: usize,
    /// Where Kafka's jars are
    #[arg(long, default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let options = Options::parse();
    in_turn(options.runs, &options.brokers, Kind::name, |kind, figures| {
        let extra = Extra { settings: &[("log.cleaner.backoff.ms", "100")], ..Extra::default() };
        let broker = Broker::start_with(kind, &options.peers, extra).map_err(|error| error.to_string())?;
        // The first round lets the JVM compile its cleaner.
        measure(&broker, "warm", options.megabytes / 4, &mut Figures::default())
            .and_then(|()| measure(&broker, "measured", options.megabytes, figures))
            .map_err(|error| error.to_string())
    });
}

fn measure(broker: &Broker, topic: &str, megabytes: usize, figures: &mut Figures) -> Outcome {
    let segment_bytes = (megabytes * 1_000_000 / 8).max(1 << 20);
    let shape = Shape { topic: topic.to_owned(), partitions: 1, record_bytes: VALUE.len(), linger_ms: 0 };
    create_topic(&broker.bootstrap, &shape)?;
    topic_command(broker, &format!("alter {topic} --config segment.bytes={segment_bytes}"))?;
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &broker.bootstrap).set("acks", "all");
    fill(&config, topic, megabytes * 1_000_000 / VALUE.len())?;
    rustix::fs::sync();
    let producer: FutureProducer = config.set("linger.ms", "0").create()?;
    let calm = probe(broker, &producer, topic, &|elapsed| elapsed > CALM)?;

    let dirs = ["data", "data/broker"].map(|logs| broker.dir().join(format!("{logs}/{topic}-0")));
    let directory = dirs.into_iter().find(|directory| directory.exists()).ok_or("no log")?;
    let (last, before) = sealed_segments(&directory)?;
    let inode = last.metadata()?.ino();
    topic_command(broker, &format!("alter {topic} --config cleanup.policy=compact"))?;
    let busy = probe(broker, &producer, topic, &|_| !last.metadata().is_ok_and(|file| file.ino() == inode))?;
    // The last swap of segments is still in progress.
    std::thread::sleep(Duration::from_millis(500));

    let cpu_seconds = busy.cpu_seconds - calm.cpu_seconds / calm.acks.len() as f64 * busy.acks.len() as f64;
    figures.note("CPU s per GB compacted", cpu_seconds / (before / 1e9));
    figures.note("MB/s compacted", before / 1e6 / busy.seconds);
    figures.note("% of the bytes left", sealed_segments(&directory)?.1 / before * 100.0);
    for (name, phase) in [("calm", &calm), ("compacting", &busy)] {
        figures.note(format!("produce p50 ms, {name}"), phase.acks.value_at_quantile(0.5) as f64 / 1e3);
        figures.note(format!("produce p99 ms, {name}"), phase.acks.value_at_quantile(0.99) as f64 / 1e3);
    }
    Ok(())
}

fn topic_command(broker: &Broker, line: &str) -> Outcome {
    let mut command = Command::new(binary());
    let output =
        command.arg("topic").args(line.split(' ')).args(["--bootstrap", &broker.bootstrap]).output()?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
}

fn fill(config: &ClientConfig, topic: &str, records: usize) -> Outcome {
    let producer: BaseProducer = config.clone().set("batch.size", "65536").create()?;
    let mut rng = SmallRng::seed_from_u64(1);
    for _ in 0..records {
        let key = format!("key-{:012}", rng.random_range(0..records / VERSIONS));
        while producer.in_flight_count() > 50_000 {
            producer.poll(Duration::from_millis(1));
        }
        producer.send(BaseRecord::to(topic).key(&key).payload(&VALUE[..])).map_err(|(error, _)| error)?;
    }
    Ok(producer.flush(TIMEOUT)?)
}

struct Phase {
    acks: Latencies,
    seconds: f64,
    cpu_seconds: f64,
}

/// Sends one record at a time until `is_over`.
fn probe(
    broker: &Broker,
    producer: &FutureProducer,
    topic: &str,
    is_over: &dyn Fn(Duration) -> bool,
) -> Outcome<Phase> {
    let (began, cpu_before, mut acks) = (Instant::now(), cpu_time(broker.pid()), latencies());
    while !is_over(began.elapsed()) {
        if began.elapsed() > TIMEOUT {
            return Err("the log was not compacted".into());
        }
        let (sent, record) = (Instant::now(), FutureRecord::to(topic).key("probe").payload("x"));
        block_on(producer.send_result(record).map_err(|(error, _)| error)?)?.map_err(|(error, _)| error)?;
        acks.saturating_record(sent.elapsed().as_micros() as u64);
        std::thread::sleep(PROBE_PAUSE);
    }
    let cpu_seconds = (cpu_time(broker.pid()) - cpu_before).as_secs_f64();
    Ok(Phase { acks, seconds: began.elapsed().as_secs_f64(), cpu_seconds })
}

/// The last sealed segment, and the bytes of all sealed ones.
fn sealed_segments(directory: &Path) -> Outcome<(PathBuf, f64)> {
    let mut paths: Vec<PathBuf> = directory.read_dir()?.flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    paths.sort();
    paths.pop();
    let bytes: u64 = paths.iter().flat_map(|path| path.metadata()).map(|file| file.len()).sum();
    Ok((paths.pop().ok_or("no sealed segment")?, bytes as f64))
}

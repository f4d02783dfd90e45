//! `loggos mirror` beside Apache Kafka's MirrorMaker 2: a full topic from one broker to another, as fast as
//! each goes. Both brokers are Loggos, so that only the mirror differs. Prints a Markdown table of medians
//! with their ranges.
//!
//! `cargo bench -p loggos-benches --bench mirror -- --runs 3`, or ten gigabytes: `-- loggos --runs 1
//! --records 10000000`, or a compressed topic: `-- loggos --codec zstd`

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use loggos_benches::broker::{Broker, Kind};
use loggos_benches::load::{self, Shape, TIMEOUT};
use loggos_benches::shipper::{Shipper, arrived};
use loggos_benches::table::{Figures, in_turn};
use loggos_benches::{kernel, peer_java};
use loggos_client::Compression;
use loggos_harness::binary;
use rdkafka::consumer::Consumer;

const TOPIC: &str = "bulk";

#[derive(Parser)]
struct Options {
    /// Which mirrors
    #[arg(value_enum, default_values = ["loggos", "mirror-maker"])]
    mirrors: Vec<Who>,
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Records of each run
    #[arg(long, default_value_t = 1_000_000)]
    records: u64,
    /// Bytes of each
    #[arg(long, default_value_t = 1_024)]
    bytes: usize,
    /// Partitions of the topic
    #[arg(long, default_value_t = 6)]
    partitions: i32,
    /// Fill the topic with text in this codec (gzip, snappy, lz4 or zstd), instead of random bytes
    #[arg(long, value_parser = |name: &str| Compression::from_name(name).ok_or("there is no such codec"))]
    codec: Option<Compression>,
    /// Where MirrorMaker's jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

/// A mirror that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Who {
    /// `loggos mirror` on its defaults.
    Loggos,
    /// MirrorMaker 2 in its dedicated mode, with a task for each core.
    MirrorMaker,
}

impl Who {
    const fn name(self) -> &'static str {
        match self {
            Self::Loggos => "loggos mirror",
            Self::MirrorMaker => "MirrorMaker 2",
        }
    }

    /// The topic's name in the target.
    const fn topic(self) -> &'static str {
        match self {
            Self::Loggos => TOPIC,
            Self::MirrorMaker => "from.bulk",
        }
    }

    fn start(self, from: &str, to: &str, dir: &Path, peers: &Path) -> std::io::Result<Shipper> {
        let command = match self {
            Self::Loggos => {
                let mut command = Command::new(binary());
                command.args(["mirror", "--from", from, "--to", to, "--topics", TOPIC, "--log", "warn"]);
                command
            }
            Self::MirrorMaker => {
                let properties = dir.join("mirror.properties");
                fs::write(
                    &properties,
                    format!(
                        "clusters=from,to\nfrom.bootstrap.servers={from}\nto.bootstrap.servers={to}\n\
                         from->to.enabled=true\nfrom->to.topics={TOPIC}\ntasks.max=2\nreplication.factor=1\n\
                         checkpoints.topic.replication.factor=1\nheartbeats.topic.replication.factor=1\n\
                         offset-syncs.topic.replication.factor=1\noffset.storage.replication.factor=1\n\
                         status.storage.replication.factor=1\nconfig.storage.replication.factor=1\n"
                    ),
                )?;
                let mut command =
                    peer_java(peers, "mirror-maker-4.4.0").heap("2g").option("-XX:+UseG1GC").command();
                command.arg("org.apache.kafka.connect.mirror.MirrorMaker").arg(properties);
                command
            }
        };
        Shipper::start(command, dir)
    }
}

fn main() {
    let options = Options::parse();
    in_turn(
        options.runs,
        &options.mirrors,
        |who| who.name(),
        |who, figures| measure(*who, &options, figures),
    );
}

fn measure(who: Who, options: &Options, figures: &mut Figures) -> Result<(), String> {
    let failed = |error: std::io::Error| error.to_string();
    // New brokers for each, so that no mirror finds a warm page cache.
    let from = Broker::start(&Kind::Loggos, &options.peers).map_err(failed)?;
    let to = Broker::start(&Kind::Loggos, &options.peers).map_err(failed)?;
    let shape = Shape {
        topic: TOPIC.to_owned(),
        partitions: options.partitions,
        record_bytes: options.bytes,
        linger_ms: 5,
    };
    load::create_topic(&from.bootstrap, &shape)?;
    let produced = match options.codec {
        Some(codec) => load::produce_compressed(&from.bootstrap, &shape, options.records, codec)?,
        None => load::produce(&from.bootstrap, &shape, options.records)?,
    };
    let dir = tempfile::TempDir::with_prefix("loggos-mirror-").map_err(failed)?;
    let served = [&from, &to].map(|broker| kernel::cpu_time(broker.pid()));
    let began = Instant::now();
    let mirror = who.start(&from.bootstrap, &to.bootstrap, dir.path(), &options.peers).map_err(failed)?;
    let first = filled(&to.bootstrap, who.topic(), options.partitions, 1)?;
    let last = filled(&to.bootstrap, who.topic(), options.partitions, options.records)?;
    let each = options.records as f64;
    let mib = each * options.bytes as f64 / f64::from(1 << 20);
    figures.note("start to the first record, ms", (first - began).as_secs_f64() * 1e3);
    figures.note("from the first record to the last, MiB/s", mib / (last - first).as_secs_f64());
    figures.note("the source filled by a producer, MiB/s", mib / produced.as_secs_f64());
    figures.note("CPU µs per record", kernel::cpu_time(mirror.pid()).as_secs_f64() * 1e6 / each);
    let used = [&from, &to].map(|broker| kernel::cpu_time(broker.pid()));
    let both: Duration = used.iter().zip(served).map(|(after, before)| after.saturating_sub(before)).sum();
    figures.note("both brokers' CPU µs per record", both.as_secs_f64() * 1e6 / each);
    figures.note("most resident MiB", kernel::memory_mib(mirror.pid()).1);
    Ok(())
}

/// Returns when the topic has `count` records.
fn filled(bootstrap: &str, topic: &str, partitions: i32, count: u64) -> Result<Instant, String> {
    arrived(bootstrap, count, |consumer| {
        // The topic doesn't exist until the mirror has created it.
        let end = |partition| consumer.fetch_watermarks(topic, partition, TIMEOUT).map_or(0, |(_, end)| end);
        Ok((0..partitions).map(end).sum())
    })
}

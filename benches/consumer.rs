//! Consumers of one broker: the Rust client's beside librdkafka's, each in a process of its own, so that its
//! CPU time is known. Prints a Markdown table of medians with their ranges.
//!
//! `cargo bench -p loggos-benches --bench consumer -- --runs 3`

use std::io::Read;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use loggos_benches::broker::{Broker, Kind};
use loggos_benches::kernel;
use loggos_benches::load::{self, Shape, TIMEOUT};
use loggos_benches::table::{Figures, side_by_side};
use loggos_client::{GroupConfig, GroupConsumer, OffsetReset, Subscription};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};

/// Partitions of each topic.
const PARTITIONS: i32 = 6;
/// The most records that one `poll` of the Rust client returns.
const POLL: usize = 500;

#[derive(Parser)]
struct Options {
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Bytes to be read in each run, in MiB
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Bytes of a record's value; the paper's consumer had 200
    #[arg(long, value_delimiter = ',', default_value = "100,200,1024")]
    sizes: Vec<usize>,
    /// Run as one consumer: kind, `host:port`, topic, records
    #[arg(long, hide = true, num_args = 4)]
    be: Option<Vec<String>>,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

/// A consumer that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Who {
    /// `GroupConsumer::poll`.
    Loggos,
    /// `GroupConsumer::recv`, a record at a time.
    LoggosRecv,
    /// `rd_kafka_consumer_poll`, a record at a time, on librdkafka's defaults.
    Librdkafka,
    /// The same with `check.crcs`, as the Rust client does.
    LibrdkafkaCrcs,
}

impl Who {
    const ALL: [Self; 4] = [Self::Loggos, Self::LoggosRecv, Self::Librdkafka, Self::LibrdkafkaCrcs];

    const fn name(self) -> &'static str {
        match self {
            Self::Loggos => "loggos",
            Self::LoggosRecv => "loggos-recv",
            Self::Librdkafka => "librdkafka",
            Self::LibrdkafkaCrcs => "librdkafka-crcs",
        }
    }
}

#[expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a bench reports on stdout, and its progress on stderr"
)]
fn main() {
    let options = Options::parse();
    if let Some(words) = &options.be {
        let who = Who::from_str(&words[0], false).expect("a consumer");
        let count = words[3].parse().expect("a number");
        let began = Instant::now();
        consume(who, &words[1], &words[2], count);
        let (took, cpu) = (began.elapsed(), kernel::cpu_time(std::process::id()));
        println!("{} {} {}", took.as_secs_f64(), cpu.as_secs_f64(), kernel::memory_mib(std::process::id()).1);
        return;
    }
    let mut figures = Who::ALL.map(|_| Figures::default());
    for size in &options.sizes {
        if let Err(error) = measure(&options, *size, &mut figures) {
            eprintln!("{size} B: {error}");
        }
    }
    println!("{}", side_by_side(&Who::ALL.map(Who::name), &figures));
}

#[expect(clippy::print_stderr, reason = "a bench's progress")]
fn measure(options: &Options, size: usize, figures: &mut [Figures; 4]) -> Result<(), String> {
    let broker =
        Broker::start(&Kind::Loggos, &PathBuf::from("target/peers")).map_err(|error| error.to_string())?;
    let topic = format!("consumed-{size}");
    let shape = Shape { topic: topic.clone(), partitions: PARTITIONS, record_bytes: size, linger_ms: 5 };
    load::create_topic(&broker.bootstrap, &shape)?;
    let count = options.mib * 1024 * 1024 / size as u64;
    load::produce(&broker.bootstrap, &shape, count)?;
    for run in 0..options.runs {
        for (who, figures) in Who::ALL.iter().zip(figures.iter_mut()) {
            let before = kernel::cpu_time(broker.pid());
            let [took, cpu, memory] = child(*who, &broker.bootstrap, &topic, count)?;
            let brokers = (kernel::cpu_time(broker.pid()) - before).as_secs_f64();
            eprintln!(
                "run {} of {}: {size} B by {}: {took:.2} s, {cpu:.2} s of CPU",
                run + 1,
                options.runs,
                who.name()
            );
            let each = count as f64;
            figures.note(format!("{size} B: records/s"), each / took);
            figures.note(format!("{size} B: records per second of the client's CPU"), each / cpu);
            figures.note(format!("{size} B: the broker's CPU µs per record"), brokers * 1e6 / each);
            figures.note(format!("{size} B: most resident MiB of the client"), memory);
        }
    }
    Ok(())
}

/// Time, CPU time, and memory of a consumer in a process of its own.
fn child(who: Who, bootstrap: &str, topic: &str, count: u64) -> Result<[f64; 3], String> {
    let mut child = Command::new(std::env::current_exe().map_err(|error| error.to_string())?)
        .args(["--be", who.to_possible_value().expect("none is hidden").get_name(), bootstrap, topic])
        .arg(count.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|error| error.to_string())?;
    let mut text = String::new();
    let read = child.stdout.take().map(|mut pipe| pipe.read_to_string(&mut text));
    let ended = child.wait().map_err(|error| error.to_string())?;
    let words: Vec<f64> = text.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    match (read, words[..].try_into()) {
        (Some(Ok(_)), Ok(figures)) if ended.success() => Ok(figures),
        _ => Err(format!("{} ended with {ended}: {text}", who.name())),
    }
}

/// Reads everything once, and looks at each value's length.
fn consume(who: Who, bootstrap: &str, topic: &str, count: u64) {
    let bytes = match who {
        Who::Loggos | Who::LoggosRecv => {
            let runtime = tokio::runtime::Runtime::new().expect("a runtime");
            runtime.block_on(by_loggos(who, bootstrap, topic, count))
        }
        Who::Librdkafka | Who::LibrdkafkaCrcs => by_librdkafka(who, bootstrap, topic, count),
    };
    assert!(bytes > count, "values were read");
}

/// A new group, so that it reads from the beginning.
fn group() -> String {
    format!("bench-{}", rand::random::<u64>())
}

async fn by_loggos(who: Who, bootstrap: &str, topic: &str, count: u64) -> u64 {
    let config =
        GroupConfig { reset: OffsetReset::Earliest, ..GroupConfig::new(bootstrap, group().as_str()) };
    let mut consumer = GroupConsumer::new(config);
    consumer.subscribe(Subscription::topics([topic])).await.expect("subscribed");
    let (mut read, mut bytes) = (0, 0);
    while read < count {
        if who == Who::LoggosRecv {
            let record = tokio::time::timeout(TIMEOUT, consumer.recv()).await;
            bytes += record.expect("in time").expect("a record").payload().len() as u64;
            read += 1;
            continue;
        }
        let records = consumer.poll(POLL, TIMEOUT).await.expect("records");
        assert!(!records.is_empty(), "{read} of {count} in time");
        read += records.len() as u64;
        bytes += records.iter().map(|record| record.payload().len() as u64).sum::<u64>();
    }
    consumer.close().await.expect("left");
    bytes
}

fn by_librdkafka(who: Who, bootstrap: &str, topic: &str, count: u64) -> u64 {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", group())
        .set("auto.offset.reset", "earliest")
        .set("check.crcs", if who == Who::LibrdkafkaCrcs { "true" } else { "false" })
        .create()
        .expect("a consumer");
    consumer.subscribe(&[topic]).expect("subscribed");
    let (mut read, mut bytes) = (0, 0);
    let mut last = Instant::now();
    while read < count {
        match consumer.poll(Duration::from_millis(500)) {
            Some(Ok(message)) => {
                bytes += message.payload_len() as u64;
                read += 1;
                if read % 4096 == 0 {
                    last = Instant::now();
                }
            }
            Some(Err(error)) => panic!("{error}"),
            None => assert!(last.elapsed() < TIMEOUT, "{read} of {count} in time"),
        }
    }
    bytes
}

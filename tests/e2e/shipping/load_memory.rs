//! The memory of `loggos load`, `consume` and `mirror` on a backlog that compresses well.

use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_client::{ClusterConfig, Compression, Message, Producer, ProducerConfig};
use loggos_harness::{DEADLINE, Process, STEADY, Server, binary};

use crate::support::load::visible;
use crate::support::scratch::Scratch;

const LINE_BYTES: usize = 4_000;
const LINES: usize = 20_000;
/// Short lines with headers take several times their payload as records.
const SHORT_LINES: usize = 40_000;
/// What the guide promises for a partition of a load.
const PARTITION_MIB: u64 = 16;

/// The greatest memory of a command in MiB, without the pages of its binary.
fn peak_mib(dir: &Scratch, line: &str) -> u64 {
    let output = File::create(dir.path("output")).expect("writable");
    let mut command = Command::new(binary());
    command.args(line.split(' ')).current_dir(dir.path("")).stdin(Stdio::null()).stdout(output);
    let mut process = Process::start_watched(&mut command);

    let mut peak_kib: u64 = 0;
    // The commands work for seconds, which a busy machine stretches.
    let deadline = Instant::now() + 10 * DEADLINE;
    let status = loop {
        let status = fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap_or_default();
        let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let kib =
            field.map_or(0, |field| field.trim_end_matches("kB").trim().parse::<u64>().expect("a number"));
        peak_kib = peak_kib.max(kib);

        if let Some(status) = process.exit_status() {
            break status;
        }
        assert!(Instant::now() < deadline, "{line} doesn't end");
        std::thread::sleep(Duration::from_millis(20));
    };
    assert!(status.success(), "{line}");
    peak_kib >> 10
}

/// Writes `count` equal records, which compress so well that all of them come in one fetch.
async fn send(bootstrap: &str, topic: &str, compression: Compression, message: &Message, count: usize) {
    let mut config = ProducerConfig { compression, ..ProducerConfig::default() };
    config.cluster.bootstrap = ClusterConfig::new(bootstrap).bootstrap;
    let producer = Producer::new(config);

    let mut deliveries = Vec::new();
    for _ in 0..count {
        deliveries.push(producer.queue(&topic.into(), None, message.clone()).await.expect("queued"));
    }
    futures::future::try_join_all(deliveries).await.expect("written");
}

#[tokio::test]
async fn a_backlog_of_long_or_short_lines_is_read_within_the_stated_memory() {
    let source = Server::start(&STEADY);
    let target = Server::start(&STEADY);
    let dir = Scratch::new();
    let from = source.bootstrap();
    let long = Message::of(vec![b'x'; LINE_BYTES - 1]);
    let headers = ["host", "path", "offset", "time", "file-id"];
    let short =
        headers.into_iter().fold(Message::of("GET /"), |message, name| message.with_header(name, "1"));
    send(&from, "one", Compression::Zstd, &long, 1).await;
    send(&from, "long", Compression::Zstd, &long, LINES).await;
    send(&from, "short", Compression::Lz4, &short, SHORT_LINES).await;

    let to = target.bootstrap();
    let load = |format: &str| format!("load TOPIC --to {format} --format {format} --bootstrap {from}");
    let consume = format!("consume TOPIC --last {LINES} -f %o --bootstrap {from}");
    let mirror = format!("mirror --from {from} --to {to} --topics TOPIC --compression none --once");
    for (command, topic, limit_mib) in [
        (load("parquet"), "long", PARTITION_MIB),
        (load("parquet"), "short", PARTITION_MIB),
        (load("jsonl"), "short", PARTITION_MIB),
        (load("raw"), "long", PARTITION_MIB),
        (consume, "long", PARTITION_MIB),
        (mirror, "long", 2 * PARTITION_MIB),
    ] {
        let least = peak_mib(&dir, &command.replace("TOPIC", "one"));
        let peak = peak_mib(&dir, &command.replace("TOPIC", topic));
        println!("{command}: {peak} MiB for the {topic} lines, and {least} for one");
        assert!(peak <= least + limit_mib);
    }

    let loaded =
        visible(&dir.path("raw/long"), "raw").into_iter().flat_map(fs::metadata).map(|file| file.len());
    assert_eq!(loaded.sum::<u64>(), (LINES * LINE_BYTES) as u64);
}

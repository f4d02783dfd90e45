//! Moving in: the import of a generated Kafka broker and the first start on it, and the time from `loggos
//! migrate promote` to the first acknowledged write. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench moving`, or with 1 GB: `-- --megabytes 1`

#![expect(clippy::print_stdout, reason = "a bench prints its figures")]

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::Parser;
use loggos_benches::kernel;
use loggos_benches::load::{self, Shape};
use loggos_harness::{Server, binary, eventually, loggos, loggos_ok};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, TopicId};
use loggos_registry::clock;
use rustix::fs::{Advice, fadvise};

const TOPIC_ID: [u8; 16] = [7; 16];
const BATCH_RECORDS: i64 = 10;

#[derive(Parser)]
struct Options {
    /// The partitions of the imported broker
    #[arg(long, default_value_t = 1000)]
    partitions: i32,
    /// The size of each
    #[arg(long, default_value_t = 10)]
    megabytes: usize,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn batch(values: &[Vec<u8>]) -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for value in values {
        builder.push(&RecordView { timestamp: clock::now(), key: None, value: Some(value), headers: &[] });
    }
    let mut batch = builder.build();
    batch.header.leader_epoch = LeaderEpoch::new(0);
    batch
}

/// The KRaft records of the topic `bench`, whose partitions are all on broker 1.
fn metadata(partitions: i32) -> Batch {
    let (broker, list) = (1i32.to_be_bytes(), [2, 0, 0, 0, 1]);
    let mut records = vec![[&b"\x01\x02\x00\x06bench"[..], &TOPIC_ID, &[0]].concat()];
    records.extend((0..partitions).map(|id| {
        [&[1, 3, 0][..], &id.to_be_bytes(), &TOPIC_ID, &list, &list, &[1, 1], &broker, &[0; 9]].concat()
    }));
    batch(&records)
}

/// Writes the directory of a cleanly stopped broker past the page cache, and returns each partition's end.
fn write_kafka(dir: &Path, options: &Options) -> io::Result<i64> {
    let segment = |extension: &str| format!("{:020}.{extension}", 0);
    fs::create_dir_all(dir.join("__cluster_metadata-0"))?;
    fs::write(
        dir.join("__cluster_metadata-0").join(segment("log")),
        metadata(options.partitions).to_bytes(),
    )?;
    fs::write(dir.join("meta.properties"), "version=1\nnode.id=1\ncluster.id=bW92aW5nLWluLWNhc2VzLg\n")?;
    let mut data = batch(&vec![vec![b'x'; 400]; BATCH_RECORDS as usize]);
    let (mut log, mut index, mut end) = (Vec::new(), Vec::new(), 0);
    while log.len() < options.megabytes * 1_000_000 {
        if end > 0 {
            index.extend([(end + BATCH_RECORDS - 1) as u32, log.len() as u32].map(u32::to_be_bytes).concat());
        }
        data.header.base_offset = Offset::new(end);
        log.extend_from_slice(&data.to_bytes());
        end += BATCH_RECORDS;
    }
    let time = data.header.max_timestamp.raw().to_be_bytes();
    let files = [
        (segment("log"), log),
        (segment("index"), index),
        (segment("timeindex"), [&time[..], &(BATCH_RECORDS as u32 - 1).to_be_bytes()].concat()),
        // Version 1, the CRC-32C of what follows, and no producers.
        (format!("{end:020}.snapshot"), vec![0, 1, 0x48, 0x67, 0x4b, 0xc7, 0, 0, 0, 0]),
        ("leader-epoch-checkpoint".to_owned(), "0\n1\n0 0\n".into()),
        (
            "partition.metadata".to_owned(),
            format!("version: 0\ntopic_id: {}", TopicId::from_bytes(TOPIC_ID)).into(),
        ),
    ];
    let mut checkpoint = format!("0\n{}\n", options.partitions);
    for id in 0..options.partitions {
        let partition = dir.join(format!("bench-{id}"));
        fs::create_dir(&partition)?;
        for (name, bytes) in &files {
            let mut file = File::create(partition.join(name))?;
            file.write_all(bytes)?;
            file.sync_data()?;
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
        checkpoint += &format!("bench {id} {end}\n");
    }
    fs::write(dir.join("replication-offset-checkpoint"), &checkpoint)?;
    fs::write(dir.join("recovery-point-offset-checkpoint"), &checkpoint)?;
    fs::write(dir.join(".kafka_cleanshutdown"), "").map(|()| end)
}

fn import(options: &Options) -> io::Result<()> {
    let scratch = tempfile::tempdir()?;
    let (kafka, data_dir) = (scratch.path().join("kafka"), scratch.path().join("data"));
    let end = write_kafka(&kafka, options)?;
    let (began, mut cpu, mut peak) = (Instant::now(), Duration::ZERO, 0f64);
    let mut command = Command::new(binary());
    command.args(["import", "kafka"]).arg(&kafka).arg("--data-dir").arg(&data_dir).stdout(Stdio::null());
    let mut child = command.spawn()?;
    while child.try_wait()?.is_none() {
        (cpu, peak) = (kernel::cpu_time(child.id()), peak.max(kernel::memory_mib(child.id()).1));
        std::thread::sleep(Duration::from_millis(5));
    }
    assert!(child.wait()?.success(), "the import succeeds");
    let (partitions, megabytes) = (options.partitions, options.megabytes);
    let seconds = began.elapsed().as_secs_f64();
    println!(
        "| import, {partitions} x {megabytes} MB | {seconds:.1} | {:.1} | {peak:.0} |",
        cpu.as_secs_f64()
    );

    let began = Instant::now();
    let server = Server::start_in(&data_dir, &[]);
    let (last, offset, bootstrap) = ((partitions - 1).to_string(), (end - 1).to_string(), server.bootstrap());
    let consume = [
        "consume",
        "bench",
        "--partition",
        &last,
        "--from",
        &offset,
        "--stop-at-end",
        "--bootstrap",
        &bootstrap,
    ];
    eventually("the last record is read", || !loggos(&consume).stdout.is_empty());
    println!("| first start, until the last record is read | {:.1} | | |", began.elapsed().as_secs_f64());
    Ok(())
}

fn promote(topics: u64, partitions: i32) -> io::Result<()> {
    let (old, new) = (Server::start(&[]), Server::start(&[]));
    let (from, to) = (old.bootstrap(), new.bootstrap());
    let shape = |id| Shape { topic: format!("topic-{id}"), partitions, record_bytes: 100, linger_ms: 0 };
    for shape in (0..topics).map(shape) {
        load::create_topic(&from, &shape).map_err(io::Error::other)?;
        load::produce(&from, &shape, 100_000 / topics).map_err(io::Error::other)?;
    }
    loggos_ok(&["migrate", "start", "--once", "--from", &from, "--to", &to]);
    let began = Instant::now();
    loggos_ok(&["migrate", "promote", "--from", &from, "--to", &to]);
    load::produce(&to, &shape(topics - 1), 1).map_err(io::Error::other)?;
    println!("| promote, {topics} topics x {partitions} | {:.1} | | |", began.elapsed().as_secs_f64());
    Ok(())
}

fn main() -> io::Result<()> {
    println!("| | Seconds | CPU s | Peak MiB |\n|---|---|---|---|");
    import(&Options::parse())?;
    promote(10, 10)?;
    promote(100, 1)
}

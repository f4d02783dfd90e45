//! Fetches of a megabyte each from a running broker, whose bytes the kernel sends from the segment files,
//! against the same bytes written from memory over the same loopback. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench fetch -- --runs 5`
//!
//! `--overlay` instead compares consumers of 100 partitions on overlayfs and on XFS, and needs root.
//! `LOGGOS_BINARY` and `LOGGOS_BASELINE_BINARY` name the servers.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Parser;
use loggos_benches::bare::Requests;
use loggos_benches::broker::{Broker, Extra, Kind};
use loggos_benches::load::{self, Shape};
use loggos_benches::table::{Figures, Runs, in_turn, markdown};
use loggos_benches::{bare_consumer, kernel};
use loggos_harness::disk_image::{FileSystem, Image, Overlay};
use loggos_harness::wire::{name, read_frame};
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::{decode_response, encode_request};

/// The size of one fetch.
const FETCH_BYTES: usize = 1 << 20;
/// Records of 1 KiB in the topic.
const RECORDS: u64 = 200_000;
/// Fetches of one run.
const FETCHES: usize = 2_000;
/// The version of the requests: the last that names topics.
const VERSION: i16 = 12;

/// The topic that is consumed from each file system. Its batches are those of a busy Java producer.
const PARTITIONS: i32 = 100;
const BATCHES_PER_PARTITION: u32 = 200;
const BATCH_RECORDS: usize = 15;
/// The image is sparse.
const IMAGE_MIB: u64 = 8 << 10;
/// The bare consumers, with their limits for a partition. The smaller takes one batch, as from a busy topic's
/// end.
const BARE_CONSUMERS: [(&str, i32); 2] = [("bare, 1 MiB a partition", 1 << 20), ("bare, 16 KiB", 16 << 10)];
/// How often a bare consumer reads the topic for one figure.
const PASSES: usize = 3;

#[derive(Parser)]
struct Options {
    /// Which builds of Loggos, with --overlay
    #[arg(value_enum, default_value = "loggos")]
    kinds: Vec<Kind>,
    /// Compare overlayfs with XFS; needs root
    #[arg(long)]
    overlay: bool,
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

#[expect(clippy::print_stdout, reason = "a bench reports on stdout")]
fn main() -> io::Result<()> {
    let options = Options::parse();
    if options.overlay {
        in_turn(options.runs, &options.kinds, Kind::name, |kind, figures| {
            compare_file_systems(kind, figures).map_err(|error| error.to_string())
        });
        return Ok(());
    }

    let (mut loopback, mut fetched) = (Runs::default(), Runs::default());
    for _ in 0..options.runs {
        loopback.push(memory_over_loopback()?);
        fetched.push(fetch_from_broker()?);
    }
    let rows = vec![
        ("loopback from memory".to_owned(), vec![loopback.show()]),
        ("fetch by sendfile".to_owned(), vec![fetched.show()]),
    ];
    println!("{}", markdown(&["MB/s"], &rows));
    Ok(())
}

fn memory_over_loopback() -> io::Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let sender = std::thread::spawn(move || -> io::Result<()> {
        let (mut socket, _) = listener.accept()?;
        let bytes = vec![7u8; FETCH_BYTES];
        let mut request = [0; 1];
        while socket.read(&mut request)? == 1 {
            socket.write_all(&bytes)?;
        }
        Ok(())
    });
    let mut socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    let mut buffer = vec![0; FETCH_BYTES];
    let began = Instant::now();
    for _ in 0..FETCHES {
        socket.write_all(&[1])?;
        socket.read_exact(&mut buffer)?;
    }
    let took = began.elapsed();
    drop(socket);
    sender.join().map_err(|_| io::Error::other("the sender panicked"))??;
    Ok((FETCHES * FETCH_BYTES) as f64 / took.as_secs_f64() / 1e6)
}

fn fetch_from_broker() -> io::Result<f64> {
    let broker = Broker::start(&Kind::Loggos, Path::new("."))?;
    let shape = Shape { topic: "fetched".to_owned(), partitions: 1, record_bytes: 1024, linger_ms: 5 };
    load::create_topic(&broker.bootstrap, &shape).map_err(io::Error::other)?;
    load::produce(&broker.bootstrap, &shape, RECORDS).map_err(io::Error::other)?;
    let mut socket = TcpStream::connect(&broker.bootstrap)?;
    socket.set_nodelay(true)?;
    let request = |offset: i64| {
        let partition =
            FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(FETCH_BYTES as i32);
        let topic = FetchTopic::default().with_topic(name("fetched")).with_partitions(vec![partition]);
        let body = FetchRequest::default()
            .with_max_wait_ms(1000)
            .with_min_bytes(1)
            .with_max_bytes(64 << 20)
            .with_session_epoch(-1)
            .with_topics(vec![topic]);
        encode_request(VERSION, 1, None, &body).map_err(io::Error::other)
    };
    let mut buffer = Vec::new();
    let mut moved = 0;
    let mut call = |socket: &mut TcpStream, offset: i64| -> io::Result<usize> {
        socket.write_all(&request(offset)?)?;
        read_frame(socket, &mut buffer)?;
        Ok(buffer.len())
    };
    call(&mut socket, 0)?;
    let began = Instant::now();
    for number in 0..FETCHES {
        // Stay in the first half, since a fetch near the end would be short.
        moved += call(&mut socket, (number as i64 * 977) % (RECORDS as i64 / 2))?;
    }
    let took = began.elapsed();
    let (_, response) =
        decode_response::<FetchRequest>(Bytes::from(buffer), VERSION).map_err(io::Error::other)?;
    if response.responses.first().is_none_or(|topic| topic.partitions[0].error_code != 0) {
        return Err(io::Error::other("a fetch was refused"));
    }
    Ok(moved as f64 / took.as_secs_f64() / 1e6)
}

/// What one consumer has achieved.
struct Consumed {
    consumer: &'static str,
    megabytes_per_second: f64,
    broker_cpu_ms_per_gigabyte: f64,
}

/// Overlayfs lacks `RWF_NOWAIT`. Its layers are on XFS, so nothing else differs.
fn compare_file_systems(kind: &Kind, figures: &mut Figures) -> io::Result<()> {
    let xfs = || {
        Image::new_in(&std::env::temp_dir(), FileSystem::Xfs, IMAGE_MIB)
            .ok_or_else(|| io::Error::other("--overlay needs root and loop devices"))
    };
    let on_xfs = consume_from(kind, xfs()?.path())?;
    let on_overlay = consume_from(kind, Overlay::on(xfs()?).path())?;

    for (on_xfs, on_overlay) in on_xfs.iter().zip(&on_overlay) {
        let consumer = on_xfs.consumer;
        for (file_system, consumed) in [("XFS", on_xfs), ("overlayfs", on_overlay)] {
            figures.note(format!("{consumer}: {file_system}, MB/s"), consumed.megabytes_per_second);
            figures.note(
                format!("{consumer}: {file_system}, broker CPU ms per GB"),
                consumed.broker_cpu_ms_per_gigabyte,
            );
        }
        let ratio = on_overlay.megabytes_per_second / on_xfs.megabytes_per_second;
        figures.note(format!("{consumer}: overlayfs against XFS"), ratio);
    }
    Ok(())
}

/// Starts a broker in `dir`, fills a topic, and lets each consumer read it from the page cache.
fn consume_from(kind: &Kind, dir: &Path) -> io::Result<Vec<Consumed>> {
    let broker = Broker::start_with(kind, Path::new("."), Extra { parent: Some(dir), ..Extra::default() })?;
    let address = &broker.bootstrap;
    let shape = load::ready_topic(address, PARTITIONS, 1024)?;
    let batches = BATCHES_PER_PARTITION * PARTITIONS as u32;
    Requests::produce(&shape, BATCH_RECORDS)?.send(address, batches, Duration::ZERO)?;

    // The first read loads and checks what was written around the page cache.
    let topic_bytes = bare_consumer::drain(address, &shape.topic, 0..shape.partitions, FETCH_BYTES as i32)?;

    let measure = |consumer, passes: usize, consume: &dyn Fn() -> io::Result<Duration>| {
        let cpu_before = kernel::cpu_time(broker.pid());
        let took = (0..passes).map(|_| consume()).sum::<io::Result<Duration>>()?;
        let cpu = kernel::cpu_time(broker.pid()).saturating_sub(cpu_before);

        let megabytes = passes as f64 * topic_bytes as f64 / 1e6;
        io::Result::Ok(Consumed {
            consumer,
            megabytes_per_second: megabytes / took.as_secs_f64(),
            broker_cpu_ms_per_gigabyte: cpu.as_secs_f64() * 1e6 / megabytes,
        })
    };

    let records = u64::from(batches) * BATCH_RECORDS as u64;
    let with_librdkafka = || load::consume(address, &shape, records).map_err(io::Error::other);
    let mut all = vec![measure("librdkafka", 1, &with_librdkafka)?];
    for (consumer, max_bytes) in BARE_CONSUMERS {
        let drain = || {
            let began = Instant::now();
            bare_consumer::drain(address, &shape.topic, 0..shape.partitions, max_bytes)
                .map(|_| began.elapsed())
        };
        all.push(measure(consumer, PASSES, &drain)?);
    }
    Ok(all)
}

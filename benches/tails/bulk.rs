//! Small produce requests beside a backlog's consumers, beside a backfill, and right after a burst. Each bulk
//! load also runs alone, which shows what letting the small requests pass costs it.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use loggos_benches::bare::Requests;
use loggos_benches::bare_consumer::Fetcher;
use loggos_benches::broker::{Broker, Extra, Kind};
use loggos_benches::load::{self, Latencies, Shape};
use loggos_benches::raw_disk;
use loggos_benches::table::Figures;

use crate::queued_volume::QueuedVolume;
use crate::{Options, Outcome, note_latencies};

const RECORD_BYTES: usize = 1_000;
/// Records within the `batch.size` of librdkafka.
const LARGE_BATCH: usize = 960;
const BURST_BATCH: usize = 60;
/// Records within the `batch.size` of Java's producer.
const SMALL_BATCH: usize = 15;
/// 300 small requests a second, which are sent so many at a time.
const INTERVAL: Duration = Duration::from_micros(3_333);
const REQUESTS_PER_TURN: u32 = 30;
const CONSUMERS: usize = 4;
/// Longer than a broker goes on expecting small requests.
const REST: Duration = Duration::from_secs(1);

pub fn measure(kind: &Kind, options: &Options, figures: &mut Figures) -> Outcome {
    let volume = (options.volume > 0).then(|| QueuedVolume::new(options.volume)).transpose()?;
    let parent = volume.as_ref().map(QueuedVolume::path);
    let extra = Extra { parent: parent.as_deref(), ..Extra::default() };
    let broker = Broker::start_with(kind, &options.peers, extra)?;

    let live = create(&broker, "live", 12)?;
    let run = Run {
        broker: &broker,
        small: Requests::produce(&live, 1)?,
        phase: Duration::from_secs(options.seconds),
    };
    // This warms a JVM up, and lets a journal prepare its files.
    run.small.saturate(&broker.bootstrap, 4, 5, run.phase)?;
    Requests::produce(&live, SMALL_BATCH)?.send(&broker.bootstrap, 1500, Duration::from_millis(1))?;
    run.rest()?;
    note_latencies(figures, "small requests alone", &run.send_small(300)?);

    run.backlog(options.megabytes, figures)?;
    run.backfill(figures)?;
    run.burst(&live, figures)
}

fn create(broker: &Broker, topic: &str, partitions: i32) -> Outcome<Shape> {
    let shape = Shape { topic: topic.to_owned(), partitions, record_bytes: RECORD_BYTES, linger_ms: 0 };
    load::create_topic(&broker.bootstrap, &shape)?;
    load::produce(&broker.bootstrap, &shape, partitions as u64)?;
    Ok(shape)
}

struct Run<'a> {
    broker: &'a Broker,
    small: Requests,
    phase: Duration,
}

impl Run<'_> {
    fn send_small(&self, count: u32) -> io::Result<Latencies> {
        self.small.send(&self.broker.bootstrap, count, INTERVAL)
    }

    /// Lets the disk finish all earlier work.
    fn rest(&self) -> io::Result<()> {
        rustix::fs::syncfs(std::fs::File::open(self.broker.dir())?)?;
        std::thread::sleep(REST);
        Ok(())
    }

    /// Runs `work`, which returns its MB/s, alone and then beside small requests. `prepare` gets a name for
    /// each of the two, and returns the work's input.
    fn compare<Input: Send>(
        &self,
        name: &str,
        figures: &mut Figures,
        prepare: impl Fn(&str) -> Outcome<Input>,
        work: impl Fn(Input) -> io::Result<f64> + Sync,
    ) -> Outcome {
        figures.note(format!("{name} alone: MB/s"), work(prepare("alone")?)?);

        let input = prepare("beside")?;
        let mut latencies = load::latencies();
        let rate = std::thread::scope(|scope| -> Outcome<f64> {
            self.send_small(REQUESTS_PER_TURN)?;
            let working = scope.spawn(|| work(input));
            while !working.is_finished() {
                latencies.add(self.send_small(REQUESTS_PER_TURN)?)?;
            }
            Ok(working.join().map_err(|_| "the bulk load panicked")??)
        })?;

        figures.note(format!("{name} beside small requests: MB/s"), rate);
        note_latencies(figures, &format!("small requests beside a {name}"), &latencies);
        Ok(())
    }

    /// Consumers read 24 partitions that have left the page cache.
    fn backlog(&self, megabytes: u32, figures: &mut Figures) -> Outcome {
        let bootstrap = &self.broker.bootstrap;

        // Each pass has its own topic, because Loggos serves only a backlog's first reader by direct I/O.
        let fill = |topic: &str| {
            let shape = create(self.broker, topic, 24)?;
            Requests::produce(&shape, LARGE_BATCH)?.send(bootstrap, megabytes, Duration::ZERO)?;
            self.rest()?;
            evict_topic(self.broker.dir(), topic)?;
            Ok(shape)
        };

        self.compare("backlog", figures, fill, |shape| {
            let next_partition = AtomicUsize::new(0);
            let consume = || -> io::Result<()> {
                loop {
                    let partition = next_partition.fetch_add(1, Ordering::Relaxed) as i32;
                    if partition >= shape.partitions {
                        return Ok(());
                    }
                    let mut fetcher = Fetcher::connect(bootstrap, &shape.topic, partition, 1 << 20)?;
                    while fetcher.fetch()? {}
                }
            };

            let began = Instant::now();
            std::thread::scope(|scope| {
                let consumers: Vec<_> = (0..CONSUMERS).map(|_| scope.spawn(consume)).collect();
                consumers.into_iter().try_for_each(|thread| thread.join().expect("a consumer doesn't panic"))
            })?;
            let bytes = f64::from(megabytes) * (LARGE_BATCH * RECORD_BYTES) as f64;
            Ok(bytes / 1e6 / began.elapsed().as_secs_f64())
        })
    }

    /// The time ends with a sync, so that no broker gains by leaving its bytes in the page cache.
    fn backfill(&self, figures: &mut Figures) -> Outcome {
        let requests = Requests::produce(&create(self.broker, "bulk", 6)?, LARGE_BATCH)?;
        let fill = |time| requests.saturate(&self.broker.bootstrap, 2, 9, time);
        // A new log writes each byte twice until its first checkpoint, which this load requests.
        fill(self.phase)?;

        let rest = |_: &str| Ok(self.rest()?);
        self.compare("backfill", figures, rest, |()| {
            let began = Instant::now();
            let acknowledged = fill(self.phase)?;
            rustix::fs::syncfs(std::fs::File::open(self.broker.dir())?)?;
            Ok(acknowledged.bytes as f64 / 1e6 / began.elapsed().as_secs_f64())
        })
    }

    /// The burst goes to the partitions of the small requests.
    fn burst(&self, live: &Shape, figures: &mut Figures) -> Outcome {
        self.rest()?;
        Requests::across_partitions(live, BURST_BATCH)?.saturate(&self.broker.bootstrap, 1, 5, self.phase)?;
        std::thread::sleep(Duration::from_millis(100));
        note_latencies(figures, "small requests after a burst", &self.send_small(100)?);
        Ok(())
    }
}

/// Drops the partitions of `topic` below `dir` from the page cache. The brokers' layouts differ.
fn evict_topic(dir: &Path, topic: &str) -> io::Result<()> {
    for entry in dir.read_dir()? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(&format!("{topic}-")) {
            raw_disk::evict(&path)?;
        } else if path.is_dir() {
            evict_topic(&path, topic)?;
        }
    }
    Ok(())
}

//! The journal and the log against raw durable writes of the same disk: the same bytes, 64 KiB at a time,
//! first while the ring lasts, then over many rings, when each byte is written twice. Then small
//! appends, for the ceilings of what is serial: the journal, and one partition. Prints a Markdown table.
//!
//! `cargo bench -p loggos-benches --bench append -- --runs 5 --dir .`

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use clap::Parser;
use loggos_benches::table::{Runs, markdown};
use loggos_broker::log::{LogDir, LogDirOptions, LogError, LogListener, TopicConfig};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};
use loggos_storage::disk::FsDisk;
use loggos_storage::journal::{Entry, Journal, JournalOptions, Space};

/// The bytes of each append, and how many are in flight at once, as on a busy broker.
#[derive(Clone, Copy)]
struct Load {
    chunk: usize,
    outstanding: usize,
}

const LARGE: Load = Load { chunk: 64 << 10, outstanding: 16 };
const SMALL: Load = Load { chunk: 200, outstanding: 1024 };

#[derive(Parser)]
struct Options {
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// A directory on the disk to measure
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// The ring, in MiB
    #[arg(long, default_value_t = 64)]
    ring: u64,
    /// Passes over the ring in the sustained measurement
    #[arg(long, default_value_t = 20)]
    rings: u64,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

#[expect(clippy::print_stdout, reason = "a bench reports on stdout")]
fn main() -> io::Result<()> {
    let options = Options::parse();
    let ring = options.ring << 20;
    // Slightly less than the ring, so that no append waits for space.
    let (short, long) = (ring / 4, ring * options.rings);
    let names = [
        "64 KiB, MB/s: raw, one write after the other",
        "64 KiB, MB/s: journal, while the ring lasts",
        "64 KiB, MB/s: log, while the ring lasts",
        "64 KiB, MB/s: log, sustained",
        "200 B, appends/s: journal",
        "200 B, appends/s: one log",
    ];
    let mut figures: Vec<Runs> = names.iter().map(|_| Runs::default()).collect();
    for _ in 0..options.runs {
        let measured = [
            raw(&options.dir, short)?,
            journal(&options.dir, ring, short, LARGE)?,
            log(&options.dir, ring, short, LARGE)?,
            log(&options.dir, ring, long, LARGE)?,
            journal(&options.dir, ring, short, SMALL)? * 1e6 / SMALL.chunk as f64,
            log(&options.dir, ring, short, SMALL)? * 1e6 / SMALL.chunk as f64,
        ];
        for (figure, runs) in measured.into_iter().zip(&mut figures) {
            runs.push(figure);
        }
    }
    let rows: Vec<(String, Vec<String>)> =
        names.iter().zip(&figures).map(|(name, runs)| ((*name).to_owned(), vec![runs.show()])).collect();
    println!("{}", markdown(&["one thread appends"], &rows));
    Ok(())
}

fn rate(bytes: u64, took: Duration) -> f64 {
    bytes as f64 / took.as_secs_f64() / 1e6
}

/// Direct, synchronous writes into blocks that were written before.
fn raw(dir: &Path, bytes: u64) -> io::Result<f64> {
    let directory = tempfile::tempdir_in(dir)?;
    let path = directory.path().join("raw");
    let plain = OpenOptions::new().create(true).truncate(true).write(true).open(&path)?;
    let zeros = vec![0; 1 << 20];
    for at in (0..bytes).step_by(zeros.len()) {
        plain.write_all_at(&zeros, at)?;
    }
    plain.sync_all()?;
    let flags = loggos_platform::file::durable_direct_flags()?;
    let file = OpenOptions::new().write(true).custom_flags(flags).open(&path)?;
    let memory = vec![7u8; LARGE.chunk + 4096];
    let aligned = &memory[memory.as_ptr().align_offset(4096)..][..LARGE.chunk];
    let began = Instant::now();
    for at in (0..bytes).step_by(LARGE.chunk) {
        file.write_all_at(aligned, at)?;
    }
    Ok(rate(bytes, began.elapsed()))
}

fn journal(dir: &Path, ring: u64, bytes: u64, Load { chunk, outstanding }: Load) -> io::Result<f64> {
    let directory = tempfile::tempdir_in(dir)?;
    let options = JournalOptions { space: Space::Ring { bytes: ring }, ..JournalOptions::default() };
    let journal = Journal::open(Arc::new(FsDisk), directory.path(), options, None, &mut |_| ())
        .map_err(io::Error::other)?;
    let body = bytes::Bytes::from(vec![7u8; chunk]);
    let (sender, receiver) = mpsc::sync_channel(outstanding);
    let append = |_| {
        let sender = sender.clone();
        let done = Box::new(move |result: Result<_, _>| {
            // The channel has capacity for every outstanding append.
            let _ = sender.send(result.is_ok());
        });
        journal.append(vec![Entry { body: body.clone(), ..Entry::default() }], done).map_err(io::Error::other)
    };
    // The first file grows as it is written; what is measured is what follows.
    window((4 << 20) / chunk as u64, outstanding, append, &receiver)?;
    let began = Instant::now();
    window(bytes / chunk as u64, outstanding, append, &receiver)?;
    Ok(rate(bytes, began.elapsed()))
}

/// Runs `count` appends with a bounded number in flight.
fn window(
    count: u64,
    outstanding: usize,
    mut append: impl FnMut(u64) -> io::Result<()>,
    receiver: &mpsc::Receiver<bool>,
) -> io::Result<()> {
    let mut waiting = 0;
    for number in 0..count {
        append(number)?;
        waiting += 1;
        if waiting == outstanding {
            assert!(receiver.recv().map_err(io::Error::other)?, "an append failed");
            waiting -= 1;
        }
    }
    for _ in 0..waiting {
        assert!(receiver.recv().map_err(io::Error::other)?, "an append failed");
    }
    Ok(())
}

/// Reports each advance of the flushed end.
struct Flushed(mpsc::Sender<Offset>);

impl LogListener for Flushed {
    fn flushed(&self, end: Offset) {
        // The bench may have ended.
        let _ = self.0.send(end);
    }

    fn failed(&self, _error: &LogError) {}
}

fn now() -> Timestamp {
    Timestamp::new(1_700_000_000_000)
}

fn log(dir: &Path, ring: u64, bytes: u64, Load { chunk, outstanding }: Load) -> io::Result<f64> {
    let directory = tempfile::tempdir_in(dir)?;
    let options = LogDirOptions { journal_bytes: ring, ..LogDirOptions::default() };
    let logs = LogDir::open(Arc::new(FsDisk), directory.path(), options, now).map_err(io::Error::other)?;
    let partitions = [(TopicId::from_bytes([1; 16]), TopicName::new("bench"), PartitionId::new(0))];
    let log = logs.create(&partitions, &TopicConfig::default()).map_err(io::Error::other)?.remove(0);
    let (sender, receiver) = mpsc::channel();
    log.listen(Arc::new(Flushed(sender)));
    let batch = batch(chunk);
    let run = |count: u64| -> io::Result<()> {
        let goal = log.log_end().raw() + i64::try_from(count).unwrap_or(i64::MAX);
        let mut flushed = log.flushed_end().raw();
        while log.log_end().raw() < goal {
            while log.log_end().raw() - flushed >= outstanding as i64 {
                flushed = receiver.recv().map_err(io::Error::other)?.raw();
            }
            log.append_as_leader(batch.clone(), LeaderEpoch::new(0), now()).map_err(io::Error::other)?;
        }
        while flushed < goal {
            flushed = receiver.recv().map_err(io::Error::other)?.raw();
        }
        Ok(())
    };
    run((4 << 20) / chunk as u64)?;
    let count = bytes / chunk as u64;
    let began = Instant::now();
    run(count)?;
    Ok(rate(count * chunk as u64, began.elapsed()))
}

/// A batch of one record, and of about `chunk` bytes.
fn batch(chunk: usize) -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let value = vec![7u8; chunk - 70];
    builder.push(&RecordView { key: None, value: Some(&value), headers: &[], timestamp: now() });
    builder.build()
}

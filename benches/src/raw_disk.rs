//! The disk's performance without a broker.

use std::io::{self, IoSlice};
use std::path::Path;
use std::time::{Duration, Instant};

use loggos_storage::disk::{DIRECT_ALIGNMENT, Disk, FsDisk, OpenMode};
use loggos_storage::probe::incompressible;
use loggos_storage::staging;

use crate::load::{self, Latencies};

const WRITE_BYTES: usize = 1 << 20;

fn aligned(memory: &[u8], len: usize) -> &[u8] {
    &memory[memory.as_ptr().align_offset(DIRECT_ALIGNMENT)..][..len]
}

/// Bytes a second of direct appends of a megabyte, each synced, to this many new files at once.
pub fn append_rate(dir: &Path, files: u64, bytes: u64) -> io::Result<f64> {
    let (memory, each) = (incompressible(WRITE_BYTES), (bytes / files).next_multiple_of(WRITE_BYTES as u64));
    let fill = |number: u64| {
        let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
        let file = FsDisk.open(&dir.join(format!("raw-{number}")), mode)?;
        file.reserve(0, each)?;
        staging::with(WRITE_BYTES, |bytes| {
            bytes.copy_from_slice(&memory);
            (0..each).step_by(WRITE_BYTES).try_for_each(|position| {
                file.write_direct_at(bytes, position).and_then(|()| file.sync_data())
            })
        })
    };
    let began = Instant::now();
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..files).map(|number| scope.spawn(move || fill(number))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a writer doesn't panic"))
    })?;
    Ok((each * files) as f64 / began.elapsed().as_secs_f64())
}

/// Latencies of `count` durable writes of a page each, over blocks that were written before, as the journal's
/// are.
pub fn overwrite_latencies(dir: &Path, count: usize) -> io::Result<Latencies> {
    let memory = incompressible(2 * WRITE_BYTES);
    let file =
        FsDisk.open(&dir.join("raw"), OpenMode { create: true, direct: true, ..OpenMode::default() })?;
    let write = |len, position: usize| -> io::Result<Duration> {
        let began = Instant::now();
        file.write_all_at(&[IoSlice::new(aligned(&memory, len))], position as u64)?;
        Ok(began.elapsed())
    };
    let (positions, mut latencies) = (0..count * DIRECT_ALIGNMENT, load::latencies());
    for position in positions.clone().step_by(WRITE_BYTES) {
        write(WRITE_BYTES, position)?;
    }
    for position in positions.step_by(DIRECT_ALIGNMENT) {
        latencies.saturating_record(write(DIRECT_ALIGNMENT, position)?.as_micros() as u64);
    }
    Ok(latencies)
}

/// Latencies of `count` appends that arrive one per `interval`. Those that wait share a write and its sync.
pub fn append_latencies(dir: &Path, bytes: usize, count: u32, interval: Duration) -> io::Result<Latencies> {
    let file =
        FsDisk.open(&dir.join("raw"), OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
    let (content, mut latencies, began) = (incompressible(bytes), load::latencies(), Instant::now());
    let mut next = 0;
    while next < count {
        std::thread::sleep((interval * next).saturating_sub(began.elapsed()));
        let arrived = next..(began.elapsed().div_duration_f64(interval) as u32 + 1).clamp(next + 1, count);
        file.write_all_at(&vec![IoSlice::new(&content); arrived.len()], u64::from(next) * bytes as u64)?;
        file.sync_data()?;
        next = arrived.end;
        for number in arrived {
            latencies.saturating_record(began.elapsed().saturating_sub(interval * number).as_micros() as u64);
        }
    }
    Ok(latencies)
}

/// Drops a directory's files from the page cache.
pub fn evict(dir: &Path) -> io::Result<()> {
    for entry in dir.read_dir()? {
        let file = std::fs::File::open(entry?.path())?;
        // Dirty pages would stay.
        file.sync_data()?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}

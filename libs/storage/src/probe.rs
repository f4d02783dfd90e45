//! Probes a disk with the calls that the log uses: whether it takes a durable write, and what that costs.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::thread::Builder;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::disk::{DIRECT_ALIGNMENT, Disk, DiskFile, OpenMode};
use crate::write_behind::WriteBehind;

/// Appends of each size. The fastest counts, because other writers only ever add to a sample.
const SAMPLES: usize = 5;
/// Neither size is a multiple of a page, as a batch's hardly ever is.
const SMALL_BYTES: usize = 10_000;
const LARGE_BYTES: usize = 1_000_000;
/// A faster sync is mostly CPU time, which overlapping doesn't save.
const OVERLAP_FROM: Duration = Duration::from_micros(500);

/// The fastest durable appends seen so far, of a small and of a large size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendCost {
    small: Option<Duration>,
    large: Option<Duration>,
    /// The disk's time for each small one, when several files get them at once.
    overlapped: Option<Duration>,
}

impl AppendCost {
    /// Times 50 kB of small appends to a scratch file at `path`; on a slow disk also to `files` of them at
    /// once.
    pub fn measure_latency(&mut self, disk: &dyn Disk, path: &Path, files: usize) -> io::Result<()> {
        sample(&mut self.small, ScratchFile::create(disk, path)?, SMALL_BYTES)?;
        if self.small < Some(OVERLAP_FROM) {
            return Ok(());
        }

        let scratch = (0..files).map(|_| ScratchFile::create(disk, path)).collect::<io::Result<Vec<_>>>()?;
        let began = Instant::now();
        std::thread::scope(|scope| {
            let spawn =
                |file| Builder::new().spawn_scoped(scope, move || sample(&mut None, file, SMALL_BYTES));
            let threads = scratch.into_iter().map(spawn).collect::<io::Result<Vec<_>>>()?;
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })?;

        keep_fastest(&mut self.overlapped, began.elapsed() / (files * SAMPLES) as u32);
        Ok(())
    }

    /// Times large appends: 5 MB in all.
    pub fn measure_bandwidth(&mut self, disk: &dyn Disk, path: &Path) -> io::Result<()> {
        sample(&mut self.large, ScratchFile::create(disk, path)?, LARGE_BYTES)
    }

    /// What the disk writes in the time of one sync.
    pub fn bandwidth_delay_product(&self) -> Option<usize> {
        self.bytes_in(self.small?)
    }

    /// Writing this many bytes takes the disk as long as one more sync beside others.
    pub fn break_even_bytes(&self) -> Option<usize> {
        self.bytes_in(self.small?.min(self.overlapped.unwrap_or(Duration::MAX)))
    }

    fn bytes_in(&self, time: Duration) -> Option<usize> {
        let transfer = self.large?.saturating_sub(self.small?).max(Duration::from_micros(1));
        Some(((LARGE_BYTES - SMALL_BYTES) as f64 * time.div_duration_f64(transfer)) as usize)
    }
}

fn sample(fastest: &mut Option<Duration>, mut file: ScratchFile, len: usize) -> io::Result<()> {
    let bytes = incompressible(len);
    for _ in 0..SAMPLES {
        keep_fastest(fastest, file.append(bytes.clone())?);
    }
    Ok(())
}

fn keep_fastest(fastest: &mut Option<Duration>, took: Duration) {
    *fastest = Some(fastest.map_or(took, |known| known.min(took)));
}

/// A file without a name, so that its space is freed however the process ends.
#[derive(Debug)]
pub struct ScratchFile {
    file: WriteBehind,
    len: u64,
}

impl ScratchFile {
    /// Creates the file at `path` and removes that name.
    pub fn create(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        Ok(Self { file: WriteBehind::new(create_unlinked(disk, path)?), len: 0 })
    }

    /// Appends durably; returns how long the write and the sync took.
    pub fn append(&mut self, bytes: Bytes) -> io::Result<Duration> {
        let len = bytes.len() as u64;
        self.file.reserve(self.len, len)?;

        let began = Instant::now();
        self.file.enqueue([bytes], self.len);
        self.len += len;
        self.file.drain_direct()?;
        self.file.sync_data()?;
        Ok(began.elapsed())
    }
}

fn create_unlinked(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    let file = disk.open(path, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
    disk.remove_file(path)?;
    Ok(file)
}

/// A page in a file without a name, which is overwritten to see whether its disk works.
#[derive(Debug)]
pub struct WriteProbe(Arc<dyn DiskFile>);

impl WriteProbe {
    /// Creates a probe in `dir`.
    pub fn create(disk: &dyn Disk, dir: &Path) -> io::Result<Self> {
        Self::create_at(disk, &dir.join("write-probe"))
    }

    /// Creates a probe by way of `path`, which no other thread may use meanwhile.
    pub(crate) fn create_at(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        create_unlinked(disk, path).map(Self)
    }

    /// Writes the page durably.
    pub fn write(&self) -> io::Result<()> {
        self.0.write_all_at(&[IoSlice::new(&[1; DIRECT_ALIGNMENT])], 0)?;
        self.0.sync_data()
    }

    /// Checks that `bytes` are free. The next write needs a new page, for file systems that can't reserve.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        let reserved = self.0.reserve(0, bytes);
        // A reservation that fails may keep what it got.
        self.0.set_len(0).and(reserved)
    }
}

/// Checks whether a disk works again after an operation on the file `failed` below `dir` has failed. This
/// says nothing about earlier writes.
pub fn check_recovered(disk: &dyn Disk, dir: &Path, failed: Option<&Path>) -> io::Result<()> {
    WriteProbe::create(disk, dir)?.write()?;
    let file = failed.and_then(|path| disk.open(path, OpenMode::default()).ok());
    file.map_or(Ok(()), |file| file.sync_data())
}

/// Bytes that no disk or file system can compress.
pub fn incompressible(len: usize) -> Bytes {
    let hasher = RandomState::new();
    let words: Vec<_> = (0..len.div_ceil(8)).map(|index| hasher.hash_one(index).to_ne_bytes()).collect();
    Bytes::from(words.into_flattened()).slice(..len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::FsDisk;

    #[test]
    fn a_disk_with_slow_syncs_breaks_even_later() {
        let break_even = |small, large| {
            let [small, large] = [small, large].map(|micros| Some(Duration::from_micros(micros)));
            AppendCost { small, large, overlapped: None }.break_even_bytes().expect("both are known")
        };
        assert!((49_000..51_000).contains(&break_even(50, 1_040)), "NVMe");
        assert!((1_990_000..2_010_000).contains(&break_even(20_000, 29_900)), "a rotating disk");
        assert!(break_even(5_000, 4_000) > 1 << 30, "noise never favours more syncs");
    }

    #[test]
    fn a_volume_that_overlaps_syncs_breaks_even_sooner() {
        let [small, large, overlapped] =
            [2_000, 2_990, 700].map(|micros| Some(Duration::from_micros(micros)));
        let cost = AppendCost { small, large, overlapped };
        let kilobytes = |bytes: Option<usize>| bytes.map(|bytes| (bytes + 500) / 1000);
        assert_eq!(kilobytes(cost.bandwidth_delay_product()), Some(2000));
        assert_eq!(kilobytes(cost.break_even_bytes()), Some(700));
    }

    #[test]
    fn a_measurement_leaves_no_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut cost = AppendCost::default();
        let path = dir.path().join("probe");
        cost.measure_latency(&FsDisk, &path, 3).expect("measured");
        assert_eq!(cost.break_even_bytes(), None);
        cost.measure_bandwidth(&FsDisk, &path).expect("measured");
        assert!(cost.break_even_bytes().is_some());
        assert_eq!(FsDisk.list(dir.path()).expect("listed"), []);
    }
}

//! What the scheduler needs of the disk: how busy the journals keep it, and reads and deletions that let
//! their writes pass (docs/decisions/0069).

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A disk may serve requests in their order, so a write of the journal can wait for one of this size.
pub const STEP_BYTES: usize = 128 << 10;

static JOURNAL_MICROS: AtomicU64 = AtomicU64::new(0);
static REMOVE_FILE: OnceLock<fn(&Path) -> io::Result<()>> = OnceLock::new();

thread_local! {
    static SPLITS_READS: Cell<bool> = const { Cell::new(false) };
}

/// The disk's time that this process's journals have taken.
pub fn journal_time() -> Duration {
    Duration::from_micros(JOURNAL_MICROS.load(Ordering::Relaxed))
}

/// Counts a write to a disk that takes `depth` of them at once.
pub(crate) fn note_journal_write(took: Duration, depth: usize) {
    JOURNAL_MICROS.fetch_add(took.as_micros() as u64 / depth as u64, Ordering::Relaxed);
}

/// Lets the scheduler remove this process's files.
pub fn remove_files_with(remove: fn(&Path) -> io::Result<()>) {
    REMOVE_FILE.get_or_init(|| remove);
}

pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    REMOVE_FILE.get().map_or_else(|| std::fs::remove_file(path), |remove| remove(path))
}

/// Makes this thread read [`STEP_BYTES`] at a time, without the kernel's read-ahead.
pub fn split_reads(splits: bool) {
    SPLITS_READS.set(splits);
}

pub(crate) fn splits_reads() -> bool {
    SPLITS_READS.get()
}

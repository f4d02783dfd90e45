//! How busy the journals keep a disk, and bulk work and deletions that let their writes pass (decision 0069).
//!
//! | file | job |
//! |---|---|
//! | `mod` | each device's load, and which threads read in the background |
//! | `budget` | which steps of bulk work go next; pure |
//! | `sizing` | how many bulk bytes may be in flight; pure |
//! | `steps` | when the budget applies, and the threads that wait for it |

mod budget;
mod sizing;
mod steps;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use loggos_sync::Mutex;

pub use steps::Step;
use steps::Steps;

/// The least step of bulk work. A disk may serve requests in their order, so a write of the journal can wait
/// for a step.
pub const STEP_BYTES: usize = 128 << 10;

/// Entries are never removed: a process uses a handful of file systems.
static DEVICES: Mutex<BTreeMap<u64, Device>> = Mutex::new(BTreeMap::new());
static REMOVE_FILE: OnceLock<fn(&Path) -> io::Result<()>> = OnceLock::new();

thread_local! {
    static BACKGROUND_DEVICE: Cell<Option<Device>> = const { Cell::new(None) };
}

/// The kinds of work that share a device's budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bulk {
    /// A read of a backlog, or of other background work.
    Read,
    /// A write of batches that bypass the journal.
    Write,
}

/// A file system, and the load that acknowledgements put on it. All directories on it share that load.
#[derive(Clone, Copy, Debug)]
pub struct Device(&'static Load);

#[derive(Debug)]
struct Load {
    number: Option<u64>,
    appended_bytes: AtomicU64,
    journal_micros: AtomicU64,
    steps: Steps,
}

impl Load {
    const fn new(number: Option<u64>) -> Self {
        Self {
            number,
            appended_bytes: AtomicU64::new(0),
            journal_micros: AtomicU64::new(0),
            steps: Steps::new(),
        }
    }
}

impl Device {
    /// The file system with this `st_dev`.
    pub fn numbered(number: u64) -> Self {
        *DEVICES.lock().entry(number).or_insert_with(|| Self(Box::leak(Box::new(Load::new(Some(number))))))
    }

    /// Stands for every simulated disk, and for a path that can't be examined.
    pub fn unknown() -> Self {
        static UNKNOWN: Load = Load::new(None);
        Self(&UNKNOWN)
    }

    /// The numbered devices that this process has used.
    pub fn all() -> Vec<Self> {
        DEVICES.lock().values().copied().collect()
    }

    pub const fn number(self) -> Option<u64> {
        self.0.number
    }

    /// Counts bytes for whose acknowledgement a producer waits.
    #[inline]
    pub fn note_append(self, bytes: usize) {
        self.0.appended_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn appended_bytes(self) -> u64 {
        self.0.appended_bytes.load(Ordering::Relaxed)
    }

    /// Counts a write to a disk that takes `depth` of them at once.
    pub fn note_journal_write(self, took: Duration, depth: usize) {
        self.0.journal_micros.fetch_add(took.as_micros() as u64 / depth as u64, Ordering::Relaxed);
    }

    /// The disk's time that this process's journals have taken.
    pub fn journal_time(self) -> Duration {
        Duration::from_micros(self.0.journal_micros.load(Ordering::Relaxed))
    }
}

/// Lets the scheduler remove this process's files.
pub fn remove_files_with(remove: fn(&Path) -> io::Result<()>) {
    REMOVE_FILE.get_or_init(|| remove);
}

pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    REMOVE_FILE.get().map_or_else(|| std::fs::remove_file(path), |remove| remove(path))
}

/// Makes this thread's reads take the budget of `device`, or with `None` no longer. They may wait for other
/// readers then, so the thread must hold no lock that a request needs.
pub fn read_in_background(device: Option<Device>) {
    BACKGROUND_DEVICE.set(device);
}

/// Runs reads that take no budget, because the thread holds a lock that requests need.
pub fn in_foreground<T>(read: impl FnOnce() -> T) -> T {
    let device = BACKGROUND_DEVICE.take();
    let done = read();
    BACKGROUND_DEVICE.set(device);
    done
}

/// The device whose budget this thread's reads have to take now.
pub fn limiting_reads() -> Option<Device> {
    BACKGROUND_DEVICE.get().filter(|device| device.limits(Bulk::Read))
}

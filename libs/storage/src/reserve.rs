//! Disk space that is kept for the writes without which a full disk would stay full: deletions, retention,
//! checkpoints, the coordinator's ledger and a start (write-path.md).
//!
//! The reserve is a file without content, whose blocks are allocated. Its length is all its state, so any
//! code that knows the directory can spend from it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use loggos_sync::Mutex;

use crate::disk::{DIRECT_ALIGNMENT, Disk, DiskFile, FsDisk, OpenMode, is_full};
use crate::probe::WriteProbe;

pub const FILE: &str = "reserve";
/// A full disk has space again when this much is free beside a whole reserve: a journal file's worth.
pub const HEADROOM_BYTES: u64 = 16 << 20;
/// The size of a reserve in simulations, which keep every file in memory and copy it at a crash.
pub const SIMULATED_BYTES: u64 = 16 << 10;
/// Space is released in growing steps, because another program may take whatever is free.
const FIRST_STEP_BYTES: u64 = 256 << 10;
const STEP_FACTOR: u64 = 4;

/// The lock that all handles of a directory's reserve share. This map is never held during I/O, so a hung
/// disk blocks only its own reserves.
static LOCKS: Mutex<BTreeMap<PathBuf, Weak<Mutex<()>>>> = Mutex::new(BTreeMap::new());

static IS_DISABLED: AtomicBool = AtomicBool::new(false);

/// Keeps this process from creating or growing any reserve. It is for a server whose data is thrown away, and
/// so need not recover from a full disk.
pub fn disable() {
    IS_DISABLED.store(true, Ordering::Relaxed);
}

/// An error that may be due to a full disk.
pub trait SpaceError {
    /// Whether the operation may succeed with more space.
    fn lacks_space(&self) -> bool;
}

impl SpaceError for io::Error {
    fn lacks_space(&self) -> bool {
        is_full(self)
    }
}

/// The reserve of one directory. All methods wait for the disk.
#[derive(Clone, Debug)]
pub struct Reserve {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Held from reading the reserve's length to changing it.
    resizing: Arc<Mutex<()>>,
}

impl Reserve {
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        let mut locks = LOCKS.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let resizing = locks.get(dir).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(dir.to_owned(), Arc::downgrade(&resizing));
        Self { disk, dir: dir.to_owned(), resizing }
    }

    /// The reserve of a directory on the real disk.
    pub fn of(dir: &Path) -> Self {
        Self::new(Arc::new(FsDisk), dir)
    }

    /// Creates the reserve, or gives it this size.
    ///
    /// # Errors
    /// The disk's. It counts as full unless [`HEADROOM_BYTES`] stay free, so that one reserve doesn't grow by
    /// what another has just released.
    pub fn keep(&self, bytes: u64) -> io::Result<()> {
        if IS_DISABLED.load(Ordering::Relaxed) {
            return Ok(());
        }

        let _resizing = self.resizing.lock();
        let file = self.disk.open(&self.dir.join(FILE), OpenMode { create: true, ..OpenMode::default() })?;
        let len = file.len()?;

        if len < bytes {
            let probe = WriteProbe::create_at(self.disk.as_ref(), &self.dir.join("reserve-probe"))?;
            probe.check_space(bytes - len + HEADROOM_BYTES)?;
            return grow(file.as_ref(), len, bytes);
        }
        if len > bytes {
            file.set_len(bytes)?;
        }

        // In a copy of the directory the file is sparse. An error says nothing: a full XFS also refuses to
        // allocate what is allocated already.
        let _ = file.reserve(0, bytes);
        Ok(())
    }

    /// Runs `write`, and repeats it with more and more of the reserve's space for as long as it finds the
    /// disk full. The space that is left afterwards returns to the reserve.
    ///
    /// # Errors
    /// The last of `write`.
    pub fn spend_on<T, E: SpaceError>(&self, mut write: impl FnMut() -> Result<T, E>) -> Result<T, E> {
        let mut step = FIRST_STEP_BYTES;
        let mut spent = 0;
        let mut is_empty = false;

        let mut result = write();
        while !is_empty && result.as_ref().is_err_and(E::lacks_space) {
            let Ok(released) = self.release(step) else { break };
            spent += released;
            is_empty = released < step;
            step = step.saturating_mul(STEP_FACTOR);
            result = write();
        }

        if spent > 0 {
            // What can't return now does so at the owner's next `keep`.
            let _ = self.take_back(spent);
        }
        result
    }

    /// Shortens the reserve by up to `bytes`, and returns by how many.
    fn release(&self, bytes: u64) -> io::Result<u64> {
        let _resizing = self.resizing.lock();
        let file = self.disk.open(&self.dir.join(FILE), OpenMode::default())?;
        let len = file.len()?;
        let released = bytes.min(len);

        // Even an empty file is truncated: a crash may have kept the blocks of a growth, but not its length.
        file.set_len(len - released)?;
        // A file system reuses blocks only after it has committed their release. If that fails, the next
        // write reports it.
        let _ = file.sync_data();
        Ok(released)
    }

    /// Grows the reserve by as much of `bytes` as is free.
    pub fn take_back(&self, bytes: u64) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        let file = self.disk.open(&self.dir.join(FILE), OpenMode::default())?;
        let mut len = file.len()?;
        let wanted = len + bytes;

        let mut step = bytes.next_power_of_two().max(DIRECT_ALIGNMENT as u64);
        while len < wanted && step >= DIRECT_ALIGNMENT as u64 {
            let longer = wanted.min(len + step);
            match grow(file.as_ref(), len, longer) {
                Ok(()) => len = longer,
                Err(error) if is_full(&error) => step /= 2,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn grow(file: &dyn DiskFile, len: u64, longer: u64) -> io::Result<()> {
    if let Err(error) = file.reserve(len, longer - len) {
        // A reservation that fails may keep what it got.
        file.set_len(len)?;
        return Err(error);
    }
    file.set_len(longer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk_sim::{Faults, SimDisk};

    const MIB: u64 = 1 << 20;

    fn limit(disk: &SimDisk, bytes: u64) {
        disk.set_faults(Faults { capacity: Some(bytes), ..Faults::default() });
    }

    #[test]
    fn a_hung_resize_blocks_only_its_own_directory() {
        let [hung, same, other] = ["/hung", "/hung/", "/other"].map(|dir| Reserve::of(Path::new(dir)));
        let _resizing = hung.resizing.lock();
        assert!(same.resizing.try_lock().is_none());
        assert!(other.resizing.try_lock().is_some());
    }

    #[test]
    fn blocks_whose_length_a_crash_has_lost_are_spent_too() {
        let disk = SimDisk::new(0, Faults::default());
        let open = |path| disk.open(Path::new(path), OpenMode { create: true, ..OpenMode::default() });
        open("/reserve").expect("a file").reserve(0, MIB).expect("space");
        limit(&disk, MIB);

        let reserve = Reserve::new(Arc::new(disk.clone()), Path::new("/"));
        reserve.spend_on(|| open("/a")?.reserve(0, MIB)).expect("the reserve has that much");
    }

    #[test]
    fn a_write_takes_only_what_it_needs_and_the_reserve_grows_back_when_there_is_space() {
        let disk = SimDisk::new(0, Faults::default());
        let reserve = Reserve::new(Arc::new(disk.clone()), Path::new("/"));
        let open = |path| disk.open(Path::new(path), OpenMode { create: true, ..OpenMode::default() });
        let reserved = || open("/reserve").and_then(|file| file.len()).expect("a length");
        reserve.keep(2 * MIB).expect("space");
        limit(&disk, 2 * MIB);

        open("/a").expect("a file").reserve(0, MIB / 2).expect_err("the disk is full");
        reserve.spend_on(|| open("/a")?.reserve(0, MIB / 2)).expect("the reserve has that much");
        assert_eq!(reserved(), 3 * MIB / 2);

        reserve.spend_on(|| open("/b")?.reserve(0, 2 * MIB)).expect_err("more than is left");
        assert_eq!(reserved(), 3 * MIB / 2, "a failed write costs nothing");

        limit(&disk, 4 * MIB);
        reserve.keep(2 * MIB).expect_err("no headroom");
        limit(&disk, 4 * MIB + HEADROOM_BYTES);
        reserve.keep(2 * MIB).expect("space");
        assert_eq!(reserved(), 2 * MIB);
    }
}

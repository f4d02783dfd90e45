//! Segment files, and a cache that bounds how many are open at once. Ten thousand partitions need a file
//! descriptor each only while they are written or read, and share fewer where the system's limit is low.
//!
//! The least recently used file is closed first, with a second chance for a file that was used since the last
//! sweep. The kernel may drop the writeback error of a file that no process has open (rule 12 of
//! write-path.md). So a file that is closed with unsynced bytes relies on a sync of the file system, which
//! still reports that error. Without such a sync, the file is synced before it is closed. A closed file is
//! never reopened for a sync, because retention may have deleted the file.

mod buffers;
mod durability;
mod unsharing;
mod writeback;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use loggos_storage::contention::Device;
use loggos_storage::disk::{Disk, DiskFile, OpenMode, is_out_of_descriptors};
use loggos_storage::journal;
use loggos_storage::write_behind::WriteBehind;
use loggos_sync::Mutex;

use super::file_system_sync::FileSystemSync;
use crate::DiskBulkhead;
use buffers::WriteBuffers;
pub(crate) use durability::FileSyncPoint;

/// Runs work that waits for the disk in such a way that the calling thread's other async tasks keep running.
pub type RunBlocking = fn(&mut dyn FnMut());

pub(crate) struct OpenFiles {
    disk: Arc<dyn Disk>,
    pub device: Device,
    pub file_system: Option<FileSystemSync>,
    limit: AtomicUsize,
    /// The open files, with the next candidate for closing at the front. Some may have been closed or removed
    /// meanwhile.
    queue: Mutex<VecDeque<Weak<SegmentFile>>>,
    /// How many files were taken from `queue` to be closed, but are still open, for example until their sync
    /// returns.
    closing: AtomicUsize,
    run_blocking: OnceLock<RunBlocking>,
    pub isolation: DiskBulkhead,
    buffers: WriteBuffers,
}

/// A segment's `.log` file, which is opened on demand, and the record of which of its bytes are durable.
pub(crate) struct SegmentFile {
    files: Arc<OpenFiles>,
    path: PathBuf,
    /// The open file, or `None` if the file will be opened at its next use.
    slot: Mutex<Option<Arc<WriteBehind>>>,
    /// Held during a sync, because the kernel reports an error to only one of two concurrent syncs, and a
    /// truncation would outdate the length that a sync has noted. The value counts truncations and
    /// overwrites.
    syncing: Mutex<u64>,
    /// If the file was closed with unsynced bytes, the number of the file system sync that makes those bytes
    /// durable.
    awaited_sync: AtomicU64,
    used: AtomicBool,
    /// Whether this file is in `WriteBuffers::holders`, the list of files whose write buffers are written out
    /// and freed periodically.
    is_buffer_listed: AtomicBool,
    /// Whether the file was opened read-only, because it has a second hard link or belongs to another user.
    is_shared: AtomicBool,
    len: AtomicU64,
    synced: AtomicU64,
    /// The position up to which the file's dirty pages have been written back.
    written_back: AtomicU64,
    /// Whether the file was truncated or overwritten since the last sync.
    rewritten: AtomicBool,
    /// Whether a sync has failed, so that the success of a later sync can't be trusted.
    broken: AtomicBool,
    /// Whether a sync has found the disk full: the unsynced bytes must be rewritten before a sync counts.
    lost: AtomicBool,
}

impl OpenFiles {
    /// Keeps at most `limit` files open, except for those in use, and `buffer_bytes` in write buffers.
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, limit: usize, buffer_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            device: disk.device(dir),
            file_system: disk.file_system(dir).map(FileSystemSync::new),
            disk,
            limit: limit.max(1).into(),
            queue: Mutex::default(),
            closing: AtomicUsize::new(0),
            run_blocking: OnceLock::new(),
            isolation: DiskBulkhead::default(),
            buffers: WriteBuffers::new(buffer_bytes),
        })
    }

    /// Sets how [`OpenFiles::blocking`] runs its work. Only the first call has an effect.
    pub(crate) fn run_blocking_with(&self, run: RunBlocking) {
        let _ = self.run_blocking.set(run);
    }

    /// Runs `work`, which waits for the disk. The caller may be an async network thread, so the work goes
    /// through the `RunBlocking` hook, if set, which keeps the thread's other tasks running.
    pub(crate) fn blocking<T>(&self, work: impl FnOnce() -> T) -> T {
        // The batches that this thread has appended before mustn't wait for this disk to be flushed.
        journal::wake_deferred();

        let Some(run) = self.run_blocking.get() else { return work() };
        let _blocked = self.isolation.count_blocked();
        let mut work = Some(work);
        let mut done = None;
        run(&mut || done = work.take().map(|work| work()));
        done.expect("the work is run once")
    }

    pub(crate) const fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Changes the limit on open files, and closes the files above the new limit.
    pub(crate) fn set_limit(&self, limit: usize) {
        let old_limit = self.limit.swap(limit.max(1), Ordering::Relaxed);
        if old_limit > limit {
            self.close_down_to(self.limit());
        }
    }

    /// Opens a file. If the process has no descriptor left, half of the other files are closed.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        match self.disk.open(path, mode) {
            Err(error) if is_out_of_descriptors(&error) => {
                let open = self.queue.lock().len();
                self.close_down_to(open / 2);
                self.disk.open(path, mode)
            }
            opened => opened,
        }
    }

    /// Closes files until at most `max_open` are open, except for those in use.
    fn close_down_to(&self, max_open: usize) {
        let mut queue = self.queue.lock();
        // Clock eviction. Each file is visited at most twice: the first visit clears the file's `used` flag,
        // and the second closes the file unless it is in use.
        let mut visits = queue.len() * 2;
        while queue.len() + self.closing.load(Ordering::Relaxed) > max_open && visits > 0 {
            visits -= 1;
            let Some(oldest) = queue.pop_front() else { return };
            let Some(file) = oldest.upgrade() else { continue };
            if file.used.swap(false, Ordering::Relaxed) {
                queue.push_back(oldest);
                continue;
            }

            self.closing.fetch_add(1, Ordering::Relaxed);
            drop(queue);
            let closed = file.close();
            queue = self.queue.lock();
            self.closing.fetch_sub(1, Ordering::Relaxed);

            if !closed {
                queue.push_back(oldest);
            }
        }
    }
}

impl SegmentFile {
    /// An existing file of `len` synced bytes. The file is opened at its first use.
    pub(crate) fn new(files: Arc<OpenFiles>, path: PathBuf, len: u64) -> Arc<Self> {
        Arc::new(Self {
            files,
            path,
            slot: Mutex::new(None),
            syncing: Mutex::new(0),
            awaited_sync: AtomicU64::new(0),
            used: AtomicBool::new(false),
            is_buffer_listed: AtomicBool::new(false),
            is_shared: AtomicBool::new(false),
            len: AtomicU64::new(len),
            synced: AtomicU64::new(len),
            written_back: AtomicU64::new(len),
            rewritten: AtomicBool::new(false),
            broken: AtomicBool::new(false),
            lost: AtomicBool::new(false),
        })
    }

    /// Makes this segment file use the given `file`, such as a file in memory, instead of opening its path.
    /// The cache of open files never closes `file`.
    pub(crate) fn hold(&self, file: Arc<dyn DiskFile>) {
        *self.slot.lock() = Some(Arc::new(WriteBehind::new(file)));
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn device(&self) -> Device {
        self.files.device
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        self.files.disk()
    }

    #[inline]
    pub(crate) fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    /// Opens the file for reading. The file stays open as long as the caller keeps the handle.
    #[inline]
    pub(crate) fn open(self: &Arc<Self>) -> io::Result<Arc<WriteBehind>> {
        self.used.store(true, Ordering::Relaxed);
        self.if_open().map_or_else(|| self.open_as(OpenMode::default()), Ok)
    }

    /// As [`SegmentFile::open`], for a caller that may be an async network thread: if the file has to be
    /// opened, the thread's other tasks keep running meanwhile.
    pub(crate) fn open_to_read(self: &Arc<Self>) -> io::Result<Arc<WriteBehind>> {
        self.used.store(true, Ordering::Relaxed);
        self.if_open().map_or_else(|| self.blocking(|| self.open()), Ok)
    }

    /// Opens the file for writing. The caller must keep the handle until it has recorded its write, as with
    /// `appended`. Otherwise the file could be closed as if it had no unsynced bytes.
    #[inline]
    pub(crate) fn open_to_write(self: &Arc<Self>) -> io::Result<Arc<WriteBehind>> {
        self.open_unshared(self.len())
    }

    /// Runs `work`, which waits for the disk, without stalling the thread's other async tasks. See
    /// [`OpenFiles::blocking`].
    pub(crate) fn blocking<T>(&self, work: impl FnOnce() -> T) -> T {
        self.files.blocking(work)
    }

    /// Creates the file, empty.
    pub(crate) fn create(self: &Arc<Self>) -> io::Result<()> {
        self.open_as(OpenMode { create: true, truncate: true, ..OpenMode::default() }).map(|_| ())
    }

    fn open_as(self: &Arc<Self>, mode: OpenMode) -> io::Result<Arc<WriteBehind>> {
        self.used.store(true, Ordering::Relaxed);
        self.files.close_down_to(self.files.limit() - 1);
        let mut slot = self.slot.lock();
        if let Some(file) = &*slot {
            return Ok(Arc::clone(file));
        }

        let opened = self.open_own(&self.path, mode);
        // A file that is shared with Kafka by a hard link is opened read-only, and copied before the first
        // write. Treat a denied permission the same way: an imported file still belongs to Kafka's user after
        // Kafka has deleted its own link.
        let is_shared = opened.as_ref().is_err_and(|error| {
            !mode.create
                && matches!(error.kind(), io::ErrorKind::TooManyLinks | io::ErrorKind::PermissionDenied)
        });
        let read_only = OpenMode { read_only: true, ..OpenMode::default() };
        let opened = if is_shared { self.files.open(&self.path, read_only) } else { opened };
        let opened = Arc::new(WriteBehind::new(opened?));

        self.is_shared.store(is_shared, Ordering::Release);
        *slot = Some(Arc::clone(&opened));
        self.files.queue.lock().push_back(Arc::downgrade(self));
        Ok(opened)
    }

    #[inline]
    fn if_open(&self) -> Option<Arc<WriteBehind>> {
        self.slot.lock().clone()
    }

    /// Closes the file unless it is in use; returns whether it is closed now.
    fn close(&self) -> bool {
        let Some(slot) = self.slot.try_lock().map(|slot| slot.clone()) else { return false };
        let Some(file) = slot else { return true };
        // `slot` stays unlocked during the sync below, so that no reader or writer waits for the sync. Nobody
        // else uses the file if it has just two references: in `slot`, and `file` here.
        let is_idle = || Arc::strong_count(&file) == 2;
        if !is_idle() || self.write_buffer_before(u64::MAX).is_err() {
            return false;
        }

        if let Some(file_system) = &self.files.file_system
            && self.is_unsynced()
            && !file.has_queued()
            && self.is_covered_by(file_system)
        {
            let Some(_syncing) = self.syncing.try_lock() else { return false };
            let Some(mut slot) = self.slot.try_lock() else { return false };
            let is_closed = is_idle() && !file.has_queued() && self.check().is_ok();
            if is_closed {
                self.awaited_sync.store(file_system.next(), Ordering::Release);
                *slot = None;
            }
            return is_closed;
        }

        if self.is_unsynced() && self.files.blocking(|| self.sync()).is_err() {
            return false;
        }
        let Some(mut slot) = self.slot.try_lock() else { return false };
        // Check again under the lock of `slot`. No other thread can get the file now, and a writer records
        // its write before it drops its handle. So an idle file that counts as synced really has no unsynced
        // bytes.
        let may_close = slot.is_some() && is_idle() && !self.is_unsynced() && self.check().is_ok();
        if may_close {
            *slot = None;
        }
        may_close
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_storage::disk::FsDisk;
    use std::io::IoSlice;

    fn descriptors_in(dir: &Path) -> usize {
        let open = std::fs::read_dir("/proc/self/fd").expect("our descriptors");
        open.flatten()
            .filter_map(|entry| std::fs::read_link(entry.path()).ok())
            .filter(|target| target.starts_with(dir))
            .count()
    }

    fn files(dir: &Path, limit: usize, count: usize) -> Vec<Arc<SegmentFile>> {
        let open = OpenFiles::new(Arc::new(FsDisk), &dir.join("no file system"), limit, 1 << 20);
        let one = |number| SegmentFile::new(Arc::clone(&open), dir.join(format!("{number}.log")), 0);
        (0..count).map(one).collect()
    }

    fn write_to(file: &Arc<SegmentFile>) {
        file.create().expect("created");
        let open = file.open().expect("open");
        open.write_all_at(&[IoSlice::new(&[1])], 0).expect("written");
        file.appended(1);
    }

    mod on_linux {
        use super::*;

        #[test]
        fn no_more_files_are_open_than_allowed_and_each_can_be_used_again() {
            let dir = tempfile::tempdir().expect("a directory");
            let files = files(dir.path(), 4, 20);
            for (number, file) in files.iter().enumerate() {
                file.create().expect("created");
                file.open()
                    .expect("open")
                    .write_all_at(&[IoSlice::new(&[number as u8])], 0)
                    .expect("written");
                file.appended(1);
                assert!(descriptors_in(dir.path()) <= 4);
            }
            assert!(files[..10].iter().all(|file| !file.is_unsynced()), "synced before they were closed");
            for (number, file) in files.iter().enumerate() {
                let mut byte = [0];
                file.open().expect("open again").read_exact_at(&mut byte, 0).expect("read");
                assert_eq!(byte[0], number as u8);
            }
            assert!(descriptors_in(dir.path()) <= 4);
        }

        #[test]
        fn eviction_syncs_as_blocking_work_and_a_checkpoint_meanwhile_does_not_reopen_the_file() {
            static VICTIM: OnceLock<Arc<SegmentFile>> = OnceLock::new();
            static SYNCS: AtomicUsize = AtomicUsize::new(0);
            let dir = tempfile::tempdir().expect("a directory");
            let files = files(dir.path(), 1, 2);
            let victim = VICTIM.get_or_init(|| Arc::clone(&files[0]));
            victim.files.run_blocking_with(|sync| {
                let victim = VICTIM.get().expect("it is set");
                assert!(!victim.slot.is_locked(), "users of the file would wait for the sync");
                std::fs::remove_file(victim.path()).expect("retention removes it");
                victim.write_out().expect("written out");
                sync();
                SYNCS.fetch_add(1, Ordering::Relaxed);
            });
            files.iter().for_each(write_to);
            assert_eq!((SYNCS.load(Ordering::Relaxed), descriptors_in(dir.path())), (1, 1));
            victim.write_out().and_then(|_| victim.sync()).expect("a closed file needs no sync");
        }
    }

    #[test]
    fn a_file_in_use_stays_open() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = files(dir.path(), 2, 8);
        files.iter().for_each(|file| file.create().expect("created"));
        let held = files[0].open().expect("open");
        for file in &files[1..] {
            file.open().expect("open");
        }
        let again = files[0].open().expect("open");
        assert!(Arc::ptr_eq(&held, &again));
    }
}

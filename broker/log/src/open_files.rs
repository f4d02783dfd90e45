//! The files of segments, of which a bounded number is open at once: ten thousand partitions need a
//! descriptor each only while they are written or read, and fewer where the system's limit is low.
//!
//! The least recently used file is closed first, with a second chance for one used since the last sweep. The
//! kernel may drop the writeback error of a file that no process has open (rule 12 of write-path.md).
//! So a file with unsynced bytes is left to a sync of the file system, which still reports that error; where
//! there is none, it is synced before it is closed. A closed file is never opened again for a sync: retention
//! may have removed it.
//!
//! A file with a second name, such as a segment that Kafka still has, is opened for reading only. A write
//! first replaces it by a copy (decision 0036).

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use loggos_storage::contention::{Device, STEP_BYTES};
use loggos_storage::disk::{Disk, DiskFile, OpenMode, is_full, is_out_of_descriptors, read_lossy};
use loggos_storage::write_behind::WriteBehind;
use loggos_sync::Mutex;

use crate::Isolation;
use crate::file_names::COPY_EXTENSION;
use crate::file_system_sync::FileSystemSync;
use crate::removal::{self, Evidence};
use crate::throughput::ByteCount;

const COPY_BYTES: u64 = 1 << 20;
/// The bounds of one writeback, for which timed flushes may wait.
const WRITEBACK_STEPS: u64 = 4;
const WRITEBACK_STEP_BYTES_MAX: u64 = 1 << 20;

/// Runs work that waits for the disk, so that the other tasks of the calling thread don't wait with it.
pub type RunBlocking = fn(&mut dyn FnMut());

pub(super) struct OpenFiles {
    disk: Arc<dyn Disk>,
    pub device: Device,
    pub file_system: Option<FileSystemSync>,
    limit: AtomicUsize,
    /// The open files in eviction order; some may have been closed or removed meanwhile.
    queue: Mutex<VecDeque<Weak<SegmentFile>>>,
    /// Files that have left the queue, and stay open until their sync returns.
    closing: AtomicUsize,
    run_blocking: OnceLock<RunBlocking>,
    pub isolation: Isolation,
}

pub(super) struct SegmentFile {
    files: Arc<OpenFiles>,
    path: PathBuf,
    /// Open, or to be opened at the next use.
    slot: Mutex<Option<Arc<WriteBehind>>>,
    /// Held during a sync. The kernel reports an error to only one of two concurrent syncs, and a truncation
    /// makes the length that a sync has noted wrong. It counts truncations and overwrites.
    syncing: Mutex<u64>,
    /// The sync of the file system that has to succeed, because the file was closed with unsynced bytes.
    awaited_sync: AtomicU64,
    used: AtomicBool,
    /// Whether the open file is read-only, because it has a second name or another owner.
    is_shared: AtomicBool,
    len: AtomicU64,
    synced: AtomicU64,
    /// The bytes before this are written back.
    written_back: AtomicU64,
    /// Whether the file was truncated or overwritten since the last sync.
    rewritten: AtomicBool,
    /// Whether a sync has failed, so that the result of a later one can't be trusted.
    broken: AtomicBool,
    /// Whether a sync has found the disk full: the unsynced bytes must be rewritten before a sync counts.
    lost: AtomicBool,
}

/// What a file held before a sync of the file system began.
#[derive(Clone, Copy)]
pub(super) struct Unsynced {
    len: u64,
    rewrites: u64,
}

impl OpenFiles {
    /// Keeps at most `limit` files open, except for those in use.
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path, limit: usize) -> Arc<Self> {
        Arc::new(Self {
            device: disk.device(dir),
            file_system: disk.file_system(dir).map(FileSystemSync::new),
            disk,
            limit: limit.max(1).into(),
            queue: Mutex::default(),
            closing: AtomicUsize::new(0),
            run_blocking: OnceLock::new(),
            isolation: Isolation::default(),
        })
    }

    /// Sets how [`OpenFiles::blocking`] runs its work; once.
    pub(super) fn run_blocking_with(&self, run: RunBlocking) {
        let _ = self.run_blocking.set(run);
    }

    /// Does work that waits for the disk, on behalf of a caller that may be a network thread.
    pub(super) fn blocking<T>(&self, work: impl FnOnce() -> T) -> T {
        let Some(run) = self.run_blocking.get() else { return work() };
        let _blocked = self.isolation.count_blocked();
        let mut work = Some(work);
        let mut done = None;
        run(&mut || done = work.take().map(|work| work()));
        done.expect("the work is run once")
    }

    pub(super) const fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(super) fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Changes the limit, and closes what is over it.
    pub(super) fn set_limit(&self, limit: usize) {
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
        // Each is visited twice at most: first it loses its second chance, then it is closed unless it is in
        // use.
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
    /// A file of `len` bytes, all of them synced; it is opened at its first use.
    pub(super) fn new(files: Arc<OpenFiles>, path: PathBuf, len: u64) -> Arc<Self> {
        Arc::new(Self {
            files,
            path,
            slot: Mutex::new(None),
            syncing: Mutex::new(0),
            awaited_sync: AtomicU64::new(0),
            used: AtomicBool::new(false),
            is_shared: AtomicBool::new(false),
            len: AtomicU64::new(len),
            synced: AtomicU64::new(len),
            written_back: AtomicU64::new(len),
            rewritten: AtomicBool::new(false),
            broken: AtomicBool::new(false),
            lost: AtomicBool::new(false),
        })
    }

    /// Makes all reads go to `file`, which has no path and is never closed.
    pub(super) fn hold(&self, file: Arc<dyn DiskFile>) {
        *self.slot.lock() = Some(Arc::new(WriteBehind::new(file)));
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn device(&self) -> Device {
        self.files.device
    }

    pub(super) fn disk(&self) -> &Arc<dyn Disk> {
        self.files.disk()
    }

    pub(super) fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    /// The open file, for reading. It stays open as long as the caller keeps it.
    pub(super) fn open(self: &Arc<Self>) -> io::Result<Arc<WriteBehind>> {
        self.open_as(OpenMode::default())
    }

    /// As [`SegmentFile::open`], for a caller that may be a network thread.
    pub(super) fn open_to_read(self: &Arc<Self>) -> io::Result<Arc<WriteBehind>> {
        self.used.store(true, Ordering::Relaxed);
        self.if_open().map_or_else(|| self.blocking(|| self.open()), Ok)
    }

    /// The open file, for the log's writer, which keeps it until it has recorded its write.
    pub(super) fn open_to_write(self: &Arc<Self>) -> io::Result<Arc<WriteBehind>> {
        self.open_unshared(self.len())
    }

    /// Opens the file; a shared one is replaced by a copy of its first `len` bytes.
    fn open_unshared(self: &Arc<Self>, len: u64) -> io::Result<Arc<WriteBehind>> {
        let file = self.open()?;
        if self.is_shared() { self.files.blocking(|| self.unshare(&file, len)) } else { Ok(file) }
    }

    /// Whether the file was shared when it was last opened.
    pub(super) fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Acquire)
    }

    fn unshare(&self, shared: &WriteBehind, len: u64) -> io::Result<Arc<WriteBehind>> {
        let disk = self.disk();
        let temporary = self.path.with_extension(COPY_EXTENSION);
        let replace = || -> io::Result<Arc<dyn DiskFile>> {
            let copy =
                self.open_own(&temporary, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
            let len = len.min(shared.len()?);
            for position in (0..len).step_by(COPY_BYTES as usize) {
                let mut bytes = vec![0; COPY_BYTES.min(len - position) as usize];

                // Unreadable pages become zeros, so their batches fail their checksums like any corrupt ones.
                read_lossy(shared, &mut bytes, position)?;
                copy.write_all_at(&[IoSlice::new(&bytes)], position)?;
            }

            copy.sync_data()?;
            disk.rename(&temporary, &self.path)?;
            // No later sync of the copy would make its name durable.
            if let Some(dir) = self.path.parent() {
                disk.sync_dir(dir)?;
            }
            Ok(copy)
        };

        let replaced = replace();
        if replaced.is_err() {
            let _ = removal::remove_records(disk.as_ref(), &temporary, Evidence::UnfinishedCopy);
        }
        let copy = Arc::new(WriteBehind::new(replaced?));
        *self.slot.lock() = Some(Arc::clone(&copy));
        self.is_shared.store(false, Ordering::Release);
        Ok(copy)
    }

    /// Opens a file for writing, unless it is shared. One that is to be empty only loses this name.
    fn open_own(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mode = OpenMode { unshared: true, ..mode };
        match self.files.open(path, mode) {
            Err(error) if mode.truncate && error.kind() == io::ErrorKind::TooManyLinks => {
                removal::remove_records(self.disk().as_ref(), path, Evidence::Truncated)?;
                self.files.open(path, mode)
            }
            opened => opened,
        }
    }

    /// As [`OpenFiles::blocking`].
    pub(super) fn blocking<T>(&self, work: impl FnOnce() -> T) -> T {
        self.files.blocking(work)
    }

    /// Creates the file, empty.
    pub(super) fn create(self: &Arc<Self>) -> io::Result<()> {
        self.open_as(OpenMode { create: true, truncate: true, ..OpenMode::default() }).map(|_| ())
    }

    fn open_as(self: &Arc<Self>, mode: OpenMode) -> io::Result<Arc<WriteBehind>> {
        self.used.store(true, Ordering::Relaxed);
        if let Some(file) = self.if_open() {
            return Ok(file);
        }

        self.files.close_down_to(self.files.limit() - 1);
        let mut slot = self.slot.lock();
        if let Some(file) = &*slot {
            return Ok(Arc::clone(file));
        }

        let opened = self.open_own(&self.path, mode);
        // A link keeps its owner after Kafka has deleted its own name.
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

    fn if_open(&self) -> Option<Arc<WriteBehind>> {
        self.slot.lock().clone()
    }

    /// Closes the file unless it is in use; returns whether it is closed now.
    fn close(&self) -> bool {
        let Some(slot) = self.slot.try_lock().map(|slot| slot.clone()) else { return false };
        let Some(file) = slot else { return true };
        // The slot is free during the sync, so that no reader or writer waits for it.
        // The two references to an idle file are the slot's and this function's.
        let is_idle = || Arc::strong_count(&file) == 2;
        if !is_idle() {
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
        // No other thread can get the file while the slot is locked, so all writes through it are recorded.
        let may_close = slot.is_some() && is_idle() && !self.is_unsynced() && self.check().is_ok();
        if may_close {
            *slot = None;
        }
        may_close
    }

    /// Whether a sync of the file system can make this file durable. Its path is looked up once.
    pub(super) fn is_covered_by(&self, file_system: &FileSystemSync) -> bool {
        // Only a file that was covered has ever awaited such a sync.
        let was_covered = self.awaited_sync.load(Ordering::Acquire) > 0;
        if was_covered { !file_system.has_failed() } else { file_system.covers(&self.path) }
    }

    /// Performs a change of the open `file`, which has to wait for the disk if a direct write is in flight.
    pub(super) fn after_direct_write<T>(&self, file: &WriteBehind, change: impl FnOnce() -> T) -> T {
        if file.is_writing() { self.files.blocking(change) } else { change() }
    }

    /// How many of its bytes a sync has covered.
    pub(super) fn synced_len(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Notes that an append has extended the file to `len` bytes.
    pub(super) fn appended(&self, len: u64) {
        debug_assert!(len > self.len(), "an append extends the file");
        self.len.store(len, Ordering::Release);
    }

    /// Notes that the file has `len` bytes, which were written and synced through another descriptor.
    pub(super) fn set_synced(&self, len: u64) {
        for position in [&self.len, &self.synced, &self.written_back] {
            position.store(len, Ordering::Release);
        }
    }

    /// These bytes were written again, or by a replay, and no sync has covered them.
    pub(super) fn written_again(&self, from: u64, end: u64) {
        let mut rewrites = self.syncing.lock();
        *rewrites += 1;
        self.len.fetch_max(end, Ordering::AcqRel);
        self.synced.fetch_min(from, Ordering::AcqRel);
        self.rewritten.store(true, Ordering::Release);
    }

    pub(super) fn truncate(self: &Arc<Self>, len: u64) -> io::Result<()> {
        let file = self.open_unshared(len)?;
        let mut rewrites = self.syncing.lock();
        *rewrites += 1;
        self.len.store(len, Ordering::Release);
        file.set_len(len)?;

        // A shorter file is a change to be synced like any other, even an empty one.
        self.rewritten.store(true, Ordering::Release);
        self.synced.fetch_min(len, Ordering::AcqRel);
        self.written_back.fetch_min(len, Ordering::AcqRel);
        Ok(())
    }

    /// Moves queued appends into the page cache.
    pub(super) fn drain(&self) -> io::Result<()> {
        let Some(file) = self.if_open() else { return Ok(()) };
        self.after_direct_write(&file, || file.drain_buffered()).inspect_err(|error| self.invalidate(error))
    }

    /// Whether there is something that no finished sync has covered.
    pub(super) fn is_unsynced(&self) -> bool {
        self.rewritten.load(Ordering::Acquire)
            || self.syncing.is_locked()
            || self.synced.load(Ordering::Acquire) < self.len()
    }

    /// Makes all that is in the file now durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        if !self.is_unsynced() {
            return Ok(());
        }

        // The file isn't closed while this lock is held.
        let _syncing = self.syncing.lock();
        self.check()?;
        let len = self.len();
        self.sync_while_closed()?;
        let was_rewritten = self.rewritten.swap(false, Ordering::AcqRel);
        if !was_rewritten && self.synced.load(Ordering::Acquire) >= len {
            return Ok(());
        }

        // A closed file was synced when it was closed, or by `sync_while_closed` above.
        if let Some(file) = self.if_open() {
            file.drain_direct()
                .and_then(|()| file.sync_data())
                .inspect_err(|error| self.invalidate(error))?;
        }
        self.note_synced(len);
        Ok(())
    }

    /// Makes the bytes durable that the file was closed with. If that fails, they have to be written again.
    pub(super) fn sync_while_closed(&self) -> io::Result<()> {
        let number = self.awaited_sync.load(Ordering::Acquire);
        let Some(file_system) = &self.files.file_system else { return Ok(()) };
        if file_system.complete(number) {
            return Ok(());
        }

        // Whether this file's write has failed shows when it is synced by itself afterwards.
        let lost = io::ErrorKind::StorageFull.into();
        self.invalidate(&lost);
        Err(lost)
    }

    fn note_synced(&self, len: u64) {
        debug_assert!(self.syncing.is_locked(), "no truncation comes between a sync and its note");
        debug_assert!(len <= self.len(), "only written bytes are synced");
        self.synced.fetch_max(len, Ordering::AcqRel);
        self.written_back.fetch_max(len, Ordering::AcqRel);
    }

    /// Before a sync of the file system: hands all appends to the kernel. `None` if the file has failed.
    pub(super) fn begin_shared_sync(&self) -> Option<Unsynced> {
        let rewrites = self.syncing.lock();
        self.check().ok()?;
        let len = self.len();
        if let Some(file) = self.if_open() {
            file.drain_direct().inspect_err(|error| self.invalidate(error)).ok()?;
        }
        Some(Unsynced { len, rewrites: *rewrites })
    }

    /// Notes that a sync of the file system has succeeded; false if the file still needs one of its own.
    pub(super) fn end_shared_sync(&self, before: Unsynced) -> bool {
        let rewrites = self.syncing.lock();
        let is_covered = *rewrites == before.rewrites && self.check().is_ok();
        if is_covered {
            self.rewritten.store(false, Ordering::Release);
            self.note_synced(before.len);
        }
        is_covered
    }

    /// Notes that something could not be written to the disk. The kernel reports it once, and then marks the
    /// pages clean.
    pub(super) fn invalidate(&self, error: &io::Error) {
        self.rewritten.store(true, Ordering::Release);
        // Only a full disk is transient.
        let flag = if is_full(error) { &self.lost } else { &self.broken };
        flag.store(true, Ordering::Release);
    }

    /// Fails if a sync has failed.
    pub(super) fn check(&self) -> io::Result<()> {
        if self.broken.load(Ordering::Acquire) {
            return Err(io::Error::other("an earlier sync of it failed"));
        }
        if self.lost.load(Ordering::Acquire) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// The position from which a full disk may have dropped bytes, if it has.
    pub(super) fn lost_from(&self) -> Option<u64> {
        self.lost.load(Ordering::Acquire).then(|| self.synced.load(Ordering::Acquire))
    }

    /// All that was lost has been written again, and waits for a sync.
    pub(super) fn refilled(&self) {
        self.awaited_sync.store(0, Ordering::Release);
        self.rewritten.store(true, Ordering::Release);
        self.lost.store(false, Ordering::Release);
    }

    /// Sends the unsynced bytes on their way. The following sync reports any error.
    pub(super) fn start_writeback(&self) {
        let from = self.synced_len();
        let len = self.len();
        if from < len
            && let Some(file) = self.if_open()
        {
            file.start_writeback(from, len - from);
        }
    }

    /// Writes back the unsynced bytes and waits, so that the following sync is short. Returns how many.
    pub(super) fn write_out(&self) -> io::Result<u64> {
        let Some(file) = self.if_open() else { return Ok(0) };
        if !self.is_unsynced() {
            return Ok(0);
        }

        let _syncing = self.syncing.lock();
        self.check()?;
        self.write_out_before(&file, self.len())
    }

    /// Writes back the bulk of a long backlog, and reports the bytes of each step. A volume serves its queue
    /// in order, so all at once would stall the journal for seconds.
    pub(super) fn write_out_in_steps(&self, on_step: &dyn Fn(u64)) -> io::Result<()> {
        let Some(file) = self.if_open() else { return Ok(()) };
        let backlog = self.written_back.load(Ordering::Acquire)..self.len();

        for end in backlog.step_by(WRITEBACK_STEP_BYTES_MAX as usize).skip(1) {
            let _syncing = self.syncing.lock();
            self.check()?;
            on_step(self.write_out_before(&file, end)?);
        }
        Ok(())
    }

    fn write_out_before(&self, file: &WriteBehind, end: u64) -> io::Result<u64> {
        file.write_out(end).inspect_err(|error| self.invalidate(error))?;

        let end = end.min(self.len());
        let before = self.written_back.fetch_max(end, Ordering::AcqRel);
        Ok(end.saturating_sub(before))
    }

    /// Writes back the whole steps that were appended, one after the other, so that the journal waits for
    /// only one. A disk that falls behind gets larger steps. Returns whether more are due.
    pub(super) fn write_back(&self, written: &ByteCount) -> io::Result<bool> {
        let Some(file) = self.if_open() else { return Ok(false) };
        let len = self.len();
        let begun = self.written_back.load(Ordering::Acquire);
        let step = (len.saturating_sub(begun) / WRITEBACK_STEPS)
            .next_power_of_two()
            .clamp(STEP_BYTES as u64, WRITEBACK_STEP_BYTES_MAX);
        let mut ends = (begun / step + 1..=len / step).map(|count| count * step);

        for end in ends.by_ref().take(WRITEBACK_STEPS as usize) {
            // A sync in progress writes it anyway.
            let Some(_syncing) = self.syncing.try_lock() else { return Ok(false) };
            if self.check().is_err() {
                return Ok(false);
            }

            written.add(self.write_out_before(&file, end)?);
        }
        Ok(ends.next().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_storage::disk::FsDisk;

    fn descriptors_in(dir: &Path) -> usize {
        let open = std::fs::read_dir("/proc/self/fd").expect("our descriptors");
        open.flatten()
            .filter_map(|entry| std::fs::read_link(entry.path()).ok())
            .filter(|target| target.starts_with(dir))
            .count()
    }

    fn files(dir: &Path, limit: usize, count: usize) -> Vec<Arc<SegmentFile>> {
        let open = OpenFiles::new(Arc::new(FsDisk), &dir.join("no file system"), limit);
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

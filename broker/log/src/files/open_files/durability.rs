//! Tracks which bytes of a segment file are durable: the changes that need a sync, the syncs of the file or
//! of its whole file system, and the file's state after a failed sync.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_storage::disk::{DiskFile, is_full};
use loggos_storage::write_behind::WriteBehind;

use super::SegmentFile;
use crate::files::file_system_sync::FileSystemSync;

/// A file's length, and its count of truncations and overwrites, from just before a sync of the whole file
/// system began. If the count is unchanged afterwards, that sync has made `len` bytes durable.
#[derive(Clone, Copy)]
pub(crate) struct FileSyncPoint {
    len: u64,
    rewrites: u64,
}

impl SegmentFile {
    /// Whether a sync of the file system can make this file durable. The file's path needn't be looked up
    /// again once the file has relied on such a sync.
    pub(crate) fn is_covered_by(&self, file_system: &FileSystemSync) -> bool {
        // A file that has ever awaited a sync of the file system is known to be on that file system.
        let was_covered = self.awaited_sync.load(Ordering::Acquire) > 0;
        if was_covered { !file_system.has_failed() } else { file_system.covers(&self.path) }
    }

    /// Runs `change` on the open `file`. If a direct I/O write to the file is in flight, the change has to
    /// wait for the disk, and so runs through `OpenFiles::blocking`, which keeps the thread's other async
    /// tasks running.
    pub(crate) fn after_direct_write<T>(&self, file: &WriteBehind, change: impl FnOnce() -> T) -> T {
        if file.is_writing_directly() { self.files.blocking(change) } else { change() }
    }

    /// How many of the file's bytes a sync has made durable.
    pub(crate) fn synced_len(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Notes that an append has extended the file to `len` bytes.
    #[inline]
    pub(crate) fn appended(&self, len: u64) {
        debug_assert!(len > self.len(), "an append extends the file");
        self.len.store(len, Ordering::Release);
    }

    /// Notes that the file has `len` bytes, which were written and synced through another descriptor.
    pub(crate) fn set_synced(&self, len: u64) {
        for position in [&self.len, &self.synced, &self.written_back] {
            position.store(len, Ordering::Release);
        }
    }

    /// Records that the bytes in `from..end` were overwritten, or written by a journal replay, and so need a
    /// sync.
    pub(crate) fn written_again(&self, from: u64, end: u64) {
        let mut rewrites = self.syncing.lock();
        *rewrites += 1;
        self.len.fetch_max(end, Ordering::AcqRel);
        self.synced.fetch_min(from, Ordering::AcqRel);
        self.rewritten.store(true, Ordering::Release);
    }

    pub(crate) fn truncate(self: &Arc<Self>, len: u64) -> io::Result<()> {
        let file = self.open_unshared(len)?;
        let mut rewrites = self.syncing.lock();
        *rewrites += 1;
        self.len.store(len, Ordering::Release);
        file.set_len(len)?;

        // A truncation needs a sync like any other change, even if the file is now empty.
        self.rewritten.store(true, Ordering::Release);
        self.synced.fetch_min(len, Ordering::AcqRel);
        self.written_back.fetch_min(len, Ordering::AcqRel);
        Ok(())
    }

    /// Writes the appends that are still buffered in this process's memory to the file, through the page
    /// cache.
    pub(crate) fn drain(&self) -> io::Result<()> {
        let Some(file) = self.if_open() else { return Ok(()) };
        self.after_direct_write(&file, || file.drain_buffered()).inspect_err(|error| self.invalidate(error))
    }

    /// Whether the file has changes that no finished sync has covered.
    pub(crate) fn is_unsynced(&self) -> bool {
        self.rewritten.load(Ordering::Acquire)
            || self.syncing.is_locked()
            || self.synced.load(Ordering::Acquire) < self.len()
    }

    /// Makes the file's current contents durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        if !self.is_unsynced() {
            return Ok(());
        }

        // Hold `syncing` for the whole sync: that also keeps the cache of open files from closing this file.
        let _syncing = self.syncing.lock();
        self.check()?;
        let len = self.len();
        self.sync_while_closed()?;
        let was_rewritten = self.rewritten.swap(false, Ordering::AcqRel);
        if !was_rewritten && self.synced.load(Ordering::Acquire) >= len {
            return Ok(());
        }

        // Only an open file needs a sync here. A closed file was synced when it was closed, or by
        // `sync_while_closed` above.
        if let Some(file) = self.if_open() {
            file.drain_direct(self.device())
                .and_then(|()| file.sync_data())
                .inspect_err(|error| self.invalidate(error))?;
        }
        self.note_synced(len);
        Ok(())
    }

    /// If the file was closed with unsynced bytes, makes those bytes durable by a sync of the whole file
    /// system. If that sync fails, the bytes have to be written again.
    pub(crate) fn sync_while_closed(&self) -> io::Result<()> {
        let number = self.awaited_sync.load(Ordering::Acquire);
        let Some(file_system) = &self.files.file_system else { return Ok(()) };
        if file_system.complete(number) {
            return Ok(());
        }

        // The failed sync doesn't say which file was affected. So treat the bytes as lost to a full disk:
        // they are rewritten, and the file's own sync then shows whether the disk is broken.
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

    /// Prepares this file for a sync of the whole file system, by handing all buffered appends to the kernel.
    /// Returns the state that the sync will make durable, or `None` if a write or sync of the file has
    /// failed.
    pub(crate) fn begin_shared_sync(&self) -> Option<FileSyncPoint> {
        let rewrites = self.syncing.lock();
        self.check().ok()?;
        let len = self.len();
        if let Some(file) = self.if_open() {
            file.drain_direct(self.device()).inspect_err(|error| self.invalidate(error)).ok()?;
        }
        Some(FileSyncPoint { len, rewrites: *rewrites })
    }

    /// Records that a sync of the whole file system has succeeded. `before` is the result of
    /// `begin_shared_sync`. Returns false if the file was truncated or overwritten meanwhile, or has failed,
    /// and so still needs its own sync.
    pub(crate) fn end_shared_sync(&self, before: FileSyncPoint) -> bool {
        let rewrites = self.syncing.lock();
        let is_covered = *rewrites == before.rewrites && self.check().is_ok();
        if is_covered {
            self.rewritten.store(false, Ordering::Release);
            self.note_synced(before.len);
        }
        is_covered
    }

    /// Remembers that a write to the disk has failed. The kernel reports such an error only once, and then
    /// marks the pages clean.
    pub(crate) fn invalidate(&self, error: &io::Error) {
        self.rewritten.store(true, Ordering::Release);
        // After a full disk, the file can recover by having its `lost` bytes written again. Any other error
        // leaves the file `broken` for good.
        let flag = if is_full(error) { &self.lost } else { &self.broken };
        flag.store(true, Ordering::Release);
    }

    /// Fails if an earlier write or sync of this file has failed, unless the lost bytes have been written
    /// again.
    #[inline]
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.broken.load(Ordering::Acquire) {
            return Err(io::Error::other("an earlier sync of it failed"));
        }
        if self.lost.load(Ordering::Acquire) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// If a full disk has failed a write, the position from which bytes may have been dropped.
    pub(crate) fn lost_from(&self) -> Option<u64> {
        self.lost.load(Ordering::Acquire).then(|| self.synced.load(Ordering::Acquire))
    }

    /// Records that all bytes which a full disk dropped have been written again, and now wait for a sync.
    pub(crate) fn refilled(&self) {
        self.awaited_sync.store(0, Ordering::Release);
        self.rewritten.store(true, Ordering::Release);
        self.lost.store(false, Ordering::Release);
    }
}

//! The writes of a journal replay for which a full disk has no space. The bytes stay in memory, and are
//! served to readers as if they were in the file, until a checkpoint writes them.
//!
//! The bytes come from the journal, which keeps them durable meanwhile, and whose size bounds them. A segment
//! with postponed writes fails every sync, so no checkpoint releases the journal before the bytes are in the
//! file.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use loggos_protocol::ids::Offset;
use loggos_storage::disk::{DiskFile, is_full};
use loggos_sync::Mutex;

use super::{Segment, UncheckedRanges};
use crate::files::open_files::OpenFiles;

/// The writes of a journal replay that a full disk has refused for this segment, and that wait in memory.
/// Only the log's recovery adds writes, and only a checkpoint performs them.
#[derive(Default)]
pub(super) struct PostponedWrites {
    /// Whether `writes` is set, so that ordinary reads needn't take the lock.
    is_set: AtomicBool,
    writes: Mutex<Option<Arc<PostponedBytes>>>,
}

/// The bytes of a segment that wait in memory for disk space.
#[derive(Clone, Default)]
struct PostponedBytes {
    /// Whether the full disk has also prevented the creation of the segment's file. Any file at the segment's
    /// path then doesn't belong to the segment.
    lacks_file: bool,
    /// The position from which the file had unsynced bytes when a write failed. Those bytes may be lost too,
    /// because some file systems report an earlier write's failure at a later write, and only once.
    suspect_from: Option<u64>,
    /// The bytes that wait for disk space, by their position in the segment's file. No two ranges overlap.
    pieces: BTreeMap<u64, Bytes>,
}

impl PostponedBytes {
    fn insert(&mut self, position: u64, bytes: Bytes) {
        if bytes.is_empty() {
            return;
        }

        let end = position + bytes.len() as u64;
        self.split_at(position);
        self.split_at(end);
        while let Some(covered) = self.pieces.range(position..end).next().map(|(start, _)| *start) {
            self.pieces.remove(&covered);
        }
        self.pieces.insert(position, bytes);
    }

    fn truncate(&mut self, len: u64) {
        self.split_at(len);
        self.pieces.retain(|start, _| *start < len);
        self.suspect_from = self.suspect_from.filter(|from| *from < len);
    }

    /// If an entry of `pieces` spans the file position `position`, splits it into two entries there.
    fn split_at(&mut self, position: u64) {
        let Some((start, piece)) = self.pieces.range_mut(..position).next_back() else { return };
        let before = position - *start;
        if before < piece.len() as u64 {
            let rest = piece.split_off(before as usize);
            self.pieces.insert(position, rest);
        }
    }

    /// The bytes from the file position `position` to the end of the entry of `pieces` that contains that
    /// position, if any.
    fn bytes_at(&self, position: u64) -> Option<&[u8]> {
        let (start, piece) = self.pieces.range(..=position).next_back()?;
        piece.get((position - *start) as usize..).filter(|rest| !rest.is_empty())
    }

    fn end(&self) -> u64 {
        self.pieces.last_key_value().map_or(0, |(start, piece)| *start + piece.len() as u64)
    }
}

impl PostponedWrites {
    fn get(&self) -> Option<Arc<PostponedBytes>> {
        if self.is_set.load(Ordering::Acquire) { self.writes.lock().clone() } else { None }
    }

    fn change(&self, change: impl FnOnce(&mut PostponedBytes)) {
        let mut writes = self.writes.lock();
        change(Arc::make_mut(writes.get_or_insert_default()));
        self.is_set.store(true, Ordering::Release);
    }

    fn clear(&self) {
        self.is_set.store(false, Ordering::Release);
        *self.writes.lock() = None;
    }
}

impl Segment {
    /// An empty segment whose file can't be created yet, because the disk is full.
    pub(crate) fn without_file(files: &Arc<OpenFiles>, dir: &Path, base: Offset) -> Self {
        let mut segment = Self::bare(files, dir, base, 0);
        segment.lacked_index_file = true;
        segment.postponed.change(|writes| writes.lacks_file = true);
        segment
    }

    #[inline]
    pub(crate) fn has_postponed(&self) -> bool {
        self.postponed.is_set.load(Ordering::Acquire)
    }

    pub(crate) fn lacks_file(&self) -> bool {
        self.postponed.get().is_some_and(|writes| writes.lacks_file)
    }

    /// Fails with `StorageFull` while some of the segment's bytes are only in memory, because a full disk has
    /// refused their write.
    pub(super) fn check_complete(&self) -> io::Result<()> {
        if self.has_postponed() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Writes bytes from the journal, or postpones the write if the disk is full. Once one write is
    /// postponed, all later writes are too, which keeps their order.
    pub(crate) fn restore_or_postpone(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        if !self.has_postponed() {
            match self.restore(position, bytes) {
                Err(error) if is_full(&error) => {}
                restored => return restored,
            }

            let from = self.file.synced_len();
            if self.file.is_unsynced() && from < position {
                self.postponed.change(|writes| writes.suspect_from = Some(from));
                self.unchecked.lock().invalidate(from, position);
            }
        }

        self.postponed.change(|writes| writes.insert(position, Bytes::copy_from_slice(bytes)));
        self.file.written_again(position, position + bytes.len() as u64);
        Ok(())
    }

    /// Writes a batch again that recovery has found intact in the file, so that the next sync makes it
    /// durable. The batch's disk blocks are already allocated, so this works on a full disk. If the batch's
    /// first bytes came from the journal and still wait in memory for disk space, only the rest is written.
    pub(crate) fn restore_scanned(&self, position: u64, batch: &[u8]) -> io::Result<()> {
        let postponed_end = self.postponed.get().map_or(0, |writes| writes.end());
        let journalled = postponed_end.saturating_sub(position);
        if journalled >= batch.len() as u64 {
            return Ok(());
        }
        self.restore(position + journalled, &batch[journalled as usize..])
    }

    /// Truncates the segment to `len` bytes: both its file, and the writes that wait in memory for disk
    /// space.
    pub(super) fn truncate_bytes(&self, len: u64) -> io::Result<()> {
        if self.has_postponed() {
            self.postponed.change(|writes| writes.truncate(len));
        }
        if self.lacks_file() {
            self.file.set_synced(len);
            return Ok(());
        }
        self.file.truncate(len)
    }

    /// The segment's file for reading. If a full disk has postponed writes, returns a view in which those
    /// bytes appear as if they were in the file.
    pub(crate) fn file(&self) -> io::Result<Arc<dyn DiskFile>> {
        let Some(writes) = self.postponed.get() else { return Ok(self.file.open_to_read()?) };

        let mut overlay = PostponedFileView { file: None, writes, len: self.len() };
        if !overlay.writes.lacks_file {
            overlay.file = Some(self.file.open_to_read()?);
        }
        Ok(Arc::new(overlay))
    }

    /// Writes the bytes to the file that have waited in memory because the disk was full, without a sync. The
    /// call can be repeated after an error.
    pub(crate) fn write_postponed(&self) -> io::Result<()> {
        if self.lacks_file() {
            self.file.create()?;
            self.remove_index()?;
            self.postponed.change(|writes| writes.lacks_file = false);
        }

        let Some(writes) = self.postponed.get() else { return Ok(()) };
        for (position, bytes) in &writes.pieces {
            self.restore(*position, bytes)?;
        }
        if let Some(from) = writes.suspect_from {
            self.rewrite_suspect(from)?;
        }
        self.postponed.clear();
        Ok(())
    }

    /// Writes the batches from file position `from` on again, from the page cache, because a full disk may
    /// have dropped them. If a batch is no longer intact there, the file stays marked as having lost bytes,
    /// which are later restored from the journal.
    fn rewrite_suspect(&self, from: u64) -> io::Result<()> {
        let full = io::Error::from(io::ErrorKind::StorageFull);
        self.file.written_again(from, from);
        self.file.invalidate(&full);

        let nothing_restored = UncheckedRanges { end: u64::MAX, ..UncheckedRanges::default() };
        if self.refill(&nothing_restored)?.is_some() {
            self.file.invalidate(&full);
        }
        Ok(())
    }
}

/// A read-only view of a segment's file, in which the bytes that wait in memory for disk space appear as if
/// they were written.
struct PostponedFileView {
    file: Option<Arc<dyn DiskFile>>,
    writes: Arc<PostponedBytes>,
    len: u64,
}

impl PostponedFileView {
    /// Fills the start of `buffer` with the bytes at `position`, from a single source: either one write that
    /// waits in memory, or the file up to the next such write. Returns the number of bytes read.
    fn read_part(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        if let Some(bytes) = self.writes.bytes_at(position) {
            let len = bytes.len().min(buffer.len());
            buffer[..len].copy_from_slice(&bytes[..len]);
            return Ok(len);
        }

        let next_piece = self.writes.pieces.range(position..).next().map_or(u64::MAX, |(start, _)| *start);
        let len = (next_piece - position).min(buffer.len() as u64) as usize;
        let read = match &self.file {
            Some(file) => file.read_at(&mut buffer[..len], position)?,
            None => 0,
        };
        if read > 0 {
            return Ok(read);
        }

        // This range lies beyond the end of the real file, and no waiting write covers it. Return zeros, as
        // the file will have there once the later bytes are written.
        buffer[..len].fill(0);
        Ok(len)
    }
}

impl fmt::Debug for PostponedFileView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PostponedFileView({} pieces)", self.writes.pieces.len())
    }
}

impl DiskFile for PostponedFileView {
    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let len = self.len.saturating_sub(position).min(buffer.len() as u64) as usize;
        let mut read = 0;
        while read < len {
            read += self.read_part(&mut buffer[read..len], position + read as u64)?;
        }
        Ok(len)
    }

    fn write_all_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }

    fn reserve(&self, _: u64, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }

    fn is_cached(&self, _: u64, _: u64) -> Option<bool> {
        None
    }

    /// Offers no file descriptor, because `sendfile` would miss the bytes that are only in memory.
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn postponed_writes_read_like_a_file(
            steps in prop::collection::vec((0..60usize, 0..20usize), 1..12),
        ) {
            let mut writes = PostponedBytes::default();
            let mut model: Vec<u8> = Vec::new();
            for (value, (position, len)) in (1u8..).zip(steps) {
                if len == 0 {
                    writes.truncate(position as u64);
                    model.resize(position, 0);
                } else {
                    writes.insert(position as u64, Bytes::from(vec![value; len]));
                    model.resize(model.len().max(position + len), 0);
                    model[position..position + len].fill(value);
                }
            }

            let overlay = PostponedFileView { file: None, writes: Arc::new(writes), len: model.len() as u64 };
            let mut found = vec![u8::MAX; model.len()];
            overlay.read_exact_at(&mut found, 0).expect("read");
            prop_assert_eq!(found, model);
        }
    }
}

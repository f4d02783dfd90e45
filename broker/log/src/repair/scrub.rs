//! Scrubbing: a log's flushed bytes are read again and their checksums verified, one piece at a time. The
//! reads use direct I/O, because the page cache would hide what the disk holds, and is needed for other data.

use std::io::{self, IoSlice};
use std::ops::Range;

use loggos_protocol::batch::{self, BatchHeader};
use loggos_protocol::error::BatchError;
use loggos_protocol::ids::Offset;
use loggos_storage::buffer::Buffer;
use loggos_storage::contention;
use loggos_storage::disk::{DIRECT_ALIGNMENT, OpenMode, is_unreadable};

use crate::{LogError, LogRepairer, LogSlice};

/// A batch larger than this isn't read by direct I/O into one buffer, because its length field may be
/// corrupt. It is verified through the page cache instead, in steps.
const BATCH_BYTES_MAX: u64 = 8 << 20;

/// The result of scrubbing one piece of a log: reading it from the disk, and verifying its checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScrubResult {
    /// The piece is intact, and the next piece begins at offset `next`.
    Intact {
        next: Offset,
        /// How many bytes were read.
        bytes: usize,
    },
    /// The scrub has reached the log's flushed end.
    End,
    /// The batch that contains this offset is corrupt or missing. Once [`LogRepairer::survey`] has recorded
    /// the damage, later calls of `scrub` skip that batch.
    Corrupt(Offset),
}

impl LogRepairer<'_> {
    /// Reads and verifies up to `max_bytes` of flushed batches from offset `from` on, but at least one batch.
    /// Waits for the disk.
    ///
    /// # Errors
    /// Disk errors, and `OutOfRange`.
    pub fn scrub(&self, from: Offset, max_bytes: usize) -> Result<ScrubResult, LogError> {
        let from = from.max(self.log.log_start());
        let checked = self
            .log
            .read(from, self.log.flushed_end(), (max_bytes, true))
            .and_then(|slice| slice.map_or(Ok(ScrubResult::End), |slice| self.scrub_slice(slice)));
        match checked {
            Err(LogError::Missing { next, .. }) => Ok(ScrubResult::Intact { next, bytes: 0 }),
            Err(LogError::Corrupt { .. }) => Ok(ScrubResult::Corrupt(from)),
            checked => checked,
        }
    }

    fn scrub_slice(&self, mut slice: LogSlice) -> Result<ScrubResult, LogError> {
        let mut corrupt_from = None;
        if let Some((buffer, stored)) = read_directly(&mut slice) {
            let stored = &buffer[stored];
            let (next, bytes) = self.intact_prefix(&slice, stored);
            let is_rest_partial = match BatchHeader::decode(&stored[bytes..]) {
                Ok(header) => bytes + header.total_len() > stored.len(),
                Err(error) => matches!(error, BatchError::Cut { .. }),
            };
            if bytes > 0 && is_rest_partial && stored.len() == slice.len {
                return Ok(ScrubResult::Intact { next, bytes });
            }
            corrupt_from = Some(slice.position + bytes as u64);
        }

        // The direct read found corruption or wasn't possible, so verify the batches through the page cache.
        // Corruption that is there too is reported, and shortens `slice`. If the cache has an intact copy of
        // bytes that are corrupt on the disk, that copy is written back below.
        let next = slice.verify()?;
        let bytes = slice.len();
        if let Some(from) = corrupt_from
            && from < slice.position + bytes as u64
        {
            self.rewrite_from_cache(&slice, from)?;
        }
        Ok(ScrubResult::Intact { next, bytes })
    }

    /// Finds the intact batches at the start of `stored`, the bytes of `slice` as they were read from the
    /// disk. Returns the offset after those batches, and their length in bytes.
    fn intact_prefix(&self, slice: &LogSlice, stored: &[u8]) -> (Offset, usize) {
        let epochs = self.log.epochs();
        let mut next = slice.base;
        let mut bytes = 0;
        for view in batch::scan(stored).map_while(Result::ok) {
            let fits = slice.segment.follows(next, view.header.base_offset) && epochs.admits(&view.header);
            if !fits || view.check_crc().is_err() {
                break;
            }
            next = view.header.next_offset();
            bytes += view.bytes.len();
        }
        (next, bytes)
    }

    /// Repairs corruption on the disk from the page cache, which still has an intact copy: writes the bytes
    /// of `slice` back to their file, from byte `position` on. This needs no other replica.
    fn rewrite_from_cache(&self, slice: &LogSlice, position: u64) -> Result<(), LogError> {
        let segment = &slice.segment;
        let path = slice.path();
        let failed = |error| LogError::io("rewrite a corrupt batch in", path, error);

        // Lock out truncations, and the replacement of segment files by compaction or repair, from the read
        // of the cached bytes until they are written back.
        let writer = self.log.writer.lock();
        let files = self.log.segments.lock_files()?;
        self.log.core.check()?;
        // If the segment has unsynced appends, don't write to its last synced page, because a direct write to
        // that page may be in flight. Also skip a segment that compaction or repair has replaced, since its
        // path now names another file.
        let synced = segment.synced_len();
        let limit = if segment.is_dirty() { synced - synced % slice.file.page_bytes() } else { synced };
        let len = limit.min(slice.position + slice.len as u64).saturating_sub(position) as usize;
        if len == 0 || !self.log.segments.contains(segment) {
            return Ok(());
        }

        let cached = LogSlice { position, len, ..slice.clone() };
        let cached = contention::in_foreground(|| cached.read()).map_err(failed)?;
        let file =
            segment.disk().open(path, OpenMode { unshared: true, ..OpenMode::default() }).map_err(failed)?;
        file.write_all_at(&[IoSlice::new(&cached)], position).map_err(failed)?;
        drop(writer);
        drop(files);

        file.sync_data().map_err(failed)?;
        tracing::warn!(
            log = %self.log.id(), path = %path.display(), position,
            "a batch was corrupt on the disk, and is rewritten from the page cache; check the disk"
        );
        Ok(())
    }
}

/// Shortens a slice to its synced bytes, and reads those by direct I/O, up to the first unreadable page.
/// `None` if the first batch is not synced yet or too large, or if direct I/O is unavailable.
fn read_directly(slice: &mut LogSlice) -> Option<(Buffer, Range<usize>)> {
    let segment = &slice.segment;
    let position = slice.position;
    let len = segment.synced_len().saturating_sub(position).min(slice.len as u64);
    if len < slice.first_len || slice.first_len > BATCH_BYTES_MAX {
        return None;
    }

    let mode = OpenMode { read_only: true, direct: true, ..OpenMode::default() };
    let file = segment.disk().open(segment.path(), mode).ok()?;
    let start = position as usize % DIRECT_ALIGNMENT;
    let from = position - start as u64;
    let end = start + len as usize;
    let mut buffer = Buffer::new(end.next_multiple_of(DIRECT_ALIGNMENT)).ok()?;

    let read = match file.read_at(&mut buffer, from) {
        Err(error) if is_unreadable(&error) => {
            let pages = buffer.chunks_mut(DIRECT_ALIGNMENT).zip((from..).step_by(DIRECT_ALIGNMENT));
            pages.map(|(page, at)| file.read_at(page, at)).map_while(io::Result::ok).sum()
        }
        read => read.ok()?,
    };

    slice.len = len as usize;
    Some((buffer, start..read.clamp(start, end)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::{LeaderEpoch, PartitionId, Timestamp, TopicId};
    use loggos_storage::disk::FsDisk;

    use super::*;
    use crate::{LogDir, LogDirOptions, TopicConfig};

    mod on_linux {
        use super::*;

        #[test]
        fn corruption_behind_the_cache_is_rewritten_and_any_other_is_reported() {
            // The directory is beside the test binary, because a temporary file system may lack direct I/O.
            let binary = std::env::current_exe().expect("a path");
            let root = tempfile::tempdir_in(binary.parent().expect("a directory")).expect("a directory");
            let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
            let dir =
                LogDir::open(Arc::new(FsDisk), root.path(), options, || Timestamp::new(1)).expect("opens");
            let requested = [(TopicId::from_bytes([1; 16]), "t".into(), PartitionId::new(0))];
            let log = dir.create(&requested, &TopicConfig::default()).expect("created").remove(0);
            for _ in 0..5 {
                let mut builder = BatchBuilder::new(BatchOptions::default());
                let timestamp = Timestamp::new(1);
                builder.push(&RecordView { key: None, value: Some(&[7; 3000]), headers: &[], timestamp });
                log.append_as_leader(builder.build(), LeaderEpoch::new(0), timestamp).expect("appended");
            }
            dir.checkpoint().expect("synced");
            let pass = || {
                let mut at = Offset::ZERO;
                loop {
                    match log.repairer().scrub(at, 1 << 20).expect("read") {
                        ScrubResult::Intact { next, .. } => at = next,
                        last => break last,
                    }
                }
            };
            let (path, cache) = (log.segments.read()[0].path().to_owned(), root.path().join("cached"));
            let intact = fs::read(&path).expect("a segment");
            let mut corrupt = intact.clone();
            corrupt[intact.len() / 2] ^= 1;
            // Simulate corruption on the disk behind an intact page cache. The log keeps reading the renamed,
            // intact file through its open descriptor, while the scrub's direct read opens the corrupt file
            // at the segment's path.
            fs::rename(&path, &cache).expect("renamed");
            fs::write(&path, &corrupt).expect("written");
            assert_eq!(pass(), ScrubResult::End);
            assert!(fs::read(&path).expect("a segment") == intact && dir.logs_to_repair().is_empty());

            [path, cache].iter().for_each(|path| fs::write(path, &corrupt).expect("written"));
            assert_eq!(pass(), ScrubResult::Corrupt(Offset::new(2)));
            assert_eq!([dir.logs_to_repair().len(), dir.logs_to_repair().len()], [1, 1]);
        }
    }
}

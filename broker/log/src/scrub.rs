//! Scrubbing: a log's flushed bytes are read again and checked, a piece at a time. They are read by direct
//! I/O, because the page cache would hide what the disk holds, and has better uses.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::sync::Arc;

use loggos_protocol::batch;
use loggos_protocol::ids::Offset;
use loggos_storage::buffer::Buffer;
use loggos_storage::disk::{DIRECT_ALIGNMENT, OpenMode, is_unreadable};

use crate::{Log, LogError, LogSlice};

/// A larger batch is checked through the page cache, in steps, because its length may be corrupt.
const BATCH_BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scrubbed {
    /// So many bytes are intact; the next piece begins at this offset.
    Intact {
        next: Offset,
        /// How much was read.
        bytes: usize,
    },
    /// There is nothing more that is flushed.
    End,
    /// The batch that contains this offset is corrupt or missing. After [`Log::survey`] it is skipped.
    Corrupt(Offset),
}

impl Log {
    /// Reads up to `max_bytes` of flushed batches from `from` on, one at least, and checks them. Waits for
    /// the disk.
    ///
    /// # Errors
    /// The disk's, and `OutOfRange`.
    pub fn scrub(&self, from: Offset, max_bytes: usize) -> Result<Scrubbed, LogError> {
        let from = from.max(self.log_start());
        let checked = self
            .read(from, self.flushed_end(), (max_bytes, true))
            .and_then(|slice| slice.map_or(Ok(Scrubbed::End), |slice| self.scrub_slice(slice)));
        match checked {
            Err(LogError::Missing { next, .. }) => Ok(Scrubbed::Intact { next, bytes: 0 }),
            Err(LogError::Corrupt { .. }) => Ok(Scrubbed::Corrupt(from)),
            checked => checked,
        }
    }

    fn scrub_slice(&self, mut slice: LogSlice) -> Result<Scrubbed, LogError> {
        let Some((buffer, stored)) = read_directly(&slice) else {
            return Ok(Scrubbed::Intact { next: slice.verify()?, bytes: slice.len() });
        };
        let (epochs, mut next, mut bytes) = (self.writer.lock().epochs.clone(), slice.base, 0);
        for view in batch::scan(&buffer[stored]).map_while(Result::ok) {
            let header = &view.header;
            if !slice.segment.follows(next, header.base_offset)
                || !epochs.admits(header)
                || view.check_crc().is_err()
            {
                break;
            }
            (next, bytes) = (header.next_offset(), bytes + view.bytes.len());
        }
        if bytes == 0 {
            // The ordinary check reports the batch, unless the page cache has an intact copy.
            slice.len = slice.first_len as usize;
            (next, bytes) = (slice.verify()?, slice.len());
            self.rewrite_from_cache(&slice)?;
        }
        Ok(Scrubbed::Intact { next, bytes })
    }

    /// Writes cached bytes over their own position, which repairs the disk without another replica.
    fn rewrite_from_cache(&self, slice: &LogSlice) -> Result<(), LogError> {
        let (segment, path) = (&slice.segment, slice.path());
        let failed = |error| LogError::io("rewrite a corrupt batch in", path, error);
        let locks = (self.writer.lock(), self.lock_segment_files()?);
        self.core.check()?;
        let page_end = (slice.position + slice.len as u64).next_multiple_of(DIRECT_ALIGNMENT as u64);
        // A direct write may be in flight to the last page, and a replaced segment's path names another file.
        if (segment.is_dirty() && !segment.is_synced_at(page_end - 1))
            || !self.segments.read().iter().any(|listed| Arc::ptr_eq(listed, segment))
        {
            return Ok(());
        }
        let file =
            segment.disk().open(path, OpenMode { unshared: true, ..OpenMode::default() }).map_err(failed)?;
        file.write_all_at(&[IoSlice::new(&slice.read().map_err(failed)?)], slice.position).map_err(failed)?;
        drop(locks);
        file.sync_data().map_err(failed)?;
        tracing::warn!(
            log = %self.id(), path = %path.display(), position = slice.position,
            "a batch was corrupt on the disk, and is rewritten from the page cache; check the disk"
        );
        Ok(())
    }
}

/// A slice's bytes on the disk, up to the first unreadable page. `None` if its first batch is not synced yet,
/// or without direct I/O.
fn read_directly(slice: &LogSlice) -> Option<(Buffer, Range<usize>)> {
    let LogSlice { segment, position, .. } = slice;
    let len = segment.synced_len().saturating_sub(*position).min(slice.len as u64);
    if len < slice.first_len || slice.first_len > BATCH_BYTES_MAX {
        return None;
    }
    let mode = OpenMode { read_only: true, direct: true, ..OpenMode::default() };
    let file = segment.disk().open(segment.path(), mode).ok()?;
    let start = *position as usize % DIRECT_ALIGNMENT;
    let (from, end) = (position - start as u64, start + len as usize);
    let mut buffer = Buffer::new(end.next_multiple_of(DIRECT_ALIGNMENT)).ok()?;
    let read = match file.read_at(&mut buffer, from) {
        Err(error) if is_unreadable(&error) => {
            let pages = buffer.chunks_mut(DIRECT_ALIGNMENT).zip((from..).step_by(DIRECT_ALIGNMENT));
            pages.map(|(page, at)| file.read_at(page, at)).map_while(io::Result::ok).sum()
        }
        read => read.ok()?,
    };
    Some((buffer, start..read.clamp(start, end)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::{LeaderEpoch, PartitionId, Timestamp, TopicId};
    use loggos_storage::disk::FsDisk;

    use super::*;
    use crate::{LogDir, LogDirOptions, TopicConfig};

    #[test]
    fn corruption_behind_the_cache_is_rewritten_and_any_other_is_reported() {
        // Beside the test binary, because a temporary file system may lack direct I/O.
        let binary = std::env::current_exe().expect("a path");
        let root = tempfile::tempdir_in(binary.parent().expect("a directory")).expect("a directory");
        let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
        let dir = LogDir::open(Arc::new(FsDisk), root.path(), options, || Timestamp::new(1)).expect("opens");
        let requested = [(TopicId::from_bytes([1; 16]), "t".into(), PartitionId::new(0))];
        let log = dir.create(&requested, &TopicConfig::default()).expect("created").remove(0);
        for _ in 0..5 {
            let (mut builder, timestamp) = (BatchBuilder::new(BatchOptions::default()), Timestamp::new(1));
            builder.push(&RecordView { key: None, value: Some(&[7; 3000]), headers: &[], timestamp });
            log.append_as_leader(builder.build(), LeaderEpoch::new(0), timestamp).expect("appended");
        }
        dir.checkpoint().expect("synced");
        let pass = || {
            let mut at = Offset::ZERO;
            loop {
                match log.scrub(at, 1 << 20).expect("read") {
                    Scrubbed::Intact { next, .. } => at = next,
                    last => break last,
                }
            }
        };
        let (path, cache) = (log.segments.read()[0].path().to_owned(), root.path().join("cached"));
        let intact = fs::read(&path).expect("a segment");
        let mut corrupt = intact.clone();
        corrupt[intact.len() / 2] ^= 1;
        // The file that the log has open stands for the cache, and the one at its path for the disk.
        fs::rename(&path, &cache).expect("renamed");
        fs::write(&path, &corrupt).expect("written");
        assert_eq!(pass(), Scrubbed::End);
        assert!(fs::read(&path).expect("a segment") == intact && dir.logs_to_repair().is_empty());

        [path, cache].iter().for_each(|path| fs::write(path, &corrupt).expect("written"));
        assert_eq!(pass(), Scrubbed::Corrupt(Offset::new(2)));
        assert_eq!([dir.logs_to_repair().len(), dir.logs_to_repair().len()], [1, 1]);
    }
}

//! Lets a broker that has replayed the journal into many logs start serving without first writing a
//! checkpoint, which would have to sync them all (write-path.md). Instead, the batches that recovery found
//! only in the segments are copied into the journal, so that the journal can restore every log after another
//! crash.

use std::io;
use std::sync::Arc;

use loggos_protocol::ids::Timestamp;
use loggos_storage::disk::OpenMode;

use super::LogDirState;
use crate::files::removal::remove_metadata;
use crate::flush::journal_entry::UnjournalledBatch;
use crate::recovery::UnjournalledTail;
use crate::segment::Segment;
use crate::{LogError, checkpoint};

/// If recovery found more bytes than this in segments but not in the journal, startup writes a checkpoint
/// instead of copying them into the journal.
const TAIL_BYTES_MAX: u64 = 16 << 20;

impl LogDirState {
    /// Copies `tails`, the batches that recovery found at the ends of segments but not in the journal, into
    /// the journal, and waits until they are durable. Returns false if startup has to write a checkpoint
    /// instead.
    pub(super) fn resume(&self, tails: &[UnjournalledTail]) -> Result<bool, LogError> {
        let bytes: u64 = tails.iter().map(UnjournalledTail::bytes).sum();
        let replayed = self.logs.read().len().saturating_sub(self.untouched.len());
        // Copy the batches only if they fit easily into the journal's free space. An append to a full journal
        // would wait for a checkpoint, and the thread that writes checkpoints isn't running yet.
        let fits = bytes <= TAIL_BYTES_MAX.min(self.commit.journal().capacity_bytes() / 16)
            && self.journal_used() < 0.6;
        if !fits || !self.are_many(replayed) || self.sync_journal().is_err() {
            return Ok(false);
        }
        if !tails.is_empty() && self.check_space().is_err() {
            return Ok(false);
        }

        let Ok(batches) = tails.iter().map(UnjournalledTail::read).collect::<io::Result<Vec<_>>>() else {
            return Ok(false);
        };
        for (UnjournalledTail { log, .. }, batches) in tails.iter().zip(batches) {
            debug_assert!(!log.integrity.is_suspect(), "only a checkpoint stores a suspicion");
            let bytes = batches.iter().map(|written| written.batch.len()).sum();
            self.commit.journal_batches(&log.core, &batches, bytes);
        }

        // A recovered log already counts these batches as flushed, so startup must wait until the journal has
        // written them.
        if !tails.is_empty() {
            self.commit.drain_journal()?;
        }
        Ok(tails.iter().all(|tail| tail.log.failure().is_none()))
    }

    /// Checks that the disk isn't full, by allocating a temporary file. On a full disk the journal would
    /// refuse new entries, so startup writes a checkpoint instead, which can free space by deleting the
    /// reserve file.
    fn check_space(&self) -> io::Result<()> {
        let path = self.path.join(checkpoint::TEMPORARY_FILE);
        let file = self.disk.open(&path, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
        let reserved = file.reserve(0, (self.commit.journal().capacity_bytes() / 4).min(4 * TAIL_BYTES_MAX));
        remove_metadata(self.disk.as_ref(), &path).and(reserved)
    }

    /// Syncs the journal and the log directory. A killed process may have left the journal's last write, or
    /// the rename of the checkpoint file, only in the page cache.
    fn sync_journal(&self) -> io::Result<()> {
        let journal = &self.journal_location.path;
        for file in self.disk.list(journal)?.into_iter().filter(|entry| entry.len > 0) {
            self.disk.open(&journal.join(file.name), OpenMode::default())?.sync_data()?;
        }
        self.disk.sync_dir(journal)?;
        self.disk.sync_dir(&self.path)
    }
}

impl UnjournalledTail {
    /// Each segment that has batches which the journal lacks, and the byte position at which those batches
    /// begin in the segment.
    fn parts(&self) -> Vec<(Arc<Segment>, u64)> {
        let (base, position) = self.from;
        let segments = self.log.segments.read();
        let later = segments.iter().filter(|segment| segment.base >= base);
        later.map(|segment| (Arc::clone(segment), if segment.base == base { position } else { 0 })).collect()
    }

    fn bytes(&self) -> u64 {
        self.parts().iter().map(|(segment, from)| segment.len().saturating_sub(*from)).sum()
    }

    fn read(&self) -> io::Result<Vec<UnjournalledBatch>> {
        let mut batches = Vec::new();
        for (segment, from) in self.parts() {
            let mut found = Vec::new();
            let end = segment.walk(from, segment.len(), &mut |located| {
                found.push(located);
                true
            })?;
            if end != segment.len() {
                return Err(io::ErrorKind::InvalidData.into());
            }

            for located in found {
                let batch = segment.batch_at(&located)?;
                let time = batch.greatest_time().unwrap_or(Timestamp::NONE);
                batches.push(UnjournalledBatch {
                    segment: segment.base,
                    position: located.position,
                    batch,
                    time,
                });
            }
        }
        Ok(batches)
    }
}

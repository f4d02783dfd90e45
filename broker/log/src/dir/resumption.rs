//! Lets a start that has replayed many logs serve without a checkpoint (write-path.md). The journal
//! gets the batches that only the segments had, and then covers the logs as before the process ended.

use std::io;
use std::sync::Arc;

use loggos_protocol::ids::Timestamp;
use loggos_storage::disk::OpenMode;

use super::Inner;
use crate::entry::Written;
use crate::recovery::Tail;
use crate::removal::remove_metadata;
use crate::segment::Segment;
use crate::{LogError, checkpoint};

/// The most bytes of tails that are copied into the journal.
const TAIL_BYTES_MAX: u64 = 16 << 20;

impl Inner {
    /// Makes `tails` durable in the journal. False if the start has to write a checkpoint instead.
    pub(super) fn resume(&self, tails: &[Tail]) -> Result<bool, LogError> {
        let bytes: u64 = tails.iter().map(Tail::bytes).sum();
        let replayed = self.logs.read().len().saturating_sub(self.untouched.len());
        // No checkpoint would free space for an append that waits.
        let fits = bytes <= TAIL_BYTES_MAX.min(self.commit.journal().capacity_bytes() / 16)
            && self.journal_used() < 0.6;
        if !fits || !self.are_many(replayed) || self.sync_journal().is_err() {
            return Ok(false);
        }
        if !tails.is_empty() && self.check_space().is_err() {
            return Ok(false);
        }

        let Ok(batches) = tails.iter().map(Tail::read).collect::<io::Result<Vec<_>>>() else {
            return Ok(false);
        };
        for (Tail { log, .. }, batches) in tails.iter().zip(batches) {
            debug_assert!(!log.integrity.is_suspect(), "only a checkpoint stores a suspicion");
            self.commit.journal_batches(&log.core, batches);
        }

        // A recovered log counts its tail as flushed already, so the start must wait for these writes.
        if !tails.is_empty() {
            self.commit.drain_journal()?;
        }
        Ok(tails.iter().all(|tail| tail.log.failure().is_none()))
    }

    /// On a full disk the journal would refuse the tails, while a checkpoint has the reserve.
    fn check_space(&self) -> io::Result<()> {
        let path = self.path.join(checkpoint::TEMPORARY_FILE);
        let file = self.disk.open(&path, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
        let reserved = file.reserve(0, (self.commit.journal().capacity_bytes() / 4).min(4 * TAIL_BYTES_MAX));
        remove_metadata(self.disk.as_ref(), &path).and(reserved)
    }

    /// A killed process may have left the last group, or the checkpoint's name, in the page cache.
    fn sync_journal(&self) -> io::Result<()> {
        let journal = &self.journal_location.path;
        for file in self.disk.list(journal)?.into_iter().filter(|entry| entry.len > 0) {
            self.disk.open(&journal.join(file.name), OpenMode::default())?.sync_data()?;
        }
        self.disk.sync_dir(journal)?;
        self.disk.sync_dir(&self.path)
    }
}

impl Tail {
    /// Each of its segments, with the position at which it begins there.
    fn parts(&self) -> Vec<(Arc<Segment>, u64)> {
        let (base, position) = self.from;
        let segments = self.log.segments.read();
        let later = segments.iter().filter(|segment| segment.base >= base);
        later.map(|segment| (Arc::clone(segment), if segment.base == base { position } else { 0 })).collect()
    }

    fn bytes(&self) -> u64 {
        self.parts().iter().map(|(segment, from)| segment.len().saturating_sub(*from)).sum()
    }

    fn read(&self) -> io::Result<Vec<Written>> {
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
                batches.push(Written { segment: segment.base, position: located.position, batch, time });
            }
        }
        Ok(batches)
    }
}

//! Rewrites segment data that a full disk has dropped. Some file systems allocate space only at writeback,
//! and the kernel then reports the error once and marks the pages clean. The journal still has all
//! acknowledged batches, because it isn't released before a checkpoint has synced them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use loggos_protocol::ids::Offset;
use loggos_storage::journal::Replayed;

use super::LogDirState;
use crate::flush::journal_entry::{self, LogChange, ReplicaIncarnation};
use crate::segment::{Segment, UncheckedRanges};
use crate::{Log, LogError};

/// A segment whose writes a full disk has dropped, and the byte ranges that were written again from the
/// journal so far.
struct SegmentToRewrite {
    log: Arc<Log>,
    segment: Arc<Segment>,
    restored: UncheckedRanges,
}

impl LogDirState {
    /// Repeats the segment writes of `logs` that the kernel has dropped at writeback because the disk was
    /// full. The bytes come from the journal or the page cache. Waits for the disk.
    ///
    /// # Errors
    /// `Full` while there is no space yet, and errors that take the directory offline.
    pub(super) fn refill<'a>(&self, logs: impl Iterator<Item = &'a Arc<Log>>) -> Result<(), LogError> {
        let logs: Vec<&Arc<Log>> = logs.filter(|log| log.segments.has_lost()).collect();
        if logs.is_empty() {
            return Ok(());
        }
        tracing::warn!(
            logs = logs.len(),
            "disk full: segment writes were lost; rewriting them from the journal"
        );

        // Lock the logs against appends and truncations, and hand their waiting batches to the journal, so
        // that the journal is complete when it is read below.
        let mut writers: Vec<_> = logs.iter().map(|log| log.writer.lock()).collect();
        for (log, writer) in logs.iter().zip(&mut writers) {
            writer.unflushed.journal_held(log);
        }
        self.commit.drain_journal()?;

        let mut lost: BTreeMap<(ReplicaIncarnation, Offset), SegmentToRewrite> = BTreeMap::new();
        for log in logs {
            let segments = log.segments.read();
            for segment in segments.iter().filter(|segment| segment.lost_from().is_some()) {
                let restored = UncheckedRanges { end: u64::MAX, ..UncheckedRanges::default() };
                let one = SegmentToRewrite { log: Arc::clone(log), segment: Arc::clone(segment), restored };
                lost.insert((log.id().replica(), segment.base), one);
            }
        }

        self.restore_from_journal(&mut lost)?;
        for SegmentToRewrite { log, segment, restored } in lost.into_values() {
            match segment.refill(&restored) {
                Ok(None) => {}
                // The batch at this position can't be written again, because neither the journal nor the page
                // cache has it. Report the segment as corrupt.
                Ok(Some(position)) => {
                    let path = segment.path().to_owned();
                    log.integrity.report(&LogError::Corrupt { path, position });
                }
                Err(error) => return Err(LogError::io("write again", segment.path(), error)),
            }
        }
        Ok(())
    }

    /// Writes the journal's appends to the `lost` segments again, except for appends that a later truncation
    /// has removed. Those would overwrite the batches that replaced them, and the journal can't restore such
    /// batches if they were synced directly in the segment or are never flushed.
    fn restore_from_journal(
        &self,
        lost: &mut BTreeMap<(ReplicaIncarnation, Offset), SegmentToRewrite>,
    ) -> Result<(), LogError> {
        let mut truncations = BTreeMap::<ReplicaIncarnation, VecDeque<_>>::new();
        self.for_each_change(|replica, change| {
            if let LogChange::Truncate { segment, position, .. } = change {
                truncations.entry(replica).or_default().push_back((segment, position));
            }
        })?;

        // Read the journal a second time, and write its appends. Each truncation is popped as it is passed,
        // so `truncations` holds only those that come after the current entry.
        let mut failed = Ok(());
        self.for_each_change(|replica, change| match change {
            LogChange::Truncate { .. } => drop(truncations.entry(replica).or_default().pop_front()),
            LogChange::Append { segment, position, batch }
            | LogChange::Fragment { segment, position, bytes: batch } => {
                if failed.is_err() {
                    return;
                }
                let Some(found) = lost.get_mut(&(replica, segment)) else { return };

                let later = truncations.get(&replica).into_iter().flatten().copied();
                let limit = later.fold((segment, found.segment.len()), Ord::min);
                // Restore only the entry's bytes before `limit`, the earliest later truncation. An entry can
                // hold a byte range that spans several batches, of which only the last ones were truncated.
                let (base, end) = limit.min((segment, position + batch.len() as u64));
                if base < segment || end <= position {
                    return;
                }

                match found.segment.restore(position, &batch[..(end - position) as usize]) {
                    Ok(()) => found.restored.note(position, end),
                    Err(error) => failed = Err(LogError::io("write again", found.segment.path(), error)),
                }
            }
            _ => {}
        })?;
        failed
    }

    fn for_each_change(&self, mut visit: impl FnMut(ReplicaIncarnation, LogChange)) -> Result<(), LogError> {
        let mut visit_group = |replayed| {
            if let Replayed::Group { entries, .. } = replayed {
                for (replica, change) in entries.iter().filter_map(journal_entry::decode) {
                    visit(replica, change);
                }
            }
        };

        let mut from = None;
        loop {
            from = self.commit.journal().reread(from, &mut visit_group)?.next;
            if from.is_none() {
                return Ok(());
            }
        }
    }
}

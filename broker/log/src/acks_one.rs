//! Remembers across restarts which records a replica may have acknowledged without replication (`acks=1`). A
//! new leader may lack those records, and their truncation is then a loss that the diagnostic command
//! `doctor` reports.
//!
//! Writing the log directory's checkpoint file for each batch would cost too much. So a running log records
//! only the batches' leader epoch, and after a crash all records of that epoch count as possibly
//! acknowledged. A clean stop adds the exact end offset.

use loggos_protocol::ids::{LeaderEpoch, Offset};

use crate::Log;
use crate::checkpoint::LogCheckpoint;

impl LogCheckpoint {
    /// Whether the records from `offset` on, which the leader lacks, may have been acknowledged to a
    /// producer: either with `acks=1`, or before the unclean election of `unclean_epoch`.
    pub(super) fn was_acknowledged(&self, offset: Offset, unclean_epoch: Option<LeaderEpoch>) -> bool {
        let epoch = self.epochs.iter().rfind(|(_, first)| *first <= offset).map(|(epoch, _)| *epoch);
        let is_in_acks_one_epoch = self.acks_one_epoch.is_some() && epoch <= self.acks_one_epoch;
        let is_before_acks_one_end = self.acks_one_end.is_none_or(|end| offset < end);

        epoch < unclean_epoch || (is_in_acks_one_epoch && is_before_acks_one_end)
    }
}

impl Log {
    /// Records that a batch with `acks=1` was appended in `epoch`. The first such batch of an epoch, or since
    /// the broker started, requests a checkpoint, so that the epoch is still known after a crash.
    pub fn note_acks_one(&self, epoch: LeaderEpoch) {
        let marks = &self.core.acks_one;
        if marks.epoch() >= Some(epoch) && marks.end().is_none() {
            return;
        }
        marks.set(marks.epoch().max(Some(epoch)), None);

        // Count a change of the log's state, so that the next checkpoint stores the new `acks=1` epoch. A
        // checkpoint skips unchanged logs, and the previous checkpoint may already include the batch's
        // append.
        self.write_isolated(|| self.writer.lock().changes += 1);
        self.commit.want_checkpoint();
    }

    /// Records for the next checkpoint that no record from `end` on was acknowledged with `acks=1`. That
    /// holds until the next [`Log::note_acks_one`].
    pub fn note_acks_one_end(&self, end: Offset) {
        let marks = &self.core.acks_one;
        if marks.epoch().is_none() || marks.end() == Some(end) {
            return;
        }

        marks.set_end(end);
        self.write_isolated(|| self.writer.lock().changes += 1);
    }

    /// The end offset of the records that this replica may have acknowledged with `acks=1`.
    pub fn acks_one_end(&self) -> Offset {
        let marks = &self.core.acks_one;
        let Some((_, epoch_end)) = marks.epoch().and_then(|epoch| self.epoch_end(epoch)) else {
            return Offset::ZERO;
        };
        marks.end().map_or(epoch_end, |end| end.min(epoch_end))
    }
}

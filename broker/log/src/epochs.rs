//! The leader epoch cache (KIP-101): the start offset of each leader epoch, from which a follower finds where
//! its log diverged. The cache is stored in the checkpoint. Pure.
//!
//! The cache also checks batches after corruption. A *hole* is a range of offsets that corruption has taken
//! from the log, and that `repair` fills from another replica.

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::{LeaderEpoch, Offset};

/// A log's leader epochs with their start offsets. Both epochs and offsets strictly increase.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderEpochCache {
    starts: Vec<(LeaderEpoch, Offset)>,
    /// From this offset on, each batch has exactly the epoch that `starts` gives. Earlier batches can have a
    /// lower epoch after the registry (the cluster's metadata) was restored from a backup, and a range of
    /// offsets lost to corruption can hide where an epoch began.
    exact_from: Offset,
}

impl LeaderEpochCache {
    /// Builds the cache from a checkpoint's pairs. Pairs that are out of order are dropped.
    pub fn new(pairs: impl IntoIterator<Item = (LeaderEpoch, Offset)>) -> Self {
        let mut epochs = Self::default();
        for (epoch, start) in pairs {
            epochs.assign(epoch, start);
        }
        epochs
    }

    pub fn pairs(&self) -> &[(LeaderEpoch, Offset)] {
        &self.starts
    }

    #[inline]
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.starts.last().map(|(epoch, _)| *epoch)
    }

    /// Notes that a batch of `epoch` begins at `start`. Only an epoch above the latest is added.
    #[inline]
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) {
        if epoch.raw() < 0 || self.latest().is_some_and(|latest| epoch <= latest) {
            return;
        }

        // Remove a previous epoch that got no record before this epoch began.
        self.starts.pop_if(|(_, last)| *last >= start);
        self.starts.push((epoch, start));
        debug_assert!(self.starts.is_sorted_by(|a, b| a.0 < b.0), "leader epochs ascend");
    }

    #[inline]
    pub(super) fn appended(&mut self, header: &BatchHeader) {
        // Remove a last epoch that has no records and is higher than this batch's epoch. A checkpoint can
        // hold such an epoch if this replica was the leader but appended nothing, and then fetched batches of
        // an older epoch as a follower.
        self.starts.pop_if(|(epoch, start)| *epoch > header.leader_epoch && *start >= header.base_offset);
        self.assign(header.leader_epoch, header.base_offset);
        if self.latest() != Some(header.leader_epoch) {
            self.exact_from = header.next_offset();
        }

        debug_assert!(
            header.leader_epoch.raw() < 0 || self.latest() >= Some(header.leader_epoch),
            "no batch has a later epoch than the latest"
        );
    }

    pub(super) const fn exact_from(&self) -> Offset {
        self.exact_from
    }

    /// Notes that the epochs before `offset` may be wrong.
    pub(super) fn inexact_before(&mut self, offset: Offset) {
        self.exact_from = self.exact_from.max(offset);
    }

    /// Whether the leader epoch in a stored batch's header is plausible. The batch's checksum doesn't cover
    /// that field.
    pub(super) fn admits(&self, header: &BatchHeader) -> bool {
        self.of(header.last_offset()).is_none_or(|known| {
            header.leader_epoch == known
                || (header.leader_epoch < known && header.base_offset < self.exact_from)
        })
    }

    /// Whether another replica's batch with this `header` is the batch that this log has lost to corruption,
    /// in a range of lost offsets that ends at `hole_end`. A leader writes each offset only once, so two
    /// batches at one offset are the same if their leader epochs are.
    pub(super) fn identifies(&self, header: &BatchHeader, hole_end: Offset) -> bool {
        let epoch = Some(header.leader_epoch);
        let is_exact = header.base_offset >= self.exact_from;
        // Before `exact_from`, the cache may lack an epoch that began among the lost offsets. Finding the
        // batch's epoch at `hole_end` too rules that out.
        self.of(header.base_offset) == epoch && (is_exact || self.of(hole_end) == epoch)
    }

    /// Whether all records from `offset` on have the same leader epoch, as does the record before them, if
    /// any.
    ///
    /// Recovery can keep such records even if a corrupt journal may have lost the entry of a truncation at or
    /// after `offset`: a leader writes each offset only once, so the records can't be a mix of two histories.
    pub(super) fn is_one_epoch_from(&self, offset: Offset) -> bool {
        let last = self.starts.last();
        // If the only epoch starts exactly at `offset`, the log starts there too, so there is no earlier
        // record whose epoch could differ.
        let is_only = self.starts.len() == 1;
        self.exact_from <= offset
            && last.is_some_and(|(_, start)| *start < offset || (is_only && *start == offset))
    }

    /// The largest known epoch not above `epoch`, and its end offset: the next epoch's start, or the log end.
    /// `None` if all known epochs are above `epoch`.
    pub fn end_of(&self, epoch: LeaderEpoch, log_end: Offset) -> Option<(LeaderEpoch, Offset)> {
        let after = self.starts.partition_point(|(known, _)| *known <= epoch);
        let (known, _) = self.starts.get(after.checked_sub(1)?)?;
        debug_assert!(*known <= epoch, "a follower is never told of a later epoch than its own");
        let end = self.starts.get(after).map_or(log_end, |(_, start)| *start);
        Some((*known, end))
    }

    /// The epoch of the record at `offset`.
    pub fn of(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.starts.partition_point(|(_, start)| *start <= offset);
        self.starts.get(after.checked_sub(1)?).map(|(epoch, _)| *epoch)
    }

    /// Removes the epochs that start at or after `end`.
    pub fn truncate(&mut self, end: Offset) {
        self.exact_from = self.exact_from.min(end);
        while self.starts.pop_if(|(_, start)| *start >= end).is_some() {}
    }

    /// Removes the epochs that end before the new log start offset `start`. The epoch that contains `start`
    /// now begins at `start`.
    pub fn start_from(&mut self, start: Offset) {
        let holding = self.starts.partition_point(|(_, first)| *first <= start);
        if let Some(gone) = holding.checked_sub(1) {
            self.starts.drain(..gone);
            if let Some((_, first)) = self.starts.first_mut() {
                *first = start;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epochs(pairs: &[(i32, i64)]) -> LeaderEpochCache {
        LeaderEpochCache::new(
            pairs.iter().map(|(epoch, start)| (LeaderEpoch::new(*epoch), Offset::new(*start))),
        )
    }

    #[test]
    fn an_epoch_ends_where_the_next_begins() {
        let known = epochs(&[(1, 0), (3, 10), (4, 25)]);
        let end =
            |epoch| known.end_of(LeaderEpoch::new(epoch), Offset::new(40)).map(|(e, o)| (e.raw(), o.raw()));
        assert_eq!([end(0), end(1), end(2)], [None, Some((1, 10)), Some((1, 10))]);
        assert_eq!([end(3), end(4), end(9)], [Some((3, 25)), Some((4, 40)), Some((4, 40))]);
    }

    #[test]
    fn truncation_and_a_moved_start_keep_what_lies_between() {
        let mut known = epochs(&[(1, 0), (3, 10), (4, 25)]);
        known.truncate(Offset::new(25));
        assert_eq!(known, epochs(&[(1, 0), (3, 10)]));
        known.start_from(Offset::new(12));
        assert_eq!(known, epochs(&[(3, 12)]));
    }

    #[test]
    fn an_epoch_without_records_is_replaced() {
        let mut known = epochs(&[(1, 0), (2, 5)]);
        known.assign(LeaderEpoch::new(7), Offset::new(5));
        assert_eq!(known, epochs(&[(1, 0), (7, 5)]));
    }

    #[test]
    fn an_epoch_without_records_does_not_claim_the_batches_of_an_older_one() {
        let mut known = epochs(&[(1, 0), (3, 14)]);
        let empty = loggos_protocol::batch::BatchBuilder::new(Default::default()).build().header;
        known.appended(&BatchHeader {
            base_offset: Offset::new(14),
            leader_epoch: LeaderEpoch::new(1),
            ..empty
        });
        assert_eq!(known, epochs(&[(1, 0)]));
    }
}

//! Detects and resolves divergence between a follower's log and its leader's, on both sides of a fetch
//! (KIP-101, KIP-279, KIP-595). Pure.

use loggos_protocol::ids::{LeaderEpoch, Offset};

/// The offsets and epochs of a log, known without reading it.
pub trait LogBounds {
    /// The first offset that can be read.
    fn start(&self) -> Offset;
    /// The offset that the next record gets.
    fn end(&self) -> Offset;
    /// The largest leader epoch not above `epoch`, and that epoch's end offset.
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)>;
}

/// The position in a fetch request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchOffset {
    pub offset: Offset,
    /// The epoch of the last fetched record; `NONE` if the request has none.
    pub last_epoch: LeaderEpoch,
}

/// The result of comparing a fetch's offset and last epoch with the leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochValidation {
    /// The follower's log matches the leader's up to the fetch offset.
    Serve,
    /// The logs diverge.
    Diverging {
        /// The largest leader epoch that both logs may have.
        epoch: LeaderEpoch,
        /// That epoch's end offset in the leader's log.
        end: Offset,
    },
    /// The fetch offset is outside the leader's log, or the last fetched epoch is older than every epoch in
    /// that log.
    OutOfRange,
}

/// A special diverging end offset that tells a follower to empty its log, because the follower would miss
/// removed tombstones or markers. A follower that runs an earlier Loggos release truncates to its log start
/// instead.
pub const COPY_ANEW: Offset = Offset::new(-1);

pub fn validate(requested: FetchOffset, log: &impl LogBounds) -> EpochValidation {
    if requested.last_epoch != LeaderEpoch::NONE {
        let Some((epoch, end)) = log.epoch_end(requested.last_epoch) else {
            return EpochValidation::OutOfRange;
        };
        if epoch < requested.last_epoch || end < requested.offset {
            return EpochValidation::Diverging { epoch, end };
        }
    }

    if requested.offset < log.start() || requested.offset > log.end() {
        EpochValidation::OutOfRange
    } else {
        EpochValidation::Serve
    }
}

/// A follower's reaction to a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerAction {
    Append,
    /// Ignore the response, because the log has changed since the request.
    Ignore,
    /// Truncate to this offset, and drop the epochs that have no record before it.
    TruncateTo(Offset),
    /// Empty the log and fetch it again.
    CopyAnew,
    /// Empty the log and restart it at this offset.
    RestartAt(Offset),
}

/// Decides a follower's reaction to a fetch response. `requested` is the position that was fetched, and
/// `verdict` the result of the leader's divergence check. `latest` is the epoch of the follower's last
/// record.
///
/// A single leader writes each offset of an epoch once, so two logs agree up to the lower of their end
/// offsets for a common epoch. `TruncateTo` removes only later records, which the leader lacks. A cleanly
/// elected leader has every committed record, so no truncated record was committed.
pub fn follower_action(
    requested: FetchOffset,
    verdict: EpochValidation,
    leader_start: Offset,
    log: &impl LogBounds,
    latest: LeaderEpoch,
) -> FollowerAction {
    if requested.offset != log.end() || requested.last_epoch != latest {
        return FollowerAction::Ignore;
    }

    match verdict {
        EpochValidation::Serve => FollowerAction::Append,
        // Restart at the leader's log start, but never below the follower's own log start: offsets that the
        // follower has deleted are never fetched again.
        EpochValidation::OutOfRange => FollowerAction::RestartAt(leader_start.max(log.start())),
        EpochValidation::Diverging { end: COPY_ANEW, .. } => FollowerAction::CopyAnew,
        EpochValidation::Diverging { epoch, end } => {
            // Truncate to the lower of the two logs' end offsets for `epoch`. The follower's end may be the
            // lower, and is that of an earlier epoch if the follower lacks `epoch`.
            let ours = log.epoch_end(epoch).map_or(log.start(), |(_, ours)| ours);
            FollowerAction::TruncateTo(ours.min(end).max(log.start()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Known(i64, Vec<(i32, i64)>, i64);

    impl LogBounds for Known {
        fn start(&self) -> Offset {
            Offset::new(self.0)
        }
        fn end(&self) -> Offset {
            Offset::new(self.2)
        }
        fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
            let after = self.1.partition_point(|(known, _)| *known <= epoch.raw());
            let (known, _) = self.1.get(after.checked_sub(1)?)?;
            let end = self.1.get(after).map_or(self.2, |(_, start)| *start);
            Some((LeaderEpoch::new(*known), Offset::new(end)))
        }
    }

    fn requested(offset: i64, last_epoch: i32) -> FetchOffset {
        FetchOffset { offset: Offset::new(offset), last_epoch: LeaderEpoch::new(last_epoch) }
    }

    #[test]
    fn logs_are_compared_by_the_largest_epoch_that_both_may_know() {
        let leader = Known(5, vec![(1, 5), (3, 10), (4, 25)], 40);
        assert_eq!(validate(requested(12, 3), &leader), EpochValidation::Serve);
        assert_eq!(validate(requested(40, 4), &leader), EpochValidation::Serve);
        let diverging =
            |epoch, end| EpochValidation::Diverging { epoch: LeaderEpoch::new(epoch), end: Offset::new(end) };
        assert_eq!(validate(requested(12, 2), &leader), diverging(1, 10));
        assert_eq!(validate(requested(26, 3), &leader), diverging(3, 25));
        assert_eq!(validate(requested(41, 4), &leader), diverging(4, 40));
        assert_eq!(validate(requested(12, 0), &leader), EpochValidation::OutOfRange);
        assert_eq!(validate(requested(4, -1), &leader), EpochValidation::OutOfRange);
        assert_eq!(validate(requested(41, -1), &leader), EpochValidation::OutOfRange);
    }

    #[test]
    fn a_follower_truncates_to_the_lower_end_of_the_common_epoch() {
        let ours = Known(0, vec![(1, 0), (2, 8)], 12);
        let diverging =
            |epoch, end| EpochValidation::Diverging { epoch: LeaderEpoch::new(epoch), end: Offset::new(end) };
        let does = |requested, verdict, start| {
            follower_action(requested, verdict, Offset::new(start), &ours, LeaderEpoch::new(2))
        };
        let truncation = |verdict| does(requested(12, 2), verdict, 0);
        assert_eq!(truncation(diverging(1, 10)), FollowerAction::TruncateTo(Offset::new(8)));
        assert_eq!(truncation(diverging(1, 5)), FollowerAction::TruncateTo(Offset::new(5)));
        assert_eq!(
            truncation(diverging(0, 3)),
            FollowerAction::TruncateTo(Offset::ZERO),
            "nothing in common"
        );
        assert_eq!(truncation(EpochValidation::Serve), FollowerAction::Append);
        assert_eq!(truncation(diverging(2, -1)), FollowerAction::CopyAnew);
        assert_eq!(
            does(requested(12, 2), EpochValidation::OutOfRange, 20),
            FollowerAction::RestartAt(Offset::new(20))
        );
        assert_eq!(
            does(requested(14, 2), diverging(1, 5), 0),
            FollowerAction::Ignore,
            "about a log that is no more"
        );
        assert_eq!(does(requested(12, 3), diverging(1, 5), 0), FollowerAction::Ignore);
    }
}

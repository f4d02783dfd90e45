//! All that the order by key changes in a share partition (decision 0090).
//!
//! | File | Job |
//! |---|---|
//! | `mod` | What a fetch may take, and the records that compaction has removed |
//! | `read_ahead` | Reading keys, and dividing them among the members |
//! | `locks` | Locks that outlast a connection or a leader, and the count of those that expire |
//!
//! Which record of a key is next follows from the index in `crate::keys`.

mod locks;
mod read_ahead;

use loggos_protocol::ids::Offset;

use super::SharePartition;
use crate::Offsets;
use crate::policy::{AT_ONCE, Portion};
use crate::runs::{RecordState, Run};

pub(super) use locks::KeptLocks;
pub use read_ahead::KeyedBatch;

/// The part of a [`Status`](super::Status) that only a group with order has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OrderStatus {
    /// The records that wait for another record of their key.
    pub blocked: i64,
    /// The records that wait only for a member.
    pub free: i64,
    /// Whether a fetch may read the keys of further records.
    pub can_read_ahead: bool,
}

impl SharePartition {
    /// Begins or ends keeping the order, as the policy says.
    pub(super) fn apply_order_policy(&mut self) {
        self.runs.set_ordered(self.policy.is_ordered);
        if !self.policy.is_ordered {
            self.kept_locks = KeptLocks::default();
        }
    }

    /// Whether a new record must be [admitted](Self::admit) with its key before a fetch can acquire it.
    pub(super) const fn admits_before_delivery(&self) -> bool {
        self.policy.is_ordered
    }

    /// Limits a fetch, over all its partitions. A member works through its records one after the other, while
    /// all their locks run.
    pub(super) fn limit_ordered_fetch(&self, portion: &mut Portion) {
        if self.policy.is_ordered {
            portion.is_strict = true;
            portion.left = portion.left.min(self.policy.ordered_fetch_max);
        }
    }

    /// Finishes offsets whose records were removed or aborted, so that their keys go on.
    ///
    /// No member could process such an offset. But one that is locked or delayed stays, because a member may
    /// still work on a copy that it got earlier. An archiving one still needs its letter.
    pub fn finish_removed(&mut self, offsets: Offsets) {
        for run in self.runs.take(offsets, is_due) {
            self.writer.change(run.offsets);
        }
    }

    /// Whether a run was only read ahead, and so has not been open for any time.
    pub(super) fn is_read_ahead(&self, run: &Run) -> bool {
        self.policy.is_ordered && run.count == 0 && is_due(run)
    }

    pub(super) fn order_status(&self) -> Option<OrderStatus> {
        self.policy.is_ordered.then(|| OrderStatus {
            blocked: self.runs.blocked,
            free: self.runs.free,
            can_read_ahead: !self.is_waiting_full(),
        })
    }
}

/// Whether a run waits for neither an acknowledgement, a time nor a letter.
fn is_due(run: &Run) -> bool {
    run.state == RecordState::Available { due: AT_ONCE }
}

/// The first of the ascending `gaps` that ends after `offset`.
pub(super) fn next_gap(gaps: &[Offsets], offset: Offset) -> Option<&Offsets> {
    gaps.get(gaps.partition_point(|gap| gap.end <= offset))
}

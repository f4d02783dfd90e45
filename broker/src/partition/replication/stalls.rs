//! Measures how long each follower of a partition has *stalled*: the follower lacks records, and flushes
//! none.

use loggos_protocol::ids::BrokerId;

use super::{FIRST_EPOCH, ReplicationState};
use crate::partition::failure_detector::FollowerProgress;

impl ReplicationState {
    /// Adds `step_ms` to the time of each *stall*, in which a follower lacks records and flushes none. Passes
    /// each follower's progress to `note`.
    ///
    /// A stall begins only in the ISR, since other replicas may be throttled or under repair. Outside the ISR
    /// a stall is forgotten after `lag_ms`, so that one stuck replica doesn't keep its broker out of all
    /// ISRs.
    pub fn survey(&mut self, step_ms: i64, lag_ms: i64, mut note: impl FnMut(BrokerId, FollowerProgress)) {
        if !self.leads() {
            return;
        }

        // A follower counts as lacking only the records that this leader has flushed itself.
        let expected_end = self.exposable();
        // Whether a follower that has not fetched in this epoch counts as lacking records. Never in the first
        // epoch, when the follower may still be creating its log.
        let awaits_first_fetch = self.role.leader_epoch != FIRST_EPOCH
            && (self.own_end > self.epoch_start || !self.knows_high_watermark());

        for follower in self.role.replicas.iter().copied() {
            if follower == self.me {
                continue;
            }

            let mut copying = FollowerProgress {
                is_in_sync: self.role.isr.contains(&follower),
                ..FollowerProgress::default()
            };
            let mut lacks_records = awaits_first_fetch;
            if let Some(known) = self.followers.get_mut(&follower) {
                copying.fetched_in = Some(known.broker_epoch);
                copying.has_advanced = std::mem::take(&mut known.has_advanced);
                lacks_records = known.flushed < expected_end;
            }

            let before_ms = self.stalls.get(&follower).copied();
            let may_stall = copying.is_in_sync || before_ms.is_some_and(|ms| ms <= lag_ms);
            if lacks_records && may_stall && !copying.has_advanced {
                let stalled_ms = before_ms.unwrap_or(0) + step_ms;
                self.stalls.insert(follower, stalled_ms);
                copying.stalled_ms = copying.is_in_sync.then_some(stalled_ms);
                copying.owes_records = !copying.is_in_sync;
            } else {
                self.stalls.remove(&follower);
            }
            note(follower, copying);
        }
    }
}

//! Logs, on the leader, why a member has not been promoted to voter.

use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use crate::paxos::ballot::ServerId;
use crate::paxos::engine::{PaxosEngine, PromotionBlocker};
use crate::paxos::monotonic_time::MonotonicTime;

/// The interval at which the leader checks for members without a vote. A member that is promoted within one
/// interval is not logged.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct PromotionLog {
    due: MonotonicTime,
    /// The members without a vote at the last check, with the kind of reason that was logged.
    members: BTreeMap<ServerId, Option<Discriminant<PromotionBlocker>>>,
}

impl PromotionLog {
    pub fn tick(&mut self, engine: &PaxosEngine, now: MonotonicTime) {
        if now < self.due {
            return;
        }
        self.due = now.after(INTERVAL);

        for (server, reason) in self.news(engine.not_promoted(now)) {
            if reason == PromotionBlocker::Spare {
                tracing::info!(%server, "a server is not promoted to voter: {reason}");
            } else {
                tracing::warn!(%server, "a server is not promoted to voter: {reason}");
            }
        }
    }

    /// Filters `reasons` (why each member has no vote) down to those to log now. A member's reason is first
    /// logged at the second periodic check that finds the member without a vote, and again whenever the kind
    /// of reason changes.
    fn news(
        &mut self,
        mut reasons: BTreeMap<ServerId, PromotionBlocker>,
    ) -> BTreeMap<ServerId, PromotionBlocker> {
        let before = std::mem::take(&mut self.members);
        reasons.retain(|server, reason| {
            let kind = before.contains_key(server).then(|| discriminant(&*reason));
            self.members.insert(*server, kind);
            before.get(server).is_some_and(|logged| *logged != kind)
        });
        reasons
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_logged_once_and_not_for_a_member_that_has_just_joined() {
        let mut log = PromotionLog::default();
        let lagging = |slots| PromotionBlocker::Lagging { slots };
        let reasons =
            [lagging(900), lagging(800), lagging(700), PromotionBlocker::Silent, PromotionBlocker::Silent];
        let logged = reasons.map(|reason| log.news([(ServerId::FIRST, reason)].into()).len());
        assert_eq!(logged, [0, 1, 0, 1, 0]);
    }
}

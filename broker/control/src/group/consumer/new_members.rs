//! Batches the members that join a consumer group at about the same time. Otherwise each member would be
//! assigned partitions that the next member takes away, and would learn of the revocation only with its next
//! heartbeat, seconds later.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_protocol::ids::MemberId;

use crate::group::event::GroupRequestId;

/// The new members get their responses once no further member has joined for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(20);
/// The longest that the first new member waits for its response, even if more members keep joining.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// Members that have joined and wait for their response.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewMembers {
    waiting: BTreeMap<MemberId, GroupRequestId>,
    /// When the waiting members get their responses, and the latest time to which further joins can postpone
    /// that. `None` if no member waits.
    due: Option<(Instant, Instant)>,
}

impl NewMembers {
    pub fn contains(&self, member: &MemberId) -> bool {
        self.waiting.contains_key(member)
    }

    /// When the waiting new members get their heartbeat responses, unless another join postpones that.
    pub fn due(&self) -> Option<Instant> {
        self.due.map(|(due, _)| due)
    }

    /// Removes and returns all waiting new members with their heartbeat requests, if the time to respond has
    /// come.
    pub fn take_due(&mut self, now: Instant) -> Option<BTreeMap<MemberId, GroupRequestId>> {
        if self.due()? > now {
            return None;
        }
        Some(self.take_all())
    }

    pub fn take_all(&mut self) -> BTreeMap<MemberId, GroupRequestId> {
        std::mem::take(self).waiting
    }

    /// Adds a waiting member. Returns the member's earlier request, if `request` replaces one.
    pub fn add(&mut self, now: Instant, member: MemberId, request: GroupRequestId) -> Option<GroupRequestId> {
        let latest = self.due.map_or(now + MAX_WAIT, |(_, latest)| latest);
        self.due = Some(((now + QUIET_PERIOD).min(latest), latest));
        self.waiting.insert(member, request)
    }
}

//! Batches the members that join a consumer group at about the same time. Otherwise each would be assigned
//! partitions that the next one takes away, and would learn of that only with its next heartbeat, seconds
//! later.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_protocol::ids::MemberId;

use crate::group::event::RequestId;

/// The responses are sent when no member has joined for this long,
const QUIET_PERIOD: Duration = Duration::from_millis(20);
/// or when the first has waited for this long.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// Members that have joined and wait for their response.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewMembers {
    waiting: BTreeMap<MemberId, RequestId>,
    /// When the responses are due, and when at the latest.
    due: Option<(Instant, Instant)>,
}

impl NewMembers {
    pub fn contains(&self, member: &MemberId) -> bool {
        self.waiting.contains_key(member)
    }

    /// When the responses are due, unless another member joins.
    pub fn due(&self) -> Option<Instant> {
        self.due.map(|(due, _)| due)
    }

    /// Takes all waiting members, if their responses are due.
    pub fn take_due(&mut self, now: Instant) -> Option<BTreeMap<MemberId, RequestId>> {
        if self.due()? > now {
            return None;
        }
        Some(self.take_all())
    }

    pub fn take_all(&mut self) -> BTreeMap<MemberId, RequestId> {
        std::mem::take(self).waiting
    }

    /// Adds a member. Returns its earlier request, if this one replaces it.
    pub fn add(&mut self, now: Instant, member: MemberId, request: RequestId) -> Option<RequestId> {
        let latest = self.due.map_or(now + MAX_WAIT, |(_, latest)| latest);
        self.due = Some(((now + QUIET_PERIOD).min(latest), latest));
        self.waiting.insert(member, request)
    }
}

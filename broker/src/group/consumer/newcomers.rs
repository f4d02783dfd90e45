//! Members that join a consumer group at about the same time are answered together. Each by itself would be given what
//! the next one takes from it again, and a member hears that it is to give something up with its next heartbeat, seconds
//! later. Called by `heartbeat` and `machine`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_protocol::ids::MemberId;

use crate::group::event::Waiting;

/// They are answered when nobody has joined for so long,
const CALM: Duration = Duration::from_millis(20);
/// or when the first of them has waited for so long.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// Members that have joined and aren't answered yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Newcomers {
    waiting: BTreeMap<MemberId, Waiting>,
    /// When they are answered as it stands, and when at the latest.
    due: Option<(Instant, Instant)>,
}

impl Newcomers {
    pub(crate) fn contains(&self, member: &MemberId) -> bool {
        self.waiting.contains_key(member)
    }

    /// When they are answered, if nobody joins until then.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.due.map(|(due, _)| due)
    }

    /// Takes all of them, if their time has come.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<BTreeMap<MemberId, Waiting>> {
        self.due.take_if(|(due, _)| *due <= now).map(|_| std::mem::take(&mut self.waiting))
    }

    /// One more; a request that it made before and doesn't wait for any more is given back.
    pub(crate) fn add(&mut self, now: Instant, member: MemberId, waiting: Waiting) -> Option<Waiting> {
        let latest = self.due.map_or(now + LONGEST_WAIT, |(_, latest)| latest);
        self.due = Some(((now + CALM).min(latest), latest));
        self.waiting.insert(member, waiting)
    }
}

//! For how long each member has not responded to any leader.
//!
//! The leader counts, and reports to the others, so that its successor continues the count. Time without a
//! leader is left out: a member has nobody to respond to then.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ballot::ServerId;
use super::membership::Config;
use super::moment::Moment;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Silences {
    members: BTreeMap<ServerId, Duration>,
    counted_at: Moment,
}

impl Silences {
    pub fn of(&self, member: ServerId) -> Duration {
        self.members.get(&member).copied().unwrap_or_default()
    }

    /// Takes over the leader's count.
    pub fn adopt(&mut self, reported: BTreeMap<ServerId, Duration>) {
        self.members = reported;
    }

    /// This server has become the leader, and counts from `now` on.
    pub fn resume(&mut self, now: Moment) {
        self.counted_at = now;
    }

    /// Adds the time since the last count to all members but the `leader`.
    pub fn count(&mut self, config: &Config, leader: ServerId, now: Moment) {
        let elapsed = now.since(self.counted_at);
        self.counted_at = now;

        let others = config.members.iter().filter(|member| member.id != leader);
        self.members = others.map(|member| (member.id, self.of(member.id).saturating_add(elapsed))).collect();
    }

    /// A member has responded.
    pub fn end(&mut self, member: ServerId) {
        self.members.remove(&member);
    }
}

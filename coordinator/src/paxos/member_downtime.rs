//! Counts each member's downtime: for how long the member has not responded to any leader.
//!
//! The leader counts, and reports to the other servers, so that its successor continues the count. Time
//! without a leader is left out, since a member has nobody to respond to then.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ballot::ServerId;
use super::membership::EnsembleConfig;
use super::monotonic_time::MonotonicTime;

/// A leader updates the counts at every heartbeat. A gap this long means that the leader itself was paused,
/// and couldn't hear the members.
const PAUSE: Duration = Duration::from_secs(5);

/// For how long each member has not responded to this leader or its predecessors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct MemberDowntime {
    members: BTreeMap<ServerId, Duration>,
    counted_at: MonotonicTime,
    /// Since when this server has led without a pause.
    listening_since: MonotonicTime,
}

impl MemberDowntime {
    pub fn of(&self, member: ServerId) -> Duration {
        self.members.get(&member).copied().unwrap_or_default()
    }

    /// The members that have been silent for at least `span` while this server was leading without a pause,
    /// each with its whole downtime. Other downtime proves less: a former leader's count may be outdated, and
    /// nobody can respond to a paused leader.
    pub fn witnessed_for(&self, span: Duration) -> BTreeMap<ServerId, Duration> {
        if self.counted_at.since(self.listening_since) < span {
            return BTreeMap::new();
        }

        let mut silences = self.members.clone();
        silences.retain(|_, silence| *silence >= span);
        silences
    }

    /// On a follower, replaces the members' downtimes by those that the leader has reported.
    pub fn adopt(&mut self, reported: BTreeMap<ServerId, Duration>) {
        self.members = reported;
    }

    /// This server has become the leader, and counts from `now` on.
    pub fn resume(&mut self, now: MonotonicTime) {
        self.counted_at = now;
        self.listening_since = now;
    }

    /// Adds the time since the last count to all members but the `leader`.
    pub fn count(&mut self, config: &EnsembleConfig, leader: ServerId, now: MonotonicTime) {
        let elapsed = now.since(self.counted_at);
        self.counted_at = now;
        if elapsed >= PAUSE {
            self.listening_since = now;
        }

        let others = config.members.iter().filter(|member| member.id != leader);
        self.members = others.map(|member| (member.id, self.of(member.id).saturating_add(elapsed))).collect();
    }

    /// Resets the downtime of a member that has responded.
    pub fn end(&mut self, member: ServerId) {
        self.members.remove(&member);
    }
}

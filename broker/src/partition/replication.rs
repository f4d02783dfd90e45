//! The high watermark, which bounds consumers' reads and producers' acknowledgements (docs/decisions/0002):
//! the least flushed end of all replicas in sync. Pure.
//!
//! The minimum runs over the committed and the pending set of replicas in sync: a smaller set counts only when the
//! registry has taken it, a larger one from the moment that it is asked for (KIP-497). Called by `partition`; the
//! simulation in `tests/replication_sim` runs the same code.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use loggos_registry::lease::Moment;

/// The role that the registry gives a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Role {
    /// The leader.
    pub leader: BrokerId,
    /// In which epoch.
    pub leader_epoch: LeaderEpoch,
    /// The replicas in sync.
    pub isr: BTreeSet<BrokerId>,
    /// All replicas.
    pub replicas: Vec<BrokerId>,
    /// The version of the state that says so: views may come late, but a later state counts.
    pub version: i32,
}

/// A topic's replication settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether appended counts as flushed.
    pub exposes_appended: bool,
    /// How many replicas must be in sync for a producer that wants to hear of all of them. A partition with fewer
    /// replicas than this needs all that it has.
    pub min_in_sync: usize,
}

impl Default for Policy {
    fn default() -> Self {
        Self { exposes_appended: false, min_in_sync: 1 }
    }
}

/// A summary of a replica's state for its callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Consumers see nothing at or behind it.
    pub high_watermark: Offset,
    /// Whether there are enough replicas in sync for a producer that wants to hear of all of them.
    pub enough: bool,
}

/// A follower that asks for what comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// Its broker.
    pub broker: BrokerId,
    /// In which life: what an earlier one had may be gone (KIP-903).
    pub life: BrokerEpoch,
    /// It has flushed everything before.
    pub end: Offset,
}

/// A follower, as its leader knows it.
#[derive(Clone, Copy, Debug)]
struct Follower {
    life: BrokerEpoch,
    /// It has flushed everything before.
    flushed: Offset,
    /// It has deleted everything before.
    start: Offset,
    /// When it last had all that there was.
    caught_up: Moment,
}

/// An ISR change to write to the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrChange {
    /// The new ISR.
    pub isr: BTreeSet<BrokerId>,
    /// The joining replicas, each with the broker epoch in which it caught up.
    pub joining: Vec<(BrokerId, BrokerEpoch)>,
    /// The version of the state that the change is based on.
    pub version: i32,
}

/// One replica's view of its partition.
#[derive(Clone, Debug)]
pub struct Replication {
    me: BrokerId,
    role: Role,
    /// A change that the registry was asked for, until a later state is seen.
    pending: Option<IsrChange>,
    own_flushed: Offset,
    own_end: Offset,
    /// The leader's high watermark, as far as our log reached when it was announced. It is announced only once, which
    /// can be before our flush.
    announced: Offset,
    /// The state of each follower, while we lead.
    followers: BTreeMap<BrokerId, Follower>,
    high_watermark: Offset,
    /// Where our log ended when our leadership began: a replica in sync has all before it.
    epoch_start: Offset,
    /// When our leadership began.
    led_since: Moment,
    policy: Policy,
}

impl Replication {
    /// A replica whose log is flushed up to `flushed`.
    pub fn new(me: BrokerId, flushed: Offset, end: Offset) -> Self {
        let role = Role {
            leader: BrokerId::NONE,
            leader_epoch: LeaderEpoch::NONE,
            isr: BTreeSet::new(),
            replicas: Vec::new(),
            version: -1,
        };
        Self {
            me,
            role,
            pending: None,
            own_flushed: flushed,
            own_end: end,
            announced: Offset::ZERO,
            followers: BTreeMap::new(),
            high_watermark: Offset::ZERO,
            epoch_start: Offset::ZERO,
            led_since: Moment::new(0),
            policy: Policy::default(),
        }
    }

    /// The role in force.
    pub const fn role(&self) -> &Role {
        &self.role
    }

    /// Whether this replica leads.
    pub fn leads(&self) -> bool {
        self.role.leader == self.me
    }

    /// Consumers see nothing at or behind it.
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether a new leader knows again how far its predecessor's high watermark was: until then it must not tell
    /// anybody where the log ends (KIP-207).
    pub fn knows_its_end(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// Whether this replica is one of those in sync.
    pub fn is_in_sync(&self) -> bool {
        self.role.isr.contains(&self.me)
    }

    /// The least log start of the replicas in sync, ours being `own`.
    pub fn low_watermark(&self, own: Offset) -> Offset {
        let others = self.role.isr.iter().filter(|broker| **broker != self.me);
        others
            .map(|broker| self.followers.get(broker).map_or(Offset::ZERO, |known| known.start))
            .fold(own, Offset::min)
    }

    /// A follower that has just [`fetched`](Self::fetched) says where its log starts.
    pub fn starts_at(&mut self, by: Fetched, start: Offset) {
        if let Some(known) = self.followers.get_mut(&by.broker).filter(|known| known.life == by.life) {
            known.start = known.start.max(start);
        }
    }

    /// How far it has come, and whether it may say so.
    pub fn progress(&self) -> Progress {
        Progress {
            high_watermark: self.high_watermark,
            enough: self.role.isr.len() >= self.policy.min_in_sync.min(self.role.replicas.len()),
        }
    }

    /// The registry says who leads; what is older than what we know is ignored. Whether it was news.
    pub fn set_role(&mut self, role: Role, now: Moment) -> bool {
        if role.leader_epoch < self.role.leader_epoch || role.version < self.role.version {
            return false;
        }
        if role.leader_epoch > self.role.leader_epoch || role.leader != self.role.leader {
            self.followers.clear();
            self.pending = None;
            self.epoch_start = self.own_end;
            self.led_since = now;
        }
        // A view from before our change, come late, says nothing about it.
        self.pending.take_if(|pending| role.version > pending.version);
        self.role = role;
        self.advance_high_watermark();
        true
    }

    /// Sets the topic's replication settings.
    pub fn set_policy(&mut self, policy: Policy) {
        self.policy = policy;
        self.advance_high_watermark();
    }

    /// Our own log has flushed up to `end`.
    pub fn flushed(&mut self, end: Offset) {
        self.own_flushed = self.own_flushed.max(end);
        self.advance_high_watermark();
    }

    /// Our own log ends at `end`.
    pub fn appended(&mut self, end: Offset, now: Moment) {
        if self.leads() {
            // A caught-up follower begins to lag now, however long the partition was idle.
            for known in self.followers.values_mut().filter(|known| known.flushed >= self.own_end) {
                known.caught_up = now;
            }
        }
        self.own_end = self.own_end.max(end);
        self.advance_high_watermark();
    }

    /// Our own log was cut.
    pub fn truncated(&mut self, end: Offset) {
        self.own_end = end;
        self.own_flushed = self.own_flushed.min(end);
        self.high_watermark = self.high_watermark.min(end);
        self.announced = self.announced.min(end);
    }

    /// A follower whose log agrees with ours asks for what comes next.
    pub fn fetched(&mut self, by: Fetched, now: Moment) {
        if !self.leads() || by.broker == self.me || !self.role.replicas.contains(&by.broker) {
            return;
        }
        let fresh =
            Follower { life: by.life, flushed: by.end, start: Offset::ZERO, caught_up: self.led_since };
        let known = self.followers.entry(by.broker).or_insert(fresh);
        if known.life > by.life {
            return;
        }
        if known.life < by.life {
            *known = fresh;
        }
        known.flushed = by.end;
        if by.end >= self.own_end {
            known.caught_up = now;
        }
        self.advance_high_watermark();
    }

    /// The new ISR, if it differs from the current one: without those that are dead or have lagged for longer
    /// than `lag_ms`, with those that have caught up in the life that `life_of` says they are in. A joining
    /// replica counts towards the high watermark at once, until a later state is seen.
    pub fn isr_change(
        &mut self,
        now: Moment,
        lag_ms: i64,
        life_of: impl Fn(BrokerId) -> Option<BrokerEpoch>,
    ) -> Option<IsrChange> {
        if !self.leads() || self.pending.is_some() {
            return None;
        }
        let lags = |broker: &BrokerId| {
            let caught_up = self.followers.get(broker).map_or(self.led_since, |known| known.caught_up);
            life_of(*broker).is_none() || (!self.is_replicated_to(*broker) && now.since(caught_up) > lag_ms)
        };
        let mut isr: BTreeSet<BrokerId> =
            self.role.isr.iter().copied().filter(|broker| *broker == self.me || !lags(broker)).collect();
        let reached = self.high_watermark.max(self.epoch_start);
        let mut joining = Vec::new();
        for (broker, known) in &self.followers {
            let lives = life_of(*broker) == Some(known.life);
            let is_replica = self.role.replicas.contains(broker);
            if lives && is_replica && known.flushed >= reached && !lags(broker) && isr.insert(*broker) {
                joining.push((*broker, known.life));
            }
        }
        joining.retain(|(broker, _)| !self.role.isr.contains(broker));
        if isr == self.role.isr {
            return None;
        }
        assert_eq!(isr.contains(&self.me), self.is_in_sync(), "a leader changes its own place in the ISR");
        let change = IsrChange { isr, joining, version: self.role.version };
        self.pending = Some(change.clone());
        Some(change)
    }

    /// A change whose outcome in the registry is unknown: it is retried until that is known.
    pub fn pending_change(&self) -> Option<&IsrChange> {
        self.pending.as_ref().filter(|pending| self.leads() && pending.version == self.role.version)
    }

    /// As a follower we are told by the leader of our epoch how far its high watermark is.
    pub fn leader_says(&mut self, high_watermark: Offset) {
        if !self.leads() {
            self.announced = self.announced.max(high_watermark.min(self.own_end));
            self.advance_high_watermark();
        }
    }

    /// Whether we lead, and know that `follower` has flushed everything.
    pub(super) fn is_replicated_to(&self, follower: BrokerId) -> bool {
        self.followers.get(&follower).is_some_and(|known| known.flushed >= self.own_end)
    }

    /// How many records the slowest follower has yet to flush; 0 where we do not lead.
    pub fn replica_lag(&self) -> i64 {
        let followers = self.role.replicas.iter().filter(|replica| self.leads() && **replica != self.me);
        // One that has not fetched in this epoch lacks at least this epoch's records.
        let flushed =
            followers.map(|id| self.followers.get(id).map_or(self.epoch_start, |known| known.flushed));
        flushed.min().map_or(0, |flushed| (self.own_end.raw() - flushed.raw()).max(0))
    }

    /// The replicas in sync that have flushed everything before `offset`, furthest first: who may serve a consumer
    /// from there (KIP-392).
    pub fn holders_of(&self, offset: Offset) -> Vec<BrokerId> {
        let mut holders: Vec<(Offset, BrokerId)> = self
            .followers
            .iter()
            .filter(|(broker, known)| self.role.isr.contains(broker) && known.flushed >= offset)
            .map(|(broker, known)| (known.flushed, *broker))
            .collect();
        holders.sort_by(|a, b| b.cmp(a));
        holders.into_iter().map(|(_, broker)| broker).collect()
    }

    /// How far our own log may be shown. A flush can be reported before its append is.
    fn exposable(&self) -> Offset {
        if self.policy.exposes_appended { self.own_end } else { self.own_flushed.min(self.own_end) }
    }

    fn advance_high_watermark(&mut self) {
        if self.leads() {
            let joining = self.pending.iter().flat_map(|pending| &pending.isr);
            let others = self.role.isr.iter().chain(joining).filter(|broker| **broker != self.me);
            let least = others
                .map(|broker| self.followers.get(broker).map_or(Offset::ZERO, |known| known.flushed))
                .fold(self.exposable(), Offset::min);
            self.high_watermark = self.high_watermark.max(least);
        } else {
            self.high_watermark = self.high_watermark.max(self.announced.min(self.exposable()));
        }
        assert!(
            self.high_watermark <= self.own_end.max(Offset::ZERO),
            "the high watermark lies beyond the log end"
        );
        assert!(
            self.leads() || (self.pending.is_none() && self.followers.is_empty()),
            "a follower keeps a leader's state"
        );
    }
}

#[cfg(test)]
#[path = "replication_tests.rs"]
mod tests;

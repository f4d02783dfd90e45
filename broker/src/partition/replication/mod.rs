//! A replica's replication state machine. Computes the high watermark, which bounds consumers' reads and
//! producers' acknowledgements (decision 0002): the lowest flushed end of all in-sync replicas. Pure.
//!
//! The minimum covers both the committed and the pending ISR: a shrink counts only once written to the
//! registry, and an expansion as soon as proposed (KIP-497). Below `min.insync.replicas` the high watermark
//! stops, so that the replicas that left last stay eligible to lead (KIP-966).
//!
//! | file | job |
//! |---|---|
//! | `leader_acks` | When a leader may acknowledge records without its followers (`acks=1`) |
//! | `isr_change` | The changes that a leader proposes to the registry |
//! | `stalls` | For how long each follower has flushed nothing that it lacks |

mod isr_change;
mod leader_acks;
mod stalls;

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use loggos_protocol::registry::record::Elr;
use loggos_registry::lease::Moment;

pub use leader_acks::AcksOnePolicy;

/// The leader epoch of a new partition. In this epoch the leader's log can't lack committed records: there
/// was no earlier leader, and a restart of the leader begins a new epoch.
pub(super) const FIRST_EPOCH: LeaderEpoch = LeaderEpoch::new(0);

/// How long a leadership handover or a shutdown waits for share consumers to acknowledge the records that
/// they have acquired. Applies to share groups that deliver each key's records in order.
pub const ACKNOWLEDGEMENT_WAIT_MS: i64 = 5_000;

/// The partition state from the registry (leader, ISR and replicas), which determines a replica's role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaRole {
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    pub isr: BTreeSet<BrokerId>,
    pub elr: Elr,
    /// The in-sync follower to which the leader is to hand over the leadership.
    pub successor: Option<BrokerId>,
    /// The leader epoch that the last unclean election has begun.
    pub unclean_epoch: Option<LeaderEpoch>,
    pub replicas: Vec<BrokerId>,
    /// The number of replicas, excluding the replicas that a reassignment is adding.
    pub replication_factor: usize,
    /// The version of the partition state's node in the registry. A state with a lower version is outdated,
    /// and is ignored.
    pub version: i32,
}

impl ReplicaRole {
    /// Whether the replica on `broker` is in the ISR or the ELR (eligible leader replicas), and so has every
    /// committed record.
    pub fn is_electable(&self, broker: BrokerId) -> bool {
        self.isr.contains(&broker) || self.elr.replicas.contains(&broker)
    }
}

/// The topic's settings that decide when records count as committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitPolicy {
    /// Whether appended records count as flushed, so that consumers can see them before the flush.
    pub exposes_appended: bool,
    /// `min.insync.replicas`; a partition with fewer replicas needs all of them.
    pub min_in_sync: usize,
}

impl Default for CommitPolicy {
    fn default() -> Self {
        Self { exposes_appended: false, min_in_sync: 1 }
    }
}

/// How far a replica's records may be read and acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitProgress {
    /// The high watermark. Consumers see only the offsets below it.
    pub high_watermark: Offset,
    /// The offset below which this replica has flushed its log.
    pub flushed_end: Offset,
    /// The offset below which delayed `acks=1` batches may be acknowledged. Such batches are delayed while no
    /// in-sync follower makes progress.
    pub released_end: Offset,
    /// Whether the ISR is large enough for `acks=all`.
    pub enough: bool,
    /// Whether the leader has proposed another leader, which would truncate the records that only this
    /// replica has.
    pub is_resigning: bool,
}

/// The position that a follower has reported in a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerPosition {
    pub broker: BrokerId,
    /// The follower's broker epoch. A position holds only for that epoch, because a restarted broker may have
    /// lost records (KIP-903).
    pub broker_epoch: BrokerEpoch,
    /// The follower's flushed end offset.
    pub end: Offset,
}

#[derive(Clone, Copy, Debug)]
struct Follower {
    broker_epoch: BrokerEpoch,
    /// The follower's flushed end offset.
    flushed: Offset,
    /// The follower's log start offset.
    start: Offset,
    /// When the follower was last caught up.
    caught_up: Moment,
    /// The leader's log end at an earlier fetch, and the time of that fetch. Under steady load no follower
    /// reaches the current log end, so reaching this offset counts as caught up as of that time.
    goal: (Offset, Moment),
    /// Whether `flushed` has grown, or was first reported, since the last call of `survey`.
    has_advanced: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrChange {
    /// The proposed leader: this broker, the successor in a leadership handover, or a follower that has
    /// turned out to have a longer log.
    pub leader: BrokerId,
    pub isr: BTreeSet<BrokerId>,
    pub elr: Elr,
    /// The joining replicas, each with the broker epoch in which it caught up.
    pub joining: Vec<(BrokerId, BrokerEpoch)>,
    /// The version of the state that the change is based on.
    pub version: i32,
}

/// Whether a log is known to have every committed record. A log can lose its end without a trace, as on a
/// restored disk snapshot. The log's own offsets prove nothing: an empty log may have lost everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogConfirmation {
    /// Since this process started, no other replica has confirmed that this log has all committed records.
    /// Until then, this replica accepts no writes as the leader.
    Awaited,
    /// The log is unconfirmed, but this leader has no other electable replica left to compare with. The
    /// leader serves, but may still hand over to a follower with a longer log.
    Waived,
    /// The log is known to have all committed records: it was compared with another replica, or this replica
    /// has committed records as the leader.
    Done,
}

/// One replica's replication state: its role, its high watermark, and the followers' progress if it leads.
#[derive(Clone, Debug)]
pub struct ReplicationState {
    me: BrokerId,
    role: ReplicaRole,
    /// The ISR of `role` without this replica, in a form that each flush can walk cheaply.
    other_isr: Vec<BrokerId>,
    /// The ISR change that was proposed to the registry, until a later partition state is seen.
    pending: Option<IsrChange>,
    own_flushed: Offset,
    own_end: Offset,
    /// The high watermark that the leader announced, capped at this log's end at that time. The value is kept
    /// because this follower's own high watermark can reach it only after a flush, and the leader may not
    /// send it again.
    announced: Offset,
    /// The state of each follower, while this replica leads.
    followers: BTreeMap<BrokerId, Follower>,
    /// For each follower that lacks records and flushes none: for how many milliseconds that has been so.
    /// Kept only while this replica leads.
    stalls: BTreeMap<BrokerId, i64>,
    high_watermark: Offset,
    /// The log end when the current leader epoch began. A follower must reach this offset to join the ISR.
    epoch_start: Offset,
    /// When the current leader epoch began.
    led_since: Moment,
    /// In a leadership handover: when the announced successor was first found caught up.
    successor_ready_since: Option<Moment>,
    /// Whether a leadership handover should wait, because a share group that delivers in key order has
    /// records that its consumers have yet to acknowledge.
    awaits_acknowledgements: bool,
    /// The log end when this replica took over from another leader, which may have committed all those
    /// records.
    inherited_end: Offset,
    /// The end offset of the last `acks=1` batch that this leader may acknowledge without its followers.
    leader_acknowledged: Offset,
    /// The end offset of the last `acks=1` batch that this replica may have acknowledged without its
    /// followers, in any leader epoch, even before a restart.
    ever_acknowledged: Offset,
    /// The end offset of the last `acks=1` batch that was delayed because no in-sync follower made progress.
    delayed_end: Offset,
    /// The followers that the last check found silent, that is, without progress.
    silent: BTreeSet<BrokerId>,
    comparison: LogConfirmation,
    /// Whether this replica has led since this process started.
    has_led: bool,
    policy: CommitPolicy,
}

impl ReplicationState {
    /// The state of a replica on broker `me`, without a role yet. Its log ends at `end`, and is flushed up to
    /// `flushed`.
    pub fn new(me: BrokerId, flushed: Offset, end: Offset) -> Self {
        let role = ReplicaRole {
            leader: BrokerId::NONE,
            leader_epoch: LeaderEpoch::NONE,
            isr: BTreeSet::new(),
            elr: Elr::NONE,
            successor: None,
            unclean_epoch: None,
            replicas: Vec::new(),
            replication_factor: 0,
            version: -1,
        };
        Self {
            me,
            role,
            other_isr: Vec::new(),
            pending: None,
            own_flushed: flushed,
            own_end: end,
            announced: Offset::ZERO,
            followers: BTreeMap::new(),
            stalls: BTreeMap::new(),
            high_watermark: Offset::ZERO,
            epoch_start: Offset::ZERO,
            led_since: Moment::new(0),
            successor_ready_since: None,
            awaits_acknowledgements: false,
            inherited_end: Offset::ZERO,
            leader_acknowledged: Offset::ZERO,
            ever_acknowledged: Offset::ZERO,
            delayed_end: Offset::ZERO,
            silent: BTreeSet::new(),
            comparison: LogConfirmation::Awaited,
            has_led: false,
            policy: CommitPolicy::default(),
        }
    }

    pub const fn role(&self) -> &ReplicaRole {
        &self.role
    }

    #[inline]
    pub fn leads(&self) -> bool {
        self.role.leader == self.me
    }

    /// The high watermark. Consumers see only the offsets below it.
    pub const fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether a new leader has reached its predecessor's high watermark. Until then, the leader must not
    /// report the latest offset (KIP-207).
    pub fn knows_high_watermark(&self) -> bool {
        if self.leads() && self.comparison == LogConfirmation::Awaited {
            return false;
        }
        self.high_watermark >= self.role.elr.high_watermark.unwrap_or(self.inherited_end)
    }

    /// Whether this replica leads with a recovered log that may have lost its end without a trace, as on a
    /// restored disk snapshot.
    #[inline]
    pub fn awaits_comparison(&self) -> bool {
        self.comparison != LogConfirmation::Done && self.leads() && !self.knows_high_watermark()
    }

    /// The log end when this replica took over from another leader.
    pub const fn inherited_end(&self) -> Offset {
        self.inherited_end
    }

    /// Handles a follower whose log extends beyond the log that this leader was elected with. Returns whether
    /// the follower must not truncate yet, because this leader is not known to have every committed record.
    /// If the follower is electable, and so has those records, proposes the follower as the leader.
    pub fn yields_to(&mut self, by: FollowerPosition) -> bool {
        let has_acknowledged = self.leader_acknowledged > self.high_watermark;
        if self.comparison == LogConfirmation::Done || has_acknowledged || !self.leads() {
            return false;
        }
        if !self.role.is_electable(by.broker) {
            return self.awaits_comparison();
        }

        if self.pending.is_none() {
            let isr: BTreeSet<BrokerId> = self.in_sync_followers().chain([by.broker]).collect();
            let elr = self.role.elr.filtered(|broker| *broker != by.broker && isr.len() < self.min_in_sync());
            let joining = vec![(by.broker, by.broker_epoch)];
            let version = self.role.version;
            self.pending = Some(IsrChange { leader: by.broker, isr, elr, joining, version });
        }
        true
    }

    pub fn is_in_sync(&self) -> bool {
        self.role.isr.contains(&self.me)
    }

    /// Whether this replica is in the ISR or the ELR (eligible leader replicas).
    pub fn is_electable(&self) -> bool {
        self.role.is_electable(self.me)
    }

    /// The lowest log start offset among the in-sync replicas. `own` is this replica's log start offset.
    pub fn low_watermark(&self, own: Offset) -> Offset {
        self.in_sync_followers()
            .map(|broker| self.followers.get(&broker).map_or(Offset::ZERO, |known| known.start))
            .fold(own, Offset::min)
    }

    /// Notes the log start offset of a follower that has just [`fetched`](Self::fetched).
    pub fn starts_at(&mut self, by: FollowerPosition, start: Offset) {
        if let Some(known) =
            self.followers.get_mut(&by.broker).filter(|known| known.broker_epoch == by.broker_epoch)
        {
            known.start = known.start.max(start);
        }
    }

    /// The high watermark, with the conditions for acknowledging records.
    #[inline]
    pub fn progress(&self) -> CommitProgress {
        CommitProgress {
            high_watermark: self.high_watermark,
            flushed_end: self.own_flushed,
            released_end: self.high_watermark.max(self.leader_acknowledged.min(self.exposable())),
            enough: self.role.isr.len() >= self.min_in_sync(),
            is_resigning: self.pending.as_ref().is_some_and(|pending| pending.leader != self.me),
        }
    }

    /// The effective `min.insync.replicas`. A replica that is being added doesn't raise the minimum, or else
    /// reassigning a partition with few replicas would stop its writes until the copy is complete.
    #[inline]
    fn min_in_sync(&self) -> usize {
        self.policy.min_in_sync.min(self.role.replication_factor)
    }

    /// The other in-sync replicas.
    pub fn in_sync_followers(&self) -> impl Iterator<Item = BrokerId> {
        self.other_isr.iter().copied()
    }

    /// The other replicas that a clean election could choose: the ISR, the ELR, and the replicas that a
    /// pending ISR change adds, since that change may already be in the registry.
    pub fn candidates(&self) -> impl Iterator<Item = BrokerId> {
        let proposed = self.pending.iter().flat_map(|pending| &pending.isr);
        let all = self.role.isr.iter().chain(&self.role.elr.replicas).chain(proposed);
        all.copied().filter(|broker| *broker != self.me)
    }

    /// Applies a role from the registry. Returns false if the role is stale.
    pub fn set_role(&mut self, role: ReplicaRole, now: Moment) -> bool {
        if role.leader_epoch < self.role.leader_epoch || role.version < self.role.version {
            return false;
        }

        if role.leader_epoch > self.role.leader_epoch || role.leader != self.role.leader {
            self.followers.clear();
            self.stalls.clear();
            self.pending = None;
            self.epoch_start = self.own_end;
            self.led_since = now;

            let keeps_leading =
                self.leads() && role.leader == self.me && role.leader_epoch == self.role.leader_epoch.next();
            if !keeps_leading {
                self.inherited_end = self.own_end;
                self.leader_acknowledged = Offset::ZERO;
                self.delayed_end = Offset::ZERO;
                if self.comparison == LogConfirmation::Waived {
                    self.comparison = LogConfirmation::Awaited;
                }
            }
        }

        if role.successor != self.role.successor {
            self.successor_ready_since = None;
        }

        // Forget the pending ISR change only on a newer partition state. A state of the same version may have
        // been read before the change was written, and says nothing about the outcome.
        self.pending.take_if(|pending| role.version > pending.version);
        self.other_isr = role.isr.iter().copied().filter(|broker| *broker != self.me).collect();
        self.role = role;
        self.has_led |= self.leads();
        self.advance_high_watermark();
        true
    }

    /// Whether this replica has led since the process started, so that a client may still take it for the
    /// leader.
    pub const fn has_led(&self) -> bool {
        self.has_led
    }

    pub fn set_policy(&mut self, policy: CommitPolicy) {
        self.policy = policy;
        self.advance_high_watermark();
    }

    /// Sets whether appended records count as flushed (`loggos.expose=appended`). The value changes over
    /// time, because the config doesn't take effect for a while after a log's creation or truncation.
    #[inline]
    pub fn expose_appended(&mut self, exposes_appended: bool) {
        if exposes_appended != self.policy.exposes_appended {
            self.set_policy(CommitPolicy { exposes_appended, ..self.policy });
        }
    }

    /// Records that the local log is flushed up to `end`.
    #[inline]
    pub fn flushed(&mut self, end: Offset) {
        self.own_flushed = self.own_flushed.max(end);
        self.advance_high_watermark();
    }

    /// Records that the local log now ends at `end`.
    #[inline(always)]
    pub fn appended(&mut self, end: Offset, now: Moment) {
        if !self.followers.is_empty() {
            // A follower that had the whole log was caught up until this append. Start its lag time now,
            // however long the partition was idle.
            for known in self.followers.values_mut().filter(|known| known.flushed >= self.own_end) {
                known.caught_up = known.caught_up.max(now);
            }
        }

        let exposable = self.exposable();
        self.own_end = self.own_end.max(end);
        // Usually the flush comes later, and advances the high watermark. But the journal's thread may have
        // reported the flush before this call, and then no other event would.
        if self.exposable() > exposable {
            self.advance_high_watermark();
        }
    }

    /// Records that the local log was truncated to `end`.
    pub fn truncated(&mut self, end: Offset) {
        self.own_end = end;
        self.own_flushed = self.own_flushed.min(end);
        self.high_watermark = self.high_watermark.min(end);
        self.announced = self.announced.min(end);
        self.ever_acknowledged = self.ever_acknowledged.min(end);
        self.delayed_end = self.delayed_end.min(end);
    }

    /// Records that this leader replaced its log from remote storage before serving, and that the log ends at
    /// `end`.
    pub fn inherits(&mut self, end: Offset) {
        debug_assert!(self.leads(), "a follower replaces its log from the tier");

        self.epoch_start = end;
        self.inherited_end = end;
    }

    /// Records the fetch of a follower whose log agrees with the leader's.
    pub fn fetched(&mut self, by: FollowerPosition, now: Moment) {
        if !self.leads() || by.broker == self.me || !self.role.replicas.contains(&by.broker) {
            return;
        }

        if self.role.is_electable(by.broker) {
            // This follower is in the ISR or ELR, and so has every committed record, and its log is a prefix
            // of this leader's. That proves that this leader's log has every committed record too.
            self.comparison = LogConfirmation::Done;
        }

        let fresh = Follower {
            broker_epoch: by.broker_epoch,
            flushed: by.end,
            start: Offset::ZERO,
            caught_up: self.led_since,
            goal: (self.own_end, now),
            has_advanced: true,
        };
        let known = self.followers.entry(by.broker).or_insert(fresh);
        if known.broker_epoch > by.broker_epoch {
            return;
        }
        if known.broker_epoch < by.broker_epoch {
            *known = fresh;
        }

        known.has_advanced |= by.end > known.flushed;
        if known.has_advanced {
            self.stalls.remove(&by.broker);
        }

        known.flushed = by.end;
        if by.end >= self.own_end {
            known.caught_up = now;
        }
        if by.end >= known.goal.0 {
            known.caught_up = known.caught_up.max(known.goal.1);
            known.goal = (self.own_end, now);
        }

        self.advance_high_watermark();
    }

    /// The proposed ISR change whose outcome in the registry is unknown. The caller retries the write until
    /// the outcome is known.
    pub fn pending_change(&self) -> Option<&IsrChange> {
        self.pending.as_ref().filter(|pending| self.leads() && pending.version == self.role.version)
    }

    /// Updates a follower's high watermark from its leader's.
    pub fn follow_high_watermark(&mut self, high_watermark: Offset) {
        if !self.leads() {
            // If this log reaches the leader's high watermark, it has every committed record. A high
            // watermark of 0 proves that only in the first leader epoch: later, the leader may just not know
            // its high watermark yet.
            let is_known = high_watermark > Offset::ZERO || self.role.leader_epoch == FIRST_EPOCH;
            if is_known && self.own_end >= high_watermark {
                self.comparison = LogConfirmation::Done;
            }

            self.announced = self.announced.max(high_watermark.min(self.own_end));
            self.advance_high_watermark();
        }
    }

    /// Whether this replica leads, and knows that `follower` has flushed the whole log.
    pub(super) fn is_replicated_to(&self, follower: BrokerId) -> bool {
        self.followers.get(&follower).is_some_and(|known| known.flushed >= self.own_end)
    }

    /// How many records the slowest follower has yet to flush; 0 unless this replica leads.
    pub fn replica_lag(&self) -> i64 {
        let followers = self.role.replicas.iter().filter(|replica| self.leads() && **replica != self.me);
        // A follower that has not fetched in this epoch lacks at least this epoch's records.
        let flushed =
            followers.map(|id| self.followers.get(id).map_or(self.epoch_start, |known| known.flushed));
        flushed.min().map_or(0, |flushed| (self.own_end.raw() - flushed.raw()).max(0))
    }

    /// The in-sync replicas that have flushed everything before `offset` and still have `offset` locally,
    /// furthest first, for follower fetching (KIP-392).
    pub fn replicas_with(&self, offset: Offset) -> Vec<BrokerId> {
        let mut holders: Vec<(Offset, BrokerId)> = self
            .followers
            .iter()
            .filter(|(broker, known)| {
                self.role.isr.contains(broker) && (known.start..=known.flushed).contains(&offset)
            })
            .map(|(broker, known)| (known.flushed, *broker))
            .collect();
        holders.sort_by(|a, b| b.cmp(a));
        holders.into_iter().map(|(_, broker)| broker).collect()
    }

    /// The offset up to which the local log may be exposed to consumers. Capped at the log end, because a
    /// flush can be reported before its append.
    #[inline]
    fn exposable(&self) -> Offset {
        if self.policy.exposes_appended { self.own_end } else { self.own_flushed.min(self.own_end) }
    }

    /// Whether the high watermark may be `end`: the registry has recorded `end` as committed, or the whole
    /// ISR has flushed up to it. An ISR below `min.insync.replicas` may commit only the records that this
    /// leader was elected with.
    fn may_commit(&self, end: Offset) -> bool {
        let has_flushed = |broker| self.followers.get(&broker).is_some_and(|known| known.flushed >= end);
        let are_enough = self.progress().enough || end <= self.inherited_end;
        self.role.elr.high_watermark >= Some(end) || (are_enough && self.in_sync_followers().all(has_flushed))
    }

    /// Whether this leader must hear from another replica of the ISR or ELR to learn if its log lacks
    /// committed records. That is unnecessary in the first epoch, before which nothing was committed, and if
    /// the registry records a high watermark.
    fn needs_comparison(&self) -> bool {
        if self.role.leader_epoch == FIRST_EPOCH || self.role.elr.high_watermark.is_some() {
            return false;
        }
        let mut candidates = self.role.isr.iter().chain(&self.role.elr.replicas);
        candidates.any(|broker| *broker != self.me && !self.followers.contains_key(broker))
    }

    /// Advances the high watermark over the records that every electable replica has, which acknowledges
    /// those records.
    fn advance_high_watermark(&mut self) {
        let before = self.high_watermark.max(Offset::ZERO);
        if self.leads() {
            let flushed = |broker| self.followers.get(&broker).map_or(Offset::ZERO, |known| known.flushed);
            let mut least = self.in_sync_followers().map(flushed).fold(self.exposable(), Offset::min);
            if let Some(pending) = &self.pending {
                let proposed = pending.isr.iter().copied().filter(|broker| *broker != self.me);
                least = proposed.map(flushed).fold(least, Offset::min);
            }

            let committed = if !self.role.elr.is_empty() {
                // While there are eligible leader replicas (KIP-966), stop at the high watermark that the
                // registry has recorded with them, since they may lack later records.
                self.role.elr.high_watermark.unwrap_or(Offset::ZERO).min(self.exposable())
            } else if self.pending.as_ref().is_some_and(|next| next.leader != self.me && !next.elr.is_empty())
            {
                // A proposal for another leader, with an ELR, is pending. Keep the high watermark, because
                // that leader will serve only up to the high watermark in the proposal.
                self.high_watermark
            } else if self.role.isr.len() < self.min_in_sync() {
                // Below `min.insync.replicas`, commit no new records, only those that this leader was elected
                // with, which an earlier leader may have committed.
                least.min(self.inherited_end)
            } else {
                least
            };
            self.high_watermark = self.high_watermark.max(committed);

            if self.high_watermark > self.inherited_end {
                // This leader has committed new records itself, so it no longer hands over to a follower with
                // a longer log.
                self.comparison = LogConfirmation::Done;
            } else if self.comparison == LogConfirmation::Awaited && !self.needs_comparison() {
                self.comparison = LogConfirmation::Waived;
            }
        } else {
            self.high_watermark = self.high_watermark.max(self.announced.min(self.exposable()));
        }

        if self.high_watermark > before {
            assert!(self.high_watermark <= self.exposable(), "the high watermark exposes unflushed records");
            debug_assert!(!self.leads() || self.may_commit(self.high_watermark), "the ISR lacks records");
        }
        assert!(
            self.high_watermark <= self.own_end.max(Offset::ZERO),
            "the high watermark lies beyond the log end"
        );
        assert!(
            self.leads() || (self.pending.is_none() && self.followers.is_empty()),
            "a follower keeps a leader's state"
        );
        debug_assert!(
            self.announced <= self.own_end.max(Offset::ZERO),
            "an announced high watermark would commit records that are yet to be copied"
        );
        debug_assert!(
            self.pending.as_ref().is_none_or(|pending| pending.version == self.role.version),
            "an ISR change outlives the state that it is based on"
        );
        debug_assert!(
            self.leads() || self.comparison != LogConfirmation::Waived,
            "a waived comparison outlives its leadership"
        );
        debug_assert!(!self.followers.contains_key(&self.me), "a leader counts itself as a follower");
    }
}

#[cfg(test)]
mod tests;

//! Decides when a leader may acknowledge records that no follower has yet (`acks=1`), called acknowledging
//! *alone*. A new leader would truncate such records, so producers must wait whenever an election may be
//! near.

use std::collections::BTreeSet;

use loggos_protocol::ids::{BrokerId, Offset};

use super::ReplicationState;

/// The fewest replicas with which the controller replaces a running leader that has bad network links: two
/// other replicas must be able to take over.
const REPLICAS_FOR_ELECTION: usize = 3;

/// When a batch with `acks=1` is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcksOnePolicy {
    /// Once the leader has flushed the batch.
    Alone,
    /// Once the batch is committed or [released](ReplicationState::release_delayed). All followers in the ISR
    /// have stopped making progress, so the controller may replace this leader because of bad network links.
    Delayed,
    /// Once the batch is committed, as with `acks=all`. Used during a leadership handover: the successor must
    /// copy all acknowledged records, and would never catch up if their end kept moving.
    Committed,
}

impl ReplicationState {
    /// Decides when the `acks=1` records before `end` are acknowledged, and records the decision.
    pub fn leader_ack(&mut self, end: Offset) -> AcksOnePolicy {
        debug_assert!(self.leads(), "a follower acknowledges records");
        debug_assert!(end <= self.own_end, "records are acknowledged before their append");

        if self.is_handing_over() {
            AcksOnePolicy::Committed
        } else if self.may_be_replaced() {
            self.delayed_end = self.delayed_end.max(end);
            AcksOnePolicy::Delayed
        } else {
            self.acknowledge_alone(end);
            AcksOnePolicy::Alone
        }
    }

    /// Releases the delayed `acks=1` batches if a new batch would not be delayed: a follower in the ISR makes
    /// progress again, the ISR has no followers left, or too few replicas remain for an election.
    #[inline]
    pub fn release_delayed(&mut self) {
        let is_any_delayed = self.delayed_end > self.leader_acknowledged;
        if is_any_delayed && self.leads() && !self.is_handing_over() && !self.may_be_replaced() {
            self.acknowledge_alone(self.delayed_end);
        }
    }

    /// Notes which of this broker's followers are silent, that is, have made no progress for a few seconds.
    pub fn set_silent(&mut self, silent: &BTreeSet<BrokerId>) {
        if self.silent != *silent {
            self.silent.clone_from(silent);
        }
    }

    /// The end offset of the records that this replica has acknowledged without its followers, in any leader
    /// epoch.
    pub const fn acknowledged_alone(&self) -> Offset {
        self.ever_acknowledged
    }

    /// Records that an earlier process may have acknowledged the records before `end` without its followers.
    pub fn restore_acknowledged_alone(&mut self, end: Offset) {
        self.ever_acknowledged = self.ever_acknowledged.max(end);
    }

    /// Whether `follower` is in sync, and has every record that was acknowledged with any `acks`. All records
    /// from before this leadership count, since an earlier leader may have acknowledged them.
    pub fn is_caught_up(&self, follower: BrokerId) -> bool {
        let acknowledged = self.leader_acknowledged.max(self.inherited_end);
        let has_flushed = self.followers.get(&follower).is_some_and(|known| known.flushed >= acknowledged);
        self.role.isr.contains(&follower) && (self.high_watermark >= acknowledged || has_flushed)
    }

    fn acknowledge_alone(&mut self, end: Offset) {
        self.leader_acknowledged = self.leader_acknowledged.max(end);
        self.ever_acknowledged = self.ever_acknowledged.max(end);
    }

    fn is_handing_over(&self) -> bool {
        self.role.successor.is_some() || self.progress().is_resigning
    }

    /// Whether the controller could replace this leader because of bad network links: no in-sync follower
    /// makes progress, and there are enough replicas for such an election. Replicas that a reassignment is
    /// adding count, as they do for the controller. With fewer replicas, only the leader's death loses
    /// `acks=1` records.
    fn may_be_replaced(&self) -> bool {
        self.role.replicas.len() >= REPLICAS_FOR_ELECTION && self.has_only_silent_followers()
    }

    /// Whether the ISR has followers, and none of them makes progress.
    pub fn has_only_silent_followers(&self) -> bool {
        self.in_sync_followers().next().is_some()
            && self.in_sync_followers().all(|follower| self.silent.contains(&follower))
    }
}

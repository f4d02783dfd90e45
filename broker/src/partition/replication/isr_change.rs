//! Computes the changes that a leader proposes to the registry: to the ISR, the eligible leader replicas
//! (ELR), and the leadership itself.

use std::collections::BTreeSet;

use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_protocol::registry::record::Elr;
use loggos_registry::lease::Moment;

use super::{ACKNOWLEDGEMENT_WAIT_MS, IsrChange, ReplicationState};
use crate::partition::failure_detector::FailingFollowers;

/// How long a new leader with too small an ISR waits for a replica in the ELR, before it drops the ELR and
/// lets the high watermark reach its own log's end.
const ELR_WAIT_MS: i64 = 5_000;

impl ReplicationState {
    /// Computes the ISR change that is due, if any, and remembers it as pending. From now on the high
    /// watermark also waits for the replicas that the change adds, until a newer partition state shows the
    /// outcome.
    pub fn isr_change(
        &mut self,
        now: Moment,
        lag_ms: i64,
        verdicts: &FailingFollowers,
        broker_epoch_of: impl Fn(BrokerId) -> Option<BrokerEpoch>,
    ) -> Option<IsrChange> {
        if !self.leads() || self.pending.is_some() {
            return None;
        }

        let is_alive = |broker: &BrokerId| broker_epoch_of(*broker).is_some();
        let mut isr = self.staying(now, lag_ms, is_alive);
        self.admit(&mut isr, now, lag_ms, verdicts, &broker_epoch_of);
        self.drop_silent(&mut isr, verdicts);
        assert_eq!(
            isr.contains(&self.me),
            self.is_in_sync(),
            "a leader changes its own membership of the ISR"
        );

        // In a leadership handover, propose the announced successor as the leader once it has caught up. A
        // successor that never catches up leaves the ISR, which cancels the handover.
        let mut leader = self.me;
        if let Some(successor) = self.ready_successor() {
            let waited_ms = now.since(*self.successor_ready_since.get_or_insert(now));
            let is_held = self.awaits_acknowledgements && waited_ms < ACKNOWLEDGEMENT_WAIT_MS;
            if !is_held && isr == self.role.isr {
                leader = successor;
            }
        }

        let elr = self.elr_beside(&isr, now, is_alive);
        if leader == self.me && isr == self.role.isr && elr == self.role.elr {
            return None;
        }

        let joining = self
            .followers
            .iter()
            .filter(|(broker, _)| isr.contains(broker) && !self.role.isr.contains(broker))
            .map(|(broker, known)| (*broker, known.broker_epoch))
            .collect();
        let change = IsrChange { leader, isr, elr, joining, version: self.role.version };
        self.assert_safe(&change);
        self.pending = Some(change.clone());
        Some(change)
    }

    /// The announced successor of a leadership handover, once that replica has caught up.
    pub fn ready_successor(&self) -> Option<BrokerId> {
        self.role.successor.filter(|successor| self.is_caught_up(*successor))
    }

    /// Sets whether a leadership handover waits, for a limited time, for share groups' acknowledgements.
    pub const fn set_awaits_acknowledgements(&mut self, awaits_acknowledgements: bool) {
        self.awaits_acknowledgements = awaits_acknowledgements;
    }

    /// Whether a follower lacks records, and has not caught up for more than `lag_ms`.
    fn lags(&self, follower: BrokerId, now: Moment, lag_ms: i64) -> bool {
        let caught_up = self.followers.get(&follower).map_or(self.led_since, |known| known.caught_up);
        !self.is_replicated_to(follower) && now.since(caught_up) > lag_ms
    }

    /// Whether a follower has lacked records of this partition, without flushing any, for longer than
    /// `verdicts.stall_max_ms`.
    fn is_stalled(&self, follower: BrokerId, verdicts: &FailingFollowers) -> bool {
        verdicts.stall_max_ms.is_some() && self.stalls.get(&follower).copied() > verdicts.stall_max_ms
    }

    /// The ISR without the replicas that are dead or lag, however few remain.
    fn staying(&self, now: Moment, lag_ms: i64, is_alive: impl Fn(&BrokerId) -> bool) -> BTreeSet<BrokerId> {
        let stays =
            |broker: &BrokerId| *broker == self.me || (is_alive(broker) && !self.lags(*broker, now, lag_ms));
        self.role.isr.iter().copied().filter(stays).collect()
    }

    /// Adds the followers that have caught up in their current broker epoch to `isr`. A follower that has
    /// recently failed to make progress joins only if the ISR would otherwise be too small.
    fn admit(
        &self,
        isr: &mut BTreeSet<BrokerId>,
        now: Moment,
        lag_ms: i64,
        verdicts: &FailingFollowers,
        broker_epoch_of: impl Fn(BrokerId) -> Option<BrokerEpoch>,
    ) {
        // Add no follower for a while if this new leader's log may have lost its end. Only a replica of the
        // ISR or ELR can reveal that, and a larger ISR would drop the ELR, and with it that chance.
        let is_waiting = self.awaits_comparison()
            && now.since(self.led_since) <= ELR_WAIT_MS
            && self.in_sync_followers().chain(self.role.elr.replicas.iter().copied()).next().is_some();
        if is_waiting {
            return;
        }

        // A joining replica becomes electable, and so needs every record that this or an earlier leader has
        // committed.
        let required_end = self.high_watermark.max(self.epoch_start);
        let mut last_resorts = Vec::new();
        for (&broker, known) in &self.followers {
            let has_caught_up = !isr.contains(&broker)
                && broker_epoch_of(broker) == Some(known.broker_epoch)
                && self.role.replicas.contains(&broker)
                && known.flushed >= required_end
                && !self.lags(broker, now, lag_ms);
            if !has_caught_up {
                continue;
            }

            if verdicts.barred.contains(&broker) || self.is_stalled(broker, verdicts) {
                last_resorts.push(broker);
            } else {
                isr.insert(broker);
            }
        }

        let missing = self.min_in_sync().saturating_sub(isr.len());
        isr.extend(last_resorts.into_iter().take(missing));
    }

    /// Removes the followers that make no progress, overall or in this partition, from `isr`, as long as
    /// `min.insync.replicas` remain. If none of this broker's followers makes progress, the cause is overload
    /// or the leader's own link. The followers then stay, so that the controller can elect one of them if its
    /// probes find the links bad.
    fn drop_silent(&self, isr: &mut BTreeSet<BrokerId>, verdicts: &FailingFollowers) {
        if verdicts.are_all_silent {
            return;
        }

        for follower in self.in_sync_followers() {
            let is_failing = verdicts.silent.contains(&follower) || self.is_stalled(follower, verdicts);
            if is_failing && isr.len() > self.min_in_sync() {
                isr.remove(&follower);
            }
        }
    }

    /// Asserts that a proposal makes no replica electable that lacks a committed record.
    fn assert_safe(&self, change: &IsrChange) {
        let has_committed = |broker: &BrokerId| {
            self.followers.get(broker).is_some_and(|known| known.flushed >= self.high_watermark)
        };
        debug_assert!(
            change.isr.iter().all(|broker| self.role.is_electable(*broker) || has_committed(broker)),
            "a replica joins the ISR without all committed records"
        );
        debug_assert!(
            change.elr.replicas.iter().all(|broker| self.role.is_electable(*broker)),
            "a replica becomes eligible without having been in sync"
        );
        debug_assert!(
            change.elr.replicas.iter().all(|broker| !change.isr.contains(broker)),
            "a replica is in both the ISR and the ELR"
        );
        debug_assert!(
            change.elr.is_empty() || change.isr.len() < self.min_in_sync(),
            "replicas stay eligible beside an ISR that is large enough"
        );
        debug_assert!(
            change.leader == self.me || self.role.is_electable(change.leader),
            "the successor may lack committed records"
        );
    }

    /// The eligible leader replicas that go with a new ISR.
    fn elr_beside(&self, isr: &BTreeSet<BrokerId>, now: Moment, is_alive: impl Fn(&BrokerId) -> bool) -> Elr {
        if isr.len() >= self.min_in_sync() {
            return Elr::NONE;
        }

        let mut elr = self.role.elr.joined_by(self.role.isr.iter().copied(), |broker| !isr.contains(broker));
        if self.knows_high_watermark() {
            elr.high_watermark = (!elr.is_empty()).then_some(self.high_watermark);
        } else if now.since(self.led_since) > ELR_WAIT_MS && !elr.replicas.iter().any(is_alive) {
            // No eligible replica has come back in time, so drop the ELR. The records that this leader was
            // elected with may be acknowledged and must be served, but the eligible replicas may lack them,
            // and so can't stay eligible.
            return Elr::NONE;
        }
        elr
    }
}

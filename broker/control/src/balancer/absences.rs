//! Tracks how long each broker has been absent, and how long the set of brokers has been unchanged. Pure.
//!
//! Every broker keeps these times, on its own monotonic clock and only from its own observations. So a new
//! controller continues where the old controller stopped, and neither a wrong clock nor a restart makes a
//! broker look lost.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_planner::BrokerState;
use loggos_protocol::ids::{BrokerEpoch, BrokerId};

use crate::metadata::ClusterView;

/// The timers behind the balancer's delay and its timeout for absent brokers.
#[derive(Clone, Debug)]
pub struct BrokerAbsences {
    /// The registry session in which the other fields were observed.
    session: Option<i64>,
    live: BTreeMap<BrokerId, (BrokerEpoch, BrokerState)>,
    /// When `live` last changed.
    changed_at: Instant,
    absent_since: BTreeMap<BrokerId, Instant>,
    /// Since when more than half of the brokers have been live; `None` while there is no such majority.
    majority_since: Option<Instant>,
    /// Since when `loggos balance --execute` is running.
    requested_since: Option<Instant>,
}

impl BrokerAbsences {
    pub const fn new(now: Instant) -> Self {
        Self {
            session: None,
            live: BTreeMap::new(),
            changed_at: now,
            absent_since: BTreeMap::new(),
            majority_since: None,
            requested_since: None,
        }
    }

    /// Updates the times from the newest metadata view.
    pub fn observe(&mut self, view: &ClusterView, now: Instant) {
        if view.session.is_some() && view.session != self.session {
            // Start over: between two registry sessions, this broker may have missed absent brokers
            // returning.
            *self = Self { session: view.session, ..Self::new(now) };
        }

        let live = view.brokers.iter().map(|(id, broker)| (*id, (broker.epoch, view.broker_states.of(*id))));
        let live: BTreeMap<_, _> = live.collect();
        if live != self.live {
            self.live = live;
            self.changed_at = now;
        }

        let is_requested = view.broker_states.is_balance_requested;
        self.requested_since = is_requested.then(|| self.requested_since.unwrap_or(now));

        // Maintenance suspends a broker's timeout, which restarts when the maintenance ends.
        let counted =
            view.absent_brokers().filter(|id| view.broker_states.of(*id) != BrokerState::Maintenance);
        let since = |id| self.absent_since.get(&id).copied().unwrap_or(now);
        self.absent_since = counted.map(|id| (id, since(id))).collect();

        // As in the planner, an absent broker that is empty or retiring doesn't count against the majority.
        let is_missed = |id: &BrokerId| {
            view.replica_counts.contains_key(id) && view.broker_states.of(*id) != BrokerState::Retiring
        };
        if view.brokers.len() > view.absent_brokers().filter(is_missed).count() {
            self.majority_since.get_or_insert(now);
        } else {
            self.majority_since = None;
        }
    }

    /// For how long `loggos balance --execute` has been running.
    pub fn request_age(&self, now: Instant) -> Option<Duration> {
        Some(now.saturating_duration_since(self.requested_since?))
    }

    /// What is left of `delay` since the set of brokers last changed.
    pub fn delay_left(&self, delay: Duration, now: Instant) -> Duration {
        delay.saturating_sub(now.saturating_duration_since(self.changed_at))
    }

    /// The time until an absent broker counts as lost; `None` if the broker is live or in maintenance.
    pub fn timeout_left(
        &self,
        broker: BrokerId,
        timeout: Duration,
        grace: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let absent_for = now.saturating_duration_since(*self.absent_since.get(&broker)?);
        Some(self.left_after(absent_for, timeout, grace, now))
    }

    /// What is left of `timeout` once a broker or a replica has been away for `elapsed`.
    ///
    /// After an outage of half the cluster, the brokers return one by one. So absent brokers get `grace` from
    /// the moment when a majority is live again.
    pub fn left_after(
        &self,
        elapsed: Duration,
        timeout: Duration,
        grace: Duration,
        now: Instant,
    ) -> Duration {
        let timeout_left = timeout.saturating_sub(elapsed);

        // Without a majority a broker may count as lost, but the planner moves nothing (`Cause::HalfAbsent`).
        let Some(majority_since) = self.majority_since else { return timeout_left };
        let grace_left = grace.min(timeout).saturating_sub(now.saturating_duration_since(majority_since));
        timeout_left.max(grace_left)
    }
}

//! Tracks how long each broker has been absent, and how long the set of brokers has been unchanged. Pure.
//!
//! Every broker keeps these times, on its own monotonic clock and only from its own observations. So a new
//! controller continues where the old controller stopped. And neither a wrong clock nor a restart can make an
//! absent broker's timeout end early, which would rebuild its replicas elsewhere.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_planner::BrokerState;
use loggos_protocol::ids::{BrokerEpoch, BrokerId};

use crate::metadata::ClusterView;

/// The timers for two waits of the balancer: `loggos.balance.delay.ms` after the set of brokers has changed,
/// and the timeout after which an absent broker's replicas are rebuilt elsewhere.
#[derive(Clone, Debug)]
pub struct BrokerAbsences {
    /// The id of this broker's ZooKeeper session during which the other fields were observed.
    session: Option<i64>,
    live: BTreeMap<BrokerId, (BrokerEpoch, BrokerState)>,
    /// When `live` last changed: a broker has joined, left or restarted, or was given another state.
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
            // This broker has a new ZooKeeper session, so reset all timers. While it had no session, an
            // absent broker may have returned and left again unnoticed.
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

        // Don't time the absence of a broker in maintenance, so that its replicas aren't rebuilt elsewhere.
        // The time starts from zero when the maintenance ends.
        let counted =
            view.absent_brokers().filter(|id| view.broker_states.of(*id) != BrokerState::Maintenance);
        let since = |id| self.absent_since.get(&id).copied().unwrap_or(now);
        self.absent_since = counted.map(|id| (id, since(id))).collect();

        // Find out whether live brokers outnumber absent brokers. As in the planner, an absent broker doesn't
        // count if it has no replicas or is being decommissioned (`Retiring`).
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

    /// The time until an absent broker counts as lost, so that its replicas are rebuilt elsewhere; `None` if
    /// the broker is live or in maintenance. The time lasts until the broker has been absent for `timeout`,
    /// and a majority of the brokers has been live for `grace`.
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

    /// What is left of `timeout` once a broker has been absent, or a replica stalled, for `elapsed`.
    ///
    /// After an outage of half the cluster, the brokers return one by one, and the last ones shouldn't be
    /// replaced at once. So the result is at least what is left of `grace` (capped at `timeout`), counted
    /// from the moment when a majority of the brokers was live again.
    pub fn left_after(
        &self,
        elapsed: Duration,
        timeout: Duration,
        grace: Duration,
        now: Instant,
    ) -> Duration {
        let timeout_left = timeout.saturating_sub(elapsed);

        // While half of the brokers are absent, the timeout isn't extended and may run out. That is harmless,
        // because the planner then moves no replicas at all (`Cause::HalfAbsent`).
        let Some(majority_since) = self.majority_since else { return timeout_left };
        let grace_left = grace.min(timeout).saturating_sub(now.saturating_duration_since(majority_since));
        timeout_left.max(grace_left)
    }
}

//! Leader leases. Choosing a value never depends on a lease. A lease lets the leader confirm keep-alives
//! without a round of heartbeats, and keeps elections from disturbing a healthy leader.
//!
//! An acceptor that hears a leader promises to grant no other server's prepare or pre-vote for the lease time
//! L, *counted from receipt, on the acceptor's clock*. The leader may rely on that promise for L, less the
//! allowed clock drift, *counted from when it sent* the message that a majority has acknowledged.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::ballot::{Ballot, ServerId};
use super::clocks::ClockRateMonitor;
use super::event::PaxosOptions;
use super::membership::EnsembleConfig;
use super::monotonic_time::MonotonicTime;
use super::planted_bugs::{PlantedBug, PlantedBugs};
use super::quorum::reached_by_majority;

/// Subtracted from every lease, for the leader's work between reading the clock and responding.
const LEASE_MARGIN: Duration = Duration::from_millis(20);
/// The most rounds of heartbeats whose send times are remembered. An acknowledgement of an older round is
/// ignored.
const ROUNDS_LIMIT: usize = 256;

/// The acceptor's side of a lease: the leader that it has granted the lease to, and until when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseGrant {
    ballot: Ballot,
    until: MonotonicTime,
}

impl LeaseGrant {
    /// The lease that this acceptor must assume to have granted before a restart. Grants are not stored, so
    /// it assumes a full lease from `now` for the owner of the `promised` ballot (invariant I15).
    pub fn after_start(
        promised: Ballot,
        now: MonotonicTime,
        options: &PaxosOptions,
        mutations: PlantedBugs,
    ) -> Self {
        let wait = if mutations.has(PlantedBug::NoWaitAfterRestart) { Duration::ZERO } else { options.lease };
        Self {
            ballot: promised,
            until: if promised.is_none() { MonotonicTime::ZERO } else { now.after(wait) },
        }
    }

    /// Grants the leader at `ballot` a full lease from `now`, because a message from that leader has arrived.
    pub fn extend(&mut self, ballot: Ballot, now: MonotonicTime, options: &PaxosOptions) {
        *self = Self { ballot, until: now.after(options.lease) };
    }

    /// The leader at `ballot` has given its lease up.
    pub fn release(&mut self, ballot: Ballot) {
        if self.ballot == ballot {
            self.until = MonotonicTime::ZERO;
        }
    }

    /// For how much longer the granted lease blocks `candidate`. The candidate's own lease never blocks it: a
    /// server that runs for election again has stopped leading, and a restarted server has no lease.
    pub fn left(&self, candidate: Ballot, now: MonotonicTime) -> Duration {
        if self.ballot.owner() == candidate.owner() { Duration::ZERO } else { self.until.since(now) }
    }

    pub fn until(&self) -> MonotonicTime {
        self.until
    }
}

/// The leader's side of a lease: when each round of heartbeats was sent, and which servers have acknowledged
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LeaderLease {
    round: u64,
    sent: VecDeque<(u64, MonotonicTime)>,
    /// For each acceptor, the newest round of heartbeats that it has acknowledged, and when that round was
    /// sent.
    acknowledged: BTreeMap<ServerId, (u64, MonotonicTime)>,
    since: MonotonicTime,
    clocks: ClockRateMonitor,
    /// Set for good when a transfer begins: the lease is not used again at this ballot.
    given_up: bool,
    mutations: PlantedBugs,
}

impl LeaderLease {
    /// A leadership that begins now.
    pub fn new(now: MonotonicTime, mutations: PlantedBugs) -> Self {
        Self {
            round: 0,
            sent: VecDeque::new(),
            acknowledged: BTreeMap::new(),
            since: now,
            clocks: ClockRateMonitor::default(),
            given_up: false,
            mutations,
        }
    }

    /// Begins a round of heartbeats, and returns the round number for the heartbeats to carry.
    pub fn begin_round(&mut self, now: MonotonicTime) -> u64 {
        self.round += 1;
        if self.sent.len() == ROUNDS_LIMIT {
            self.sent.pop_front();
        }
        self.sent.push_back((self.round, now));
        assert!(self.sent.len() <= ROUNDS_LIMIT, "unacknowledged rounds are bounded");
        self.round
    }

    /// The number of the latest round of heartbeats that the leader has sent.
    pub fn round(&self) -> u64 {
        self.round
    }

    /// Records that `server` has acknowledged the heartbeat with the number `round`, and so grants the lease
    /// from the time when that heartbeat was sent.
    pub fn acknowledge(&mut self, server: ServerId, round: u64, now: MonotonicTime) {
        let Some((_, sent)) = self.sent.iter().find(|(number, _)| *number == round) else { return };
        assert!(round <= self.round, "I16: no round is acknowledged before it begins");
        let counted = if self.mutations.has(PlantedBug::LeaseFromReceipt) { now } else { *sent };
        let entry = self.acknowledged.entry(server).or_insert((round, counted));
        *entry = (*entry).max((round, counted));
    }

    /// Records the `clock` reading in `server`'s acknowledgement of the heartbeat with the number `round`, to
    /// check that the server's clock runs at the same rate as the leader's.
    pub fn sample_clock(
        &mut self,
        server: ServerId,
        round: u64,
        clock: MonotonicTime,
        now: MonotonicTime,
        options: &PaxosOptions,
    ) {
        if let Some((_, sent)) = self.sent.iter().find(|(number, _)| *number == round) {
            self.clocks.sample(server, clock, *sent, now, options);
        }
    }

    /// Drops the acknowledgements of a server that has restarted. The server waits out a lease before it
    /// helps another leader, but it must acknowledge a read's heartbeat round again.
    pub fn reset(&mut self, server: ServerId) {
        self.acknowledged.remove(&server);
        self.clocks.reset(server);
    }

    /// When the leader sent the newest heartbeat that `server` has acknowledged.
    pub fn heard(&self, server: ServerId) -> Option<MonotonicTime> {
        self.acknowledged.get(&server).map(|(_, sent)| *sent)
    }

    /// The number of the newest round of heartbeats that a majority of each membership in `configs` has
    /// acknowledged; 0 if there is none.
    pub fn confirmed_round<'a>(
        &self,
        configs: impl Iterator<Item = &'a std::sync::Arc<EnsembleConfig>>,
    ) -> u64 {
        self.least(configs, |server| self.acknowledged.get(&server).map(|(round, _)| *round)).unwrap_or(0)
    }

    /// The send time of the latest heartbeat round that majorities of all `configs` have acknowledged, or
    /// else the start of this leadership.
    pub fn confirmed_at<'a>(
        &self,
        configs: impl Iterator<Item = &'a std::sync::Arc<EnsembleConfig>>,
    ) -> MonotonicTime {
        self.least(configs, |server| self.heard(server)).unwrap_or(self.since).max(self.since)
    }

    /// The highest value that a majority of each of `configs` has `reached`.
    fn least<'a, T: Ord + Copy>(
        &self,
        configs: impl Iterator<Item = &'a std::sync::Arc<EnsembleConfig>>,
        reached: impl Fn(ServerId) -> Option<T>,
    ) -> Option<T> {
        let mut least: Option<T> = None;
        for config in configs {
            let one = reached_by_majority(config.voter_ids(), &reached)?;
            least = Some(least.map_or(one, |known| known.min(one)));
        }
        least
    }

    /// Until when the leader may rely on the lease. A majority of each membership in `configs` must have
    /// granted the lease, not counting servers whose clock rate was found faulty.
    pub fn lease_until<'a>(
        &self,
        configs: impl Iterator<Item = &'a std::sync::Arc<EnsembleConfig>>,
        options: &PaxosOptions,
    ) -> MonotonicTime {
        if self.given_up && !self.mutations.has(PlantedBug::LeaseKeptDuringTransfer) {
            return MonotonicTime::ZERO;
        }

        let granted = |server| if self.clocks.trusts(server) { self.heard(server) } else { None };
        let Some(sent) = self.least(configs, granted) else { return MonotonicTime::ZERO };
        debug_assert!(usable(options) <= options.lease, "I14: a lease ends first on the leader");
        sent.after(usable(options))
    }

    /// Stops using the lease for the rest of this leadership.
    pub fn give_up(&mut self) {
        self.given_up = true;
    }

    pub fn is_given_up(&self) -> bool {
        self.given_up
    }
}

/// The part of a lease that the leader may count on: its length, less the allowed drift of both the leader's
/// and the acceptor's clock, less `LEASE_MARGIN`.
fn usable(options: &PaxosOptions) -> Duration {
    let drift = options.lease * (2 * options.clock_drift_ppm) / 1_000_000;
    options.lease.saturating_sub(drift).saturating_sub(LEASE_MARGIN)
}

#[cfg(test)]
mod tests {
    use super::super::ballot::Slot;
    use super::super::membership::{ConfigHistory, EnsembleMember, EnsembleRole};
    use super::*;

    fn history(ids: &[u16]) -> ConfigHistory {
        let member = |id: &u16| EnsembleMember {
            id: ServerId::new(*id),
            role: EnsembleRole::Voter,
            peer: String::new(),
            bulk_port: 0,
            client: String::new(),
            zone: String::new(),
            token: 0,
            standing: Default::default(),
        };
        ConfigHistory::founding(EnsembleConfig::founding(ids.iter().map(member).collect()), 64)
    }

    #[test]
    fn a_lease_counts_from_the_sending_of_a_round_that_a_majority_acknowledged() {
        let options = PaxosOptions::default();
        let configs = history(&[1, 2, 3]);
        let mut leader_lease = LeaderLease::new(MonotonicTime::from_millis(1000), PlantedBugs::NONE);
        let open = || configs.open(Slot::ZERO);
        let round = leader_lease.begin_round(MonotonicTime::from_millis(1000));
        leader_lease.acknowledge(ServerId::new(1), round, MonotonicTime::from_millis(1000));
        assert_eq!(leader_lease.lease_until(open(), &options), MonotonicTime::ZERO);
        leader_lease.acknowledge(ServerId::new(3), round, MonotonicTime::from_millis(1200));
        assert_eq!(leader_lease.lease_until(open(), &options), MonotonicTime::from_millis(1000 + 274));
        assert_eq!(leader_lease.confirmed_round(open()), round);
        leader_lease.give_up();
        assert_eq!(leader_lease.lease_until(open(), &options), MonotonicTime::ZERO);
    }

    #[test]
    fn a_grant_blocks_only_other_candidates() {
        let options = PaxosOptions::default();
        let mine = Ballot::of(1, ServerId::new(1));
        let other = Ballot::of(2, ServerId::new(2));
        let mut grant =
            LeaseGrant::after_start(Ballot::NONE, MonotonicTime::from_millis(5), &options, PlantedBugs::NONE);
        assert_eq!(grant.left(other, MonotonicTime::from_millis(5)), Duration::ZERO);
        grant.extend(mine, MonotonicTime::from_millis(10), &options);
        assert_eq!(grant.left(other, MonotonicTime::from_millis(110)), Duration::from_millis(200));
        assert_eq!(grant.left(mine.next_for(mine.owner()), MonotonicTime::from_millis(110)), Duration::ZERO);
        grant.release(other);
        assert!(grant.left(other, MonotonicTime::from_millis(110)) > Duration::ZERO);
        grant.release(mine);
        assert_eq!(grant.left(other, MonotonicTime::from_millis(110)), Duration::ZERO);
    }
}

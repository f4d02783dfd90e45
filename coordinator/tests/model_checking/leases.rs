//! The lease model: the real grants of three acceptors and the real lease of a leader, clocks that tick, and
//! a candidate that prepares at any time. Messages take any time; one acceptor may restart; the leadership
//! may be transferred.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_coordinator::paxos::ballot::{Ballot, ServerId, Slot};
use loggos_coordinator::paxos::event::PaxosOptions;
use loggos_coordinator::paxos::lease::{LeaderLease, LeaseGrant};
use loggos_coordinator::paxos::membership::{ConfigHistory, EnsembleConfig, EnsembleMember, EnsembleRole};
use loggos_coordinator::paxos::monotonic_time::MonotonicTime;
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;
use loggos_coordinator::paxos::quorum::VoteTally;
use stateright::{Model, Property};

pub const I14: &str = "I14: no other server is elected while the lease holds";
pub const I15: &str = "I15: no promise within a lease of a restart";

const LEADER: Ballot = Ballot::of(1, ServerId::new(1));
const CANDIDATE: Ballot = Ballot::of(2, ServerId::new(2));
/// A tick of the true clock, which the leader's shows.
const TICK: Duration = Duration::from_millis(20);
const TICKS: u32 = 5;
const ROUNDS: u64 = 1;

/// The model's parameters.
#[derive(Clone, Debug)]
pub struct Leases {
    pub mutations: PlantedBugs,
    /// How fast the acceptors' clocks run, in tenths of the true rate.
    pub rate_tenths: u32,
}

impl Leases {
    fn options(&self) -> PaxosOptions {
        PaxosOptions {
            lease: Duration::from_millis(60),
            clock_drift_ppm: 100_000,
            announce_after: Duration::ZERO,
            round_trip_max: Duration::ZERO,
            ..PaxosOptions::default()
        }
    }

    fn configs(&self) -> ConfigHistory {
        let member = |n: u16| EnsembleMember {
            id: ServerId::new(n),
            role: EnsembleRole::Voter,
            peer: String::new(),
            bulk_port: 0,
            client: String::new(),
            zone: String::new(),
            token: 0,
            standing: Default::default(),
        };
        ConfigHistory::founding(EnsembleConfig::founding((1..=3).map(member).collect()), 64)
    }

    /// The reading of an acceptor's clock; the leader's clock shows the true time.
    fn clock(&self, acceptor: u16, ticks: u32) -> MonotonicTime {
        let tenths = if acceptor == 1 { 10 } else { self.rate_tenths };
        MonotonicTime::from_millis(1000).after(TICK * ticks * tenths / 10)
    }

    /// Merges states that differ only in what has expired.
    fn normalise(&self, state: &mut State) {
        for acceptor in 1..=3 {
            let now = self.clock(acceptor, state.ticks);
            let grant = &mut state.grants[usize::from(acceptor) - 1];
            if grant.left(CANDIDATE, now) == Duration::ZERO {
                grant.release(LEADER);
            }
            let lease = self.options().lease;
            if let Some((who, at)) = &mut state.restarted
                && *who == acceptor
                && now >= at.after(lease)
            {
                *at = MonotonicTime::ZERO;
            }
        }
    }

    fn lease_until(&self, state: &State) -> MonotonicTime {
        state.leader_lease.lease_until(self.configs().open(Slot::ZERO), &self.options())
    }

    fn lease_holds(&self, state: &State) -> bool {
        self.clock(1, state.ticks) < self.lease_until(state)
    }

    fn elected(&self, state: &State) -> bool {
        state.promised.is_majority_of(&self.configs().at(Slot::FIRST).voters())
    }
}

/// A state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    ticks: u32,
    grants: Vec<LeaseGrant>,
    leader_lease: LeaderLease,
    heartbeats: BTreeSet<(u64, u16)>,
    acknowledgements: BTreeSet<(u64, u16)>,
    /// The acceptors that have promised the candidate's ballot.
    promised: VoteTally,
    /// The leader has sent the candidate `TransferNow`.
    transferred: bool,
    restarted: Option<(u16, MonotonicTime)>,
    /// An acceptor promised within a lease's length of its restart.
    hasty: bool,
}

/// A transition of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Tick,
    Round,
    Hear(u64, u16),
    Acknowledge(u64, u16),
    Prepare(u16),
    Restart(u16),
    Transfer,
}

impl Model for Leases {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let options = self.options();
        let fresh = LeaseGrant::after_start(Ballot::NONE, MonotonicTime::ZERO, &options, self.mutations);
        vec![State {
            ticks: 0,
            grants: vec![fresh; 3],
            leader_lease: LeaderLease::new(self.clock(1, 0), self.mutations),
            heartbeats: BTreeSet::new(),
            acknowledgements: BTreeSet::new(),
            promised: VoteTally::new(),
            transferred: false,
            restarted: None,
            hasty: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.ticks < TICKS {
            steps.push(Step::Tick);
        }
        if state.leader_lease.round() < ROUNDS {
            steps.push(Step::Round);
        }
        steps.extend(state.heartbeats.iter().map(|(round, to)| Step::Hear(*round, *to)));
        steps.extend(state.acknowledgements.iter().map(|(round, from)| Step::Acknowledge(*round, *from)));
        for acceptor in [2, 3] {
            steps.push(Step::Prepare(acceptor));
            if state.restarted.is_none() {
                steps.push(Step::Restart(acceptor));
            }
        }
        if !state.transferred {
            steps.push(Step::Transfer);
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let options = self.options();
        let mut state = last.clone();
        match step {
            Step::Tick => state.ticks += 1,
            Step::Round => {
                let now = self.clock(1, state.ticks);
                let round = state.leader_lease.begin_round(now);
                state.grants[0].extend(LEADER, now, &options);
                state.leader_lease.acknowledge(ServerId::new(1), round, now);
                state.heartbeats.extend([(round, 2), (round, 3)]);
            }
            Step::Hear(round, to) => {
                state.heartbeats.remove(&(round, to));
                if !state.promised.has(ServerId::new(to)) {
                    let now = self.clock(to, state.ticks);
                    state.grants[usize::from(to) - 1].extend(LEADER, now, &options);
                    state.acknowledgements.insert((round, to));
                }
            }
            Step::Acknowledge(round, from) => {
                state.acknowledgements.remove(&(round, from));
                state.leader_lease.acknowledge(ServerId::new(from), round, self.clock(1, state.ticks));
            }
            Step::Prepare(acceptor) => {
                let now = self.clock(acceptor, state.ticks);
                let grant = &mut state.grants[usize::from(acceptor) - 1];
                if state.transferred {
                    grant.release(LEADER);
                }
                if grant.left(CANDIDATE, now) == Duration::ZERO
                    && !state.promised.has(ServerId::new(acceptor))
                {
                    state.promised.add(ServerId::new(acceptor));
                    let foreign = !state.transferred;
                    let restarted = state.restarted.filter(|(who, _)| *who == acceptor);
                    state.hasty |= foreign && restarted.is_some_and(|(_, at)| now < at.after(options.lease));
                }
            }
            Step::Restart(acceptor) => {
                // Its promise is durable, its grants are not.
                let now = self.clock(acceptor, state.ticks);
                let promised = if state.promised.has(ServerId::new(acceptor)) { CANDIDATE } else { LEADER };
                state.grants[usize::from(acceptor) - 1] =
                    LeaseGrant::after_start(promised, now, &options, self.mutations);
                state.restarted = Some((acceptor, now));
            }
            Step::Transfer => {
                state.leader_lease.give_up();
                state.transferred = true;
            }
        }
        self.normalise(&mut state);
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(I14, |model: &Self, state| !(model.lease_holds(state) && model.elected(state))),
            Property::always(I15, |_, state: &State| !state.hasty),
            Property::sometimes("the lease holds", |model: &Self, state: &State| model.lease_holds(state)),
            Property::sometimes("the lease ends and another is elected", |model: &Self, state: &State| {
                model.elected(state) && !state.transferred && state.leader_lease.round() > 0
            }),
            Property::sometimes("leadership is handed over at once", |model: &Self, state: &State| {
                model.elected(state) && state.transferred && state.ticks == 0
            }),
        ]
    }
}

//! The simulated network: loss, delay and duplication, per link and direction.

use std::collections::BTreeMap;

use loggos_coordinator::paxos::ballot::ServerId;
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::bandwidth::Queues;
use crate::clocks::True;
use crate::coverage::{Coverage, Seen};

/// How the network of one world behaves.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    /// Share of messages that vanish.
    pub loss: f64,
    /// Share of messages that arrive twice.
    pub duplication: f64,
    /// The shortest delay, in microseconds.
    pub delay: u64,
    /// A further delay that healing does not remove, in microseconds.
    pub distance: u64,
    /// The largest random extra delay, in microseconds. It reorders messages.
    pub jitter: u64,
    /// Share of messages that are delayed by up to [`LONG`].
    pub long: f64,
    /// The bandwidth of each link and direction in Mbit/s, if it is limited. Healing does not change it.
    pub megabits: Option<u64>,
}

/// The longest delay, in microseconds. It outlasts elections, so that messages of former leaders arrive.
const LONG: u64 = 2_000_000;

/// All links.
#[derive(Clone, Debug, Default)]
pub struct Network {
    /// The current conditions.
    pub conditions: Conditions,
    /// The blocked directed links, and until when.
    blocked: BTreeMap<(ServerId, ServerId), True>,
    /// The number of coming proposals that are lost, and whose links are then blocked.
    pub proposals_to_drop: u32,
    /// The messages that wait for bandwidth.
    pub queues: Queues,
}

impl Network {
    /// A network without partitions.
    pub fn new(conditions: Conditions) -> Self {
        Self { conditions, ..Self::default() }
    }

    /// Blocks one direction until `until`.
    pub fn partition(&mut self, from: ServerId, to: ServerId, until: True) {
        let end = self.blocked.entry((from, to)).or_default();
        *end = (*end).max(until);
    }

    /// A proposal is sent over this link. If proposals are being dropped, the link is blocked for a while.
    pub fn propose(
        &mut self,
        (from, to): (ServerId, ServerId),
        at: True,
        rng: &mut SmallRng,
        coverage: &mut Coverage,
    ) {
        if self.proposals_to_drop > 0 {
            self.proposals_to_drop -= 1;
            let until = at + rng.random_range(300_000..2_000_000);
            self.partition(from, to, until);
            self.partition(to, from, until);
            coverage.count(Seen::DropProposals);
        }
    }

    /// Ends all partitions, loss and long delays.
    pub fn heal(&mut self) {
        self.blocked.clear();
        self.proposals_to_drop = 0;
        self.conditions = Conditions {
            delay: 300,
            jitter: 500,
            distance: self.conditions.distance,
            megabits: self.conditions.megabits,
            ..Conditions::default()
        };
    }

    /// Whether a message could pass.
    pub fn passes(&self, from: ServerId, to: ServerId, at: True) -> bool {
        self.blocked.get(&(from, to)).is_none_or(|until| *until <= at)
    }

    /// After how many microseconds a message sent now arrives: never, once, or twice.
    pub fn delays(
        &self,
        (from, to): (ServerId, ServerId),
        at: True,
        rng: &mut SmallRng,
        coverage: &mut Coverage,
    ) -> Vec<u64> {
        let conditions = &self.conditions;
        if !self.passes(from, to, at) {
            coverage.count(Seen::BlockedMessage);
            return vec![];
        }
        if rng.random_bool(conditions.loss) {
            coverage.count(Seen::Loss);
            return vec![];
        }
        let mut delay = || {
            if rng.random_bool(conditions.long) {
                coverage.count(Seen::LongDelay);
                return rng.random_range(0..=LONG);
            }
            conditions.distance + conditions.delay + rng.random_range(0..=conditions.jitter)
        };
        let mut delays = vec![delay()];
        if conditions.duplication > 0.0 {
            let second = delay();
            if rng.random_bool(conditions.duplication) {
                coverage.count(Seen::Duplicate);
                delays.push(second);
            }
        }
        delays
    }
}

//! I14: while a leader relies on its lease, no later leader's `LeaderStart` is chosen, as long as clock rates
//! differ by no more than the bound.
//!
//! Source: Gray and Cheriton, "Leases" (1989). If a run's clocks exceed the bound, this rule is skipped and
//! all others still hold.

use loggos_coordinator::paxos::ballot::Ballot;
use loggos_coordinator::paxos::value::SlotValue;

use super::Invariant;
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// The highest leader's start chosen.
#[derive(Default)]
pub struct Rule {
    started: Ballot,
}

impl Rule {
    fn compare(&self, facts: &Facts) -> Result<(), Violation> {
        let broken =
            facts.leases.iter().find(|(_, lease)| lease.ballot < self.started && lease.ends > facts.now);
        let Some((server, lease)) = broken else { return Ok(()) };
        Err(Violation::StaleLease { server: *server, ballot: lease.ballot, started: self.started })
    }
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I14 a lease excludes later leaders"
    }

    fn check(&mut self, facts: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Chosen { value: SlotValue::LeaderStart { ballot, .. }, .. } => {
                self.started = self.started.max(*ballot);
            }
            Observation::Stepped { .. } => {}
            _ => return Ok(()),
        }
        if facts.clocks_bounded { self.compare(facts) } else { Ok(()) }
    }
}

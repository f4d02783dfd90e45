//! I7: every chosen value is a no-op, a leader's start, a membership, or was submitted by a client or by a
//! leader's clock.
//!
//! Source: "Paxos Made Simple" 1, "only a value that has been proposed may be chosen".

use loggos_coordinator::paxos::value::SlotValue;

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// The facts hold what was submitted.
#[derive(Default)]
pub struct Rule;

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I7 only what was submitted is chosen"
    }

    fn check(&mut self, facts: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        let Observation::Chosen { slot, ballot, value } = seen else { return Ok(()) };
        match value {
            SlotValue::Batch(batch) => batch.entries.iter().try_for_each(|entry| {
                ensure(facts.submitted.contains(entry), || Violation::NeverSubmitted {
                    slot: *slot,
                    entry: entry.clone(),
                })
            }),
            SlotValue::LeaderStart { ballot: start, .. } => ensure(start <= ballot, || {
                Violation::StartOfLaterLeader { slot: *slot, ballot: *ballot, start: *start }
            }),
            SlotValue::Noop | SlotValue::Config { .. } => Ok(()),
        }
    }
}

//! I13: a slot whose vote was lost to corruption is never reported as empty.
//!
//! Source: Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018): a corrupt
//! record is never a negative vote.

use loggos_coordinator::paxos::event::PaxosAction;
use loggos_coordinator::paxos::message::PaxosMessage;

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// The disks know what they lost.
#[derive(Default)]
pub struct Rule;

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I13 corruption is not emptiness"
    }

    fn check(&mut self, _: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        let Observation::Stepped { server, actions, after, disk, .. } = seen else { return Ok(()) };
        if disk.lost.is_empty() || disk.uncertain_above.is_none() {
            return Ok(());
        }
        for action in *actions {
            let PaxosAction::Send(envelope) = action else { continue };
            let PaxosMessage::Promise(promise) = &envelope.message else { continue };
            let hidden = disk.lost.iter().find(|(slot, _)| {
                *slot >= promise.from_slot && *slot > after.chosen_upto && *slot < promise.certain_below
            });
            ensure(hidden.is_none(), || Violation::LostVoteHidden {
                server: *server,
                ballot: promise.ballot,
                certain_below: promise.certain_below,
                lost: hidden.copied(),
            })?;
        }
        Ok(())
    }
}

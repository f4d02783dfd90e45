//! I11: all servers agree on the membership of a slot; memberships are at least alpha slots apart; nothing is
//! proposed further than alpha slots beyond the proposer's chosen prefix; the tree shows the latest with
//! effect.
//!
//! Source: "Paxos Made Simple" 3, "letting the set of servers that execute instance i + alpha of the
//! consensus algorithm be specified by the state after execution of the ith state machine command".

use loggos_coordinator::paxos::ballot::Slot;
use loggos_coordinator::paxos::event::PaxosAction;
use loggos_coordinator::paxos::membership::EnsembleRole;
use loggos_coordinator::paxos::message::PaxosMessage;

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// The facts hold the memberships chosen.
#[derive(Default)]
pub struct Rule;

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I11 memberships agree"
    }

    fn check(&mut self, facts: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Stepped { server, before, actions, after, .. } => {
                for action in *actions {
                    let PaxosAction::Send(envelope) = action else { continue };
                    let PaxosMessage::Accept { slot, .. } = &envelope.message else { continue };
                    ensure(slot.since(after.chosen_upto) <= facts.alpha, || Violation::BeyondAlpha {
                        server: *server,
                        chosen_upto: after.chosen_upto,
                        slot: *slot,
                    })?;
                }
                let next = after.chosen_upto.next();
                let oldest_known = facts.configs.entries()[0].0;
                // A witness holds no state and hears of memberships apart from it; it proposes nothing.
                let witness = facts.configs.latest().1.role(*server) == Some(EnsembleRole::Witness);
                if witness
                    || before.chosen_upto == after.chosen_upto
                    || after.chosen_upto > facts.prefix
                    || next <= oldest_known
                {
                    return Ok(());
                }
                ensure(after.config == **facts.configs.at(next), || {
                    let own = &after.config;
                    Violation::WrongMembership {
                        server: *server,
                        own: own.clone(),
                        slot: next,
                        governing: (**facts.configs.at(next)).clone(),
                    }
                })
            }
            Observation::Applied { server, slot, value, replica, .. } if value.config().is_some() => {
                let with_effect = facts.configs.entries().iter().rev().find(|(at, _)| at <= slot);
                let Some((_, config)) = with_effect else { return Ok(()) };
                let (data, _) = replica.tree.get_data("/zookeeper/config", &[]).expect("anybody may read it");
                let (shown, governs) = (data.unwrap_or_default(), format!("{:?} ", config.voters()));
                ensure(shown.starts_with(governs.as_bytes()), || Violation::WrongConfigNode {
                    server: *server,
                    shown,
                    slot: *slot,
                    voters: config.voters(),
                })
            }
            Observation::Chosen { .. } => {
                let near = facts
                    .configs
                    .entries()
                    .windows(2)
                    .find(|pair| pair[0].0 != Slot::ZERO && pair[1].0.since(pair[0].0) < facts.alpha);
                ensure(near.is_none(), || Violation::MembershipsTooClose {
                    pair: near.unwrap_or_default().to_vec(),
                })
            }
            _ => Ok(()),
        }
    }
}

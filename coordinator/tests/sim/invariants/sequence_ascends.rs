//! I21: the number in a sequential child's name is unique and ascending for as long as its parent exists.
//!
//! Source: ZooKeeper's recipes for locks and queues rest on it.

use std::collections::BTreeMap;

use loggos_coordinator::paxos::ballot::Slot;
use loggos_coordinator::tree::{CommandResult, MultiOpResult, TreeCommand, TreeWrite};
use loggos_protocol::ids::Zxid;

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// The last number by parent and its czxid; each slot is looked at once.
#[derive(Default)]
pub struct Rule {
    upto: Slot,
    last: BTreeMap<(String, Zxid), i64>,
}

/// The paths of the sequential nodes that a write made.
fn made(command: &TreeCommand, outcome: &CommandResult) -> Vec<String> {
    let sequential =
        |write: &TreeWrite| matches!(write, TreeWrite::Create { kind, .. } if kind.is_sequential());
    let TreeCommand::Write { write, .. } = command else { return vec![] };
    match (write, outcome) {
        (TreeWrite::Multi(writes), CommandResult::Parts(parts)) => writes
            .iter()
            .zip(parts)
            .filter_map(|(write, part)| match part {
                MultiOpResult::Created { path, .. } if sequential(write) => Some(path.clone()),
                _ => None,
            })
            .collect(),
        (write, CommandResult::Created { path, .. }) if sequential(write) => vec![path.clone()],
        _ => vec![],
    }
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I21 sequential names ascend"
    }

    fn check(&mut self, _: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        let Observation::Applied { slot, effects, replica, .. } = seen else { return Ok(()) };
        if *slot <= self.upto {
            return Ok(());
        }
        self.upto = *slot;
        for effect in *effects {
            let (Some(command), Ok(outcome)) = (&effect.command, &effect.applied.outcome) else { continue };
            for path in made(command, outcome) {
                let (parent, name) = path
                    .rsplit_once('/')
                    .ok_or_else(|| Violation::NoSequenceNumber { path: path.clone() })?;
                let digits = name.get(name.len().saturating_sub(10)..).unwrap_or_default();
                let number: i64 =
                    digits.parse().map_err(|_| Violation::NoSequenceNumber { path: path.clone() })?;
                // A parent that was deleted in the same slot can't be distinguished from its successor.
                let Some(stat) = replica.tree.stat(parent) else { continue };
                let last = self.last.entry((parent.to_owned(), stat.czxid)).or_insert(-1);
                ensure(number > *last, || Violation::SequenceWentBack { path: path.clone(), last: *last })?;
                *last = number;
            }
        }
        Ok(())
    }
}

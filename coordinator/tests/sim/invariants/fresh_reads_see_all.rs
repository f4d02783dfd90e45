//! I16: a read that must be fresh sees every write acknowledged, anywhere, before it was requested.
//!
//! Source: linearizability, Herlihy and Wing (1990). It holds whatever the clocks do.

use std::collections::BTreeMap;

use loggos_coordinator::paxos::ballot::{ServerId, Slot};

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// The writes that each open read must see.
#[derive(Default)]
pub struct Rule {
    acknowledged: Slot,
    open: BTreeMap<(ServerId, u64), Slot>,
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I16 fresh reads see what was acknowledged"
    }

    fn check(&mut self, _: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Acknowledged { slot } => {
                self.acknowledged = self.acknowledged.max(*slot);
                Ok(())
            }
            Observation::ReadRequested { server, read } => {
                self.open.insert((*server, *read), self.acknowledged);
                Ok(())
            }
            Observation::ReadServed { server, read, applied } => {
                let Some(needed) = self.open.remove(&(*server, *read)) else {
                    return Err(Violation::UnknownRead { server: *server, read: *read });
                };
                ensure(*applied >= needed, || Violation::StaleRead {
                    server: *server,
                    read: *read,
                    applied: *applied,
                    acknowledged: needed,
                })
            }
            _ => Ok(()),
        }
    }
}

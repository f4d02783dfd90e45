//! L1: some leader leads.
//!
//! Source: Lamport, "Paxos Made Simple" (2001) 2.4: progress needs a distinguished proposer, safety doesn't.

use crate::invariants::ensure;
use crate::violation::Violation;
use crate::world::World;

pub(super) fn check(world: &World) -> Result<(), Violation> {
    ensure(world.leader().is_some(), || Violation::NoLeader)
}

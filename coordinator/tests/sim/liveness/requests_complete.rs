//! L2: every admitted request gets a response, or its connection is closed so that its client finds another
//! server. Every machine that requests to join is admitted.
//!
//! It exercises the retries of clients and servers.

use crate::invariants::ensure;
use crate::violation::Violation;
use crate::world::World;

pub(super) fn check(world: &World) -> Result<(), Violation> {
    ensure(!world.operator.has_joining(), || Violation::JoinPending)?;
    let served = world.workload.is_idle() && world.workload.all_connected();
    ensure(served, || Violation::ClientsWaiting)
}

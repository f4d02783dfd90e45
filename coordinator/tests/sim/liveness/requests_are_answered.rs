//! L2: every admitted request is answered, or its connection closed, so that its client finds another server; and a
//! machine that asks to be let in is.
//!
//! It exercises the retries of clients and servers.

use crate::invariants::ensure;
use crate::world::World;

pub(super) fn check(world: &World) -> Result<(), String> {
    ensure(!world.operator.is_asked(), || "a machine is not let in".to_owned())?;
    let served = world.workload.is_idle() && world.workload.all_connected();
    ensure(served, || "clients still wait".to_owned())
}

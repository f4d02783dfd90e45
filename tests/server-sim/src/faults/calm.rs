//! Tells the oracle when the promises count that a fault, or a server on the last release, suspends.

use std::time::Duration;

use super::Faults;
use crate::differences::Differences;
use crate::workload::{checks, placement};

/// How long the controller may take to act on what all servers know: to finish an upgrade, or to begin the
/// moves of a round that it planned during a fault.
const CONTROLLER_LAG: Duration = Duration::from_secs(3);
/// For so long after a short fault, a session may yet expire or a disk be judged, although all seems well.
const AFTERMATH: Duration = Duration::from_secs(2);

impl Faults<'_> {
    /// The founders are one cluster, and have had no fault.
    pub(super) fn note_start(&self) {
        let world = self.world;
        world.oracle().is_upgraded = world.cluster().is_upgraded();
        world.oracle().note_recovery(world.now());
    }

    /// Requires a recovery. No fault may be under way.
    pub(super) async fn recover(&self) {
        let world = self.world;
        checks::await_recovery(world).await;

        if world.cluster().is_upgraded() && !world.oracle().is_upgraded {
            world.sleep(CONTROLLER_LAG).await;
            world.oracle().is_upgraded = true;
            checks::await_recovery(world).await;
        }
        world.oracle().note_recovery(world.now() + AFTERMATH);
    }

    /// Waits until no step is left that a fault or a retirement excuses. A storm never gets there.
    pub(super) async fn calm_down(&self) {
        let world = self.world;
        if world.plan.is_storm || world.oracle().steps.is_calm() {
            return;
        }

        self.recover().await;
        // Among equal servers, a late repair breaks no rule.
        if world.plan.differences != Differences::default() {
            world.sleep(CONTROLLER_LAG).await;
            checks::await_recovery(world).await;
        }

        world.oracle().steps.calm_down();
        placement::look(world).await;
    }
}

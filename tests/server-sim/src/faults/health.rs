//! The servers' health checks must be true: `/readyz/in-sync` and `/readyz/can-stop`.

use std::time::Duration;

use futures::future::join_all;
use rand::prelude::*;

use super::{FAILOVER_TIMEOUT, Faults};
use crate::kernel::agenda::Host;
use crate::servers;
use crate::workload::{checks, operator};
use crate::world::beside;

/// How long a check may take to notice a fault.
const DETECTION_TIME: Duration = Duration::from_secs(10);

impl Faults<'_> {
    /// Injects long faults, and compares the checks with what clients get. The cluster must be founded.
    pub async fn test_health_checks(&self) {
        let count = self.world.plan.faults.len() as u32;
        self.note_start();

        beside(self.watch_green_servers(), self.suffer(count..count + 1)).await;
        self.await_ensemble().await;
    }

    /// Fails the seed if a write or a read waits for [`DETECTION_TIME`] while all servers are green.
    async fn watch_green_servers(&self) {
        let world = self.world;
        loop {
            beside(self.forbid_staying_green(), checks::write_and_read_everywhere(world)).await;
            world.pause(300..700).await;
        }
    }

    async fn forbid_staying_green(&self) {
        let world = self.world;
        let mut green_since = world.now();
        loop {
            world.pause(200..300).await;
            let members = world.members();
            let reports = join_all(members.iter().map(|host| operator::is_in_sync(world, *host))).await;

            if reports.contains(&false) {
                world.reach("health: a server is red while a client waits");
                green_since = world.now();
            }
            assert!(
                world.now() - green_since < DETECTION_TIME,
                "all servers are green since {green_since:.1?}, but a write or a read still waits"
            );
        }
    }

    /// Lets a fault last until the checks must know of it. If it is the only one, a server then stops that
    /// allows it.
    pub(super) async fn endure_under_checks(&self) {
        let world = self.world;
        world.sleep(DETECTION_TIME).await;
        world.pause(1_000..2_000).await;
        if world.plan.is_storm {
            return;
        }

        // A stop is not to blame for a partition that the fault has stopped.
        if world.within(DETECTION_TIME, checks::write_and_read_everywhere(world)).await.is_none() {
            return;
        }

        let Some(host) = self.stop_where_allowed().await else { return };
        let served = checks::write_and_read_everywhere(world);
        world.require("writes and reads after a stop that was allowed", FAILOVER_TIMEOUT, served).await;
        self.restart(host).await;
    }

    /// Stops a drawn one of the servers whose `/readyz/can-stop` passes, and returns it. It spares the victim
    /// of a fault of a machine, which may be unable to stop or to start.
    pub(super) async fn stop_where_allowed(&self) -> Option<Host> {
        let world = self.world;
        let mut hosts = world.members();
        hosts.shuffle(&mut world.kernel().rng);

        for host in hosts {
            let Some(_held) = self.victims[host].try_lock() else { continue };
            if operator::can_stop(world, host).await.is_some() {
                world.note(format_args!("server-{host} allows its stop"));
                world.reach("health: a stop is allowed during a fault");
                servers::stop(world, host).await;
                return Some(host);
            }
        }

        world.reach("health: no stop is allowed during a fault");
        None
    }
}

//! The cluster's life, by the manual's procedures. The real balancer moves the replicas.
//!
//! Each change ends when the cluster is whole again, so at most one machine's disks are missing at a time. In
//! a storm, other faults fall into the change.

use std::time::Duration;

use futures::future::join;

use super::Faults;
use crate::cluster::Standing;
use crate::kernel::agenda::Host;
use crate::oracle::Conditions;
use crate::plan::{Change, REDUNDANT};
use crate::servers;
use crate::workload::{checks, operator, placement, producer};
use crate::world::LIVENESS_TIMEOUT;

/// Longer than any `loggos.balance.broker.timeout.ms`, and the repair that follows it.
const OUTAGE: Duration = Duration::from_secs(9);

impl Faults<'_> {
    /// Starts the first servers, and waits until they are one cluster.
    pub async fn found(&self) {
        let world = self.world;
        world.oracle().is_lone = world.plan.founders == 1;

        for host in 0..world.plan.founders {
            let standing = if host == 0 { Standing::Member } else { Standing::Joining };
            world.cluster().servers[host].standing = standing;
            servers::draw_version(world, host);
        }
        world.cluster().servers[0].is_founder = true;

        for host in world.members() {
            servers::start(world, host);
        }
        self.await_ensemble().await;
    }

    pub(super) async fn live_through(&self, change: Change) {
        let world = self.world;
        self.calm_down().await;
        world.pause(0..1_200).await;
        world.reach(format_args!("life: {change:?}"));

        match change {
            Change::Join => self.join().await,
            Change::Retirement => self.retire(self.pick_retiree()).await,
            Change::Replacement => self.replace(world.pick(&world.members())).await,
            Change::Loss => self.lose(world.pick(&world.members())).await,
            Change::RollingRestart => self.restart_in_turn().await,
            Change::Maintenance => self.maintain().await,
            Change::Outage => self.stay_away().await,
        }

        self.await_ensemble().await;
        self.calm_down().await;
        checks::await_balance(world).await;
        world.note(format_args!("life: {change:?} is over"));
    }

    /// Requires that the ensemble has exactly the members, with as many voters as they allow.
    pub(super) async fn await_ensemble(&self) {
        let world = self.world;
        let is_whole = world.retry(async || operator::whole_ensemble(world).await);
        world.require("the ensemble to have its members and voters", LIVENESS_TIMEOUT, is_whole).await;

        let members = world.members();
        for host in &members {
            let server = &mut world.cluster().servers[*host];
            server.standing = Standing::Member;
            // As the manual says, the first server gets `--join` once it has company.
            server.is_founder = members.len() == 1;
        }
    }

    pub(super) async fn join(&self) {
        let world = self.world;
        if world.cluster().is_private {
            let _held = self.victims[0].lock().await;
            world.cluster().is_private = false;
            self.take_down(0).await;
            self.restart(0).await;
            self.calm_down().await;
        }

        let host = world.cluster().hosts(&[Standing::Unused])[0];
        // A cluster whose last old server has upgraded takes no other. In a storm that may happen any time.
        if !world.plan.is_storm && !world.cluster().is_upgraded() {
            servers::draw_version(world, host);
        }

        // The last release does harm with such a server.
        if let Some(oddity) = world.plan.differences.oddity_of(host)
            && world.oracle().is_upgraded
        {
            world.reach(format_args!("life: a newcomer with {oddity:?}"));
            world.cluster().servers[host].oddity = Some(oddity);
        }

        world.oracle().is_lone = false;
        self.start_empty(host).await;
    }

    async fn start_empty(&self, host: Host) {
        let _held = self.victims[host].lock().await;
        self.world.cluster().servers[host].standing = Standing::Joining;
        self.restart(host).await;
    }

    async fn destroy(&self, host: Host) {
        let _held = self.victims[host].lock().await;
        if self.world.is_running(host) {
            self.await_crash_point(host).await;
        }

        self.world.cluster().servers[host].standing = Standing::Gone;
        servers::destroy(self.world, host);
    }

    fn pick_retiree(&self) -> Host {
        let members = self.world.members();
        // Of two servers, the first has the only vote, and can't hand it on.
        if members.len() == 2 { members[1] } else { self.world.pick(&members) }
    }

    pub(super) async fn retire(&self, host: Host) {
        let world = self.world;
        world.cluster().servers[host].standing = Standing::Retiring;
        world.oracle().steps.worsen(Conditions::Troubled);

        operator::retire(world, host).await;
        if !world.plan.is_storm {
            operator::check_retirement(world, host).await;
        }

        self.destroy(host).await;
        if world.plan.is_storm {
            // A fault may have restarted the removed server, which has then joined anew.
            operator::retire(world, host).await;
        }
    }

    /// One of three or more machines dies, and the others go on.
    async fn kill_for_good(&self, host: Host) {
        let world = self.world;
        self.destroy(host).await;

        if !world.plan.is_storm && world.one_in(2) {
            self.require_writes().await;
        }
        world.pause(0..world.pick(&[100, 1_500])).await;
    }

    pub(super) async fn replace(&self, host: Host) {
        let world = self.world;
        self.kill_for_good(host).await;
        // The longer wait may outlast the balancer's timeout.
        world.pause(0..world.pick(&[10, 5_000])).await;

        servers::upgrade(world, host);
        self.start_empty(host).await;
    }

    pub(super) async fn lose(&self, host: Host) {
        let world = self.world;
        self.kill_for_good(host).await;

        if world.members().len() < REDUNDANT {
            self.join().await;
        }
        // Otherwise the retirement begins the repair, without waiting for the balancer's timeout.
        if !world.one_in(4) {
            checks::await_recovery(world).await;
            world.reach("life: a repair without a command");
        }
        operator::retire(world, host).await;
    }

    async fn maintain(&self) {
        let world = self.world;
        let host = world.pick(&world.members());

        join(operator::maintenance(world, host, ""), producer::stream(world, host)).await;
        world.pause(0..1_000).await;
        join(operator::maintenance(world, host, " --end"), producer::stream(world, host)).await;
    }

    /// The others have two copies of each partition meanwhile, so an unfit server must not get a third.
    async fn stay_away(&self) {
        let world = self.world;
        let mut fit = world.members();
        fit.retain(|host| !world.cluster().is_unfit(*host));
        let host = world.pick(&fit);

        self.stop_under_writes(host).await;
        placement::watch(world, OUTAGE).await;
        self.restart(host).await;
    }

    async fn stop_under_writes(&self, host: Host) {
        let world = self.world;
        let stop = async {
            world.pause(20..60).await;
            servers::stop(world, host).await;
        };
        join(stop, producer::stream(world, host)).await;
    }

    /// Restarts each server as soon as it says that it can stop, and upgrades it.
    pub(super) async fn restart_in_turn(&self) {
        let world = self.world;
        // Otherwise some partition has no replica to spare, and the server never agrees.
        let is_redundant = world.members().len() >= REDUNDANT && !world.plan.moves_replicas;

        for host in world.members() {
            if is_redundant {
                let can_stop = world.retry(async || operator::can_stop(world, host).await);
                world.require("a server to allow its stop", LIVENESS_TIMEOUT, can_stop).await;
            }

            let _held = self.victims[host].lock().await;
            self.stop_under_writes(host).await;
            if is_redundant && !world.plan.is_storm {
                self.require_writes().await;
            }

            servers::upgrade(world, host);
            self.restart(host).await;
        }
    }
}

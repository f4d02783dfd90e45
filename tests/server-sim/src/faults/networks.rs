//! One long fault of the network among three servers. No steady client may wait for more than [`GAP_MAX`]:
//! not during the fault, and not during the return to normal.

use std::time::Duration;

use futures::future::join;
use rand::prelude::*;

use super::Faults;
use crate::kernel::agenda::Host;
use crate::kernel::hardware::Lookups;
use crate::kernel::links::LinkFault;
use crate::network_fault::{Kind, NetworkFault, SHORTEST};
use crate::oracle::GAP_MAX;
use crate::servers;
use crate::workload::steady::SteadyClients;
use crate::workload::{admin, checks, load, offsets, routing};
use crate::world::{LIVENESS_TIMEOUT, beside};

/// 1 Mbit/s.
const SLOW: LinkFault = LinkFault::Slow { bytes_per_second: 125_000 };
/// The steady clients alone fill such a link.
const VERY_SLOW: LinkFault = LinkFault::Slow { bytes_per_second: 32_000 };
/// How long a resolver waits for a name server, by default.
const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(5);

impl Faults<'_> {
    /// The cluster must be founded, and have its topic.
    pub async fn live_through_network_fault(&self, fault: NetworkFault) {
        let world = self.world;
        let clients = SteadyClients::new(world, &world.plan.topics[0]);

        let watched_fault = async {
            beside(self.watch_gaps(&clients), self.suffer_network_fault(fault, &clients)).await;
            clients.stop();
        };
        // A client that is stuck at the end has no watcher any more.
        let timeout = fault.duration + 5 * LIVENESS_TIMEOUT;
        world.require("the steady clients to end", timeout, join(watched_fault, clients.run())).await;

        let longest = clients.gaps.borrow().longest();
        eprintln!("{fault:?} has the longest gaps {longest:.1?}");
        for (operation, gap) in longest {
            world.reach(format_args!("longest gap: {operation:?} under {:2} s", gap.as_secs() + 1));
        }
    }

    async fn watch_gaps(&self, clients: &SteadyClients<'_>) {
        let world = self.world;
        loop {
            world.sleep(Duration::from_millis(50)).await;
            let stalled = clients.gaps.borrow().stalled_since(world.now().saturating_sub(GAP_MAX));
            assert!(
                stalled.is_empty(),
                "{stalled:?} have waited for {GAP_MAX:?} at {:.1?}, with {:?}",
                world.now(),
                world.plan.network_fault
            );
        }
    }

    async fn suffer_network_fault(&self, fault: NetworkFault, clients: &SteadyClients<'_>) {
        let world = self.world;
        world.pause(1_000..2_000).await;

        world.reach(format_args!("fault: {:?}", fault.kind));
        world.oracle().note_fault();
        self.break_network(fault).await;

        if fault.ends_with_stop && self.stop_where_allowed().await.is_some() {
            world.pause(1_000..3_000).await;
            self.await_progress(clients).await;
        }

        world.note(format_args!("fault: {:?} is over", fault.kind));
        world.kernel().network.repair_all_links();
        for host in world.members() {
            self.hardware(host).lookups = Lookups::default();
            servers::start(world, host);
        }

        self.await_ensemble().await;
        self.await_progress(clients).await;
    }

    /// Waits for a further success of each client. The watcher of the gaps bounds this wait.
    async fn await_progress(&self, clients: &SteadyClients<'_>) {
        let since = self.world.now();
        self.world.until(|| clients.gaps.borrow().stalled_since(since).is_empty()).await;
    }

    /// Returns once the fault has lasted its time, and leaves the network broken.
    async fn break_network(&self, fault: NetworkFault) {
        let world = self.world;
        let mut hosts = world.members();
        hosts.shuffle(&mut world.kernel().rng);
        let (victim, other, third) = (hosts[0], hosts[1], hosts[2]);

        let one_direction = [(victim, other)];
        let one_link = [(victim, other), (other, victim)];
        let all_links = [(victim, other), (other, victim), (victim, third), (third, victim)];

        match fault.kind {
            Kind::CutLink => self.break_links(&one_link, LinkFault::Cut),
            Kind::CutDirection => self.break_links(&one_direction, LinkFault::Cut),
            Kind::Firewall => self.break_links(&one_direction, LinkFault::Firewall),
            Kind::LargePackets => self.break_links(&one_direction, LinkFault::DropsLargePackets),
            Kind::WrongMtu => self.break_links(&all_links, LinkFault::DropsLargePackets),
            Kind::SlowLink => self.break_links(&one_link, world.pick(&[SLOW, VERY_SLOW])),
            Kind::Isolation => self.break_links(&all_links, LinkFault::Cut),
            Kind::SlowCatchUp => self.catch_up_slowly(victim, &all_links).await,
            Kind::SlowLookups => {
                self.break_lookups(Lookups { delay: NAME_SERVER_TIMEOUT, fails: false }, fault.duration)
                    .await;
            }
            Kind::FailedLookups => {
                let delay = world.pick(&[Duration::ZERO, 4 * NAME_SERVER_TIMEOUT]);
                self.break_lookups(Lookups { delay, fails: true }, fault.duration).await;
            }
        }

        // These kinds have spent their time already, but for what it takes to see a gap.
        let has_lasted = matches!(fault.kind, Kind::SlowCatchUp | Kind::SlowLookups | Kind::FailedLookups);
        world.sleep(if has_lasted { SHORTEST } else { fault.duration }).await;
    }

    fn break_links(&self, links: &[(Host, Host)], fault: LinkFault) {
        self.world.note(format_args!("the links {links:?} have the fault {fault:?}"));
        self.world.kernel().network.break_links(links, fault);
    }

    /// A full fetch takes longer than any timeout of a request, and must arrive nevertheless.
    async fn catch_up_slowly(&self, victim: Host, links: &[(Host, Host)]) {
        let world = self.world;
        let topic = world.plan.topics[0].of_ballast();
        world.require("a new topic", LIVENESS_TIMEOUT, admin::create_topic(world, &topic)).await;
        checks::await_recovery(world).await;

        servers::stop(world, victim).await;
        world.require("the ballast", LIVENESS_TIMEOUT, load::write_ballast(world, &topic)).await;
        if world.one_in(2) {
            world.require("large commits", LIVENESS_TIMEOUT, offsets::commit_ballast(world, &topic)).await;
        }

        self.break_links(links, SLOW);
        servers::start(world, victim);

        let ballast = world.oracle().partitions_of(&topic)[0];
        let caught_up = world.retry(async || {
            let metadata = routing::any_metadata(world).await?;
            metadata.partition(ballast)?.in_sync.contains(&victim).then_some(())
        });
        world.require("a follower to catch up over a slow link", LIVENESS_TIMEOUT, caught_up).await;
    }

    /// Breaks the lookups of all servers. Towards the end of `duration`, they need new connections.
    async fn break_lookups(&self, lookups: Lookups, duration: Duration) {
        let world = self.world;
        let leader = world.retry(async || routing::any_metadata(world).await?.partitions.first()?.leader);
        let leader = world.require("a leader", LIVENESS_TIMEOUT, leader).await;

        world.note(format_args!("all servers have {lookups:?}"));
        for host in world.members() {
            self.hardware(host).lookups = lookups;
        }
        world.sleep(duration.saturating_sub(SHORTEST)).await;

        if world.one_in(4) {
            world.note(format_args!("the connections of server-{leader} are reset"));
            world.kernel().network.reset_connections(leader);
            return;
        }

        self.crash(leader, false);
        if !lookups.fails && world.one_in(2) {
            world.sleep(SHORTEST).await;
            world.reach("fault: a start with slow lookups");
            servers::start(world, leader);
            self.await_ensemble().await;
        }
    }
}

//! The course of a seed with a [`Mishap`]. The records that count have `acks=all`, and no client works in
//! the background, so the seed knows whether anybody has written.
//!
//! | file | job |
//! |---|---|
//! | this one | the steps that all mishaps share |
//! | `wrong_parts` | servers start on wrong parts, and then on the right ones |
//! | `accidents` | a late disk, a moved directory, failing reads, a full disk |
//! | `removed_nodes` | nodes of the registry vanish under running brokers, and return |
//! | `lost_founder` | the only server whose default keeps the records leaves |
//! | `copied_cluster` | all servers start on copies, and the operator holds the advised election |
//! | `parts` | the operator's hands: copies, corrupts and exchanges files |
//! | `survival` | the oracles: each record is on some disk, and is served again |

mod accidents;
mod copied_cluster;
mod lost_founder;
mod parts;
mod removed_nodes;
mod survival;
mod wrong_parts;

use std::time::Duration;

use super::Faults;
use crate::kernel::agenda::Host;
use crate::mishap::{Flaw, Kind, Mishap, Stop};
use crate::plan::TopicPlan;
use crate::workload::{admin, checks};
use crate::world::LIVENESS_TIMEOUT;

impl Faults<'_> {
    pub async fn live_through_mishap(&self, mishap: &Mishap) {
        let world = self.world;
        let mut foreign = None;
        if mishap.kind.swap().is_some_and(|swap| swap.has_flaw(Flaw::Foreign)) {
            foreign = Some(self.run_foreign_cluster().await);
        }

        self.found().await;
        checks::await_recovery(world).await;
        self.create_topic(&world.plan.topics[0]).await;
        checks::await_recovery(world).await;

        if !world.cluster().is_upgraded() {
            self.restart_in_turn().await;
            checks::await_recovery(world).await;
        }
        self.write_some().await;

        match &mishap.kind {
            Kind::WrongParts(swap) => self.swap_parts(mishap, swap, foreign).await,
            Kind::LateDisk => self.mount_late_and_corrupt(mishap).await,
            Kind::MovedReplica => self.move_replica_by_hand(mishap).await,
            Kind::FailingReads => self.fail_reads(mishap).await,
            Kind::FullDisk => self.fill_disk_of_stopped_server(mishap).await,
            Kind::RemovedNodes(removal) => self.remove_nodes_and_recover(mishap, removal).await,
            Kind::LostFounder(lost) => self.lose_founder(mishap, lost).await,
            Kind::CopiedCluster(copied) => self.restore_cluster_from_files(mishap, copied).await,
        }
    }

    /// A further topic with the settings of the first.
    fn topic_named(&self, name: &str) -> TopicPlan {
        TopicPlan { name: name.to_owned(), ..self.world.plan.topics[0].clone() }
    }

    async fn create_topic(&self, topic: &TopicPlan) {
        self.world.require("a new topic", LIVENESS_TIMEOUT, admin::create_topic(self.world, topic)).await;
    }

    async fn write_some(&self) {
        let world = self.world;
        for _ in 0..world.draw(1..5) {
            world.require("writes", LIVENESS_TIMEOUT, checks::write_everywhere(world)).await;
        }
    }

    /// Writes the last records before the mishap, and takes its victims down in the middle of a further
    /// write. With a laggard all servers go down.
    async fn bring_down(&self, mishap: &Mishap, victims: &[Host]) {
        let world = self.world;
        if let Some(laggard) = mishap.laggard {
            world.reach("mishap: a laggard");
            self.crash(laggard, false);
        }

        self.write_some().await;
        world.within(Duration::from_micros(world.draw(0..20_000)), checks::write_everywhere(world)).await;

        let hosts = if mishap.laggard.is_some() { world.members() } else { victims.to_vec() };
        self.halt(&hosts, mishap.stop).await;
    }

    /// Stops servers at the same moment. One without a quorum or on wrong parts may exit with any code.
    async fn halt(&self, hosts: &[Host], stop: Stop) {
        let world = self.world;
        world.note(format_args!("the servers {hosts:?} go down: {stop:?}"));
        for host in hosts {
            match stop {
                Stop::Clean => world.kernel().terminate(*host),
                Stop::Kill | Stop::PowerCut => self.crash(*host, stop == Stop::PowerCut),
            }
        }

        let stopped = world.until(|| !hosts.iter().any(|host| world.is_running(*host)));
        world.require("a clean stop", LIVENESS_TIMEOUT, stopped).await;
    }

    /// Starts the servers that are down, except for one that is `held_back`.
    async fn start_stopped(&self, held_back: Option<Host>) {
        for host in self.world.members() {
            if !self.world.is_running(host) && held_back != Some(host) {
                self.restart(host).await;
            }
        }
    }

    /// Starts the server with all records only when the others have had time to elect one that lacks some.
    async fn start_late(&self, held_back: Option<Host>) {
        if let Some(host) = held_back {
            // A restarted leader waits five seconds for a longer log.
            self.world.pause(7_000..9_000).await;
            self.restart(host).await;
        }
    }
}

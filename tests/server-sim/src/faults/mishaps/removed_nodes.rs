//! The operator removes nodes of the registry under running brokers. No deletion was recorded, so all records
//! must stay on the disks, and return with the registry or its rebuild.

use futures::future::join_all;

use super::parts::{Backup, Held};
use crate::faults::Faults;
use crate::kernel::disk::SHARED_MOUNT;
use crate::layout::{COORDINATOR_DIR, DATA_DIR};
use crate::mishap::removed_nodes::{Remedy, Removal, Scope};
use crate::mishap::{Flaw, Mishap, Part, WrongPart};
use crate::servers;
use crate::workload::zookeeper::{Node, ZooKeeper};
use crate::workload::{checks, offsets, operator};
use crate::world::LIVENESS_TIMEOUT;

const COMMITTED_OFFSET: i64 = 1;

impl Faults<'_> {
    pub(super) async fn remove_nodes_and_recover(&self, mishap: &Mishap, removal: &Removal) {
        let world = self.world;
        let topic = &world.plan.topics[0];
        self.prepare_removal(removal).await;

        let path = removal.scope.path(topic);
        let copied = world.retry(async || ZooKeeper::connect(world).await?.copy(&path).await);
        let nodes = world.require("a copy of the nodes", LIVENESS_TIMEOUT, copied).await;
        let backup = self.back_up();
        // A journal's ring also has deleted records, so it is no evidence that a broker has kept them.
        let in_segments = &backup.records & &self.records_in_segments();

        world.reach(format_args!("mishap: the nodes of {:?} are removed", removal.scope));
        let removed = world.retry(async || self.remove_nodes(removal).await);
        world.require("the removal of the nodes", LIVENESS_TIMEOUT, removed).await;
        world.pause(2_000..6_000).await;

        if removal.restarts {
            self.halt(&[mishap.victim], mishap.stop).await;
            self.restart(mishap.victim).await;
            world.pause(2_000..4_000).await;
        }

        let lost = &in_segments - &self.records_in_segments();
        assert!(lost.is_empty(), "the removal of {path} has deleted the records {lost:?}");
        if removal.scope != Scope::Registry {
            self.require_advice_on_strays().await;
        }

        world.reach(format_args!("mishap: the remedy is {:?}", removal.remedy));
        match removal.remedy {
            Remedy::CreateNodes => {
                let created = world.retry(async || self.create_missing_nodes(&path, &nodes).await);
                world.require("the creation of the nodes", LIVENESS_TIMEOUT, created).await;
            }
            Remedy::RestoreBackup => self.restore_registry(mishap, &backup).await,
            Remedy::Rebuild => self.rebuild_registry(mishap).await,
        }
        self.require_recovery(&[]).await;

        // A rebuilt registry has no groups.
        if removal.remedy != Remedy::Rebuild {
            let fetched = world.retry(async || offsets::fetch_first(world, topic).await);
            let offset = world.require("a group's offset", LIVENESS_TIMEOUT, fetched).await;
            assert_eq!(offset, COMMITTED_OFFSET, "the removal of {path} has deleted a committed offset");
        }
    }

    /// Gives the topic all that a deletion would take: records, a committed offset, and a history in the
    /// tier.
    async fn prepare_removal(&self, removal: &Removal) {
        let world = self.world;
        let topic = &world.plan.topics[0];
        if removal.has_predecessor {
            self.create_topic(topic).await;
            checks::await_recovery(world).await;
        }

        self.write_some().await;
        let committed = offsets::commit_first(world, topic, COMMITTED_OFFSET);
        world.require("a commit", LIVENESS_TIMEOUT, committed).await;

        if topic.is_tiered {
            // The brokers upload the closed segments, and evict them.
            world.pause(3_000..5_000).await;
        }
        self.await_ensemble().await;
    }

    /// Has a result if the topic's node is gone afterwards.
    async fn remove_nodes(&self, removal: &Removal) -> Option<()> {
        let topic = &self.world.plan.topics[0];
        let mut client = ZooKeeper::connect(self.world).await?;

        let nodes = client.copy(&removal.scope.path(topic)).await?;
        client.remove(&nodes, removal.is_atomic).await?;

        let left = client.copy(&Scope::Topic.path(topic)).await?;
        left.is_empty().then_some(())
    }

    /// Has a result if no node was missing.
    async fn create_missing_nodes(&self, path: &str, nodes: &[Node]) -> Option<()> {
        let mut client = ZooKeeper::connect(self.world).await?;
        let present = client.copy(path).await?;
        let is_missing = |node: &&Node| present.iter().all(|other| other.path != node.path);
        let missing = Vec::from_iter(nodes.iter().filter(is_missing));
        if missing.is_empty() {
            return Some(());
        }

        client.create(&missing).await;
        None
    }

    /// Requires that `doctor` names the strays, and the command that drops them.
    async fn require_advice_on_strays(&self) {
        let world = self.world;
        let name = &world.plan.topics[0].name;
        let advised = async {
            loop {
                let report = operator::doctor(world).await;
                if report.contains(name) && report.contains("drop-strays") {
                    return;
                }
                world.pause(2_000..5_000).await;
            }
        };

        // After an eviction a replica may have no record, and an empty stray needs nobody's attention.
        if !world.plan.has_tier {
            world.require("doctor to name the strays", LIVENESS_TIMEOUT, advised).await;
        }
    }

    async fn restore_registry(&self, mishap: &Mishap, backup: &Backup) {
        let world = self.world;
        self.halt(&world.members(), mishap.stop).await;
        world.oracle().expects_corruption = true;

        for host in world.members() {
            let older = WrongPart { host, part: Part::Coordinator, flaw: Flaw::Older };
            self.exchange(&mut self.make_wrong_part(older, host, backup, None).unwrap());
        }
        self.start_stopped(None).await;
    }

    /// Follows docs/guides/rebuild.md. The summaries are on the disk that all machines share.
    async fn rebuild_registry(&self, mishap: &Mishap) {
        let world = self.world;
        let members = world.members();
        self.halt(&members, mishap.stop).await;

        let command = |host| {
            let log_dirs = servers::log_dirs_argument(world, host);
            format!("registry rebuild --data-dir {DATA_DIR}{log_dirs}")
        };
        let summary = |host| format!("{SHARED_MOUNT}/{host}.summary");

        for host in members.iter().copied() {
            self.exchange(&mut Held { host, directory: COORDINATOR_DIR.to_owned(), files: Vec::new() });
            operator::run_on(world, host, &format!("{} --summarize {}", command(host), summary(host))).await;
        }

        let summaries = Vec::from_iter(members.iter().copied().map(summary)).join(" ");
        let rebuild =
            |host| format!("{} {summaries} --brokers {} --open --execute", command(host), members.len());
        join_all(members.iter().map(async |host| operator::run_on(world, *host, &rebuild(*host)).await))
            .await;

        self.start_stopped(None).await;
    }
}

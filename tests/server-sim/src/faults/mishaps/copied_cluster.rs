//! Three servers go down in turn, and start on copies of their files. At least one copy has every record, so
//! the unclean election that `doctor` advises must lose none.

use std::time::Duration;

use super::parts::Held;
use crate::faults::Faults;
use crate::kernel::agenda::Host;
use crate::mishap::Mishap;
use crate::mishap::copied_cluster::CopiedCluster;
use crate::workload::routing::{self, Metadata};
use crate::workload::{checks, consumer, operator, producer};
use crate::world::LIVENESS_TIMEOUT;

impl Faults<'_> {
    pub(super) async fn restore_cluster_from_files(&self, mishap: &Mishap, copied: &CopiedCluster) {
        let world = self.world;
        for number in 1..=copied.further_topics {
            self.create_topic(&self.topic_named(&format!("topic-{number}"))).await;
        }
        checks::await_recovery(world).await;
        self.await_ensemble().await;

        if copied.has_uncommitted_tail {
            self.write_uncommitted_tail(mishap.laggard.unwrap()).await;
        }
        self.bring_down(mishap, &[]).await;

        world.reach("mishap: all servers start on copies");
        world.oracle().expects_corruption = true;
        for host in world.members() {
            self.copy_to_new_volumes(host);
        }
        if copied.loses_logs {
            world.reach("mishap: one server's logs are lost too");
            for directory in world.log_dirs(mishap.victim) {
                let directory = directory.to_owned();
                self.exchange(&mut Held { host: mishap.victim, directory, files: Vec::new() });
            }
        }

        self.start_stopped(None).await;
        self.without_exits(self.elect_as_advised()).await;
        self.require_recovery(&[]).await;
    }

    /// Cuts a server off, and lets it take records with `acks=1` where it leads, until it crashes.
    async fn write_uncommitted_tail(&self, host: Host) {
        let world = self.world;
        world.oracle().note_fault();
        let others = world.members().into_iter().filter(|other| *other != host);
        let links = others.flat_map(|other| [(host, other), (other, host)]).collect();

        self.cut(links, async {
            world.within(Duration::from_millis(300), producer::stream(world, host)).await;
            // Packets that are still under way would arrive after a kill.
            self.crash(host, true);
        })
        .await;
    }

    /// Gives all files of a stopped server new inodes, as `cp -a` does.
    fn copy_to_new_volumes(&self, host: Host) {
        let layout = &self.world.plan.layout;
        for directory in layout.volumes() {
            let mut files = self.world.disk(host, directory).files(directory);
            self.renumber(&mut files);
            self.exchange(&mut Held { host, directory: directory.to_owned(), files });
        }
    }

    /// If partitions stay without a leader, runs the one command that `doctor` advises.
    async fn elect_as_advised(&self) {
        let world = self.world;
        let registered = world.retry(async || {
            for host in world.members() {
                if !operator::is_ready(world, host).await {
                    return None;
                }
            }
            Some(())
        });
        world.require("all servers to be ready", LIVENESS_TIMEOUT, registered).await;

        // A restarted leader waits five seconds for a longer log.
        world.pause(6_000..7_000).await;
        let before = self.await_metadata().await;
        if before.partitions.iter().all(|partition| partition.leader.is_some()) {
            world.reach("mishap: the copies need no unclean election");
            return;
        }

        world.reach("mishap: an unclean election");
        let printed = operator::elect_as_advised(world).await;
        let elected = world.retry(async || {
            let metadata = routing::any_metadata(world).await?;
            metadata.partitions.iter().all(|partition| partition.leader.is_some()).then_some(metadata)
        });
        let after =
            world.require("one command to give all partitions a leader", LIVENESS_TIMEOUT, elected).await;

        // This comes first, so that a wrong report hides no loss.
        self.require_complete_leaders().await;
        self.check_printed_leaders(&printed, &before, &after);
    }

    async fn require_complete_leaders(&self) {
        let world = self.world;
        let records = world.oracle().committed_records();
        checks::await_recovery(world).await;

        // The leaders have taken a write, so they serve all that they have.
        let deadline = world.now() + Duration::from_secs(5);
        loop {
            let lost = &records - &consumer::served_records(world).await;
            if lost.is_empty() {
                return;
            }
            assert!(world.now() < deadline, "the unclean election has lost the records {lost:?}");
            world.pause(500..1_000).await;
        }
    }

    async fn await_metadata(&self) -> Metadata {
        let metadata = self.world.retry(async || routing::any_metadata(self.world).await);
        self.world.require("metadata", LIVENESS_TIMEOUT, metadata).await
    }

    /// Requires that the command has printed each leader that it has elected.
    fn check_printed_leaders(&self, printed: &str, before: &Metadata, after: &Metadata) {
        let world = self.world;
        for (topic, id) in checks::partitions(world) {
            let (before, after) = (before.partition(id).unwrap(), after.partition(id).unwrap());
            // In a later epoch, a preferred election may have replaced that leader.
            if before.leader.is_some() || after.leader_epoch != before.leader_epoch + 1 {
                continue;
            }

            let leader = world.oracle().broker_of(after.leader.unwrap());
            let line = format!("{}-{}: leader none -> {leader}", topic.name, id.1);
            assert!(printed.contains(&line), "the election has not printed `{line}`, but:\n{printed}");
            world.reach("mishap: an election prints its real leader");
        }
    }
}

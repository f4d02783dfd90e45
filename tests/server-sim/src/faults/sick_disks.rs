//! One of a server's disks fails, hangs, is slow or is full. It must cost only its own replicas.

use std::pin::pin;

use futures::future::{Either, join_all, select};

use super::{FAILOVER_TIMEOUT, Faults};
use crate::kernel::agenda::Host;
use crate::kernel::disk::DiskFaults;
use crate::layout::{DATA_DIR, DEFAULT_LOG_DIR};
use crate::oracle::PartitionId;
use crate::plan::TopicPlan;
use crate::workload::{admin, checks};
use crate::world::{LIVENESS_TIMEOUT, World};

/// Whether a log directory has a replica whose name begins so, or the copy that a move makes of one.
fn has_replica(world: &World, host: Host, directory: &str, name: &str) -> bool {
    let name = format!("/{name}");
    let paths = world.disk(host, directory).below(directory);
    paths
        .iter()
        .any(|(path, _)| path.contains(&name) && !path.contains("/stray/") && !path.contains("/aside/"))
}

fn has_replica_anywhere(world: &World, host: Host, name: &str) -> bool {
    world.log_dirs(host).iter().any(|directory| has_replica(world, host, directory, name))
}

impl Faults<'_> {
    /// The log directories that a server can do without: it has others, and nothing else is on their disks.
    pub(super) fn dispensable_log_dirs(&self, host: Host) -> Vec<&'static str> {
        let mut log_dirs = self.world.log_dirs(host);
        if log_dirs.len() == 1 {
            return Vec::new();
        }
        log_dirs.retain(|directory| *directory != DEFAULT_LOG_DIR);
        log_dirs
    }

    /// Returns a directory on the drawn disk.
    fn pick_disk(&self, host: Host) -> &'static str {
        let mut directories = self.world.log_dirs(host);
        directories.extend(self.world.plan.layout.journal_dir);
        if !directories.contains(&DEFAULT_LOG_DIR) {
            directories.push(DATA_DIR);
        }

        let directory = self.world.pick(&directories);
        self.world.note(format_args!("the fault is in the disk of {directory}"));
        directory
    }

    pub(super) async fn sicken(&self, host: Host, faults: DiskFaults) {
        let world = self.world;
        let directory = self.pick_disk(host);
        world.disk(host, directory).faults = faults;

        if self.dispensable_log_dirs(host).contains(&directory) && world.one_in(4) {
            self.await_crash_point(host).await;
            self.crash(host, world.one_in(2));
            self.restart(host).await;
            world.reach("fault: a start with a sick log directory");
        }

        self.endure_without(host, directory).await;
        world.disk(host, directory).faults = DiskFaults::default();
    }

    /// Lets a disk's fault last. If it is the only one, the replicas on the other disks must take writes.
    pub(super) async fn endure_without(&self, host: Host, directory: &'static str) {
        let world = self.world;
        self.endure().await;
        if world.plan.is_storm || !self.dispensable_log_dirs(host).contains(&directory) {
            return;
        }

        if world.one_in(4) {
            // By then the broker has judged the disk, and leaders have dropped a follower that lags.
            world.pause(4_000..6_000).await;
        }

        let partitions = checks::partitions(world);
        let writes = partitions.iter().map(|(topic, id)| self.write_if_spared(host, directory, topic, *id));
        world.require("writes to a server's other disks", FAILOVER_TIMEOUT, join_all(writes)).await;
    }

    /// A deletion, or a move to the sick directory, may end the obligation at any time.
    async fn write_if_spared(&self, host: Host, sick: &str, topic: &TopicPlan, partition: PartitionId) {
        let world = self.world;
        let name = format!("{}-{}", topic.name, partition.1);
        let is_spared = || {
            let exists = world.oracle().histories.contains_key(&partition);
            exists && has_replica_anywhere(world, host, &name) && !has_replica(world, host, sick, &name)
        };

        let excused = pin!(world.until(|| !is_spared()));
        let written = pin!(checks::write_through(world, topic, partition, host));
        if let Either::Right(_) = select(excused, written).await {
            world.reach("a write beside a sick disk");
        }
    }

    pub(super) async fn lose_cache_during(&self, fault: impl Future<Output = ()>) {
        self.world.oracle().note_lost_cache();
        fault.await;
        self.world.oracle().note_lost_cache();
    }

    /// Another program takes nearly all free space. A restart and a deletion must work nevertheless.
    pub(super) async fn fill_disk(&self, host: Host) {
        let world = self.world;
        let doomed = TopicPlan { name: "doomed".to_owned(), ..world.plan.topics[0].clone() };
        let deletes = !world.plan.is_storm && world.one_in(2);
        if deletes {
            world.require("a new topic", LIVENESS_TIMEOUT, admin::create_topic(world, &doomed)).await;
            checks::await_recovery(world).await;
        }

        let directory = self.pick_disk(host);
        let free = world.pick(&[0, 0, 20_000, 2 << 20]);
        let capacity = world.disk(host, directory).used() + free;
        world.disk(host, directory).faults.capacity = Some(capacity);
        self.endure_without(host, directory).await;

        if world.one_in(3) {
            self.crash(host, false);
            self.restart(host).await;
        }
        if deletes {
            let deleted = world.retry(async || {
                admin::delete_topic(world, &doomed).await?;
                if has_replica_anywhere(world, host, "doomed-") { None } else { Some(()) }
            });
            world.require("a deletion on a full disk", FAILOVER_TIMEOUT, deleted).await;
            world.reach("a deletion on a full disk");
        }
        world.disk(host, directory).faults = DiskFaults::default();
    }
}

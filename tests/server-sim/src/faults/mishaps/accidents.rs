//! Mishaps of one server after which the cluster still has every record, and must serve it by itself.

use std::time::Duration;

use super::parts::{Corruption, Held};
use crate::faults::Faults;
use crate::kernel::agenda::Host;
use crate::mishap::Mishap;
use crate::workload::{checks, consumer};

impl Faults<'_> {
    /// The log directory of the first topic's first partition, if that has a directory yet.
    fn log_dir_with_records(&self, host: Host) -> &'static str {
        let home = self.home_of_replica(&mut self.mounts_of(host));
        home.unwrap_or(self.world.plan.layout.log_dirs[0])
    }

    pub(super) async fn mount_late_and_corrupt(&self, mishap: &Mishap) {
        let world = self.world;
        let host = mishap.victim;
        let log_dir = self.log_dir_with_records(host);
        self.bring_down(mishap, &[host]).await;

        world.reach("mishap: a late and corrupt disk");
        world.oracle().expects_corruption = true;
        let mut files = world.disk(host, log_dir).files(log_dir);
        self.corrupt(
            &mut files,
            &[Corruption::LostJournal, Corruption::LostJournal, Corruption::CorruptCheckpoint],
        );
        self.exchange(&mut Held { host, directory: log_dir.to_owned(), files });
        self.set_mounted(host, log_dir, false);

        let held_back = mishap.last_complete_server();
        self.start_stopped(held_back).await;
        world.pause(1_500..3_000).await;
        self.set_mounted(host, log_dir, true);

        self.start_late(held_back).await;
        self.require_recovery(&[]).await;
    }

    /// The operator moves one directory, or all of them in order to take their disk off the list.
    pub(super) async fn move_replica_by_hand(&self, mishap: &Mishap) {
        let world = self.world;
        let host = mishap.victim;
        self.bring_down(mishap, &[host]).await;

        world.reach("mishap: a directory is moved by hand");
        world.oracle().expects_corruption = true;
        let source = self.log_dir_with_records(host);
        let target = world.log_dirs(host).into_iter().find(|log_dir| *log_dir != source).unwrap();
        let retires_source = world.one_in(2);
        let partitions = if retires_source { world.plan.topics[0].partitions } else { 1 };

        for partition in 0..partitions {
            self.move_between_disks(
                host,
                self.replica_path_in(source, partition),
                self.replica_path_in(target, partition),
            );
        }
        if retires_source {
            world.set_log_dirs(host, vec![target]);
        }

        self.start_stopped(None).await;
        self.require_recovery(&[]).await;
    }

    /// Does what `mv` does, if there is a directory at `from`.
    fn move_between_disks(&self, host: Host, from: String, to: String) {
        let world = self.world;
        if world.disk(host, &from).find(&from).is_err() {
            return;
        }
        world.note(format_args!("{from} of server-{host} is moved to {to}"));

        let mut source = Held { host, directory: from, files: Vec::new() };
        self.exchange(&mut source);
        world.disk(host, &source.directory).remove(&source.directory).unwrap();
        world.disk(host, &source.directory).sync_everything().unwrap();

        self.renumber(&mut source.files);
        self.exchange(&mut Held { host, directory: to, files: source.files });
    }

    /// No byte changes. The server restarts first, so that it knows the records only from its disk.
    pub(super) async fn fail_reads(&self, mishap: &Mishap) {
        let world = self.world;
        let host = mishap.victim;
        self.bring_down(mishap, &[host]).await;
        world.oracle().expects_corruption = true;

        if world.one_in(3) {
            world.reach("mishap: reads fail during a start");
        } else {
            world.reach("mishap: reads fail");
            self.start_stopped(None).await;
            self.without_exits(checks::await_recovery(world)).await;
        }
        self.set_segments_unreadable(host, true);
        self.start_stopped(None).await;

        let partitions = checks::partitions(world);
        let reads = world.retry(async || {
            consumer::read_back(world, &partitions, host).await;
            None::<()>
        });
        world.within(Duration::from_millis(world.draw(200..2_500)), reads).await;
        self.set_segments_unreadable(host, false);

        // A start that can't read may exit, and systemd then tries again.
        world.pause(500..1_000).await;
        self.start_stopped(None).await;
        self.require_recovery(&[]).await;
    }

    fn set_segments_unreadable(&self, host: Host, is_unreadable: bool) {
        self.world.note(format_args!("the segments of server-{host} are unreadable: {is_unreadable}"));
        for log_dir in self.world.log_dirs(host) {
            let mut disk = self.world.disk(host, log_dir);
            for (path, id) in disk.below(log_dir) {
                disk.inode(id).is_unreadable = is_unreadable && path.ends_with(".log");
            }
        }
    }

    /// The server must start and serve its records while the disk is still full.
    pub(super) async fn fill_disk_of_stopped_server(&self, mishap: &Mishap) {
        let world = self.world;
        let host = mishap.victim;
        let log_dir = self.log_dir_with_records(host);
        self.bring_down(mishap, &[host]).await;

        // If root has filled the disk, the blocks that the server releases are kept for root.
        let is_filled_by_root = world.one_in(2);
        world.reach(format_args!("mishap: a start on a full disk; filled by root: {is_filled_by_root}"));
        let capacity = if is_filled_by_root { 0 } else { world.disk(host, log_dir).used() };
        world.disk(host, log_dir).faults.capacity = Some(capacity);

        self.start_stopped(None).await;
        let records = world.oracle().committed_records();
        let served = async {
            // Other servers could serve all records before this one has ended its start.
            world.pause(1_000..2_000).await;
            self.require_served(&records, &[]).await;
        };
        self.without_exits(served).await;

        world.disk(host, log_dir).faults.capacity = None;
        self.require_recovery(&[]).await;
    }
}

//! A server starts with its disks missing, swapped or added. No disk loses anything, so even a single server
//! must keep every record.

use rand::prelude::*;

use super::Faults;
use crate::kernel::agenda::Host;
use crate::servers;
use crate::workload::checks;
use crate::world::LIVENESS_TIMEOUT;

impl Faults<'_> {
    /// Stops a server, kills it, or cuts its power.
    pub(super) async fn take_down(&self, host: Host) {
        if self.world.one_in(3) {
            servers::stop(self.world, host).await;
        } else {
            self.await_crash_point(host).await;
            self.crash(host, self.world.one_in(2));
        }
    }

    /// The directory is new, or has the stale replicas from before its removal.
    pub(super) async fn add_log_dir(&self, host: Host) {
        let world = self.world;
        let mut listed = world.log_dirs(host);
        let mut unlisted = world.plan.layout.log_dirs.clone();
        unlisted.retain(|directory| !listed.contains(directory));
        if unlisted.is_empty() {
            return;
        }

        self.take_down(host).await;
        listed.push(world.pick(&unlisted));
        listed.shuffle(&mut world.kernel().rng);
        world.set_log_dirs(host, listed);
        self.restart(host).await;
    }

    pub(super) async fn swap_disks(&self, host: Host) {
        let mut log_dirs = self.dispensable_log_dirs(host);
        log_dirs.shuffle(&mut self.world.kernel().rng);
        let Some(&pair) = log_dirs.first_chunk() else { return };

        self.take_down(host).await;
        self.world.note(format_args!("the disks of {pair:?} are swapped"));
        self.hardware(host).mounts.swap(pair);
        // A snapshot follows its disk, or restoring it would put the same inodes on two disks.
        if let Some(snapshot) = self.snapshots.borrow_mut().get_mut(host) {
            snapshot.swap(pair);
        }
        self.restart(host).await;
    }

    /// The disk returns while the server runs, or before its next start.
    pub(super) async fn start_without_log_dir(&self, host: Host) {
        let world = self.world;
        let log_dirs = self.dispensable_log_dirs(host);
        if log_dirs.is_empty() {
            return;
        }
        let directory = world.pick(&log_dirs);

        self.take_down(host).await;
        self.set_mounted(host, directory, false);
        self.restart(host).await;
        self.endure_without(host, directory).await;

        if world.one_in(2) {
            self.set_mounted(host, directory, true);
        } else {
            self.take_down(host).await;
            self.set_mounted(host, directory, true);
            self.restart(host).await;
        }
    }

    pub(super) async fn start_without_journal(&self, host: Host) {
        let world = self.world;
        let directory = world.plan.layout.journal_dir.unwrap();

        self.take_down(host).await;
        self.set_mounted(host, directory, false);
        self.restart(host).await;

        let refused = world.until(|| servers::has_given_up(world, host));
        world.require("the refusal of a start without the journal", LIVENESS_TIMEOUT, refused).await;

        self.set_mounted(host, directory, true);
        self.restart(host).await;
    }

    /// A start without `--journal-dir` moves the journals into their log directories, and the next moves them
    /// back. A crash may interrupt either.
    pub(super) async fn move_journals(&self, host: Host) {
        let world = self.world;
        self.take_down(host).await;
        servers::start_with_journal(world, host, None);
        if world.one_in(2) {
            checks::await_recovery(world).await;
        }

        self.interrupt_start(host).await;
        if world.one_in(2) {
            self.interrupt_start(host).await;
        }
        checks::await_recovery(world).await;

        // Earlier snapshots of the log directories name journals that the moves have removed.
        self.take_snapshots();
    }

    pub(super) fn set_mounted(&self, host: Host, directory: &str, is_mounted: bool) {
        self.world.note(format_args!("the disk of {directory} is mounted: {is_mounted}"));
        self.world.disk(host, directory).is_mounted = is_mounted;
    }
}

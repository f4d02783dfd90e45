//! One server loses flushed records. All replicas are in sync before and after, so the others have them.

use super::Faults;
use crate::kernel::Kernel;
use crate::kernel::agenda::Host;
use crate::kernel::disk::Disk;
use crate::layout::{COORDINATOR_DIR, DEFAULT_LOG_DIR};
use crate::plan::Fault;
use crate::servers;
use crate::workload::checks;

impl Faults<'_> {
    pub(super) fn take_snapshots(&self) {
        let needs_snapshot = |fault: &Fault| {
            matches!(fault, Fault::CopiedDirectory | Fault::RestoredSnapshot | Fault::UnusableCoordinator)
        };
        if !self.world.plan.faults.iter().any(needs_snapshot) {
            return;
        }

        let Kernel { machines, rng, .. } = &mut *self.world.kernel();
        let snapshots = machines.iter().map(|machine| {
            let mut mounts = machine.hardware.mounts.clone();
            mounts.cut_power(rng);
            mounts
        });
        self.snapshots.replace(snapshots.collect());
    }

    /// One server returns without its latest records, alone or after a power cut of all.
    pub(super) async fn replace_disk(&self, fault: Fault, host: Host) {
        let world = self.world;
        checks::await_recovery(world).await;

        // The worst case: only one other server has all records, and it returns last. A snapshot of the
        // device passes for the original, so the manual promises nothing for it then.
        let laggard = self.pick_other(host).unwrap();
        let is_worst_case = fault != Fault::RestoredSnapshot && world.one_in(2);
        if is_worst_case {
            self.crash(laggard, false);
            self.require_writes().await;
        }

        let crashed = if is_worst_case || !world.one_in(3) { world.members() } else { vec![host] };
        for host in crashed {
            self.crash(host, true);
        }
        self.lose_records(fault, host);

        servers::start(world, host);
        servers::start(world, laggard);
        // This holds the other servers back, so it is not for a snapshot either.
        if fault != Fault::RestoredSnapshot && world.one_in(3) {
            self.interrupt_start(host).await;
        }
        if is_worst_case {
            world.pause(2_000..8_000).await;
        }
        for host in world.members() {
            servers::start(world, host);
        }
        checks::await_recovery(world).await;

        if fault == Fault::EmptyDisk && world.plan.layout.journal_dir.is_some() {
            // An earlier snapshot of a log directory names a journal that is gone, and so can't start.
            self.take_snapshots();
        }
    }

    fn lose_records(&self, fault: Fault, host: Host) {
        let world = self.world;
        let layout = &world.plan.layout;
        let mut log_dirs = world.log_dirs(host);
        let lists_default = log_dirs.contains(&DEFAULT_LOG_DIR);
        let victim = world.pick(&log_dirs);
        world.oracle().note_lost_disk(host);

        match fault {
            Fault::EmptyDisk => servers::destroy(world, host),
            Fault::RemovedDirectory if log_dirs.len() > 1 => {
                log_dirs.retain(|directory| *directory != victim);
                world.set_log_dirs(host, log_dirs);
            }
            Fault::RemovedDirectory | Fault::EmptyDirectory => self.wipe(host, victim),
            _ if world.one_in(2) => {
                // The journal on another volume may have dropped entries that the restored segments lack.
                world.oracle().expects_corruption |= layout.journal_dir.is_some();
                self.restore(fault, host, victim);
            }
            _ => {
                let exists = |directory: &&&str| world.disk(host, directory).find(directory).is_ok();
                for directory in layout.log_dirs.iter().chain(&layout.journal_dir).filter(exists) {
                    self.restore(fault, host, directory);
                }
            }
        }

        // A server refuses to start on blank directories while the default one has logs and isn't listed.
        if !lists_default && layout.log_dirs.contains(&DEFAULT_LOG_DIR) {
            self.wipe(host, DEFAULT_LOG_DIR);
        }
    }

    fn wipe(&self, host: Host, directory: &str) {
        self.world.note(format_args!("{directory} is wiped"));
        let root = self.world.kernel().agenda.new_id();
        let mut disk = self.world.disk(host, directory);
        let empty = Disk::formatted(disk.mount_point(), root);

        if directory == DEFAULT_LOG_DIR {
            // The coordinator's files on that disk stay.
            disk.restore(directory, &empty, |inode| inode);
        } else {
            *disk = empty;
        }
    }

    fn restore(&self, fault: Fault, host: Host, directory: &str) {
        self.world.note(format_args!("{directory} is restored"));
        let Kernel { machines, agenda, .. } = &mut *self.world.kernel();
        let disk = machines[host].hardware.mounts.disk_for(directory);
        let mut snapshots = self.snapshots.borrow_mut();
        let snapshot = snapshots[host].disk_for(directory);

        if fault == Fault::RestoredSnapshot {
            disk.restore(directory, snapshot, |inode| inode);
        } else {
            disk.restore(directory, snapshot, |_| agenda.new_id());
        }
    }

    /// A server's coordinator starts on an old copy of its directory, or without one of its files. It must
    /// catch up or join anew by itself, and have its vote again.
    pub(super) async fn spoil_coordinator(&self, host: Host) {
        let world = self.world;
        self.await_ensemble().await;
        self.take_down(host).await;

        if world.one_in(2) {
            self.restore(Fault::CopiedDirectory, host, COORDINATOR_DIR);
        } else {
            let lost = format!("{COORDINATOR_DIR}/{}", world.pick(&["promise", "identity", "votes"]));
            world.note(format_args!("{lost} is lost"));
            world.oracle().expects_corruption = true;

            let mut disk = world.disk(host, COORDINATOR_DIR);
            for (path, _) in disk.below(COORDINATOR_DIR).into_iter().rev() {
                if path.starts_with(&lost) {
                    disk.remove(&path).unwrap();
                }
            }
            disk.sync_everything().unwrap();
        }

        servers::start(world, host);
        self.await_ensemble().await;
    }

    /// Corrupts a segment of a stopped server. Reading everything then makes its broker find and repair that.
    pub(super) async fn flip_bit(&self, host: Host) {
        let world = self.world;
        checks::await_recovery(world).await;
        servers::stop(world, host).await;

        let directory = world.pick(&world.log_dirs(host));
        let mut segments = world.disk(host, directory).below(directory);
        segments.retain(|(path, inode)| {
            path.ends_with(".log") && world.disk(host, directory).inode(*inode).len() > 0
        });
        if !segments.is_empty() {
            let (path, inode) = world.pick(&segments);
            let len = world.disk(host, directory).inode(inode).len();
            let position = world.draw(0..len);

            world.note(format_args!("a bit flips at byte {position} of {path}"));
            world.oracle().expects_corruption = true;
            world.oracle().note_lost_disk(host);
            world.disk(host, directory).inode(inode).flip_bit(position);
        }

        servers::start(world, host);
        checks::await_recovery(world).await;
        checks::read_everything(world).await;
    }
}

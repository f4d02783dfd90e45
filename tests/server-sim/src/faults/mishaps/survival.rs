//! What must survive a mishap: a copy of each acknowledged record on some disk, and its service afterwards.

use std::pin::pin;

use futures::future::select;

use super::parts::Held;
use crate::faults::Faults;
use crate::kernel::agenda::Host;
use crate::kernel::disk::{File, SHARED_MOUNT};
use crate::oracle::{Records, ids_in};
use crate::servers;
use crate::workload::{checks, consumer, operator};
use crate::world::LIVENESS_TIMEOUT;

/// The records whose labels are in these files.
fn records_in<'a>(files: impl IntoIterator<Item = &'a File>) -> Records {
    let mut records = Records::new();
    for file in files {
        for page in file.inode.pages() {
            records.extend(ids_in(page));
        }
    }
    records
}

pub fn held_records(held: &[Held]) -> Records {
    records_in(held.iter().flat_map(|part| &part.files))
}

impl Faults<'_> {
    fn files_of_servers(&self) -> Vec<File> {
        let mut files = Vec::new();
        for host in self.world.members() {
            let mut hardware = self.hardware(host);
            for disk in hardware.mounts.all() {
                files.extend(disk.files(disk.mount_point()));
            }
        }

        if self.world.plan.has_tier {
            files.extend(self.world.kernel().shared_disk.files(SHARED_MOUNT));
        }
        files
    }

    /// The records in the servers' segments, also below `stray/` and `aside/`, and in the tier.
    pub(super) fn records_in_segments(&self) -> Records {
        records_in(self.files_of_servers().iter().filter(|file| !file.path.contains(".journal")))
    }

    /// Requires a copy of each record in a server's file, or in a part that the operator holds.
    pub(super) fn check_copies(&self, records: &Records, held: &[Held]) {
        let kept = &records_in(&self.files_of_servers()) | &held_records(held);
        let lost = records - &kept;
        assert!(lost.is_empty(), "a server has removed the last copy of the records {lost:?}");
    }

    /// Requires that the leaders serve these records, without a write or a command.
    pub(super) async fn require_served(&self, records: &Records, held: &[Held]) {
        let world = self.world;
        let deadline = world.now() + LIVENESS_TIMEOUT;
        loop {
            let served = consumer::served_records(world).await;
            let missing = records - &served;
            if missing.is_empty() {
                return;
            }

            self.check_copies(&missing, held);
            assert!(
                world.now() < deadline,
                "the records {missing:?} are on a disk, but are not served again"
            );
            world.pause(200..600).await;
        }
    }

    /// Requires that all committed records are served again, and then that every replica has them.
    pub(super) async fn require_recovery(&self, held: &[Held]) {
        let world = self.world;
        let records = world.oracle().committed_records();
        let recovered = async {
            self.require_served(&records, held).await;
            checks::await_recovery(world).await;
            checks::read_everything(world).await;
        };

        self.without_exits(recovered).await;
        world.reach("mishap: every record is served again");
    }

    /// Requires that `doctor` speaks of the records that no leader serves, and that only servers have. A
    /// journal is no place for them if `needs_segments`, because its ring keeps entries that nobody replays.
    pub(super) async fn require_report(&self, records: &Records, held: &[Held], needs_segments: bool) {
        let world = self.world;
        let deadline = world.now() + LIVENESS_TIMEOUT;
        let only_on_servers = records - &held_records(held);
        loop {
            let served = consumer::served_records(world).await;
            let unserved = &only_on_servers - &served;
            let in_segments = self.records_in_segments();

            if needs_segments {
                let lost = &unserved - &in_segments;
                assert!(lost.is_empty(), "a server has removed the last copy of the records {lost:?}");
            }
            if unserved.is_disjoint(&in_segments) {
                return;
            }
            if operator::doctor_reports(world, "set aside").await {
                world.reach("mishap: doctor reports the other history");
                return;
            }

            assert!(world.now() < deadline, "doctor is silent about the unserved records {unserved:?}");
            world.pause(2_000..5_000).await;
        }
    }

    pub(super) fn exited_servers(&self) -> Vec<Host> {
        self.world.members().into_iter().filter(|host| servers::has_given_up(self.world, *host)).collect()
    }

    /// Fails the seed if a server exits before `work` ends.
    pub(super) async fn without_exits(&self, work: impl Future<Output = ()>) {
        let exited = pin!(self.world.until(|| !self.exited_servers().is_empty()));
        select(exited, Box::pin(work)).await;

        if let Some(&host) = self.exited_servers().first() {
            let output = self.world.take_output(host);
            panic!("server-{host} has exited on usable parts: {}", output.lines().last().unwrap_or_default());
        }
    }
}

//! Faults of the machine that runs `doctor`: each is provoked, and goes with its remedy.

use std::path::Path;
use std::time::Duration;

use loggos_harness::{STEADY, Server, skip};
use loggos_platform::file::volatile_kind;
use loggos_platform::process;
use tempfile::TempDir;

use crate::support::directories::copy;
use crate::support::doctor::{Doctor, Kind};
use crate::support::faulty_disk::{Fault, FaultyDisk};

const SMALL_JOURNAL: [&str; 2] = ["--set", "loggos.journal.bytes=33554432"];
/// The lowest limit of open files that `doctor` accepts.
const DESCRIPTORS_MIN: u64 = 16_384;

fn move_data(server: &mut Server, to: &Path) {
    server.stop();
    copy(server.data_dir(), to);
    server.move_to(to);
    server.restart();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it needs /proc, /dev/shm and seccomp")]
fn a_server_gets_more_descriptors_a_faster_disk_and_one_that_lasts() {
    let disk = TempDir::with_prefix_in("loggos-", env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let is_lasting = volatile_kind(disk.path()).expect("a file system").is_none();
    if !is_lasting || process::limits().descriptors.is_some_and(|limit| limit < DESCRIPTORS_MIN) {
        skip!("the remedies need a real disk, and a hard limit of {DESCRIPTORS_MIN} open files");
        return;
    }

    let flags = [STEADY, SMALL_JOURNAL].concat();
    let mut server = Server::start_limited(&disk.path().join("slow-disk"), &flags, Some(1024));
    let few = Doctor::of(&server).finds(Kind::Descriptors);
    assert!(few.finding.contains("1024"), "{}", few.finding);

    let faults = FaultyDisk::new();
    faults.inject(Fault::Slow(Duration::from_millis(11)), "/slow-disk/");
    let slow = Doctor::of(&server).through(faults.wrapper()).finds(Kind::DiskLatency);
    assert!(slow.remedy.contains("--data-dir"), "{}", slow.remedy);

    // Only memory is a fast disk on every machine, however busy.
    let memory = TempDir::with_prefix_in("loggos-", "/dev/shm").expect("a directory");
    server.wrapper.clear();
    move_data(&mut server, &memory.path().join("data"));
    Doctor::of(&server).no_longer_finds(Kind::Descriptors);
    Doctor::of(&server).through(faults.wrapper()).no_longer_finds(Kind::DiskLatency);

    let volatile = Doctor::of(&server).finds(Kind::FileSystem);
    assert!(volatile.remedy.contains("--data-dir"), "{}", volatile.remedy);
    move_data(&mut server, &disk.path().join("data"));
    Doctor::of(&server).no_longer_finds(Kind::FileSystem);
}

mod as_root {
    use loggos_harness::brokers::{Brokers, batch_of};
    use loggos_harness::disk_image::Image;
    use loggos_harness::wire::Client;
    use rustix::fs::{FallocateFlags, fallocate};

    use super::*;

    #[test]
    fn a_small_disk_gets_space_for_its_own_records_and_for_a_repair() {
        const IMAGE_MIB: u64 = 512;
        const LEFT_BYTES: u64 = 80 << 20;

        let Some(image) = Image::new(IMAGE_MIB) else { return };
        let flags = [STEADY, SMALL_JOURNAL].concat();
        let (first, _second) = Server::pair(&flags);
        let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
        let own = ["--broker-id", "3", "--coordinator", &coordinator];
        let third = Server::start_in(&image.path().join("data"), &[&own[..], &flags].concat());

        // A replica below a hundredth of a disk is taken to fit anywhere.
        Client::connect(&first).create("large", &[1, 2], &[]);
        let brokers = Brokers::new(&first.bootstrap());
        let batch = batch_of([vec![b'x'; 900_000]]);
        for _ in 0..7 {
            brokers.produce("large", 0, &batch);
        }

        let ballast = image.path().join("other-files");
        let file = std::fs::File::create(&ballast).expect("a file");
        fallocate(&file, FallocateFlags::empty(), 0, image.free_bytes() - LEFT_BYTES).expect("it fits");
        drop(file);
        let doctor = Doctor::of(&third);
        let found = [Kind::DiskSpace, Kind::NoRoomForRepair].map(|kind| doctor.finds(kind));

        std::fs::remove_file(ballast).expect("removed");
        for finding in found {
            finding.goes();
        }
    }
}

//! Power cuts while the journal changes its size, and the way back to the last release with a grown journal.
//! Only hundreds of MB make it grow, so these tests are in the long runs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use loggos_harness::brokers::produce_request;
use loggos_harness::disk_image::FileSystem;
use loggos_harness::wire::Client;
use loggos_harness::{Addresses, Server, binary, eventually, loggos_ok, released_binary};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::Timestamp;

use crate::support::disk_image::{Image, missing};

/// A tenth of it is more than the journal asks for. The image is sparse.
const IMAGE_MIB: u64 = 12 << 10;
/// A tenth of this free space is less than the journal's least size.
const LITTLE_SPACE: u64 = 1 << 30;
/// Enough for a journal whose half is more than [`GROWN_FILES`].
const PARTITIONS: &str = "700";
const LEAST_FILES: usize = 16;
const GROWN_FILES: usize = 20;
/// Each request has a record for so many partitions, so that the journal's groups are large.
const BUSY_PARTITIONS: i32 = 40;
/// Below any size from which a batch bypasses the journal.
const RECORD_BYTES: usize = 40_000;
/// Twice what a grown journal takes.
const REQUESTS_PER_PHASE_MAX: usize = 450;
const VERSION: i16 = 9;
/// No timer releases the journal, and a busy machine doesn't make the disk count as hung.
const FLAGS: [&str; 6] = [
    "--set",
    "loggos.checkpoint.interval.ms=3600000",
    "--set",
    "loggos.disk.timeout.ms=60000",
    "--session-timeout-ms",
    "20000",
];

/// A server on its own disk, and the numbers that it has acknowledged.
struct Machine {
    server: Server,
    image: Image,
    acknowledged: Vec<u64>,
}

fn start(image: &Image, binary: PathBuf) -> Server {
    let mut server = Server::at(&image.path().join("data"), Addresses::free(), Vec::new(), &FLAGS);
    server.binary = binary;
    server.restart();
    server
}

/// Produces a record that reads as `number` to each busy partition. Returns whether all are acknowledged.
fn produce(client: &mut Client, number: u64, bytes: usize) -> bool {
    let value = "0".repeat(bytes) + &number.to_string();
    let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970");
    let timestamp = Timestamp::new(now.as_millis() as i64);
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(&RecordView { key: None, value: Some(value.as_bytes()), headers: &[], timestamp });

    let mut request = produce_request("cut", 0, batch.build().to_bytes());
    let partitions = &mut request.topic_data[0].partition_data;
    *partitions = (0..BUSY_PARTITIONS).map(|index| partitions[0].clone().with_index(index)).collect();

    let response = client.call(VERSION, &request);
    response.responses[0].partition_responses.iter().all(|partition| partition.error_code == 0)
}

fn journal_files(data_dir: &Path) -> usize {
    let entries = fs::read_dir(data_dir.join("broker/journal")).expect("a journal").flatten();
    entries.filter(|entry| entry.metadata().is_ok_and(|file| file.len() >= 16 << 20)).count()
}

impl Machine {
    fn new(file_system: FileSystem, first_binary: PathBuf) -> Option<Self> {
        let image = Image::new_in(&std::env::temp_dir(), file_system, IMAGE_MIB)?;
        let server = start(&image, first_binary);
        let bootstrap = server.bootstrap();
        loggos_ok(&["topic", "create", "cut", "--partitions", PARTITIONS, "--bootstrap", &bootstrap]);
        Some(Self { server, image, acknowledged: Vec::new() })
    }

    fn connect(&self) -> Client {
        let mut client = Client::connect(&self.server);
        eventually("the partitions have a leader", || produce(&mut client, 0, 0));
        client
    }

    /// Produces until the number of the journal's files `is_reached`. No record may be refused.
    fn produce_until(&mut self, is_reached: impl Fn(usize) -> bool) {
        let mut client = self.connect();
        for _ in 0..REQUESTS_PER_PHASE_MAX {
            let number = self.acknowledged.len() as u64 + 1;
            assert!(produce(&mut client, number, RECORD_BYTES), "record {number} was refused");
            self.acknowledged.push(number);

            if is_reached(journal_files(self.server.data_dir())) {
                return;
            }
        }
        panic!("the journal stays at {} files", journal_files(self.server.data_dir()));
    }

    fn leave_little_space(&self) {
        let ballast = fs::File::create(self.image.path().join("other-program")).expect("a file");
        let bytes = self.image.free_bytes() - LITTLE_SPACE;
        rustix::fs::fallocate(&ballast, rustix::fs::FallocateFlags::empty(), 0, bytes).expect("space");
        ballast.sync_all().expect("synced");
    }

    fn cut_power(&mut self) {
        self.server.kill();
        Image::cut_power(std::slice::from_ref(&self.image));
    }

    fn restart_as(&mut self, binary: PathBuf) {
        self.server = start(&self.image, binary);
    }

    fn assert_nothing_is_lost(&self) {
        self.connect();
        let acknowledged: BTreeMap<_, _> =
            (0..BUSY_PARTITIONS).map(|partition| (partition, self.acknowledged.clone())).collect();
        assert_eq!(missing(&self.server.bootstrap(), &acknowledged), 0, "acknowledged records are missing");
        assert!(!self.server.log().contains("corrupt"), "{}", self.server.log());
    }
}

#[test]
#[ignore = "writes gigabytes: make full-size"]
fn power_cuts_lose_nothing_while_the_journal_grows_and_shrinks() {
    for file_system in [FileSystem::Ext4, FileSystem::Xfs] {
        let Some(mut machine) = Machine::new(file_system, binary()) else { return };
        machine.produce_until(|files| files >= GROWN_FILES);
        machine.cut_power();
        machine.restart_as(binary());

        let grown_files = journal_files(machine.server.data_dir());
        assert!(grown_files > LEAST_FILES, "a start keeps the size");
        machine.leave_little_space();
        machine.produce_until(|files| files < grown_files);
        machine.cut_power();
        machine.restart_as(binary());

        machine.produce_until(|files| files <= LEAST_FILES);
        machine.assert_nothing_is_lost();
    }
}

#[test]
#[ignore = "needs the last release: make upgrades"]
fn upgrade_and_go_back_with_a_grown_journal() {
    let Some(released) = released_binary() else { return };
    let Some(mut machine) = Machine::new(FileSystem::Xfs, released.clone()) else { return };
    machine.produce_until(|files| files >= 2);
    machine.cut_power();

    // Only the journal has these records when the release starts again.
    machine.restart_as(binary());
    machine.produce_until(|files| files >= GROWN_FILES);
    machine.cut_power();

    machine.restart_as(released);
    machine.leave_little_space();
    machine.produce_until(|files| files <= LEAST_FILES);
    machine.assert_nothing_is_lost();
}

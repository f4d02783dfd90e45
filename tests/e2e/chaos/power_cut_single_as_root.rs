//! Power cuts of one server under load, on ext4 and XFS. Acknowledged records must survive; with flushing off
//! they must not, or these tests could not fail.

use std::collections::BTreeMap;

use loggos_harness::brokers::produce_request;
use loggos_harness::disk_image::FileSystem;
use loggos_harness::wire::Client;
use loggos_harness::{Server, eventually, loggos_ok};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::messages::{ProduceRequest, ProduceResponse};

use crate::support::disk_image::{Image, assert_can_lose, missing};

const PARTITIONS: i32 = 3;
/// Big enough for a ring's first files and the load's records.
const IMAGE_MIB: u64 = 1024;
const VERSION: i16 = 9;
const IN_FLIGHT: usize = 5;
/// The phases of a load: the bytes of each batch, and the number of requests.
const PHASES: [(usize, usize); 3] = [(400, 20), (15_000, 40), (600_000, 2)];

#[derive(Clone, Copy)]
enum Layout {
    OneDirectory,
    ThreeDirectories,
    OwnJournal,
}

impl Layout {
    const fn disks(self) -> usize {
        match self {
            Self::OneDirectory => 1,
            Self::OwnJournal => 2,
            Self::ThreeDirectories => 3,
        }
    }

    fn flag(self, images: &[Image]) -> Option<String> {
        let dirs: Vec<_> =
            images.iter().map(|image| image.path().join("logs").display().to_string()).collect();
        match self {
            Self::OneDirectory => None,
            Self::OwnJournal => Some(format!("--journal-dir={}", dirs[1])),
            Self::ThreeDirectories => Some(format!("--log-dirs={}", dirs.join(","))),
        }
    }
}

/// For each partition, a batch of one record that reads as `number`.
fn request(number: u64, bytes: usize) -> ProduceRequest {
    let value = "0".repeat(bytes) + &number.to_string();
    let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970");
    let timestamp = Timestamp::new(now.as_millis() as i64);
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(&RecordView { key: None, value: Some(value.as_bytes()), headers: &[], timestamp });

    let mut request = produce_request("cut", 0, batch.build().to_bytes());
    let partitions = &mut request.topic_data[0].partition_data;
    *partitions = (0..PARTITIONS).map(|index| partitions[0].clone().with_index(index)).collect();
    request
}

fn is_acknowledged(response: &ProduceResponse) -> bool {
    response.responses[0].partition_responses.iter().all(|partition| partition.error_code == 0)
}

/// Runs all phases, and kills the server at the last acknowledgement of `last_phase`, with more requests in
/// flight. Returns the acknowledged numbers.
fn produce_and_kill(mut server: Server, last_phase: usize) -> Vec<u64> {
    let mut client = Client::connect(&server);
    eventually("all partitions have a leader", || is_acknowledged(&client.call(VERSION, &request(0, 0))));

    let phases = PHASES.into_iter().cycle().skip(last_phase + 1);
    let sizes = phases.flat_map(|(bytes, count)| std::iter::repeat_n(bytes, count));
    let numbers = (last_phase as u64 + 1) * 1_000..;
    let mut requests = numbers.clone().zip(sizes).map(|(number, bytes)| request(number, bytes));
    for request in requests.by_ref().take(IN_FLIGHT - 1) {
        client.send(VERSION, &request).expect("a request is sent");
    }

    let count = PHASES.iter().map(|(_, count)| count).sum();
    for request in requests.take(count) {
        client.send(VERSION, &request).expect("a request is sent");
        let response =
            client.receive_pipelined::<ProduceRequest>(VERSION, IN_FLIGHT as i32 - 1).expect("a response");
        assert!(is_acknowledged(&response), "{response:?}");
    }

    server.kill();
    numbers.take(count).collect()
}

/// Cuts the power once after each phase, and returns how many acknowledged records are missing in the end.
fn lost_after_power_cuts(file_system: FileSystem, layout: Layout, settings: &[&str]) -> Option<usize> {
    let image = |_| Image::new_in(&std::env::temp_dir(), file_system, IMAGE_MIB);
    let images: Vec<Image> = (0..layout.disks()).map(image).collect::<Option<_>>()?;
    for image in &images {
        std::fs::create_dir(image.path().join("logs")).expect("a directory");
    }
    let flag = layout.flag(&images);
    let flags: Vec<&str> =
        settings.iter().flat_map(|setting| ["--set", setting]).chain(flag.as_deref()).collect();
    let start = || Server::start_in(&images[0].path().join("data"), &flags);

    let mut server = start();
    let partitions = PARTITIONS.to_string();
    loggos_ok(&["topic", "create", "cut", "--partitions", &partitions, "--bootstrap", &server.bootstrap()]);

    let mut numbers = Vec::new();
    for last_phase in 0..PHASES.len() {
        numbers.extend(produce_and_kill(server, last_phase));
        Image::cut_power(&images);
        server = start();
    }

    let acknowledged: BTreeMap<_, _> =
        (0..PARTITIONS).map(|partition| (partition, numbers.clone())).collect();
    Some(missing(&server.bootstrap(), &acknowledged))
}

fn loses_nothing(layout: Layout) {
    for file_system in [FileSystem::Ext4, FileSystem::Xfs] {
        let Some(lost) = lost_after_power_cuts(file_system, layout, &[]) else { return };
        assert_eq!(lost, 0, "acknowledged records are missing on {file_system:?}");
    }
}

#[test]
fn a_power_cut_loses_nothing_that_was_acknowledged() {
    loses_nothing(Layout::OneDirectory);
}

#[test]
fn a_power_cut_of_three_log_directories_loses_nothing() {
    loses_nothing(Layout::ThreeDirectories);
}

#[test]
fn a_power_cut_with_the_journal_on_its_own_disk_loses_nothing() {
    loses_nothing(Layout::OwnJournal);
}

#[test]
fn the_power_cut_test_can_fail_when_nothing_is_flushed() {
    let unflushed = [
        "loggos.expose=appended",
        "log.flush.interval.messages=9223372036854775807",
        "log.flush.interval.ms=9223372036854775807",
    ];
    for file_system in [FileSystem::Ext4, FileSystem::Xfs] {
        assert_can_lose(|| lost_after_power_cuts(file_system, Layout::OneDirectory, &unflushed));
    }
}

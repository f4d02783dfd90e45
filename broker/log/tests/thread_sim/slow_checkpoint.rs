//! A checkpoint that takes seconds, while appends fill the journal's ring. All times are virtual.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_log::{Log, LogDir, LogDirOptions, TopicConfig};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{LeaderEpoch, PartitionId, TopicId, TopicName};
use loggos_sync::thread::sleep;

use crate::client::NOW;
use crate::scheduler;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

fn append(log: &Log, bytes: usize) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&RecordView { key: None, value: Some(&vec![1; bytes]), headers: &[], timestamp: NOW });
    log.append_as_leader(builder.build(), LeaderEpoch::new(0), NOW).unwrap();
}

/// What identifies the journal's wait in each sample that finds the ring full.
fn waits_for_the_ring(open_files: usize) -> Vec<Option<u64>> {
    let disk = SimDisk::new(0, Faults::default());
    let options = LogDirOptions {
        journal_bytes: 3 << 20,
        bypass_bytes: Some(usize::MAX),
        open_files,
        ..LogDirOptions::default()
    };
    let dir = LogDir::open(Arc::new(disk.clone()), Path::new("/data"), options, || NOW).unwrap();
    let partition = |id| (TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(id));
    let partitions: Vec<_> = (0..30).map(partition).collect();
    let logs = dir.create(&partitions, &TopicConfig::default()).unwrap();

    // The checkpoint has an index to write for each log.
    for log in logs.iter().cycle().take(3 * logs.len()) {
        append(log, 5_000);
    }
    sleep(SAMPLE_INTERVAL);
    disk.set_faults(Faults { write_delay: Some(4 * SAMPLE_INTERVAL), ..Faults::default() });
    append(&logs[0], 2_600_000);

    let mut waits = Vec::new();
    while logs[0].flushed_end() < logs[0].log_end() {
        let status = dir.disk_status();
        if status.waits_for_space {
            waits.push(status.waits[0]);
        }
        sleep(SAMPLE_INTERVAL);
    }
    waits
}

#[test]
fn a_checkpoint_that_advances_is_no_hang_and_overlaps_its_writes() {
    let run = || {
        // So few descriptors allow only one operation at a time.
        let serial = waits_for_the_ring(31);
        let longest_stall = serial.chunk_by(PartialEq::eq).map(<[_]>::len).max().unwrap();
        assert!(longest_stall < serial.len() / 2, "{serial:?}");

        let overlapped = waits_for_the_ring(1024);
        assert!(overlapped.len() < serial.len() / 2, "{} against {}", overlapped.len(), serial.len());
    };
    scheduler::run(0, run).unwrap_or_else(|failure| panic!("{failure}"));
}

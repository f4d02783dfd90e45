//! A log moves between two simulated disks while it changes, with a crash at each write of either.

use std::path::Path;
use std::sync::Arc;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_log::*;
use loggos_protocol::batch::{BatchBuilder, BatchOptions, BatchProducer, Marker, RecordView, split};
use loggos_protocol::ids::*;

const NOW: Timestamp = Timestamp::new(1);
const EPOCH: LeaderEpoch = LeaderEpoch::new(3);

fn open(disk: &SimDisk) -> LogDir {
    let options = LogDirOptions { inline: true, journal_bytes: 256 << 10, ..LogDirOptions::default() };
    LogDir::open(Arc::new(disk.clone()), Path::new("/data"), options, || NOW).expect("opens")
}

/// Appends a transaction of a new producer, who aborts it if its id is odd.
fn transact(log: &Log, id: i64) -> Result<(), LogError> {
    let producer_id = ProducerId::new(id);
    let producer_epoch = ProducerEpoch::new(0);
    let producer =
        Some(BatchProducer { id: producer_id, epoch: producer_epoch, base_sequence: Default::default() });
    let mut builder =
        BatchBuilder::new(BatchOptions { producer, transactional: true, ..BatchOptions::default() });
    builder.push(&RecordView { key: Some(b"key"), value: Some(b"value"), headers: &[], timestamp: NOW });
    log.append_as_leader(builder.build(), EPOCH, NOW)?;

    let marker = Marker { producer_id, producer_epoch, committed: id % 2 == 0, coordinator_epoch: 1 };
    log.append_marker(&marker, MarkerSource::CoordinatorV1, EPOCH, NOW).map(drop)
}

fn compact(dir: &LogDir, log: &Log) {
    let bounds = CleaningBounds { stable: log.log_end(), fully_replicated: true, now: NOW };
    log.cleaner().prepare_cleaning(bounds).expect("prepared");
    dir.checkpoint().expect("a checkpoint");
    let resources = CleanerResources { offset_map_bytes: 4096, hash_secret: [0; 16], throttle: &mut |_| () };
    assert!(log.cleaner().clean(bounds, resources).expect("cleaned").is_some());
}

/// All that a move must keep.
fn content(log: &Log) -> String {
    let mut headers = Vec::new();
    let mut at = log.log_start();
    while let Some(slice) = log.read(at, log.log_end(), (usize::MAX, true)).expect("readable") {
        for batch in split(slice.read().expect("readable")).map(Result::unwrap) {
            batch.check_crc().expect("intact");
            at = batch.header.next_offset();
            headers.push(batch.header);
        }
    }

    let offsets = log.log_start()..log.log_end();
    let aborted = log.producer_store().aborted_transactions(offsets.clone()).expect("readable");
    let mut producers = log.producer_store().producer_states();
    producers.sort_by_key(|(id, _)| *id);
    let is_cleaned = log.compaction().has_cleaned_from(log.log_start());
    format!("{:?}", (offsets, headers, aborted, producers, log.latest_epoch(), is_cleaned))
}

/// A source that was compacted, truncated and expired under its future log.
fn half_moved(source: &LogDir, target: &LogDir) -> (Arc<Log>, FutureLog) {
    let mut config = TopicConfig { segment_bytes: 500, ..TopicConfig::default() };
    config.cleanup_policy.compact = true;
    let requested = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
    let log = source.create(&requested, &config).expect("created").remove(0);
    target.mark_shared().expect("marked");
    let mut future = target.create_future(&log).expect("created");

    for id in 0..18 {
        transact(&log, id).expect("appended");
        if id < 12 {
            future.copy(300).expect("copied");
        }
        match id {
            3 => log.truncate_to(log.log_end().plus(-2)).expect("truncated"),
            6 => _ = log.retention().delete_records_before(Offset::new(7)).expect("deleted"),
            10 => compact(source, &log),
            _ => {}
        }
    }
    source.checkpoint().expect("a checkpoint");
    (log, future)
}

#[test]
fn every_copy_that_a_crash_leaves_of_a_moving_log_is_whole() {
    for victim in 0..2 {
        for step in 1.. {
            let disks = [0, 1].map(|seed| SimDisk::new(seed + step, Faults::default()));
            let [source, target] = disks.each_ref().map(open);
            let (log, mut future) = half_moved(&source, &target);
            let expected = content(&log);

            let crash_at = disks[victim].steps() + step;
            disks[victim].set_faults(Faults { crash_at: Some(crash_at), ..Faults::default() });
            let is_moved = future.complete().and_then(|copy| source.delete(&[log], copy.evidence)).is_ok();

            let dirs = disks.each_ref().map(|disk| open(&disk.after_crash(step, Faults::default())));
            dirs[1].discard_futures(|_, _| true).expect("removed");
            let copies: Vec<_> = dirs.iter().flat_map(LogDir::logs).collect();
            assert!(!copies.is_empty() && (!is_moved || dirs[0].is_empty()), "step {step}");
            if let [one, other] = &copies[..] {
                let evidence = DeletionReason::of_duplicate(one, other).expect("readable");
                assert!(evidence.is_some(), "step {step} of disk {victim} leaves a stray");
            }
            for copy in copies {
                assert_eq!(content(&copy), expected, "step {step} of disk {victim}");
                assert!(!copy.integrity().needs_repair());
                transact(&copy, 100).expect("appended");
            }
            if disks[victim].steps() < crash_at {
                assert!(is_moved);
                break;
            }
        }
    }
}

#[test]
fn a_source_takes_no_appends_until_its_complete_copy_is_discarded() {
    let disks = [0, 1].map(|seed| SimDisk::new(seed, Faults::default()));
    let [source, target] = disks.each_ref().map(open);
    let (log, mut future) = half_moved(&source, &target);

    let earlier_target = open(&SimDisk::new(2, Faults::default()));
    let mut redirected = earlier_target.create_future(&log).expect("created");

    future.complete().expect("completed");
    redirected.discard().expect("discarded");
    assert!(matches!(transact(&log, 100), Err(LogError::Closed)));

    future.discard().expect("discarded");
    transact(&log, 100).expect("appended");
    assert!(open(&disks[1].after_crash(0, Faults::default())).is_empty());
}

#[test]
fn logs_with_the_same_offsets_and_epochs_are_no_duplicates_if_a_batch_differs() {
    let dirs = [0, 1, 2].map(|seed| open(&SimDisk::new(seed, Faults::default())));
    let with_producer = |dir: &LogDir, producer: i64| {
        let partition = (TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0));
        let log = dir.create(&[partition], &TopicConfig::default()).expect("created").remove(0);
        transact(&log, producer).expect("appended");
        dir.checkpoint().expect("a checkpoint");
        log
    };
    let kept = with_producer(&dirs[0], 2);

    let evidence = |duplicate: Arc<Log>| DeletionReason::of_duplicate(&duplicate, &kept).expect("readable");
    assert!(evidence(with_producer(&dirs[1], 2)).is_some());
    assert_eq!(evidence(with_producer(&dirs[2], 4)), None);
}

//! Tests of strays (replicas and truncated records that are kept but not served) on the simulated disk:
//! setting them aside, restoring them and comparing them with a leader, with a crash at each step.

use std::path::Path;
use std::sync::Arc;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};
use loggos_storage::disk::Disk;

use crate::{
    EPOCH_GAP, LeaderRead, Log, LogDir, LogDirOptions, Stray, StrayComparison, StrayKind, StrayOrigin,
    TopicConfig,
};

const NOW: Timestamp = Timestamp::new(1);
const BATCHES: i64 = 6;
const END: Offset = Offset::new(BATCHES * 10);

fn open(disk: &SimDisk) -> LogDir {
    let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
    let dir = LogDir::open(Arc::new(disk.clone()), Path::new("/data"), options, || NOW).expect("it opens");
    dir.set_origin(StrayOrigin { incarnation: "run".to_owned(), is_registry_behind: false });
    dir
}

fn batch(value: &str) -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let record = RecordView { key: None, value: Some(value.as_bytes()), headers: &[], timestamp: NOW };
    (0..10).for_each(|_| builder.push(&record));
    builder.build()
}

fn create(dir: &LogDir, id: u8) -> Arc<Log> {
    let requested = [(TopicId::from_bytes([id; 16]), TopicName::new("t"), PartitionId::new(0))];
    let config = TopicConfig { segment_bytes: 500, ..TopicConfig::default() };
    dir.create(&requested, &config).expect("created").remove(0)
}

fn append(log: &Log, batches: i64, value: &str) {
    for _ in 0..batches {
        log.append_as_leader(batch(value), LeaderEpoch::new(0), NOW).expect("appended");
    }
}

/// A log of several segments, whose first batch is deleted.
fn filled() -> (SimDisk, LogDir, Arc<Log>) {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk);
    let log = create(&dir, 1);
    append(&log, BATCHES, "value");
    log.retention().delete_records_before(Offset::new(10)).expect("deleted");
    (disk, dir, log)
}

fn only_stray(dir: &LogDir, kind: StrayKind) -> Stray {
    let mut strays = dir.list_strays();
    strays.retain(|stray| stray.kind == kind);
    assert_eq!(strays.len(), 1, "{strays:?}");
    strays.remove(0)
}

#[test]
fn an_adopted_stray_is_the_log_that_was_moved() {
    let (disk, dir, log) = filled();
    assert!(dir.move_to_stray(&[log]) && dir.is_empty());

    let dir = open(&disk.after_kill());
    let log = dir.adopt(&[only_stray(&dir, StrayKind::Replica)], |_| true).remove(0);
    assert_eq!((log.log_start(), log.log_end()), (Offset::new(10), END));
    assert!(!log.integrity().needs_repair() && dir.list_strays().is_empty());
}

#[test]
fn a_power_cut_keeps_the_origin_and_the_log_start_of_a_stray() {
    let (disk, dir, log) = filled();
    assert!(dir.move_to_stray(&[log]));

    for seed in 0..20 {
        let dir = open(&disk.after_crash(seed, Faults::default()));
        let stray = only_stray(&dir, StrayKind::Replica);
        assert_eq!(stray.origin.incarnation, "run", "seed {seed}");
        assert_eq!(dir.adopt(&[stray], |_| true)[0].log_start(), Offset::new(10), "seed {seed}");
    }
}

#[test]
fn no_crash_while_a_replica_is_moved_to_stray_and_adopted_loses_a_record() {
    let round_trip = |dir: &LogDir, log| {
        dir.move_to_stray(&[log]);
        dir.adopt(&dir.strays(), |_| true);
    };
    let (disk, dir, log) = filled();
    let before = disk.steps();
    round_trip(&dir, log);

    for step in before + 1..=disk.steps() {
        let (disk, dir, log) = filled();
        disk.set_faults(Faults { crash_at: Some(step), ..Faults::default() });
        round_trip(&dir, log);

        for after in [disk.after_kill(), disk.after_crash(step, Faults::default())] {
            let dir = open(&after);
            dir.adopt(&dir.strays(), |_| true);
            let logs = dir.logs();
            assert_eq!(Vec::from_iter(logs.iter().map(|log| log.log_end())), [END], "step {step}");
            assert_eq!(logs[0].integrity().holes(), [], "step {step}");
        }
    }
}

#[test]
fn a_stray_that_is_moved_back_by_hand_survives_a_start_and_a_new_topic_of_its_name() {
    let (disk, dir, log) = filled();
    dir.move_to_stray(&[log]);
    let stray = only_stray(&dir, StrayKind::Replica);
    let disk = disk.after_kill();
    disk.rename(&stray.path, Path::new("/data/t-0")).expect("moved back");

    let dir = open(&disk);
    assert!(only_stray(&dir, StrayKind::Replica).is_in_place());
    create(&dir, 2);
    assert_eq!(only_stray(&dir, StrayKind::Replica).bytes, stray.bytes);
}

#[test]
fn a_name_alone_deletes_nothing() {
    let (disk, dir, log) = filled();
    dir.move_to_stray(&[log]);
    let stray = only_stray(&dir, StrayKind::Replica);
    let disk = disk.after_kill();
    disk.rename(&stray.path, Path::new("/data/t-0.deleted")).expect("renamed");

    assert_eq!(only_stray(&open(&disk), StrayKind::Replica).bytes, stray.bytes);
}

#[test]
fn a_truncation_returns_only_to_the_log_that_it_was_taken_from() {
    for has_written in [false, true] {
        let (_disk, dir, log) = filled();
        log.move_aside(Offset::new(20), NOW).expect("truncated");
        if has_written {
            log.append_as_leader(batch("other"), LeaderEpoch::new(EPOCH_GAP), NOW).expect("appended");
        }

        let is_back = dir.put_back(&only_stray(&dir, StrayKind::Truncation)).expect("a healthy disk");
        assert_eq!(is_back, !has_written);
        assert_eq!(log.log_end(), if has_written { Offset::new(30) } else { END });
        assert_eq!(dir.list_strays().len(), usize::from(has_written));
    }
}

#[test]
fn a_truncation_is_reported_only_across_a_change_of_the_registry_and_an_interrupted_return_resumes() {
    for (leader_epoch, is_reported) in [(7, false), (EPOCH_GAP, true)] {
        let (_disk, dir, log) = filled();
        log.move_aside_for(LeaderEpoch::new(leader_epoch), Offset::new(20), false, NOW).expect("truncated");
        let truncation = only_stray(&dir, StrayKind::Truncation);
        assert_eq!(truncation.needs_attention(), is_reported);

        append(&log, 1, "value");
        assert!(dir.put_back(&truncation).expect("a healthy disk"));
        assert_eq!(log.log_end(), END);
    }
}

/// Moves a log of six batches to `stray/`, and compares it with a leader that has one batch for each value in
/// `batches`. Returns what is still kept afterwards, each as its kind and its number of batches.
fn compared_with(batches: &[&str], log_start: i64, is_registry_behind: bool) -> Vec<(StrayKind, u64)> {
    let (_disk, dir, log) = filled();
    dir.set_origin(StrayOrigin { incarnation: "run".to_owned(), is_registry_behind });
    dir.move_to_stray(&[log]);

    let read = &mut |offset: Offset| {
        let index = offset.raw() / 10;
        let records = batches.get(index as usize).filter(|_| offset.raw() >= log_start).map(|value| {
            let mut batch = batch(value);
            batch.header.base_offset = Offset::new(index * 10);
            batch.header.leader_epoch = LeaderEpoch::new(0);
            batch.to_bytes()
        });
        let high_watermark = Offset::new(batches.len() as i64 * 10);
        Some(LeaderRead {
            log_start: Offset::new(log_start),
            high_watermark,
            records: records.unwrap_or_default(),
        })
    };
    let comparison =
        StrayComparison { is_leader_alone: true, is_compacted: false, unclean_epoch: None, read };
    dir.drop_if_held(&only_stray(&dir, StrayKind::Replica), comparison).expect("a healthy disk");

    let batch_bytes = batch("value").len() as u64;
    dir.list_strays().iter().map(|stray| (stray.kind, stray.bytes / batch_bytes)).collect()
}

#[test]
fn a_stray_goes_only_as_far_as_the_leader_has_its_very_batches() {
    let is_kept = |left: Vec<(StrayKind, u64)>| matches!(left[..], [(StrayKind::Replica, 5..)]);

    assert_eq!(compared_with(&["value"; 7], 0, false), []);
    assert_eq!(compared_with(&["value"; 7], 0, true), []);
    // The leader has the same offsets and epochs, but other records.
    assert!(is_kept(compared_with(&["other"; 7], 0, false)));
    assert!(is_kept(compared_with(&[], 0, false)));

    // The leader lacks the last two batches, so only those are kept, as truncated records. If the cluster's
    // metadata was outdated (`true`), the leader may have another history, and the whole replica is kept.
    assert_eq!(compared_with(&["value"; 4], 0, false), [(StrayKind::Truncation, 2)]);
    assert!(is_kept(compared_with(&["value"; 4], 0, true)));

    // The leader's retention has passed all of the replica's offsets, so the replica is deleted. If the
    // cluster's metadata was outdated (`true`), the leader may have another history, and the replica is kept.
    assert_eq!(compared_with(&["value"; 9], 80, false), []);
    assert!(is_kept(compared_with(&["value"; 9], 80, true)));
}

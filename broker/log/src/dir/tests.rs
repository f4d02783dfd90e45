//! A whole log directory: the names of its replicas, and what a start finds after checkpoints and crashes.

use std::path::Path;
use std::sync::Arc;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};
use loggos_storage::disk::{Disk, FsDisk};
use loggos_storage::journal::{Claim, Journal, Order, Replayed};

use super::journal_location::JOURNAL;
use super::opening::journal_options;
use crate::{DeletionReason, Log, LogDir, LogDirOptions, LogError, LogId, TopicConfig, replica_dir};

fn records(count: usize) -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let record = RecordView { key: None, value: Some(b"value"), headers: &[], timestamp: Timestamp::new(1) };
    (0..count).for_each(|_| builder.push(&record));
    builder.build()
}

fn open(disk: &SimDisk) -> LogDir {
    let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
    LogDir::open(Arc::new(disk.clone()), Path::new("/data"), options, || Timestamp::new(1)).expect("opens")
}

/// A directory on a new disk, with one log.
fn with_a_log() -> (SimDisk, LogDir, Arc<Log>) {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk);
    let requested = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
    let log = dir.create(&requested, &TopicConfig::default()).expect("created").remove(0);
    (disk, dir, log)
}

fn create(dir: &LogDir, id: u8, name: &str) -> Result<Arc<Log>, LogError> {
    let requested = [(TopicId::from_bytes([id; 16]), TopicName::new(name), PartitionId::new(0))];
    dir.create(&requested, &TopicConfig::default()).map(|mut made| made.remove(0))
}

#[test]
fn foreign_files_at_a_replicas_path_are_moved_aside() {
    let root = tempfile::tempdir().expect("a directory");
    let open = || {
        let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
        LogDir::open(Arc::new(FsDisk), root.path(), options, || Timestamp::new(1)).expect("opens")
    };
    let put = |name: &str| {
        let path = root.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        std::fs::write(path, "mine").expect("a file");
    };
    ["lost+found/#12", "a-0/notes.txt", "b-0", "c-0/00000000000000000000.log"]
        .iter()
        .for_each(|name| put(name));
    let dir = open();
    for (id, name) in [(1, "a"), (2, "b"), (3, "c")] {
        create(&dir, id, name)
            .expect("created")
            .append_as_leader(records(id.into()), LeaderEpoch::new(0), Timestamp::new(1))
            .expect("appended");
    }
    let mine = |name: &str| std::fs::read_to_string(root.path().join(name)).is_ok_and(|text| text == "mine");
    assert!(mine("lost+found/#12") && mine("a-0.aside/notes.txt") && mine("b-0.aside"));
    // A renamed copy of a replica isn't loaded as a replica, even when all directories are scanned.
    dir.close();
    drop(dir);
    std::fs::create_dir(root.path().join("a-0.copy")).expect("a directory");
    for file in std::fs::read_dir(root.path().join("a-0")).expect("a directory").flatten() {
        let to = root.path().join("a-0.copy").join(file.file_name());
        std::fs::copy(file.path(), to).expect("a copy");
    }
    std::fs::write(root.path().join("checkpoint"), "rotten").expect("written");
    let dir = open();
    let mut ends: Vec<_> = dir.logs().iter().map(|log| (log.id().to_string(), log.log_end().raw())).collect();
    ends.sort();
    assert_eq!(ends, [("a-0".to_owned(), 1), ("b-0".to_owned(), 2), ("c-0".to_owned(), 3)]);
    assert!(dir.logs().iter().all(|log| !log.core.dir.ends_with("a-0.copy")));
}

#[test]
fn logs_outlive_the_removal_of_checkpoint_and_journal() {
    let (disk, dir, log) = with_a_log();
    log.append_as_leader(records(3), LeaderEpoch::new(0), Timestamp::new(1)).expect("appended");
    drop((dir, log));
    disk.remove_dir_all(Path::new("/data/journal")).expect("removed");
    disk.rename(Path::new("/data/checkpoint"), Path::new("/data/gone")).expect("renamed");
    assert_eq!(open(&disk).logs().remove(0).log_end(), Offset::new(3));
}

#[test]
fn a_replica_in_use_is_never_taken_for_what_an_older_topic_left() {
    let (disk, dir, log) = with_a_log();
    log.append_as_leader(records(3), LeaderEpoch::new(0), Timestamp::new(1)).expect("appended");
    // This simulates a case-insensitive file system, which finds `t-0` under the name `T-0` too.
    let other = LogId { topic: TopicName::new("T"), ..log.id().clone() };
    replica_dir::create(&disk, Path::new("/data"), &other).expect("created");
    let error = create(&dir, 2, "T").expect_err("it isn't free").to_string();
    assert!(error.contains("/data/T-0"), "{error}");
    drop((dir, log));
    assert_eq!(open(&disk).logs().remove(0).log_end(), Offset::new(3));
}

#[test]
fn similar_names_have_separate_directories() {
    let (_disk, dir, _) = with_a_log();
    let names = ["a.b", "a_b", "A_B", "a-b", "a-b-0", "a"];
    for (id, name) in (10..).zip(names) {
        create(&dir, id, name)
            .expect("created")
            .append_as_leader(records(id.into()), LeaderEpoch::new(0), Timestamp::new(1))
            .expect("appended");
    }
    for log in dir.logs().into_iter().filter(|log| log.id().topic.as_str() != "t") {
        assert_eq!(log.log_end().raw(), i64::from(log.id().topic_id.to_bytes()[0]));
    }
}

#[test]
fn replay_does_not_look_for_records_truncated_while_a_checkpoint_begins() {
    let (disk, dir, log) = with_a_log();
    let lsn = dir.inner.commit.journal().durable_end();
    let append = |count, epoch| {
        log.append_as_leader(records(count), LeaderEpoch::new(epoch), Timestamp::new(1)).expect("appended")
    };
    append(10, 0);
    log.truncate_to(Offset::ZERO).expect("truncated");
    append(4, 1);
    dir.inner.write_checkpoint(lsn, dir.inner.capture()).expect("a checkpoint");
    append(2, 1);
    let disk = disk.after_crash(1, Faults::default());
    let log = open(&disk).logs().remove(0);
    assert!(log.failure().is_none(), "{:?}", log.failure());
    assert_eq!(log.log_end(), Offset::new(6));
}

#[test]
fn a_log_deleted_while_a_checkpoint_begins_stays_deleted() {
    let (disk, dir, log) = with_a_log();
    log.append_as_leader(records(10), LeaderEpoch::new(0), Timestamp::new(1)).expect("appended");
    let lsn = dir.inner.commit.journal().durable_end();
    let seen = dir.inner.capture();
    dir.delete(&[log], DeletionReason::TopicDeleted).expect("deleted");
    dir.inner.write_checkpoint(lsn, seen).expect("a checkpoint");
    // This second checkpoint is past the deletion's journal entry, so no replay will see that entry. The log
    // must stay deleted all the same.
    dir.checkpoint().expect("another");
    let disk = disk.after_crash(1, Faults::default());
    assert!(open(&disk).logs().is_empty());
}

#[test]
fn many_logs_are_deleted_with_one_journal_write_and_moved_to_stray_with_none() {
    for is_stray in [false, true] {
        let (disk, dir, _) = with_a_log();
        let wide = |id| (TopicId::from_bytes([2; 16]), TopicName::new("wide"), PartitionId::new(id));
        let wide: Vec<_> = (0..100).map(wide).collect();
        let logs = dir.create(&wide, &TopicConfig::default()).expect("created");
        dir.checkpoint().expect("a checkpoint");
        let from = dir.inner.commit.journal().durable_end();
        assert!(if is_stray {
            dir.move_to_stray(&logs)
        } else {
            dir.delete(&logs, DeletionReason::TopicDeleted).is_ok()
        });
        let path = Path::new("/data");
        let mut groups = Vec::new();
        let copy: Arc<dyn Disk> = Arc::new(disk.after_crash(1, Faults::default()));
        let mut count = |replayed| match replayed {
            Replayed::Group { entries, .. } => groups.push(entries.len()),
            Replayed::Corruption { .. } => panic!("the journal is corrupt"),
        };
        Journal::open(copy, &path.join(JOURNAL), journal_options(dir.inner.options), Some(from), &mut count)
            .expect("replayed");
        assert_eq!(groups, if is_stray { vec![] } else { vec![100] });
        let disk = disk.after_crash(2, Faults::default());
        assert_eq!(open(&disk).logs().len(), 1);
        assert!(disk.list(path).expect("listed").iter().all(|entry| !entry.name.starts_with("wide")));
    }
}

#[test]
fn a_journal_entry_of_a_newer_version_is_not_taken_for_corruption() {
    let (disk, dir, _) = with_a_log();
    let entry = loggos_storage::journal::Entry { head: [200; 50].into(), body: Default::default() };
    dir.inner.commit.journal().change(vec![entry], Claim::Ordinary, Order::Last).expect("journalled");
    let disk = disk.after_crash(1, Faults::default());
    for _ in 0..2 {
        let opened = LogDir::open(Arc::new(disk.clone()), dir.path(), dir.inner.options, dir.inner.clock);
        assert!(matches!(opened, Err(LogError::NewerFormat { .. })));
        assert!(!disk.exists(Path::new("/data/suspect")).expect("a directory"));
    }
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "room is taken before the locks")]
fn a_change_under_a_lock_of_the_checkpoint_is_a_bug_even_if_there_is_room() {
    let (_disk, dir, log) = with_a_log();
    let _structure = dir.inner.structure.lock();
    let _ = log.truncate_to(Offset::ZERO);
}

#[test]
fn a_failed_sync_stops_a_checkpoint_even_if_its_log_has_failed_before() {
    let is_written = |step: u64, has_failed: bool| {
        let (disk, dir, log) = with_a_log();
        log.append_as_leader(records(3), LeaderEpoch::new(0), Timestamp::new(1)).expect("appended");
        if has_failed {
            log.core.fail(&LogError::io("read", &log.core.dir, std::io::Error::other("unreadable")));
        }

        disk.set_faults(Faults { fail_sync_at: Some(disk.steps() + step), ..Faults::default() });
        dir.checkpoint().is_ok()
    };

    for step in 1..=12 {
        assert_eq!(is_written(step, true), is_written(step, false), "step {step}");
    }
}

//! What a start must not depend on: the journal's configured size, and files that a crash has brought back or
//! left empty.

use std::io::IoSlice;

use loggos_storage::disk::OpenMode;

use super::*;

const EPOCH: LeaderEpoch = LeaderEpoch::new(0);

fn open_sized(disk: &SimDisk, journal_bytes: u64) -> LogDir {
    let options = LogDirOptions { journal_bytes, open_files: 100, ..options() };
    LogDir::open(Arc::new(disk.clone()), Path::new(DIR), options, || NOW).expect("opens")
}

/// Appends one record, whose value is its offset.
fn append_at(log: &Log, timestamp: Timestamp) {
    let value = log.log_end().raw().to_be_bytes();
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&RecordView { key: None, value: Some(&value), headers: &[], timestamp });
    log.append_as_leader(builder.build(), EPOCH, NOW).expect("appended");
}

#[test]
fn the_journals_size_may_change_at_a_power_cut() {
    // The id file as this version writes it, as 0.3.0 does, and lost.
    for id_bytes in [20, 8, 0] {
        // In the first file, in a later one, and in a reused one.
        for records in [1, 25, 155] {
            for journal_bytes in [128 << 10, 4 << 20] {
                let disk = SimDisk::new(0, Faults::default());
                let dir = open_sized(&disk, 512 << 10);
                let log = create_log(&dir, 0);
                for offset in 0..records {
                    if offset % 40 == 10 {
                        dir.checkpoint().expect("a checkpoint");
                    }
                    append_at(&log, NOW);
                }

                let disk = disk.after_crash(records, Faults::default());
                let id_file = disk.open(Path::new("/data/journal/journal.id"), OpenMode::default());
                id_file.and_then(|file| file.set_len(id_bytes)).expect("truncated");

                let dir = open_sized(&disk, journal_bytes);
                assert!(!dir.is_suspect(), "{id_bytes}, {records}, {journal_bytes}");
                append_at(&find(&dir, 0).expect("there"), NOW);
                let dir = open_sized(&disk.after_crash(1, Faults::default()), 1 << 20);
                assert_eq!(contents(&find(&dir, 0).expect("there")), Vec::from_iter(0..=records));
            }
        }
    }
}

#[test]
fn a_log_that_never_flushes_survives_a_kill_after_its_start_has_moved_twice() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let log = create_log(&dir, 0);
    log.set_config(TopicConfig {
        flush_messages: u64::MAX,
        loggos_expose: Expose::Appended,
        segment_bytes: 14,
        ..TopicConfig::default()
    });
    dir.checkpoint().expect("a checkpoint");

    (0..6).for_each(|_| append_at(&log, NOW));
    for start in [2, 4] {
        log.retention().delete_records_before(Offset::new(start)).expect("deleted");
    }

    let dir = open(&disk.after_kill()).expect("opens");
    assert_eq!(contents(&find(&dir, 0).expect("there")), [4, 5]);
}

#[test]
fn a_lazy_log_survives_a_kill_after_it_was_recreated_or_truncated() {
    for flush_messages in [10_000, u64::MAX] {
        for is_recreated in [true, false] {
            let lazy =
                TopicConfig { flush_messages, loggos_expose: Expose::Appended, ..TopicConfig::default() };
            let disk = SimDisk::new(0, Faults::default());
            let dir = open(&disk).expect("opens");
            let mut log = create_log(&dir, 0);
            append_at(&log, NOW);
            dir.checkpoint().expect("a checkpoint");

            if is_recreated {
                dir.delete(std::slice::from_ref(&log), deletion_of(&log)).expect("deleted");
                log = create_log(&dir, 1);
            } else {
                log.truncate_to(Offset::ZERO).expect("truncated");
            }
            log.set_config(lazy.clone());
            (0..3).for_each(|_| append_at(&log, NOW));
            assert!(!log.exposes_appended(&lazy));
            assert_eq!(contents(&open(&disk.copy()).expect("opens").logs()[0]), [0, 1, 2]);

            dir.checkpoint().expect("a checkpoint");
            append_at(&log, NOW);
            assert!(log.exposes_appended(&lazy) && log.flushed_end() < log.log_end());
            assert_eq!(contents(&open(&disk.after_kill()).expect("opens").logs()[0]), [0, 1, 2, 3]);
        }
    }
}

#[test]
fn an_index_from_before_a_truncation_misleads_no_lookup_by_time() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let log = create_log(&dir, 0);
    log.set_config(TopicConfig { index_interval_bytes: 1, ..TopicConfig::default() });
    (0..20).for_each(|_| append_at(&log, Timestamp::new(1)));
    dir.checkpoint().expect("a checkpoint");

    let path = Path::new("/data/t-0/00000000000000000000.index");
    let index = disk.open(path, OpenMode::default()).expect("an index");
    let mut stale = vec![0; index.len().expect("a length") as usize];
    index.read_exact_at(&mut stale, 0).expect("read");

    log.truncate_to(Offset::new(1)).expect("truncated");
    (1..20).for_each(|_| append_at(&log, NOW));
    let disk = disk.after_kill();
    let index = disk.open(path, OpenMode { create: true, ..OpenMode::default() }).expect("an index");
    index.write_all_at(&[IoSlice::new(&stale)], 0).expect("it is back");

    let dir = open(&disk).expect("opens");
    let log = find(&dir, 0).expect("there");
    let found = log.segments().offset_at(NOW, log.log_end()).expect("a lookup");
    assert_eq!(found.map(|found| found.offset), Some(Offset::new(1)));
}

#[test]
fn a_checkpointed_log_is_identified_without_the_checkpoint() {
    for seed in 0..10 {
        let disk = SimDisk::new(seed, Faults::default());
        let dir = open(&disk).expect("opens");
        append_at(&create_log(&dir, 0), NOW);
        dir.close();

        let disk = disk.after_crash(seed, Faults::default());
        disk.rot(Path::new("/data/checkpoint"), 5);
        disk.remove_dir_all(Path::new("/data/journal")).expect("removed");
        let dir = open(&disk).expect("opens");
        assert_eq!(find(&dir, 0).map(|log| log.log_end()), Some(Offset::new(1)), "seed {seed}");
    }
}

#[test]
fn a_start_that_fails_to_record_a_lost_journal_file_leaves_the_evidence() {
    let root = tempfile::tempdir().expect("a directory");
    let options = LogDirOptions { journal_bytes: 512 << 10, ..options() };
    let open = || LogDir::open(Arc::new(loggos_storage::disk::FsDisk), root.path(), options, || NOW);
    let dir = open().expect("opens");
    append_at(&create_log(&dir, 0), NOW);
    drop(dir);

    // The record of the newest file now names one that is gone, and `suspect` can't be created.
    let journal = root.path().join("journal");
    std::fs::rename(journal.join("000000000000.newest"), journal.join("000000000001.newest"))
        .expect("renamed");
    std::os::unix::fs::symlink("absent/file", root.path().join("suspect")).expect("a link");
    assert!(open().is_err());

    std::fs::remove_file(root.path().join("suspect")).expect("removed");
    assert!(open().expect("opens").is_suspect());
}

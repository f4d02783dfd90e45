//! Reads that fail for a while, although no byte has changed: the records come back by themselves, and
//! nothing gives them up.

use std::path::Path;
use std::sync::Arc;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_log::{Log, LogDir, ScrubResult};
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_storage::disk::{Disk, OpenMode};

use super::{NOW, batch, contents, create_log, find, open};

const SEGMENT: &str = "/data/t-0/00000000000000000000.log";
/// Each has one record, and more than half a KiB.
const BATCHES: u64 = 40;
/// A position in the segment's third page.
const MIDDLE: usize = 9000;

fn values() -> Vec<u64> {
    (0..BATCHES).map(|number| number * 7 + 6).collect()
}

fn at(second: i64) -> Timestamp {
    Timestamp::new(NOW.raw() + second * 1000)
}

/// A log with a checkpoint after so many batches.
fn written(checkpointed: u64) -> (SimDisk, LogDir, Arc<Log>) {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let log = create_log(&dir, 0);
    for (number, value) in (0..).zip(values()) {
        log.append_as_leader(batch(value..value + 1, number), LeaderEpoch::new(0), NOW).expect("appended");
        if log.log_end().raw() as u64 == checkpointed {
            dir.checkpoint().expect("a checkpoint");
        }
    }
    (disk, dir, log)
}

/// Scrubs up to the first batch that can't be read, and has its segment surveyed.
fn find_hole(log: &Log) {
    let mut from = Offset::ZERO;
    while let ScrubResult::Intact { next, .. } = log.repairer().scrub(from, 1 << 20).expect("scrubbed") {
        from = next;
    }
    log.repairer().survey().expect("surveyed");
    assert!(log.integrity().is_corrupt());
}

/// A round of a lone broker's repair.
fn round(dir: &LogDir, log: &Log, now: Timestamp, gives_up: bool) {
    let repairer = log.repairer();
    repairer.survey().expect("surveyed");
    let mut supply = |missing| if gives_up { repairer.placeholders(missing, now) } else { Vec::new() };
    repairer.repair(dir, now, &mut supply).expect("tried");
}

#[test]
fn a_hole_goes_when_reads_work_again() {
    let (disk, dir, log) = written(BATCHES);
    let producers = log.producer_store().producer_states();
    disk.fail_reads(Path::new(SEGMENT), MIDDLE, u64::MAX);
    find_hole(&log);
    for second in 0..10 {
        round(&dir, &log, at(second), false);
    }

    disk.fail_reads(Path::new(SEGMENT), MIDDLE, 0);
    round(&dir, &log, at(14), false);
    assert!(!log.integrity().needs_survey(), "nothing is read during the pause");
    round(&dir, &log, at(15), false);
    round(&dir, &log, at(15), false);

    assert!(dir.logs_to_repair().is_empty());
    assert_eq!(contents(&log), values());
    assert_eq!(log.producer_store().producer_states(), producers);
}

#[test]
fn producer_state_that_a_start_has_rebuilt_around_a_hole_is_completed() {
    let (disk, _dir, _log) = written(BATCHES);
    let disk = disk.after_kill();
    // Without the checkpoint and the journal, only a second segment shows where the first one ends.
    let next_segment = format!("/data/t-0/{BATCHES:020}.log");
    disk.open(Path::new(&next_segment), OpenMode { create: true, ..OpenMode::default() }).expect("created");
    disk.rot(Path::new("/data/checkpoint"), 20);
    disk.rename(Path::new("/data/journal"), Path::new("/elsewhere")).expect("moved");
    disk.fail_reads(Path::new(SEGMENT), MIDDLE, u64::MAX);
    let dir = open(&disk).expect("opens");
    let log = find(&dir, 0).expect("there");
    log.repairer().trust();
    assert!(log.integrity().is_corrupt());

    disk.fail_reads(Path::new(SEGMENT), MIDDLE, 0);
    round(&dir, &log, NOW, false);
    round(&dir, &log, NOW, false);

    assert!(!log.integrity().needs_repair());
    assert_eq!(contents(&log), values());
    let (_, producer) = log.producer_store().producer_states().pop().expect("a producer");
    assert_eq!(producer.batches.back().map(|batch| batch.last.raw()), Some(BATCHES as i32 - 1));
}

#[test]
fn records_are_not_given_up_right_after_reads_work_again() {
    let (disk, dir, log) = written(BATCHES);
    disk.fail_reads(Path::new(SEGMENT), MIDDLE, u64::MAX);
    find_hole(&log);
    for second in 0..200 {
        round(&dir, &log, at(second), false);
    }
    assert!(log.repairer().confirm_holes().expect("read"));

    // The next reread is 55 s away.
    disk.fail_reads(Path::new(SEGMENT), MIDDLE, 0);
    round(&dir, &log, at(200), true);
    round(&dir, &log, at(200), true);

    assert!(!log.integrity().needs_repair());
    assert_eq!(contents(&log), values());
}

#[test]
fn a_bad_sector_is_given_up_only_after_a_minute_of_rereads() {
    let (disk, dir, log) = written(BATCHES);
    disk.break_sector(Path::new(SEGMENT), MIDDLE);
    find_hole(&log);
    for second in 0..=63 {
        assert!(log.integrity().is_corrupt(), "given up before second {second}");
        round(&dir, &log, at(second), true);
    }
    assert!(!log.integrity().needs_repair());
}

#[test]
fn a_bad_sector_is_read_less_and_less_often() {
    let (disk, dir, log) = written(BATCHES);
    disk.break_sector(Path::new(SEGMENT), MIDDLE);
    find_hole(&log);

    let reads_in_round = |second: &i64| {
        let before = disk.failed_reads();
        round(&dir, &log, at(*second), false);
        disk.failed_reads() > before
    };
    let read_at: Vec<i64> = (0..200).filter(reads_in_round).collect();
    assert_eq!(read_at, [0, 1, 3, 7, 15, 31, 63, 127]);
}

#[test]
fn a_few_failed_reads_of_the_checkpoint_or_the_journal_cost_a_start_nothing() {
    let (disk, _dir, _log) = written(BATCHES / 2);
    let crashed = disk.after_crash(0, Faults::default());
    let is_retried = |path: &Path| {
        ["checkpoint", "journal.id"].iter().any(|name| path.ends_with(name))
            || path.extension().is_some_and(|extension| extension == "journal")
    };

    for (path, _) in crashed.files().into_iter().filter(|(path, _)| is_retried(path)) {
        let disk = crashed.copy();
        disk.fail_reads(&path, 0, 4);
        let dir = open(&disk).expect("opens");
        let log = find(&dir, 0).expect("there");

        assert!(!dir.is_suspect() && !log.integrity().needs_repair(), "{}", path.display());
        assert_eq!(contents(&log), values(), "{}", path.display());
    }
}

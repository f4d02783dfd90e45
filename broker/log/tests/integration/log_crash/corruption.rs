//! Any corruption of any files, beside a healthy replica: nothing wrong is served, no loss goes unnoticed,
//! also after more crashes, and a repair brings everything back.

use std::io::IoSlice;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_log::{Log, LogDir, LogError, ScrubResult, TopicConfig, UncertainRecords};
use loggos_protocol::batch::{Batch, split};
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicName};
use loggos_storage::disk::{Disk, OpenMode, read_lossy};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{DIR, NOW, batch, contents, find, open, topic_id};

const LOG_PATH: &str = "/data/t-0";
/// Each has two records.
const BATCHES: i64 = 40;
const SEEDS: u64 = 100;

fn config() -> TopicConfig {
    TopicConfig { segment_bytes: 4000, index_interval_bytes: 1000, ..TopicConfig::default() }
}

fn log_of(dir: &LogDir) -> Arc<Log> {
    // Without the checkpoint, a flipped topic id in `replica.json` makes a stray, which goes to `stray/`.
    let mut strays = dir.logs();
    strays.retain(|log| log.id().topic_id != topic_id(0));
    assert!(strays.is_empty() || dir.is_suspect(), "a changed topic id is trusted");
    assert!(dir.move_to_stray(&strays));

    let create = || dir.create(&[(topic_id(0), TopicName::new("t"), PartitionId::new(0))], &config());
    let log = find(dir, 0).unwrap_or_else(|| create().expect("created").remove(0));
    log.set_config(config());
    log
}

/// The batches of the healthy replica, in three leader epochs.
fn healthy() -> Vec<Batch> {
    let stamped = |n: i64| {
        let mut batch = batch(n as u64 * 2..n as u64 * 2 + 2, n as i32 * 2);
        (batch.header.base_offset, batch.header.leader_epoch) =
            (Offset::new(n * 2), LeaderEpoch::new(n as i32 / 15));
        batch
    };
    (0..BATCHES).map(stamped).collect()
}

/// A disk after a power cut, with a checkpoint after so many batches.
fn written(seed: u64, checkpointed: Option<usize>) -> SimDisk {
    let disk = SimDisk::new(seed, Faults::default());
    let dir = open(&disk).expect("opens");
    let log = log_of(&dir);
    disk.open(&Path::new(LOG_PATH).join("replica.json"), OpenMode::default())
        .and_then(|file| file.sync_data())
        .expect("synced");
    for (count, batch) in (1..).zip(healthy()) {
        log.append_as_follower(&[batch], NOW).expect("appended");
        if checkpointed == Some(count) {
            dir.checkpoint().expect("a checkpoint");
        }
    }
    disk.after_crash(seed, Faults::default())
}

fn files(disk: &SimDisk, dir: &str, suffix: &str) -> Vec<(PathBuf, u64)> {
    let entries = disk.list(Path::new(dir)).unwrap_or_default().into_iter();
    let matching = entries.filter(|entry| !entry.is_dir && entry.name.ends_with(suffix));
    matching.map(|entry| (Path::new(dir).join(entry.name), entry.len)).collect()
}

fn flip(disk: &SimDisk, path: &Path, position: u64, bit: u8) {
    let (file, mut byte) = (disk.open(path, OpenMode::default()).expect("opens"), [0]);
    read_lossy(file.as_ref(), &mut byte, position).expect("read");
    file.write_all_at(&[IoSlice::new(&[byte[0] ^ 1 << bit])], position)
        .and_then(|()| file.sync_data())
        .expect("written");
}

fn truncate(disk: &SimDisk, path: &Path, len: u64) {
    let file = disk.open(path, OpenMode::default()).expect("opens");
    file.set_len(len).and_then(|()| file.sync_data()).expect("truncated");
}

/// The positions of a segment's batches.
fn positions(disk: &SimDisk, (path, len): &(PathBuf, u64)) -> Vec<u64> {
    let mut bytes = vec![0; *len as usize];
    let file = disk.open(path, OpenMode::default()).expect("opens");
    read_lossy(file.as_ref(), &mut bytes, 0).expect("read");
    loggos_protocol::batch::scan(&bytes).map_while(Result::ok).map(|view| view.position as u64).collect()
}

fn corrupt(disk: &SimDisk, rng: &mut SmallRng) -> String {
    let kinds = [
        (LOG_PATH, ".log"),
        (LOG_PATH, ".log"),
        (LOG_PATH, ""),
        ("/data/journal", ".journal"),
        ("/data/journal", ""),
        (DIR, "checkpoint"),
    ];
    let (dir, suffix) = kinds[rng.random_range(0..kinds.len())];
    let mut all = files(disk, dir, suffix);
    // Without this file, the journal passes for an earlier version's, whose files can be short.
    all.retain(|(path, _)| path.extension().is_none_or(|extension| extension != "newest"));
    let Some(file @ (path, len)) = all.get(rng.random_range(0..all.len().max(1))) else {
        return String::new();
    };
    let is_journal = path.extension().is_some_and(|extension| extension == "journal");
    let used = if is_journal { (*len).min((BATCHES as u64 + 1) * 4096) } else { *len };
    let starts = if is_journal { (0..used).step_by(4096).collect() } else { positions(disk, file) };
    let start =
        if rng.random() { starts.last() } else { starts.get(rng.random_range(0..starts.len().max(1))) };
    let (anywhere, start) = (rng.random_range(0..used.max(1)), start.copied().unwrap_or(0));
    let kind = if *len == 0 { 0 } else { rng.random_range(0..9) };
    match kind {
        0 => disk.remove_file(path).expect("removed"),
        1 if dir != DIR && rng.random_bool(0.3) => disk.remove_dir_all(Path::new(dir)).expect("removed"),
        1 => truncate(disk, path, 0),
        2 => truncate(disk, path, anywhere),
        3 => truncate(disk, path, start),
        4 => disk.break_sector(path, anywhere as usize),
        5 => flip(disk, path, anywhere, rng.random_range(0..8)),
        _ => flip(disk, path, (start + rng.random_range(0..61)).min(len - 1), rng.random_range(0..8)),
    }
    [dir, DIR].iter().for_each(|dir| drop(disk.sync_dir(Path::new(dir))));
    format!("{kind} in {} at {start} or {anywhere}; ", path.display())
}

/// The first batch from `offset` on, as the fetch handler would send it.
fn fetch(log: &Log, offset: Offset) -> Result<Vec<Batch>, LogError> {
    let read = || {
        let Some(mut slice) = log.read(offset, log.log_end(), (1500, true))? else { return Ok(Vec::new()) };
        if !slice.is_checked() {
            slice.check()?;
        }
        Ok(split(slice.read().expect("checked")).map(|batch| batch.expect("checked")).collect())
    };
    read().or_else(|_: LogError| log.repairer().survey().and_then(|()| read()))
}

/// Reads at each offset, asserts that what is served is right, and counts the batches that aren't served.
fn unserved(log: &Log) -> usize {
    let healthy = healthy();
    let is_served = |at: usize| {
        let served = fetch(log, healthy[at].header.base_offset.next()).unwrap_or_default();
        // Without a checkpoint, only the leader can detect a wrong epoch.
        let same = |(one, other): (&Batch, &Batch)| {
            (one.header.base_offset, &one.payload) == (other.header.base_offset, &other.payload)
                && (log.integrity().is_suspect() || one.header == other.header)
        };
        assert!(served.iter().zip(&healthy[at..]).all(same), "wrong batches are served from number {at} on");
        !served.is_empty()
    };
    (0..healthy.len()).rev().filter(|at| !is_served(*at)).count()
}

fn scrub(log: &Log) {
    let mut at = log.log_start();
    for _ in 0..4 * BATCHES {
        match log.repairer().scrub(at, 1500) {
            Ok(ScrubResult::Intact { next, .. }) => at = next,
            Ok(ScrubResult::End) => return log.repairer().survey().expect("surveyed"),
            Ok(ScrubResult::Corrupt(_)) | Err(_) => log.repairer().survey().expect("surveyed"),
        }
    }
    panic!("the scrubber stays at {at}");
}

fn supply(log: &Log, missing: Range<Offset>) -> Vec<Batch> {
    log.repairer().matching_prefix(
        missing.clone(),
        healthy().into_iter().skip(missing.start.raw() as usize / 2).take(3).collect(),
    )
}

/// What a follower does.
fn repair(dir: &LogDir, log: &Log) -> Result<(), LogError> {
    match log.repairer().uncertain(Offset::ZERO) {
        UncertainRecords::Nothing => {}
        UncertainRecords::From(offset) => log.truncate_to(offset)?,
        UncertainRecords::Start => log.restart_at(Offset::ZERO)?,
    }
    log.repairer().trust();
    log.repairer().repair(dir, NOW, &mut |missing| supply(log, missing))?;
    if let Some(hole) = log.integrity().holes().first() {
        log.move_aside(hole.start, NOW)?;
    }
    let diverges = |batch: &&Batch| {
        log.epoch_of(batch.header.base_offset).is_some_and(|ours| ours != batch.header.leader_epoch)
    };
    if let Some(first) = healthy().iter().find(diverges) {
        log.truncate_to(first.header.base_offset)?;
    }
    log.repairer().repair(dir, NOW, &mut |_| Vec::new())?;
    // A repair that divides a segment reports it, for the survey with which the broker's next round begins.
    log.repairer().survey()?;
    log.append_as_follower(&healthy(), NOW)
}

#[expect(clippy::print_stdout, reason = "the line that replays a failure")]
fn history(seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut disk = written(seed, [None, Some(10), Some(33), Some(40)][rng.random_range(0..4)]);
    let faults: String = (0..rng.random_range(1..=3)).map(|_| corrupt(&disk, &mut rng)).collect();
    println!("seed {seed}: {faults}");
    // The registry notices a directory of which nothing is left.
    let is_blank = LogDir::is_blank(&disk, Path::new(DIR))
        || (files(&disk, DIR, "checkpoint").is_empty()
            && files(&disk, LOG_PATH, "replica.json").iter().all(|(_, len)| *len < 80));
    for _ in 0..rng.random_range(0..3) {
        disk.set_faults(Faults {
            crash_at: Some(disk.steps() + rng.random_range(1..120)),
            ..Faults::default()
        });
        drop(open(&disk));
        disk = disk.after_crash(rng.random(), Faults::default());
    }
    let dir = open(&disk).expect("corruption keeps no broker from starting");
    let log = log_of(&dir);
    let is_complete = log.log_start() == Offset::ZERO && log.log_end().raw() == 2 * BATCHES;
    assert!(is_complete || dir.is_suspect() || is_blank, "records are lost unnoticed");
    if rng.random() {
        scrub(&log);
    }
    assert!(
        unserved(&log) == 0 || log.integrity().is_corrupt() || dir.is_suspect() || is_blank,
        "a hole is not recorded"
    );
    scrub(&log);
    dir.clear_suspicion().expect("cleared");
    disk.set_faults(Faults { crash_at: Some(disk.steps() + rng.random_range(1..150)), ..Faults::default() });
    let repaired = repair(&dir, &log);
    assert!(repaired.is_ok() || disk.has_crashed(), "{repaired:?}");

    let disk = disk.after_crash(rng.random(), Faults::default());
    let dir = open(&disk).expect("opens");
    let log = log_of(&dir);
    scrub(&log);
    repair(&dir, &log).expect("repaired");
    assert_eq!((unserved(&log), log.integrity().needs_repair()), (0, false));
    let sequence = log
        .producer_store()
        .producer_states()
        .pop()
        .and_then(|(_, state)| Some(state.batches.back()?.last.raw()));
    assert_eq!(sequence, Some(2 * BATCHES as i32 - 1));
    dir.clear_suspicion().expect("cleared");
    dir.close();
    let dir = open(&disk.after_crash(0, Faults::default())).expect("opens");
    assert!(
        !dir.is_suspect() && !log_of(&dir).integrity().needs_repair() && unserved(&log_of(&dir)) == 0,
        "it stays repaired"
    );
}

#[test]
fn any_corruption_is_noticed_and_repaired() {
    let seeds = super::seeds(SEEDS);
    seeds.run(seeds.all(), history);
}

#[test]
fn a_flipped_bit_in_any_field_costs_one_batch_and_none_outside_the_checksum() {
    for within in 0..70 {
        for loses_checkpoint in [false, true] {
            let disk = written(0, Some(40));
            let segment = files(&disk, LOG_PATH, ".log").remove(1);
            flip(&disk, &segment.0, positions(&disk, &segment)[2] + within, within as u8 % 7);
            if loses_checkpoint {
                flip(&disk, Path::new("/data/checkpoint"), 20, 0);
            }
            let dir = open(&disk).expect("opens");
            let log = log_of(&dir);
            assert!(unserved(&log) <= 1 && log.log_end().raw() == 2 * BATCHES, "byte {within}");
            scrub(&log);
            log.repairer().repair(&dir, NOW, &mut |_| Vec::new()).expect("tried");
            assert_eq!(unserved(&log), usize::from(within >= 17), "byte {within}, {loses_checkpoint}");
        }
    }
}

#[test]
fn lost_segments_keep_their_offsets_until_they_are_given_up() {
    let count = files(&written(0, Some(40)), LOG_PATH, ".log").len();
    for lost in [0..1, 2..3, count - 1..count, 1..count - 1, 0..count] {
        let disk = written(0, Some(40));
        let segments = files(&disk, LOG_PATH, ".log");
        let kept =
            |at: usize| segments[..at].iter().map(|segment| positions(&disk, segment).len() as i64 * 2).sum();
        let hole = Offset::new(kept(lost.start))..Offset::new(kept(lost.end));
        segments[lost].iter().for_each(|(path, _)| disk.remove_file(path).expect("removed"));
        drop(open(&disk));
        let dir = open(&disk).expect("opens again");
        let log = log_of(&dir);
        assert_eq!(log.integrity().holes(), std::slice::from_ref(&hole));
        assert_eq!(unserved(&log) as i64 * 2, hole.end.raw() - hole.start.raw());
        assert!(matches!(
            log.read_records(hole.start, log.log_end(), (1, true)),
            Err(LogError::Missing { .. })
        ));
        let appended = log.append_as_leader(batch(0..1, 2 * BATCHES as i32), LeaderEpoch::new(3), NOW);
        assert_eq!(appended.expect("appended").base_offset.raw(), 2 * BATCHES);
        log.repairer()
            .repair(&dir, NOW, &mut |missing| log.repairer().placeholders(missing, NOW))
            .expect("given up");
        let next =
            log.read_records(hole.start, log.log_end(), (1, true)).expect("no error").expect("a batch");
        assert_eq!(
            Batch::from_bytes(&next.read().expect("read")).expect("a batch").header.base_offset,
            hole.end
        );
    }
}

#[test]
fn retention_does_not_take_lost_segments_for_expired() {
    let disk = written(0, Some(40));
    for (path, _) in files(&disk, LOG_PATH, ".log") {
        disk.remove_file(&path).expect("removed");
    }

    let dir = open(&disk).expect("opens");
    let log = log_of(&dir);
    log.set_config(TopicConfig { retention_ms: Some(10), ..config() });
    let start_after = |ms: i64| {
        log.retention().expire(log.log_end(), Timestamp::new(NOW.raw() + ms)).expect("looked at");
        log.log_start().raw()
    };
    assert_eq!((start_after(10), start_after(11)), (0, 2 * BATCHES));
}

#[test]
fn pages_that_a_full_disk_has_dropped_are_not_served() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let (log, _) = super::ten_batches(&dir);
    disk.set_faults(Faults { full_sync_in: Some(1), ..Faults::default() });
    dir.checkpoint().expect_err("no space");
    let file = disk.open(&files(&disk, LOG_PATH, ".log")[0].0, OpenMode::default()).expect("opens");
    file.write_all_at(&[IoSlice::new(&[0; 100])], 0).expect("dropped");
    assert!(matches!(fetch(&log, Offset::ZERO), Err(LogError::Full { .. })));
    disk.set_faults(Faults::default());
    dir.checkpoint().expect("there is space again");
    assert_eq!((contents(&log).len(), log.integrity().needs_repair()), (10, false));
}

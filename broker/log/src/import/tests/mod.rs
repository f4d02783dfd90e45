//! Imports on the simulated disk: what is read afterwards, what Kafka's files hold afterwards, and bad input.

mod kafka;

use std::path::Path;
use std::sync::Arc;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::batch::{self, Batch, BatchOptions};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, Timestamp};
use loggos_storage::disk::{Disk, OpenMode};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{ImportedLog, KafkaBatches, LogDirImport, LogImportError, import, list};
use crate::{
    CleanerResources, CleaningBounds, CleanupPolicy, Log, LogDir, LogDirOptions, LogError, TopicConfig,
};
use kafka::{KAFKA, Kafka, NOW, contents, data, path, put};

const DATA: &str = "/data/broker";

fn run(disk: &SimDisk) -> Result<ImportedLog, LogImportError> {
    let partitions = list(disk, Path::new(KAFKA))?.partitions;
    let partitions = partitions.into_iter().map(|one| (one.topic_id.unwrap_or_default(), one)).collect();
    let request = LogDirImport {
        broker_id: BrokerId::new(1),
        cluster_id: "c".to_owned(),
        directory_id: None,
        partitions,
        copies: false,
        now: NOW,
    };
    Ok(import(disk, Path::new(DATA), &request, &|_| {})?.remove(0))
}

fn open(disk: &SimDisk) -> (LogDir, Arc<Log>) {
    let options = LogDirOptions { inline: true, journal_bytes: 1 << 18, ..LogDirOptions::default() };
    let dir = LogDir::open(Arc::new(disk.clone()), Path::new(DATA), options, || NOW).unwrap();
    let log = dir.logs().remove(0);
    (dir, log)
}

/// Some batches from `offset` on, verified as a fetch verifies them, and the offset after them.
fn fetch(log: &Log, offset: Offset) -> Result<(Vec<Batch>, Offset), LogError> {
    let mut slice = log.read(offset, log.log_end(), (20_000, true))?.expect("a batch before the log end");
    let next = slice.verify()?;
    Ok((batch::split(slice.read().unwrap()).map(Result::unwrap).collect(), next))
}

/// Reads all batches of the log.
fn read(log: &Log) -> Result<Vec<Batch>, LogError> {
    let mut found = Vec::new();
    let mut offset = log.log_start();
    while offset < log.log_end() {
        let (batches, next) = fetch(log, offset)?;
        found.extend(batches);
        offset = next;
    }
    assert_eq!(offset, log.log_end());
    Ok(found)
}

fn records(log: &Log) -> Vec<Batch> {
    read(log).unwrap().into_iter().filter(|batch| batch.header.record_count > 0).collect()
}

/// Imports the partition, and compares everything that the log reports with Kafka's batches.
fn check(kafka: &Kafka, start: Offset) -> ImportedLog {
    let imported = run(&kafka.disk).unwrap();
    let (dir, log) = open(&kafka.disk.after_crash(1, Faults::default()));
    assert!(!dir.is_suspect() && !log.integrity.needs_repair());
    assert_eq!(
        [imported.start, log.log_start(), imported.end, log.log_end()],
        [start, start, kafka.end, kafka.end]
    );
    let expected: Vec<Batch> =
        kafka.batches.iter().filter(|batch| batch.header.next_offset() > start).cloned().collect();
    assert!(records(&log) == expected);
    assert_eq!(
        log.producers.aborted_transactions(start..kafka.end).unwrap(),
        kafka.producers.aborted(start..kafka.end)
    );
    let stable = kafka.producers.clone().last_stable_offset(kafka.end);
    assert_eq!(log.producers.last_stable_offset(kafka.end), stable.max(start));
    assert_eq!(
        imported.open_transactions.iter().map(|open| open.first_offset).min().unwrap_or(kafka.end),
        stable
    );
    assert_eq!(imported.last_epoch, expected.last().map(|last| last.header.leader_epoch));
    if log.compaction.is_compacted() {
        let active = log.segments.read().last().map(|active| active.base);
        assert!(log.compaction.progress().first_dirty == kafka.bases[2] && active >= Some(kafka.bases[2]));
    }
    let mut greatest = Timestamp::NONE;
    for Batch { header, .. } in &expected {
        assert_eq!(log.epoch_of(header.last_offset()), Some(header.leader_epoch));
        let segment =
            log.segments.read().iter().rfind(|segment| segment.base <= header.base_offset).cloned().unwrap();
        if segment.base == header.base_offset {
            greatest = Timestamp::NONE;
        }
        greatest = greatest.max(header.max_timestamp);
        if start == Offset::ZERO && imported.copied_bytes == 0 {
            assert_eq!(segment.greatest_time(start, header.next_offset(), 4096).unwrap(), greatest);
        }
        assert!(segment.facts().max_timestamp >= Some(greatest));
    }
    for (id, state) in kafka.producers.states() {
        let last =
            expected.iter().rfind(|batch| batch.header.producer_id == *id && !batch.header.is_control());
        assert_eq!(log.producers().state(*id).map(|known| known.next_sequence), Some(state.next_sequence));
        assert_eq!(
            log.producers().check(&last.unwrap().header),
            kafka.producers.check(&last.unwrap().header)
        );
    }
    imported
}

#[test]
fn a_log_reads_the_same_from_indexes_and_from_a_scan() {
    for seed in 0..24 {
        let kafka = Kafka::new(seed, seed % 6 == 5);
        let mut start = Offset::ZERO;
        match seed % 6 {
            1 => kafka.kill(),
            2 => kafka
                .checkpoint("replication-offset", kafka.batches[100 + seed as usize * 3].header.base_offset),
            3 => {
                start = kafka.bases[1].plus(9);
                kafka.checkpoint("log-start-offset", start);
            }
            4 => {
                let others = contents(&kafka.disk, "/kafka/t-0").into_keys();
                for other in
                    others.filter(|other| other.extension().is_none_or(|extension| extension != "log"))
                {
                    kafka.disk.remove_file(&other).unwrap();
                }
            }
            _ => {}
        }
        let imported = check(&kafka, start);
        assert!(
            (imported.linked_bytes > 0) == (seed % 6 < 5)
                && (imported.copied_bytes > 0) == matches!(seed % 6, 2 | 5),
            "{seed}"
        );
    }
}

#[test]
fn a_clean_import_leaves_corruption_to_the_first_fetch() {
    let kafka = Kafka::new(1, false);
    kafka
        .disk
        .rot(&path(Offset::ZERO, ".log"), kafka.batches[..5].iter().map(Batch::len).sum::<usize>() + 16);
    assert_eq!(run(&kafka.disk).unwrap().copied_bytes, 0);
    let (_dir, log) = open(&kafka.disk);
    assert!(!log.integrity.needs_repair() && matches!(read(&log), Err(LogError::Corrupt { .. })));
}

#[test]
fn a_gap_anywhere_in_a_topic_that_is_no_longer_compacted_is_no_corruption() {
    for at in (2..50).step_by(6) {
        let kafka = Kafka::without(at as u64, &|position| (at..at + 3).contains(&position));
        run(&kafka.disk).unwrap();
        assert!(records(&open(&kafka.disk).1) == kafka.batches, "{at}");
    }
}

#[test]
fn a_torn_or_preallocated_tail_is_left_out_only_where_kafka_would() {
    let torn = data(&mut SmallRng::seed_from_u64(0), BatchOptions::default()).to_bytes();
    for (tail, is_killed) in
        [(&torn[..70], true), (&torn[..15], true), (&[0; 999][..], true), (&[0; 999][..], false)]
    {
        let kafka = Kafka::new(2, false);
        let active = path(kafka.bases[2], ".log");
        kafka.put(&active, &[&contents(&kafka.disk, KAFKA)[&active], tail].concat());
        if is_killed {
            assert_eq!(run(&kafka.disk.copy()).is_ok(), tail.len() == 999, "after a clean shutdown");
            kafka.kill();
        }
        let batches = KafkaBatches::of_dir(&kafka.disk, active.parent().unwrap(), Offset::ZERO).unwrap();
        assert!(batches.map(Result::unwrap).eq(kafka.batches.iter().cloned()));
        assert_eq!(check(&kafka, Offset::ZERO).torn_bytes, tail.len() as u64 % 999);
    }
    let kafka = Kafka::new(2, false);
    kafka.kill();
    kafka.disk.rot(&path(kafka.bases[2], ".log"), 30);
    assert!(matches!(run(&kafka.disk), Err(LogImportError::CorruptSegment { position: 0, .. })));
}

#[test]
fn leftovers_of_the_cleaner_count_as_kafka_counts_them() {
    let kafka = Kafka::new(3, true);
    let files = contents(&kafka.disk, KAFKA);
    let [first, second, active] = kafka.bases[..].try_into().unwrap();
    kafka.put(
        path(first, ".log.swap"),
        &[&files[&path(first, ".log")][..], &files[&path(second, ".log")]].concat(),
    );
    for stale in [
        path(second, ".log"),
        path(first, ".log.deleted"),
        path(second, ".log.cleaned"),
        path(active, ".log.swap"),
    ] {
        kafka.put(stale, b"stale");
    }
    kafka.put(path(kafka.end, ".log"), b"");
    kafka.disk.create_dir_all(Path::new("/kafka/t-0.1f-delete")).unwrap();
    assert_eq!(list(&kafka.disk, Path::new(KAFKA)).unwrap().skipped.len(), 1);
    check(&kafka, Offset::ZERO);
}

#[test]
fn what_cannot_come_along_is_named() {
    let refused = |change: &dyn Fn(&Kafka), expected: &str| {
        let kafka = Kafka::new(4, false);
        change(&kafka);
        let error = run(&kafka.disk).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert!(kafka.disk.list(Path::new("/data")).unwrap_or_default().is_empty());
    };
    for magic in [0, 1, 3] {
        let body = [&[magic][..], &[0; 17]].concat();
        let message = [&[0; 11][..], &[22], &crc32fast::hash(&body).to_be_bytes(), &body].concat();
        refused(&|kafka| kafka.put(path(Offset::ZERO, ".log"), &message), &format!("message format {magic}"));
    }
    refused(&|kafka| kafka.put(path(kafka.end, ".snapshot"), &[2; 10]), "snapshot has format version 514");
    let tier = |kafka: &Kafka| {
        kafka.disk.remove_file(&path(Offset::ZERO, ".log")).unwrap();
        kafka.checkpoint("log-start-offset", Offset::new(1));
    };
    refused(&tier, "is tiered");
    refused(
        &|kafka| {
            tier(kafka);
            kafka.kill();
        },
        "is tiered",
    );
}

#[test]
fn a_crash_or_a_full_disk_leaves_all_or_nothing() {
    let kafka = Kafka::new(5, true);
    let originals = contents(&kafka.disk, KAFKA);
    for step in 1.. {
        let disk = kafka.disk.copy();
        disk.set_faults(Faults { crash_at: Some(disk.steps() + step), ..Faults::default() });
        let is_done = run(&disk).is_ok();
        let disk = disk.after_crash(step, Faults { full_write_in: Some(9), ..Faults::default() });
        assert!(!is_done || disk.exists(Path::new(DATA)).unwrap());
        while !disk.exists(Path::new(DATA)).unwrap() {
            assert!(run(&disk).is_ok() || contents(&disk, "/data").is_empty());
        }
        disk.set_faults(Faults::default());
        assert!(matches!(run(&disk), Err(LogImportError::Occupied { .. })));
        assert!(
            records(&open(&disk).1) == kafka.batches && contents(&disk, KAFKA) == originals,
            "step {step}"
        );
        if is_done {
            break;
        }
    }
}

/// Runs one operation that changes the imported log's files, chosen by `kind`: truncation, deletion,
/// retention, compaction, repair, and so on. Then appends twice, and writes a checkpoint.
fn change(kind: usize, kafka: &Kafka, (dir, log): &(LogDir, Arc<Log>)) -> Result<(), LogError> {
    let mut rng = SmallRng::seed_from_u64(0);
    let inside = kafka.batches[80].header.base_offset;
    let mut append =
        || log.append_as_leader(data(&mut rng, BatchOptions::default()), LeaderEpoch::new(99), NOW);
    match kind {
        0 => {}
        1 => log.truncate_to(inside)?,
        2 => log.truncate_to(kafka.bases[1])?,
        3 => log.restart_at(kafka.end.plus(5))?,
        4 => {
            log.retention().delete_records_before(inside)?;
            dir.checkpoint()?;
            log.cleaner().erase_deleted(&mut |_| {})?;
            dir.erase_journal()?;
        }
        5 => {
            log.set_config(TopicConfig { retention_bytes: Some(1), ..TopicConfig::default() });
            log.retention().expire(kafka.end, NOW)?;
        }
        6 => {
            let cleanup_policy = CleanupPolicy { compact: true, delete: false };
            log.set_config(TopicConfig { cleanup_policy, ..TopicConfig::default() });
            let bounds = CleaningBounds {
                stable: log.producers.last_stable_offset(kafka.end),
                fully_replicated: true,
                now: NOW,
            };
            log.cleaner().prepare_cleaning(bounds)?;
            dir.checkpoint()?;
            let resources =
                CleanerResources { offset_map_bytes: 4096, hash_secret: [7; 16], throttle: &mut |_| {} };
            log.cleaner().clean(bounds, resources)?;
        }
        7 => {
            log.repairer().scrub(Offset::ZERO, 1 << 20)?;
            log.repairer().survey()?;
            log.repairer().repair(dir, NOW, &mut |missing| log.repairer().placeholders(missing, NOW))?;
        }
        _ => dir.delete(&dir.logs(), crate::DeletionReason::TopicDeleted)?,
    }
    append().and_then(|_| append()).and_then(|_| dir.checkpoint())
}

mod system_tests {
    use super::*;

    #[test]
    fn no_change_and_no_recovery_touches_the_originals() {
        for kind in 0..9 {
            let kafka = Kafka::new(6, false);
            assert_eq!(run(&kafka.disk).unwrap().copied_bytes, 0);
            if kind == 7 {
                kafka.disk.rot(&path(Offset::ZERO, ".log"), 3000);
            }
            let originals = contents(&kafka.disk, KAFKA);
            let mut step = 0u64;
            loop {
                step += 1;
                let disk = kafka.disk.copy();
                let opened = open(&disk);
                let full = step.is_multiple_of(3).then_some(5);
                let crash_at = Some(disk.steps() + step);
                disk.set_faults(Faults {
                    crash_at,
                    full_write_in: full,
                    full_sync_in: full,
                    ..Faults::default()
                });
                let is_done = change(kind, &kafka, &opened).is_ok();
                // Try a checkpoint, which repeats any segment writes that the simulated full disk has
                // dropped.
                let _ = opened.0.checkpoint();
                let has_crashed = disk.has_crashed();
                let end = opened.1.log_end();
                let disk = if step.is_multiple_of(2) {
                    disk.after_kill()
                } else {
                    disk.after_crash(step, Faults::default())
                };
                let is_last = !has_crashed && full.is_none();
                if kind == 8 {
                    let options =
                        LogDirOptions { inline: true, journal_bytes: 1 << 18, ..LogDirOptions::default() };
                    let dir = LogDir::open(Arc::new(disk.clone()), Path::new(DATA), options, || NOW).unwrap();
                    assert!(!is_last || dir.logs().is_empty());
                } else {
                    let (_dir, log) = open(&disk);
                    assert!(!is_done || log.log_end() == end, "kind {kind}, step {step}");
                    assert!(
                        (kind == 7 && !is_done) || (read(&log).is_ok() && !log.integrity.needs_repair()),
                        "kind {kind}, step {step}"
                    );
                    assert!(
                        !is_last || (is_done && (kind == 0 || !records(&log).starts_with(&kafka.batches))),
                        "kind {kind}"
                    );
                }
                assert!(contents(&disk, KAFKA) == originals, "kind {kind}, step {step}");
                if is_last {
                    break;
                }
            }
        }
    }
}

#[test]
fn kafka_may_start_again_on_its_files() {
    for round in 0..8 {
        let is_behind = round & 1 > 0;
        let is_deleted = round & 2 > 0;
        let loses_checkpoint = round & 4 > 0;
        let mut kafka = Kafka::new(7, false);
        let active = path(kafka.bases[2], ".log");
        let mut bytes = contents(&kafka.disk, KAFKA)[&active].clone();
        let mut later = data(&mut SmallRng::seed_from_u64(1), BatchOptions::default());
        later.header.base_offset = kafka.end;
        later.header.leader_epoch = LeaderEpoch::new(98);
        if is_behind {
            // Kafka restarts as a follower, and truncates its last batch.
            later.header.base_offset = kafka.batches[179].header.base_offset;
            kafka.checkpoint("replication-offset", later.header.base_offset);
            bytes.truncate(bytes.len() - kafka.batches[179].len());
        }
        run(&kafka.disk).unwrap();
        let link = Path::new(DATA).join("t-0").join(active.file_name().unwrap());
        assert!(
            kafka.disk.open(&link, OpenMode { unshared: true, ..OpenMode::default() }).is_err(),
            "it is linked"
        );
        let (dir, log) = open(&kafka.disk);
        kafka.put(&active, &[bytes, later.to_bytes().to_vec()].concat());
        let own = data(&mut SmallRng::seed_from_u64(2), BatchOptions::default());
        log.append_as_leader(own, LeaderEpoch::new(99), NOW).unwrap();
        let all = records(&log);
        assert!(all[..180] == kafka.batches && all.len() == 181);
        drop((dir, log));
        if is_deleted {
            kafka.disk.remove_dir_all(Path::new(KAFKA)).unwrap();
        }
        if loses_checkpoint {
            kafka.disk.rot(&Path::new(DATA).join("checkpoint"), 5);
        }
        for _ in 0..2 {
            kafka.disk = kafka.disk.after_kill();
            let (_dir, log) = open(&kafka.disk);
            assert!(records(&log) == all && log.integrity.holes().is_empty(), "round {round}");
            assert!(loses_checkpoint || !log.integrity.needs_repair());
        }
    }
}

#[test]
fn a_divergent_replica_converges() {
    for has_gaps in [false, true] {
        let leader = Kafka::new(8, has_gaps);
        let follower = Kafka::new(8, false);
        let agreed = follower.end;
        let epoch = follower.batches[179].header.leader_epoch;
        let mut rng = SmallRng::seed_from_u64(0);
        for (kafka, epoch) in [(&leader, epoch.next()), (&follower, epoch)] {
            let active = path(kafka.bases[2], ".log");
            let mut batch = data(&mut rng, BatchOptions::default());
            batch.header.base_offset = agreed;
            batch.header.leader_epoch = epoch;
            kafka.put(&active, &[&contents(&kafka.disk, KAFKA)[&active][..], &batch.to_bytes()].concat());
            kafka.kill();
            run(&kafka.disk).unwrap();
        }
        let (_one, leader) = open(&leader.disk);
        let (_other, follower) = open(&follower.disk);
        assert_eq!(leader.epoch_end(follower.latest_epoch().unwrap()), Some((epoch, agreed)));
        assert!((0..agreed.raw()).map(Offset::new).all(|at| leader.epoch_of(at) == follower.epoch_of(at)));
        for end in [agreed, Offset::ZERO] {
            follower.truncate_to(end).unwrap();
            follower.append_as_follower(&read(&leader).unwrap(), NOW).unwrap();
            assert_eq!(records(&follower).pop(), records(&leader).pop());
            assert_eq!(
                follower.producers.last_stable_offset(agreed),
                leader.producers.last_stable_offset(agreed)
            );
        }
    }
}

/// Reads the log that was imported from the mutated files on `disk`. A segment whose bytes are unchanged must
/// serve all its batches. A changed segment may be refused as corrupt, but must serve only batches that Kafka
/// wrote.
fn check_served_batches(kafka: &Kafka, disk: &SimDisk, log: &Log, seed: u64) {
    let [originals, mutated] = [&kafka.disk, disk].map(|disk| contents(disk, KAFKA));
    let segment_of = |offset: Offset| kafka.bases.iter().rfind(|base| **base <= offset).copied().unwrap();
    let is_intact = |offset: Offset| {
        let file = path(segment_of(offset), ".log");
        originals[&file] == mutated[&file]
    };

    let mut served = Vec::new();
    let mut offset = log.log_start();
    while offset < log.log_end() {
        match fetch(log, offset) {
            Ok((batches, next)) => {
                served.extend(batches.into_iter().filter(|batch| batch.header.record_count > 0));
                offset = next;
            }
            Err(LogError::Corrupt { .. }) if !is_intact(offset) => {
                offset = kafka.bases.iter().copied().find(|base| *base > offset).unwrap_or(log.log_end());
            }
            Err(error) => panic!("seed {seed}: offset {offset} is unreadable: {error}"),
        }
    }

    for batch in &served {
        assert!(kafka.batches.iter().any(|known| known.payload == batch.payload), "seed {seed}");
    }
    for batch in &kafka.batches {
        let base = batch.header.base_offset;
        let is_due = (log.log_start()..log.log_end()).contains(&base) && is_intact(base);
        assert!(!is_due || served.contains(batch), "seed {seed}: the batch at {base} is missing");
    }
}

#[test]
fn mutated_files_give_an_error_or_a_log_that_opens() {
    let mut imported = 0;
    let mut refused = 0;
    for has_gaps in [false, true] {
        let kafka = Kafka::new(9, has_gaps);
        let files: Vec<_> =
            contents(&kafka.disk, KAFKA).into_iter().filter(|(_, bytes)| !bytes.is_empty()).collect();
        for seed in 0..300 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let disk = kafka.disk.copy();
            for _ in 0..rng.random_range(1..4) {
                let (path, mut bytes) = files[rng.random_range(0..files.len())].clone();
                // Half of the mutations hit the first batch header.
                let within = if rng.random() { bytes.len() } else { bytes.len().min(61) };
                let at = rng.random_range(0..within);
                match rng.random_range(0..4) {
                    0 => bytes.truncate(at),
                    1 => bytes[at..].iter_mut().take(8).for_each(|byte| *byte = 0xff),
                    _ => bytes[at] ^= 1 << rng.random_range(0..8),
                }
                put(&disk, &path, &bytes);
            }
            if let Ok(found) = run(&disk) {
                let (_dir, log) = open(&disk);
                assert_eq!((log.log_start(), log.log_end()), (found.start, found.end), "seed {seed}");
                check_served_batches(&kafka, &disk, &log, seed);
                imported += 1;
            } else {
                assert!(contents(&disk, "/data").is_empty(), "seed {seed}");
                refused += 1;
            }
        }
    }
    assert!(imported > 100 && refused > 100, "{imported} and {refused}");
}

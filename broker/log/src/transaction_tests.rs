//! Transactions in a log on the simulated disk. After every step and every crash, the last stable offset and
//! the aborted transactions must be those that a scan of the batches gives. `LOGGOS_SEEDS` sets the
//! number of histories.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, BatchProducer, Marker, RecordView, split};
use loggos_protocol::ids::*;
use loggos_seeds::Seeds;
use loggos_storage::disk::Disk;
use rand::prelude::*;

use crate::checkpoint::Checkpoint;
use crate::{AbortedTransaction, Log, LogDir, LogDirOptions, LogError, MarkerSource, TopicConfig};

const NOW: Timestamp = Timestamp::new(1);
const LEADER: LeaderEpoch = LeaderEpoch::new(0);

fn open(disk: &SimDisk) -> (LogDir, Arc<Log>) {
    let options = LogDirOptions { inline: true, journal_bytes: 8 << 20, ..LogDirOptions::default() };
    let dir = LogDir::open(Arc::new(disk.clone()), Path::new("/data"), options, || NOW).unwrap();
    let config = TopicConfig { segment_bytes: 900, index_interval_bytes: 200, ..TopicConfig::default() };
    let requested = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
    let log = dir.logs().pop().unwrap_or_else(|| dir.create(&requested, &config).unwrap().remove(0));
    assert!(log.failure().is_none(), "{:?}", log.failure());
    log.set_config(config);
    (dir, log)
}

fn data(producer: BatchProducer, transactional: bool) -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer: Some(producer),
        transactional,
        ..BatchOptions::default()
    });
    builder.push(&RecordView::default());
    builder.build()
}

fn produce(log: &Log, id: ProducerId) -> Result<(), LogError> {
    let state = log.producers().state(id).cloned().unwrap_or_default();
    let producer =
        BatchProducer { id, epoch: state.epoch, base_sequence: state.next_sequence.max(Default::default()) };
    log.append_as_leader(data(producer, true), LEADER, NOW).map(drop)
}

/// Commits or aborts a producer's transaction by appending a marker. Producers with an odd id raise their
/// epoch with each marker, as in transaction version 2.
fn end(log: &Log, producer_id: ProducerId, committed: bool) -> Result<(), LogError> {
    let state = log.producers().state(producer_id).cloned().unwrap_or_default();
    let producer_epoch = ProducerEpoch::new(state.epoch.raw() + (producer_id.raw() % 2) as i16);
    let coordinator_epoch = state.last_marker.map_or(1, |last| last.coordinator_epoch + 1);
    let marker = Marker { producer_id, producer_epoch, committed, coordinator_epoch };
    log.append_marker(&marker, MarkerSource::CoordinatorV1, LEADER, NOW).map(drop)
}

/// Computes the expected last stable offset and aborted transactions by scanning the log's batches.
fn scan(log: &Log, high_watermark: Offset) -> (Offset, Vec<AbortedTransaction>) {
    let mut open = BTreeMap::new();
    let mut stable = high_watermark;
    let mut aborted = Vec::new();
    let mut at = Offset::ZERO;
    while let Some(slice) = log.read(at, log.log_end(), (usize::MAX, true)).unwrap() {
        for batch in split(slice.read().unwrap()).map(Result::unwrap) {
            let producer_id = batch.header.producer_id;
            let offset = batch.header.base_offset;
            at = offset.next();
            let Some(marker) = Marker::of(&batch) else {
                open.entry(producer_id).or_insert(offset);
                continue;
            };
            let Some(first_offset) = open.remove(&producer_id) else { continue };
            if offset >= high_watermark {
                stable = stable.min(first_offset);
            }
            if !marker.committed {
                aborted.push(AbortedTransaction { producer_id, first_offset, last_offset: offset });
            }
        }
    }
    (open.into_values().fold(stable, Offset::min), aborted)
}

fn check(log: &Log, high_watermark: Offset, random: &mut StdRng) {
    let (stable, mut aborted) = scan(log, high_watermark);
    assert_eq!(log.producers.last_stable_offset(high_watermark), stable);
    assert_eq!(log.producers.aborted_transactions(Offset::ZERO..log.log_end()).unwrap(), aborted);
    let from = Offset::new(random.random_range(0..=stable.raw()));
    let (slice, returned) = log.read_committed(from, stable, (random.random_range(0..600), true)).unwrap();
    let Some(slice) = slice else { return assert_eq!(from, stable) };
    let end = split(slice.read().unwrap()).last().unwrap().unwrap().header.next_offset();
    assert!(end <= stable);
    aborted.retain(|entry| entry.first_offset < end && entry.last_offset >= from);
    assert!(aborted.iter().all(|entry| returned.contains(entry)), "{returned:?} lacks some of {aborted:?}");
    assert!(returned.iter().all(|entry| entry.first_offset <= end && entry.last_offset >= from));
}

fn step(dir: &LogDir, log: &Log, high_watermark: &mut Offset, random: &mut StdRng) -> Result<(), LogError> {
    let producer = ProducerId::new(random.random_range(0..3));
    let unreplicated = Offset::new(random.random_range(high_watermark.raw()..=log.log_end().raw()));
    match random.random_range(0..100) {
        0..40 => produce(log, producer)?,
        40..70 => end(log, producer, random.random_bool(0.3))?,
        70..85 => *high_watermark = unreplicated,
        85..90 => log.truncate_to(unreplicated)?,
        // Truncate below the high watermark, as after an unclean leader election.
        90..92 => {
            log.truncate_to(high_watermark.plus(-4).max(Offset::ZERO))?;
            *high_watermark = log.log_end();
        }
        _ => dir.checkpoint()?,
    }
    Ok(())
}

fn files(disk: &SimDisk, suffix: &str) -> Vec<PathBuf> {
    let dir = Path::new("/data/t-0");
    let names = disk.list(dir).unwrap().into_iter().map(|entry| entry.name);
    names.filter(|name| name.ends_with(suffix)).map(|name| dir.join(name)).collect()
}

/// A log with `count` aborted transactions of one record, all replicated.
fn with_aborts(count: usize) -> (SimDisk, LogDir, Arc<Log>) {
    let disk = SimDisk::new(0, Faults::default());
    let (dir, log) = open(&disk);
    abort(&log, count);
    dir.checkpoint().unwrap();
    (disk, dir, log)
}

fn abort(log: &Log, count: usize) {
    for _ in 0..count {
        produce(log, ProducerId::new(1)).unwrap();
        end(log, ProducerId::new(1), false).unwrap();
    }
    log.producers.replicated(log.log_end());
}

#[test]
fn the_state_is_that_of_a_scan_through_truncations_and_crashes() {
    let seeds = Seeds::first(6);
    // Always run the seeds 22 and 89 too, unless one seed is being replayed. In those histories, a crash
    // brings back a segment's index file from before a truncation.
    let kept = [22, 89].into_iter().filter(|_| !seeds.is_replay());
    seeds.run(seeds.all().chain(kept), |seed| {
        let mut random = StdRng::seed_from_u64(seed);
        let mut disk = SimDisk::new(seed, Faults::default());
        let mut high_watermark = Offset::ZERO;
        for _ in 0..5 {
            let (dir, log) = open(&disk);
            high_watermark = high_watermark.min(log.log_end());
            let crash_at = disk.steps() + random.random_range(1..200);
            while !disk.has_crashed() {
                // Turn the planned crash off during `check`. Its reads may rebuild a segment's index, and
                // that write must not be the disk operation that crashes.
                disk.set_faults(Faults::default());
                check(&log, high_watermark, &mut random);
                disk.set_faults(Faults {
                    crash_at: Some(crash_at.max(disk.steps() + 1)),
                    ..Faults::default()
                });
                let done = step(&dir, &log, &mut high_watermark, &mut random);
                assert!(done.is_ok() || disk.has_crashed(), "{done:?}");
            }
            disk = disk.after_crash(random.random(), Faults::default());
        }
    });
}

#[test]
fn a_crash_at_any_step_of_a_checkpoint_leaves_its_snapshot() {
    for at in 0.. {
        let (disk, dir, log) = with_aborts(5);
        abort(&log, 4);
        produce(&log, ProducerId::new(2)).unwrap();
        let states = log.producers.producer_states();
        disk.set_faults(Faults { crash_at: Some(disk.steps() + at), ..Faults::default() });
        let is_complete = dir.checkpoint().is_ok() && !disk.has_crashed();
        let disk = disk.after_crash(at, Faults::default());
        let named = Checkpoint::read(&disk, Path::new("/data")).unwrap().unwrap().logs[0].producer_snapshot;
        assert!(
            !super::producer_store::load(&disk, &log.core.dir, named.unwrap()).unwrap().needs_rebuild(),
            "step {at}"
        );
        let (_dir, log) = open(&disk);
        assert_eq!(log.producers.producer_states(), states);
        check(&log, log.log_end(), &mut StdRng::seed_from_u64(at));
        if is_complete && at > 0 {
            break;
        }
    }
}

#[test]
fn corrupt_files_are_rebuilt_from_the_segments() {
    let (disk, dir, log) = with_aborts(9);
    disk.rot(&files(&disk, ".aborted")[0], 20);
    assert!(log.read_committed(Offset::ZERO, log.log_end(), (1000, true)).is_err());
    dir.checkpoint().unwrap();
    check(&log, log.log_end(), &mut StdRng::seed_from_u64(0));
    drop((dir, log));
    let snapshots = files(&disk, ".producers");
    assert_eq!(snapshots.len(), 1);
    disk.rot(&snapshots[0], 20);
    let (_dir, log) = open(&disk);
    check(&log, log.log_end(), &mut StdRng::seed_from_u64(0));
}

#[test]
fn index_entries_go_with_their_records() {
    let (disk, dir, log) = with_aborts(9);
    log.remove_aborted_before(Offset::new(10));
    assert_eq!(log.producers.abort_markers_removable_before(), Offset::ZERO);
    dir.checkpoint().unwrap();
    assert_eq!(
        (log.producers.abort_markers_removable_before().raw(), files(&disk, ".aborted").len()),
        (10, 1)
    );
    let disk = disk.after_crash(0, Faults::default());
    let (dir, log) = open(&disk);
    assert_eq!(log.producers.aborted_transactions(Offset::ZERO..log.log_end()).unwrap().len(), 4);
    log.retention().delete_records_before(log.log_end()).unwrap();
    dir.checkpoint().unwrap();
    assert!(files(&disk, ".aborted").is_empty());
}

#[test]
fn the_producers_in_a_checkpoint_of_version_0_1_move_to_a_snapshot() {
    let disk = SimDisk::new(0, Faults::default());
    let append = |log: &Log, id| {
        let producer = BatchProducer {
            id: ProducerId::new(id),
            epoch: ProducerEpoch::new(0),
            base_sequence: Sequence::new(0),
        };
        log.append_as_leader(data(producer, false), LEADER, NOW).unwrap()
    };
    let (dir, log) = open(&disk);
    (0..40).for_each(|id| assert!(!append(&log, id).duplicate));
    drop((dir, log));
    let read = || Checkpoint::read(&disk, Path::new("/data")).unwrap().unwrap();
    let released = |id| {
        let batch = format!(r#"{{"first":0,"last":0,"base_offset":{id},"last_offset":{id},"timestamp":0}}"#);
        serde_json::from_str(&format!(r#"[{id},{{"epoch":0,"batches":[{batch}],"seen":1}}]"#)).unwrap()
    };
    let mut checkpoint = read();
    checkpoint.logs[0].producers = (0..40).map(released).collect();
    checkpoint.logs[0].producer_snapshot = None;
    Checkpoint::write(&disk, Path::new("/data"), checkpoint.lsn, &checkpoint.logs).unwrap();
    disk.remove_file(&files(&disk, ".producers")[0]).unwrap();
    for _ in 0..2 {
        let (_dir, log) = open(&disk);
        (0..40).for_each(|id| assert_eq!(append(&log, id).base_offset.raw(), id));
    }
    assert!(read().logs[0].producers.is_empty());
    assert_eq!(files(&disk, ".producers").len(), 1);
}

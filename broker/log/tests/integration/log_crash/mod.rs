//! Logs under crashes at every step, on the simulated disk: what was flushed is there, in order, once;
//! nothing that was truncated or deleted comes back, and nothing that was never appended. The disk is also
//! full now and then, at a write or only at a sync, and parts of indexes can't be read. `LOGGOS_SEED=n`
//! replays a failing seed; `LOGGOS_SEEDS=n` runs more of them.
//!
//! Each run between two crashes has its own size from which appends bypass the journal. The two halves of
//! such a sync are steps like any other, so appends, truncations, deletions and checkpoints fall between
//! them.

mod bypass;
mod compaction;
mod copies;
mod corruption;
mod full_start;
mod journal_dir;
mod journal_size;
mod many_logs;
mod positions;
mod read_errors;
mod replay;
mod room;
mod write_buffers;

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_log::{DeletionReason, Expose, Log, LogDir, LogDirOptions, LogError, ScrubResult, TopicConfig};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, BatchProducer, RecordView, records, split};
use loggos_protocol::ids::{
    LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId, TopicName,
};
use loggos_protocol::registry::deletion::Deletion;
use loggos_seeds::Seeds;
use loggos_storage::disk::Disk;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const DIR: &str = "/data";
/// The default number of seeds.
const SEEDS: u64 = 6;
/// Those of `make test`, where each seed crashes at every step.
const SLICE: u64 = 1;
/// Every history crashes at each of this many steps.
const STEPS: u64 = 120;
/// The most records of a batch.
const RECORDS_MAX: i64 = 50;
const LOGS: usize = 3;
const NOW: Timestamp = Timestamp::new(1_000_000);

/// A time for the append of `value`, a second after that of the value before. A log with such pauses writes
/// each batch at once, so a kill keeps its unflushed batches too.
fn after_pause(value: u64) -> Timestamp {
    Timestamp::new(NOW.raw() + value as i64 * 1000)
}

/// The evidence of a registry that has recorded the deletion of this log's topic.
fn deletion_of(log: &Log) -> DeletionReason {
    let record = log.id().topic_id.to_string();
    DeletionReason::of_deletion(log.id(), Deletion::recorded_in(record.as_bytes())[0]).expect("its own topic")
}

fn options() -> LogDirOptions {
    LogDirOptions {
        journal_bytes: 8 << 20,
        checkpoint_interval: Duration::MAX,
        inline: true,
        // Fewer than there are logs, so that files are closed and opened again all the time.
        open_files: 2,
        ..LogDirOptions::default()
    }
}

fn open(disk: &SimDisk) -> Option<LogDir> {
    open_with(disk, None)
}

fn open_with(disk: &SimDisk, bypass_bytes: Option<usize>) -> Option<LogDir> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    LogDir::open(disk, Path::new(DIR), LogDirOptions { bypass_bytes, ..options() }, || NOW).ok()
}

/// Recovers the deferred logs one at a time, with checkpoints and clean stops in between.
fn open_deferring(disk: &SimDisk, bypass_bytes: Option<usize>, rng: &mut SmallRng) -> Option<LogDir> {
    let options =
        LogDirOptions { bypass_bytes, is_bandwidth_scarce: rng.random(), defer_from: 0, ..options() };
    let dir = LogDir::open(Arc::new(disk.clone()), Path::new(DIR), options, || NOW).ok()?;
    for partition in dir.deferred() {
        match rng.random_range(0..8) {
            0 => return None,
            1..4 => drop(dir.checkpoint()),
            _ => {}
        }
        dir.recover(&[partition]).or_else(|_| dir.recover(&[partition])).ok()?;
    }
    Some(dir)
}

/// The allowed and the required content of one log.
#[derive(Clone, Debug, Default, PartialEq)]
struct Expected {
    topic: u8,
    /// The value of each record from `start` on.
    values: Vec<u64>,
    start: i64,
    /// Records that were acknowledged: the log holds at least those.
    acked: i64,
    /// The other valid state, when a change was under way at the crash.
    or: Option<Box<Expected>>,
    /// Whether it may be gone, or not have come.
    optional: bool,
}

#[derive(Default)]
struct Model {
    logs: Vec<Expected>,
    /// Logs without flushed records that a start has left out. The next one may find space for their
    /// directories.
    unmade: Vec<Expected>,
    next_value: u64,
    next_topic: u8,
    /// A truncation changes a producer's expected sequence, so each one brings a new producer.
    producer: i64,
    /// Whether a sync of this run may find the disk full.
    may_be_full: bool,
    defers_recovery: bool,
    journal_dir: Option<&'static Path>,
}

#[derive(Debug, thiserror::Error)]
enum Violation {
    #[error("topic {0} is gone")]
    Gone(u8),
    #[error("{0} came back")]
    CameBack(loggos_log::LogId),
    #[error("topic {0}: a crash is taken for corruption: {1:?}")]
    FalseCorruption(u8, Vec<std::ops::Range<Offset>>),
    #[error("topic {0}: {1}")]
    Failed(u8, LogError),
    #[error("found {values:?} from {start}, expected {expected:?}")]
    WrongRecords { start: i64, values: Vec<u64>, expected: Box<Expected> },
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Creates the log `t-0`.
fn create_log(dir: &LogDir, topic: u8) -> Arc<Log> {
    let requested = [(topic_id(topic), TopicName::new("t"), PartitionId::new(0))];
    dir.create(&requested, &TopicConfig::default()).expect("created").remove(0)
}

fn topic_id(topic: u8) -> TopicId {
    TopicId::from_bytes([topic + 1; 16])
}

fn find(dir: &LogDir, topic: u8) -> Option<Arc<Log>> {
    dir.logs().into_iter().find(|log| log.id().topic_id == topic_id(topic))
}

fn batch(values: std::ops::Range<u64>, sequence: i32) -> Batch {
    batch_of(7, values, sequence)
}

fn batch_of(producer: i64, values: std::ops::Range<u64>, sequence: i32) -> Batch {
    let producer = BatchProducer {
        id: ProducerId::new(producer),
        epoch: ProducerEpoch::new(0),
        base_sequence: Sequence::new(sequence),
    };
    let mut builder = BatchBuilder::new(BatchOptions { producer: Some(producer), ..BatchOptions::default() });
    for value in values {
        let bytes = [&value.to_be_bytes()[..], &vec![value as u8; (value % 7) as usize * 90]].concat();
        builder.push(&RecordView { key: None, value: Some(&bytes), headers: &[], timestamp: NOW });
    }
    builder.build()
}

fn contents(log: &Log) -> Vec<u64> {
    try_contents(log).expect("a readable log")
}

fn try_contents(log: &Log) -> Result<Vec<u64>, Violation> {
    let (mut values, mut at, end) = (Vec::new(), log.log_start(), log.log_end());
    while let Some(mut slice) = log.read(at, end, (4096, true))? {
        slice.check()?;
        for batch in split(slice.read()?) {
            let batch = batch.expect("whole");
            for record in records(&batch).expect("records") {
                let record = record.expect("a record");
                if record.offset < at {
                    continue;
                }
                assert_eq!(record.offset, at, "offsets are dense");
                let value = record.value.expect("a value");
                values.push(u64::from_be_bytes(value[..8].try_into().expect("eight bytes")));
                at = at.next();
            }
        }
    }
    assert_eq!(at, end, "everything up to the end is readable");
    Ok(values)
}

/// Whether what was found is what may be; narrows the expectation to it.
fn matches(log: Option<&Arc<Log>>, expected: &mut Expected) -> Result<(), Violation> {
    let alternatives = [Some(expected.clone()), expected.or.as_deref().cloned()];
    let Some(log) = log else {
        // One that had flushed nothing, and whose directory finds no space, is created again on demand.
        let is_no_loss = expected.optional || expected.values.is_empty() || expected.acked == 0;
        return if is_no_loss { Ok(()) } else { Err(Violation::Gone(expected.topic)) };
    };
    if log.integrity().needs_repair() {
        return Err(Violation::FalseCorruption(expected.topic, log.integrity().holes()));
    }
    if let Some(failure) = log.failure() {
        return Err(Violation::Failed(expected.topic, failure));
    }
    let (start, values) = (log.log_start().raw(), try_contents(log)?);
    for alternative in alternatives.into_iter().flatten() {
        let acked = (alternative.acked - alternative.start).max(0) as usize;
        if start == alternative.start && alternative.values.starts_with(&values) && values.len() >= acked {
            let acked = log.flushed_end().raw();
            *expected = Expected { topic: expected.topic, values, start, acked, or: None, optional: false };
            return Ok(());
        }
    }
    Err(Violation::WrongRecords { start, values, expected: Box::new(expected.clone()) })
}

fn run_until_crash(disk: &SimDisk, model: &mut Model, rng: &mut SmallRng) -> Result<(), Violation> {
    let bypass_bytes = [None, Some(0), Some(1000), Some(6000)][rng.random_range(0..4)];
    let dir = if model.defers_recovery {
        open_deferring(disk, bypass_bytes, rng)
    } else {
        let options = LogDirOptions { bypass_bytes, ..options() };
        LogDir::open_with_journal(Arc::new(disk.clone()), Path::new(DIR), model.journal_dir, options, || NOW)
            .ok()
    };
    let Some(dir) = dir.filter(|_| !disk.has_crashed()) else { return Ok(()) };
    for log in dir.logs() {
        if !model.logs.iter().any(|expected| topic_id(expected.topic) == log.id().topic_id) {
            let topic = log.id().topic_id.to_bytes()[0] - 1;
            let at = model.unmade.iter().position(|expected| expected.topic == topic);
            model.logs.push(model.unmade.remove(at.ok_or_else(|| Violation::CameBack(log.id().clone()))?));
        }
    }
    for expected in &mut model.logs {
        match matches(find(&dir, expected.topic).as_ref(), expected) {
            _ if disk.has_crashed() => return Ok(()),
            // What a full disk has dropped is unreadable until it is rewritten. The next run checks it.
            Err(Violation::Log(LogError::Full { .. })) if model.may_be_full => return Ok(()),
            found => found?,
        }
    }
    let absent = model.logs.extract_if(.., |expected| find(&dir, expected.topic).is_none());
    model.unmade.extend(absent.filter(|expected| expected.acked <= 0));
    for expected in &model.logs {
        find(&dir, expected.topic).expect("there").set_config(draw_config(model.may_be_full, rng));
    }
    for _ in 0..rng.random_range(0..70) {
        step(disk, &dir, model, rng)?;
        if disk.has_crashed() {
            return Ok(());
        }
    }
    if rng.random_bool(0.3) {
        dir.close();
    }
    Ok(())
}

fn step(disk: &SimDisk, dir: &LogDir, model: &mut Model, rng: &mut SmallRng) -> Result<(), Violation> {
    if dir.disk_status().is_full && rng.random_bool(0.7) {
        dir.probe();
    }
    if model.logs.len() < LOGS {
        return create(dir, model);
    }
    let at = rng.random_range(0..model.logs.len());
    let expected = &mut model.logs[at];
    let log = match find(dir, expected.topic) {
        Some(log) => log,
        // There was no space for its directory.
        None if expected.optional => return Ok(()),
        None => return Err(Violation::Gone(expected.topic)),
    };
    match rng.random_range(0..36) {
        35 if rng.random_bool(0.5) => drop(dir.erase_journal()),
        34 if rng.random_bool(0.7) => drop(log.cleaner().erase_deleted(&mut |_| {})),
        21..=30 => drop(dir.step_sync()),
        31 => log.set_config(draw_config(model.may_be_full, rng)),
        32 if rng.random_bool(0.3) => log.note_fetch(),
        // The model can't know whether a full disk has lost what the log is about to write again.
        33 if !model.may_be_full => match try_contents(&log) {
            _ if disk.has_crashed() => {}
            Ok(found) if expected.values.starts_with(&found) => {}
            found => {
                let (start, expected) = (log.log_start().raw(), Box::new(expected.clone()));
                return Err(Violation::WrongRecords { start, values: found?, expected });
            }
        },
        20 => break_an_index(disk, &log, rng),
        0 => {
            expected.optional = true;
            if dir.delete(std::slice::from_ref(&log), deletion_of(&log)).is_ok() {
                model.logs.remove(at);
            }
        }
        1 | 2 => {
            let to = rng.random_range(expected.start..=log.log_end().raw());
            model.producer += 1;
            let mut truncated = expected.clone();
            // A batch is truncated as a whole: the model follows the log.
            let kept = batch_start(&log, to).unwrap_or(to - RECORDS_MAX);
            expected.acked = expected.acked.min(kept);
            let done = log.truncate_to(Offset::new(to)).is_ok();
            truncated.values.truncate((to - expected.start) as usize);
            truncated.acked = truncated.acked.min(kept);
            if done {
                truncated.values.truncate((log.log_end().raw() - expected.start).max(0) as usize);
                truncated.acked = truncated.acked.min(log.log_end().raw());
                *expected = truncated;
            } else {
                expected.or = Some(Box::new(truncated));
            }
        }
        3 => {
            let to = rng.random_range(expected.start..=log.flushed_end().raw());
            let mut moved = expected.clone();
            moved.values.drain(..(to - expected.start) as usize);
            moved.start = to;
            if log.retention().delete_records_before(Offset::new(to)).is_ok() {
                *expected = moved;
            } else {
                expected.or = Some(Box::new(moved));
            }
        }
        4 | 34 | 35 => drop(dir.checkpoint()),
        5 => log.flush(),
        _ => {
            // The larger ones fill whole pages, which are written directly.
            let most = if rng.random_bool(0.2) { RECORDS_MAX } else { 4 };
            let count = rng.random_range(1..=most) as u64;
            let end = log.log_end().raw();
            let values = model.next_value..model.next_value + count;
            model.next_value += count;
            expected.values.truncate((end - expected.start) as usize);
            expected.values.extend(values.clone());
            let sequence = i32::try_from(end).expect("small");
            // Some appends follow a pause and are written at once, and the others are buffered.
            let now = after_pause(u64::from(values.start % 4 == 0));
            // An append that the crash interrupted is not acknowledged, but its bytes may be found.
            let appended =
                log.append_as_leader(batch_of(model.producer, values, sequence), LeaderEpoch::new(1), now);
            match appended {
                Err(LogError::Full { .. }) | Ok(_) => {}
                Err(_) if disk.has_crashed() => {}
                Err(error) => return Err(Violation::Failed(expected.topic, error)),
            }
        }
    }
    for expected in &mut model.logs {
        if let Some(log) = find(dir, expected.topic) {
            expected.acked = expected.acked.max(log.flushed_end().raw());
        }
    }
    Ok(())
}

/// The base offset of the batch that holds `offset`.
fn batch_start(log: &Log, offset: i64) -> Option<i64> {
    let slice = log.read(Offset::new(offset), log.log_end(), (1, true)).ok()??;
    Some(Batch::from_bytes(&slice.read().ok()?).ok()?.header.base_offset.raw())
}

/// A log that never flushes has no second copy of what a full disk loses.
fn draw_config(may_be_full: bool, rng: &mut SmallRng) -> TopicConfig {
    let never = if may_be_full { 10 } else { u64::MAX };
    let segment_bytes = [3000, 30_000][rng.random_range(0..2)];
    let flush_messages = [1, 1, 1, 10, never][rng.random_range(0..5)];
    TopicConfig {
        segment_bytes,
        index_interval_bytes: 200,
        flush_messages,
        // Only then does a count alone delay the flush.
        loggos_expose: if flush_messages > 1 { Expose::Appended } else { Expose::Flushed },
        ..TopicConfig::default()
    }
}

/// Makes a sector of one of its indexes unreadable: they are hints.
fn break_an_index(disk: &SimDisk, log: &Log, rng: &mut SmallRng) {
    let log_path = Path::new(DIR).join(log.id().to_string());
    let files = disk.list(&log_path).unwrap_or_default();
    let indexes: Vec<_> = files.iter().filter(|file| file.name.ends_with(".index")).collect();
    if !indexes.is_empty() {
        disk.break_sector(&log_path.join(&indexes[rng.random_range(0..indexes.len())].name), 0);
    }
}

/// A disk that crashes at this step, and is short of space now and then.
fn faults(crash_at: Option<u64>, model: &mut Model, rng: &mut SmallRng) -> Faults {
    let mut one_in = || rng.random_bool(0.3).then(|| rng.random_range(4..30));
    let faults = Faults { crash_at, full_write_in: one_in(), full_sync_in: one_in(), ..Faults::default() };
    model.may_be_full = faults.full_sync_in.is_some();
    faults
}

fn create(dir: &LogDir, model: &mut Model) -> Result<(), Violation> {
    let topic = model.next_topic;
    model.next_topic += 1;
    // The name is used again, its identity isn't.
    let name = TopicName::new(format!("topic{}", topic % 4));
    let in_use = dir.logs().iter().any(|log| log.id().topic == name);
    if in_use {
        return Ok(());
    }
    let made = dir.create(&[(topic_id(topic), name, PartitionId::new(0))], &TopicConfig::default());
    let done = made.is_ok();
    model.logs.push(Expected { topic, optional: !done, ..Expected::default() });
    Ok(())
}

/// In one history of four, each start draws its `--journal-dir`.
fn history(seed: u64, crash_at: u64) -> Result<(), Violation> {
    // A generator of its own, so that the other draws of a seed don't depend on these.
    let mut rng = SmallRng::seed_from_u64(seed ^ (crash_at << 32));
    let choices = if rng.random_bool(0.25) { 3 } else { 1 };
    history_with(seed, crash_at, || [None, Some("/a"), Some("/b")][rng.random_range(0..choices)])
}

fn history_with(
    seed: u64,
    crash_at: u64,
    mut journal_dir: impl FnMut() -> Option<&'static str>,
) -> Result<(), Violation> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut model = Model::default();
    let mut disk = SimDisk::new(seed, faults(Some(crash_at), &mut model, &mut rng));
    for run in 0..4u64 {
        model.journal_dir = journal_dir().map(Path::new);
        run_until_crash(&disk, &mut model, &mut rng)?;
        let crash_at = rng.random_bool(0.7).then(|| rng.random_range(1..150));
        let faults = faults(crash_at, &mut model, &mut rng);
        disk = disk.after_crash(seed ^ (run + 1) << 40, faults);
    }
    let quiet = disk.after_crash(seed, Faults::default());
    run_until_crash(&quiet, &mut model, &mut rng)
}

#[test]
fn a_crash_at_any_step_loses_nothing_flushed_and_brings_nothing_back() {
    for_each_seed_and_step(seeds(SEEDS).slice(SLICE), history);
}

#[test]
fn a_crash_at_any_step_loses_nothing_flushed_with_many_seeds() {
    for_each_seed_and_step(seeds(SEEDS).after_slice(SLICE), history);
}

fn seeds(default_count: u64) -> Seeds {
    Seeds::first(default_count)
}

fn for_each_seed_and_step(chosen: Range<u64>, history: fn(u64, u64) -> Result<(), Violation>) {
    let steps = loggos_seeds::number("LOGGOS_LOG_STEP").map_or(1..=STEPS, |only| only..=only);
    seeds(SEEDS).run(chosen, |seed| {
        for crash_at in steps.clone() {
            history(seed, crash_at).unwrap_or_else(|problem| panic!("LOGGOS_LOG_STEP={crash_at}: {problem}"));
        }
    });
}

#[test]
fn histories_that_have_found_bugs() {
    for (seed, crash_at) in [(24, 96), (109, 81), (111, 29), (312, 37), (344, 10), (15, 85), (108, 91)] {
        history_with(seed, crash_at, || None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn a_repeated_batch_is_known_after_a_restart() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let log = create_log(&dir, 0);
    let first = log.append_as_leader(batch(0..3, 0), LeaderEpoch::new(0), NOW).expect("appended");
    drop((log, dir));
    let survivor = disk.after_crash(1, Faults::default());
    let dir = open(&survivor).expect("opens");
    let log = find(&dir, 0).expect("there");
    let again = log.append_as_leader(batch(0..3, 0), LeaderEpoch::new(1), NOW).expect("known");
    assert!(again.duplicate && again.base_offset == first.base_offset && log.log_end() == first.end);
}

#[test]
fn a_full_disk_rejects_appends_until_there_is_space() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let log = create_log(&dir, 0);
    let epoch = LeaderEpoch::new(0);
    log.append_as_leader(batch(0..3, 0), epoch, NOW).expect("appended");
    disk.set_faults(Faults { capacity: Some(0), ..Faults::default() });
    let rejected = log.append_as_leader(batch(3..300, 3), epoch, NOW);
    assert!(matches!(rejected, Err(LogError::Full { .. })), "{rejected:?}");
    assert_eq!(contents(&log), [0, 1, 2], "reads go on");
    disk.set_faults(Faults::default());
    dir.probe();
    log.append_as_leader(batch(3..5, 3), epoch, NOW).expect("there is space again");
    assert_eq!(contents(&log), [0, 1, 2, 3, 4]);
}

#[test]
fn a_checkpoint_that_a_full_disk_interrupts_loses_no_log() {
    let disk = SimDisk::new(0, Faults::default());
    // A file that is closed for another one's sake is synced first: here nothing is.
    let many_files = LogDirOptions { open_files: 100, ..options() };
    let dir = LogDir::open(Arc::new(disk.clone()), Path::new(DIR), many_files, || NOW).expect("opens");
    let requested =
        [0, 1, 2].map(|topic| (topic_id(topic), TopicName::new(format!("t{topic}")), PartitionId::new(0)));
    let logs = dir.create(&requested, &TopicConfig::default()).expect("created");
    dir.checkpoint().expect("space");
    for log in &logs {
        // The checkpoint stores the index, for which there must be space.
        log.set_config(TopicConfig { index_interval_bytes: 1, ..TopicConfig::default() });
        for n in 0..3 {
            let batch = batch(n * 100..n * 100 + 100, n as i32 * 100);
            log.append_as_leader(batch, LeaderEpoch::new(0), NOW).expect("appended");
        }
    }
    disk.set_faults(Faults { capacity: Some(0), ..Faults::default() });
    dir.checkpoint().expect_err("no space");
    disk.set_faults(Faults::default());
    // Enough for the journal's part with the records to be used again.
    dir.checkpoint().expect("space again");
    for seed in 0..20 {
        let disk = disk.after_crash(seed, Faults::default());
        let dir = open(&disk).expect("opens");
        for topic in 0..3 {
            let log = find(&dir, topic).expect("there");
            assert_eq!(contents(&log).len(), 300, "topic {topic}, seed {seed}");
        }
    }
}

#[test]
fn what_a_follower_took_before_the_disk_was_full_is_flushed() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let log = create_log(&dir, 0);
    let of_leader = |values: std::ops::Range<u64>| {
        let mut batch = batch(values.clone(), values.start as i32);
        batch.header.base_offset = Offset::new(values.start as i64);
        batch.header.leader_epoch = LeaderEpoch::new(0);
        batch
    };
    log.append_as_follower(&[of_leader(0..3)], NOW).expect("appended");
    // Space for the first and not for the second, however much is used already.
    let both = [of_leader(3..4), of_leader(4..1_000_000)];
    for mib in 0..64 {
        disk.set_faults(Faults::default());
        dir.probe();
        disk.set_faults(Faults { capacity: Some(mib << 20), ..Faults::default() });
        let rejected = log.append_as_follower(&both, NOW);
        assert!(matches!(rejected, Err(LogError::Full { .. })), "{rejected:?}");
        if log.log_end() > Offset::new(3) {
            break;
        }
    }
    assert_eq!(contents(&log), [0, 1, 2, 3], "one of the two went in");
    assert_eq!(log.flushed_end(), log.log_end(), "or a follower would never fetch more");
}

#[test]
fn corruption_is_reported_with_file_and_position_and_the_rest_is_served() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let log = create_log(&dir, 0);
    for n in 0..10 {
        log.append_as_leader(batch(n * 7..n * 7 + 1, n as i32), LeaderEpoch::new(0), NOW).expect("appended");
    }
    dir.close();
    let path = Path::new(DIR).join("t-0/00000000000000000000.log");
    let each = log.size() / 10;
    drop((log, dir));
    disk.rot(&path, (each * 4 + 70) as usize);
    let dir = open(&disk).expect("opens");
    let log = find(&dir, 0).expect("there");
    let mut before = log.read(Offset::ZERO, log.log_end(), (1 << 20, true)).expect("read").expect("some");
    before.check().expect("the first batches are whole");
    assert_eq!(before.len() as u64, each * 4, "what lies before the corruption is served");
    let mut at = log.read(Offset::new(4), log.log_end(), (1 << 20, true)).expect("read").expect("some");
    let message = at.check().expect_err("corruption").to_string();
    assert!(
        message.contains("00000000000000000000.log") && message.contains(&(each * 4).to_string()),
        "{message}"
    );
    let mut after = log.read(Offset::new(5), log.log_end(), (1 << 20, true)).expect("read").expect("some");
    after.check().expect("the rest is served");
}

#[test]
fn a_corrupt_index_is_rebuilt_from_its_segment() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let log = create_log(&dir, 0);
    log.set_config(TopicConfig { segment_bytes: 2000, index_interval_bytes: 1, ..TopicConfig::default() });
    for n in 0..60 {
        log.append_as_leader(batch(n..n + 1, n as i32), LeaderEpoch::new(0), NOW).expect("appended");
    }
    dir.close();
    drop((log, dir));
    let path = Path::new(DIR).join("t-0");
    let indexes =
        disk.list(&path).expect("a directory").into_iter().filter(|entry| entry.name.ends_with(".index"));
    let mut corrupt = 0;
    for index in indexes {
        disk.rot(&path.join(&index.name), 5);
        corrupt += 1;
    }
    assert!(corrupt > 5, "segments have rolled");
    let dir = open(&disk).expect("opens");
    let log = find(&dir, 0).expect("there");
    assert_eq!(contents(&log), (0..60).collect::<Vec<u64>>());
    for n in [0, 17, 59] {
        let mut slice = log.read(Offset::new(n), log.log_end(), (1, true)).expect("read").expect("some");
        slice.check().expect("whole");
        let first = split(slice.read().expect("bytes")).next().expect("a batch").expect("whole");
        assert_eq!(first.header.base_offset, Offset::new(n), "found by the new index");
    }
}

/// A log on a disk where this goes wrong from now on, ten batches of a record each, and the bytes of each of
/// them.
fn ten_batches(dir: &LogDir) -> (Arc<Log>, u64) {
    let log = create_log(dir, 0);
    for n in 0..10 {
        log.append_as_leader(batch(n * 7..n * 7 + 1, n as i32), LeaderEpoch::new(0), NOW).expect("appended");
    }
    let each = log.size() / 10;
    (log, each)
}

#[test]
fn an_unreadable_sector_makes_its_batch_corrupt() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let log = create_log(&dir, 0);
    for n in 0..40 {
        // More than half a KiB each.
        let batch = batch(n * 7 + 6..n * 7 + 7, n as i32);
        log.append_as_leader(batch, LeaderEpoch::new(0), NOW).expect("appended");
    }
    let each = log.size() / 40;
    dir.close();
    drop((log, dir));
    disk.break_sector(&Path::new(DIR).join("t-0/00000000000000000000.log"), 9000);
    let dir = open(&disk).expect("a bad sector of a log doesn't prevent a start");
    let log = find(&dir, 0).expect("there");
    // Pages are read as a whole.
    let corrupt = (8192 / each) as i64;
    let mut at = Offset::ZERO;
    while let ScrubResult::Intact { next, .. } =
        log.repairer().scrub(at, 1 << 20).expect("corruption is no failure")
    {
        at = next;
    }
    assert_eq!(
        log.repairer().scrub(at, 1 << 20).expect("corruption is no failure"),
        ScrubResult::Corrupt(Offset::new(corrupt))
    );
    let read = |from| log.read(Offset::new(from), log.log_end(), (1 << 20, true));
    let mut before = read(0).expect("read").expect("some");
    before.check().expect("the first batches are whole");
    assert_eq!(before.len() as u64, corrupt as u64 * each);
    let at = read(corrupt).and_then(|slice| slice.expect("some").check());
    assert!(matches!(at, Err(LogError::Corrupt { .. })), "{at:?}");
    let mut after = read(30).expect("read").expect("some");
    after.check().expect("the rest is served");
}

#[test]
fn acknowledged_records_that_a_full_disk_drops_are_rewritten() {
    for seed in 0..20 {
        let disk = SimDisk::new(seed, Faults::default());
        let dir = open(&disk).expect("opens");
        let (log, _) = ten_batches(&dir);
        assert_eq!(log.flushed_end(), Offset::new(10));
        disk.set_faults(Faults { full_sync_in: Some(1), ..Faults::default() });
        dir.checkpoint().expect_err("no space");
        let rejected = log.append_as_leader(batch(1..2, 10), LeaderEpoch::new(0), NOW);
        assert!(matches!(rejected, Err(LogError::Full { .. })), "{rejected:?}");
        disk.set_faults(Faults::default());
        dir.checkpoint().expect("there is space again");
        dir.probe();
        log.append_as_leader(batch(1..2, 10), LeaderEpoch::new(0), NOW).expect("it goes on");
        // The journal can be released now: once more, so that its files are reused.
        dir.checkpoint().expect("a checkpoint");
        let disk = disk.after_crash(seed, Faults::default());
        let log = find(&open(&disk).expect("opens"), 0).expect("there");
        assert_eq!(contents(&log), [0, 7, 14, 21, 28, 35, 42, 49, 56, 63, 1], "seed {seed}");
    }
}

#[test]
fn a_full_disk_allows_a_start_and_deletions() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open(&disk).expect("opens");
    let (log, _) = ten_batches(&dir);
    dir.checkpoint().expect("space");
    // Something for the next start to do again.
    log.retention().delete_records_before(Offset::new(1)).expect("deleted");
    drop((log, dir));
    let mut disk = disk;
    for run in 0..3 {
        disk = disk.after_crash(run, Faults { capacity: Some(0), ..Faults::default() });
        let dir = open(&disk).expect("what is there can be read");
        let log = find(&dir, 0).expect("there");
        assert_eq!(contents(&log).len(), 9);
        let rejected = log.append_as_leader(batch(1..300, 10), LeaderEpoch::new(0), NOW);
        assert!(matches!(rejected, Err(LogError::Full { .. })), "{rejected:?}");
        if run == 2 {
            dir.delete(std::slice::from_ref(&log), deletion_of(&log)).expect("that takes no space");
        }
    }
    let disk = disk.after_crash(3, Faults::default());
    assert!(open(&disk).expect("opens").logs().is_empty());
}

#[test]
fn a_start_after_a_failed_sync_does_not_trust_the_page_cache() {
    for seed in 0..20 {
        let disk = SimDisk::new(seed, Faults::default());
        let dir = open(&disk).expect("opens");
        let (log, _) = ten_batches(&dir);
        disk.set_faults(Faults { full_sync_in: Some(1), ..Faults::default() });
        dir.checkpoint().expect_err("no space");
        // The process ends, the machine goes on: the page cache holds what the disk lacks.
        if seed % 2 == 0 {
            dir.close();
        }
        disk.set_faults(Faults::default());
        drop((log, dir));
        let dir = open(&disk).expect("opens");
        dir.checkpoint().expect("a checkpoint");
        drop(dir);
        let disk = disk.after_crash(seed, Faults::default());
        let log = find(&open(&disk).expect("opens"), 0).expect("there");
        assert_eq!(contents(&log).len(), 10, "seed {seed}");
    }
}

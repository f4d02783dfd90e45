//! A start on a disk that gives no block, not even a released one: after a kill or a power cut at any step,
//! the directory serves all that was flushed, takes deletions and moves, and recovers when there is space.

use std::collections::BTreeMap;

use super::*;

const DELETED: u8 = 0;
const EMPTIED: u8 = 1;
const CHECKPOINTED: u8 = 2;
/// It is created after the last checkpoint, so a power cut can take its directory.
const YOUNG: u8 = 3;

fn try_open(disk: &SimDisk) -> Result<LogDir, LogError> {
    let options = LogDirOptions { open_files: 100, defer_from: 0, ..options() };
    let dir = LogDir::open(Arc::new(disk.clone()), Path::new(DIR), options, || NOW)?;
    dir.recover(&dir.deferred())?;
    Ok(dir)
}

fn exhaust(disk: SimDisk) -> SimDisk {
    disk.set_faults(Faults { capacity: Some(0), refuses_directories: true, ..Faults::default() });
    disk
}

fn cut_power(disk: &SimDisk, seed: u64) -> SimDisk {
    let disk = disk.after_crash(seed, Faults::default());
    disk.drop_reservations();
    disk
}

fn create_topic(dir: &LogDir, topic: u8) -> Result<(), LogError> {
    let requested = [(topic_id(topic), TopicName::new(format!("t{topic}")), PartitionId::new(0))];
    dir.create(&requested, &TopicConfig { segment_bytes: 1000, ..TopicConfig::default() }).map(drop)
}

/// Appends one record, whose value is its offset.
fn append(log: &Log) -> Result<(), LogError> {
    let value = log.log_end().raw() as u64;
    log.append_as_leader(batch(value..value + 1, value as i32), LeaderEpoch::new(0), after_pause(value))
        .map(drop)
}

fn workload(dir: &LogDir) -> Result<(), LogError> {
    for round in 0..6 {
        match round {
            1 => dir.checkpoint()?,
            2 => create_topic(dir, YOUNG)?,
            // The batches from here on are in the segments alone.
            5 => dir.step_journal(),
            _ => {}
        }
        dir.logs().iter().try_for_each(|log| append(log))?;
    }
    Ok(())
}

fn flushed_ends(dir: &LogDir) -> BTreeMap<u8, Offset> {
    (DELETED..=YOUNG).filter_map(|topic| Some((topic, find(dir, topic)?.flushed_end()))).collect()
}

fn assert_serves(dir: &LogDir, flushed: &BTreeMap<u8, Offset>) {
    for (topic, end) in flushed {
        let log = find(dir, *topic).unwrap_or_else(|| panic!("topic {topic} is gone"));
        assert!(log.flushed_end() >= *end, "topic {topic} has lost records before {end}");
        assert_eq!(contents(&log), Vec::from_iter(log.log_start().raw() as u64..log.log_end().raw() as u64));
        assert!(!log.integrity().needs_repair(), "topic {topic}: a crash is taken for corruption");
    }
}

fn move_away(dir: &LogDir, log: Arc<Log>) {
    let target = try_open(&SimDisk::new(0, Faults::default())).expect("opens");
    let copy = target.create_future(&log).and_then(|mut future| future.complete()).expect("copied");
    assert_eq!(contents(&copy.log), contents(&log));
    dir.delete(&[log], copy.evidence).expect("deleted");
}

/// Returns whether the crash has interrupted the workload.
fn history(step: u64, is_kill: bool) -> bool {
    let disk = SimDisk::new(step, Faults::default());
    let dir = try_open(&disk).expect("opens");
    (DELETED..YOUNG).try_for_each(|topic| create_topic(&dir, topic)).expect("created");
    dir.checkpoint().expect("a checkpoint");

    disk.set_faults(Faults { crash_at: Some(disk.steps() + step), ..Faults::default() });
    let worked = workload(&dir);
    let has_crashed = disk.has_crashed();
    assert!(has_crashed || worked.is_ok(), "{worked:?}");
    let flushed = flushed_ends(&dir);

    let disk = exhaust(if is_kill { disk.after_kill() } else { cut_power(&disk, step) });
    let dir = try_open(&disk).unwrap_or_else(|error| panic!("step {step}: {error}"));
    dir.mark_shared().expect("a disk is added");
    assert_serves(&dir, &flushed);

    let mut flushed = flushed_ends(&dir);
    if let Some(deleted) = find(&dir, DELETED) {
        dir.delete(std::slice::from_ref(&deleted), deletion_of(&deleted)).expect("deleted");
    }
    let emptied = find(&dir, EMPTIED).expect("there");
    emptied.retention().delete_records_before(emptied.log_end()).expect("deleted");
    assert_eq!(emptied.size(), 0, "step {step}: its segments are removed");
    let moved = if step.is_multiple_of(2) { CHECKPOINTED } else { YOUNG };
    if let Some(log) = find(&dir, moved) {
        move_away(&dir, log);
    }
    flushed.retain(|topic, _| ![DELETED, moved].contains(topic));

    let disk = exhaust(cut_power(&disk, step + 1));
    let dir = try_open(&disk).unwrap_or_else(|error| panic!("step {step}, second start: {error}"));
    assert_serves(&dir, &flushed);
    assert_eq!(dir.logs().len(), flushed.len(), "step {step}: no deleted log comes back");
    assert_eq!(find(&dir, EMPTIED).expect("there").log_start(), emptied.log_end());

    disk.set_faults(Faults::default());
    dir.checkpoint().expect("there is space");
    dir.probe();
    dir.logs().iter().try_for_each(|log| append(log)).expect("appends go on");
    let flushed = flushed_ends(&dir);
    assert_serves(&try_open(&cut_power(&disk, step + 2)).expect("opens"), &flushed);
    has_crashed
}

#[test]
fn a_start_after_a_kill_at_any_step_needs_no_space() {
    assert!((1..).take_while(|step| history(*step, true)).count() > 20);
}

#[test]
fn a_start_after_a_power_cut_at_any_step_needs_no_space() {
    assert!((1..).take_while(|step| history(*step, false)).count() > 20);
}

#[test]
fn a_start_that_has_to_record_corruption_says_how_much_to_free() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = try_open(&disk).expect("opens");
    ten_batches(&dir);
    drop(dir);
    disk.rot(&Path::new(DIR).join("checkpoint"), 20);

    let disk = exhaust(disk);
    let error = try_open(&disk).err().expect("it needs a checkpoint").to_string();
    assert!(error.contains("free 25 MiB"), "{error}");
}

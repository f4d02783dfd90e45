//! Appends that bypass the journal, in the situations that random histories reach seldom or never.

use loggos_log::DirectRead;
use loggos_storage::disk::OpenMode;

use super::*;

const BYPASS_BYTES: usize = 5000;
/// Records of a batch that bypasses the journal, and of one that is larger than a journal file.
const LARGE: u64 = 50;
const HUGE: u64 = 4500;
const SEGMENT: &str = "/data/t-0/00000000000000000000.log";

struct World {
    disk: SimDisk,
    dir: LogDir,
    log: Arc<Log>,
}

impl World {
    /// A log that may bypass the journal.
    fn new() -> Self {
        let disk = SimDisk::new(0, Faults::default());
        let dir = open_with(&disk, Some(BYPASS_BYTES)).expect("opens");
        let log = create_log(&dir, 0);
        dir.checkpoint().expect("a checkpoint");
        Self { disk, dir, log }
    }

    /// Appends `count` values from `first` on, as a new producer.
    fn append(&self, first: u64, count: u64) -> Result<bool, LogError> {
        let batch = batch_of(first as i64, first..first + count, 0);
        self.log.append_as_leader(batch, LeaderEpoch::new(0), NOW).map(|appended| appended.duplicate)
    }

    /// The same until it is flushed; whether it bypassed the journal.
    fn produce(&self, first: u64, count: u64) -> bool {
        self.append(first, count).expect("appended");
        let has_synced = self.finish_syncs();
        assert_eq!(self.log.flushed_end(), self.log.log_end());
        has_synced
    }

    fn finish_syncs(&self) -> bool {
        std::iter::from_fn(|| self.dir.step_sync().then_some(())).count() > 0
    }

    fn after_crash(&self, seed: u64) -> Self {
        let disk = self.disk.after_crash(seed, Faults::default());
        let dir = open_with(&disk, Some(BYPASS_BYTES)).expect("opens");
        let log = dir.logs().remove(0);
        Self { disk, dir, log }
    }

    fn survives(&self, values: std::ops::Range<u64>) {
        for seed in 0..6 {
            assert_eq!(contents(&self.after_crash(seed).log), Vec::from_iter(values.clone()), "seed {seed}");
        }
    }
}

#[test]
fn a_large_append_is_written_once_and_known_as_a_duplicate_after_a_crash() {
    let world = World::new();
    assert!(world.produce(0, 1000));
    let journalled = world.dir.journal_used() * options().journal_bytes as f64;
    assert_eq!(journalled, 4096.0, "one page for {} bytes", world.log.size());
    assert!(!world.produce(1000, 1), "a small one needs no sync");
    world.survives(0..1001);
    assert!(world.after_crash(0).append(0, 1000).expect("known"));
}

#[test]
fn a_change_to_expose_appended_exposes_nothing_that_a_kill_loses() {
    let world = World::new();
    world.append(0, LARGE).expect("appended");
    world.log.set_config(TopicConfig { loggos_expose: Expose::Appended, ..TopicConfig::default() });
    assert!(world.log.exposes_appended(&world.log.config()));

    let dir = open(&world.disk.after_kill()).expect("opens");
    assert_eq!(contents(&dir.logs()[0]), Vec::from_iter(0..LARGE));
}

#[test]
fn a_small_append_does_not_overtake_a_sync() {
    let world = World::new();
    world.append(0, LARGE).expect("appended");
    world.dir.step_sync();
    world.append(LARGE, 1).expect("appended");
    assert_eq!(world.log.flushed_end(), Offset::ZERO);
    assert_eq!(contents(&world.log), Vec::from_iter(0..=LARGE), "a follower can read it already");
    world.finish_syncs();
    world.survives(0..LARGE + 1);
}

#[test]
fn only_a_small_append_to_a_log_without_a_sync_passes_the_backlog_of_the_syncs() {
    let world = World::new();
    let requested = [(topic_id(1), TopicName::new("quiet"), PartitionId::new(0))];
    let quiet = world.dir.create(&requested, &TopicConfig::default()).expect("created").remove(0);
    world.dir.checkpoint().expect("a checkpoint");

    let backpressure = world.dir.backpressure();
    let mut first = 0;
    while backpressure.has_capacity() {
        world.append(first, HUGE).expect("appended");
        first += HUGE;
    }

    assert!(backpressure.has_journal_capacity());
    assert!(quiet.is_small_append(100));
    assert!(!quiet.is_small_append(BYPASS_BYTES), "the append would join the backlog");
    assert!(!world.log.is_small_append(100), "the append would wait behind its log's sync");
}

#[test]
fn an_append_counts_as_small_as_soon_as_its_log_has_spent_the_credit_of_a_burst() {
    let disk = SimDisk::new(0, Faults::default());
    let options = LogDirOptions { bypass_bytes: Some(1 << 20), is_bandwidth_scarce: true, ..options() };
    let dir = LogDir::open(Arc::new(disk.clone()), Path::new(DIR), options, || NOW).expect("opens");
    let log = create_log(&dir, 0);
    dir.checkpoint().expect("a checkpoint");
    let world = World { disk, dir, log };
    assert!(world.produce(0, 1000), "the burst takes a sync");

    let mut routes = Vec::new();
    for first in (1000..).step_by(LARGE as usize).take(40) {
        let bytes = batch_of(0, first..first + LARGE, 0).len();
        let is_small = world.log.is_small_append(bytes);
        let has_synced = world.produce(first, LARGE);
        assert_eq!(is_small, !has_synced, "the append from {first}");
        routes.push(is_small);
    }

    routes.dedup();
    assert_eq!(routes, [false, true]);
}

#[test]
fn a_replayed_truncation_keeps_what_was_flushed_after_it() {
    let world = World::new();
    world.produce(0, LARGE);
    world.log.truncate_to(Offset::ZERO).expect("truncated");
    world.produce(100, LARGE);
    world.survives(100..100 + LARGE);
}

#[test]
fn without_the_checkpoint_old_entries_undo_nothing() {
    for is_removed in [false, true] {
        let mut world = World::new();
        world.produce(0, 1);
        world.dir.delete(std::slice::from_ref(&world.log), deletion_of(&world.log)).expect("deleted");
        world.log = create_log(&world.dir, 1);
        world.produce(10, 1);
        world.log.truncate_to(Offset::ZERO).expect("truncated");
        world.dir.checkpoint().expect("a checkpoint");
        assert!(world.produce(100, LARGE));
        let World { disk, dir, log } = world;
        drop((log, dir));
        let checkpoint = Path::new("/data/checkpoint");
        if is_removed {
            disk.remove_file(checkpoint).expect("removed")
        } else {
            disk.rot(checkpoint, 5)
        }
        let dir = open(&disk).expect("opens");
        assert_eq!(dir.logs().len(), 1);
        assert_eq!(contents(&find(&dir, 1).expect("there")), Vec::from_iter(100..100 + LARGE));
    }
}

#[test]
fn corruption_of_a_flushed_batch_is_not_taken_for_a_torn_tail() {
    let world = World::new();
    assert!(world.produce(0, LARGE));
    world.disk.rot(Path::new(SEGMENT), 5000);
    let world = world.after_crash(0);
    assert_eq!(world.log.log_end().raw(), LARGE as i64);
    assert_eq!(
        world.log.repairer().scrub(Offset::ZERO, 1 << 20).expect("scanned"),
        ScrubResult::Corrupt(Offset::ZERO)
    );
}

#[test]
fn a_segment_that_lost_a_flushed_batch_is_reported() {
    let world = World::new();
    assert!(world.produce(0, LARGE));
    let file = world.disk.open(Path::new(SEGMENT), OpenMode::default()).expect("opens");
    file.set_len(4096).and_then(|()| file.sync_data()).expect("truncated");
    assert_eq!(
        world.after_crash(0).log.integrity().holes().pop(),
        Some(Offset::ZERO..Offset::new(LARGE as i64))
    );
}

#[test]
fn the_journal_takes_over_from_a_sync_that_finds_the_disk_full() {
    let world = World::new();
    world.append(0, LARGE).expect("appended");
    world.disk.set_faults(Faults { full_sync_in: Some(1), ..Faults::default() });
    world.dir.step_sync();
    world.disk.set_faults(Faults::default());
    world.finish_syncs();
    assert_eq!(world.log.flushed_end(), world.log.log_end());
    world.dir.checkpoint().expect("there is space again");
    world.dir.probe();
    assert!(world.produce(LARGE, LARGE));
    world.survives(0..2 * LARGE);
}

#[test]
fn a_direct_write_is_checked_before_it_is_sent() {
    let world = World::new();
    assert!(world.produce(0, LARGE));
    let file = world.disk.open(Path::new(SEGMENT), OpenMode::default()).expect("opens");
    file.write_all_at(&[std::io::IoSlice::new(b"corrupt")], 200).expect("written");
    let slice = world.log.read(Offset::ZERO, world.log.log_end(), (usize::MAX, true));
    let mut slice = slice.expect("read").expect("a slice");
    assert!(!slice.trim() && matches!(slice.check(), Err(LogError::Corrupt { .. })));
}

#[test]
fn a_read_ahead_checks_the_next_slice() {
    let world = World::new();
    // Two such batches exceed the smallest read-ahead.
    let records = 2 * LARGE;
    assert!((0..6).all(|batch| world.produce(batch * records, records)));
    let read = |batch: u64, bytes| {
        let slice = world.log.read(Offset::new((batch * records) as i64), world.log.log_end(), (bytes, true));
        slice.expect("read").expect("a slice")
    };
    let bytes = read(0, 1).len() * 3 / 2;
    let mut slice = read(0, bytes);
    assert!(!slice.trim());
    slice.check().expect("intact");
    for batch in 1..6 {
        slice.read_ahead(bytes).expect("it is unchecked").run();
        slice = read(batch, bytes);
        assert!(slice.trim(), "batch {batch}");
        assert_eq!(slice.len(), read(batch, 1).len(), "batch {batch} is whole and alone");
    }
    assert!(slice.read_ahead(bytes).is_none());
}

#[test]
fn a_direct_read_from_before_a_truncation_is_discarded() {
    let world = World::new();
    assert!(world.produce(0, LARGE) && world.produce(LARGE, LARGE));
    let second = Offset::new(LARGE as i64);
    let slice = || world.log.read(second, world.log.log_end(), (1, true)).expect("read").expect("a slice");
    let [early, late] = [(); 2].map(|()| DirectRead::of(&slice()).and_then(DirectRead::run).expect("read"));
    let adopted = |prefetched| {
        let mut slice = slice();
        slice.adopt(prefetched);
        slice.prefetched()
    };
    assert_eq!(adopted(early), Some(slice().read().expect("read")));
    world.log.truncate_to(second).expect("truncated");
    world.produce(2 * LARGE, LARGE);
    assert_eq!(adopted(late), None);
}

#[test]
fn a_failed_sync_acknowledges_nothing_and_takes_the_directory_offline() {
    let world = World::new();
    world.log.note_fetch();
    world.append(0, LARGE).expect("appended");
    world.disk.set_faults(Faults { fail_sync_at: Some(world.disk.steps() + 1), ..Faults::default() });
    world.finish_syncs();
    assert_eq!(world.log.flushed_end(), Offset::ZERO);
    assert!(world.dir.failure().is_some() && world.dir.checkpoint().is_err());
}

#[test]
fn a_batch_larger_than_a_journal_file_is_whole_or_absent_after_any_crash() {
    for step in 1.. {
        let world = World::new();
        world.produce(0, 1);
        world.log.truncate_to(Offset::ZERO).expect("truncated");
        world.disk.set_faults(Faults { crash_at: Some(world.disk.steps() + step), ..Faults::default() });
        let _ = world.append(10, HUGE);
        let (is_flushed, has_crashed) = (world.log.flushed_end() > Offset::ZERO, world.disk.has_crashed());
        let found = contents(&world.after_crash(step).log);
        assert!(found.iter().copied().eq(10..10 + HUGE) || (found.is_empty() && !is_flushed), "step {step}");
        if !has_crashed {
            return assert!(is_flushed);
        }
    }
}

#[test]
fn a_killed_process_keeps_the_records_after_the_new_start_of_a_log_that_never_flushes() {
    let world = World::new();
    world.log.set_config(TopicConfig {
        flush_messages: u64::MAX,
        loggos_expose: Expose::Appended,
        ..TopicConfig::default()
    });
    (0..3).for_each(|batch| drop(world.append(batch * 10, 10)));
    world.log.retention().delete_records_before(Offset::new(15)).expect("deleted");
    // The page cache outlives a process.
    world
        .disk
        .open(Path::new(SEGMENT), OpenMode::default())
        .and_then(|file| file.sync_data())
        .expect("synced");
    world.disk.sync_dir(Path::new(DIR)).expect("synced");
    world.survives(15..30);
}

#[test]
fn a_segment_that_was_truncated_and_then_expired_is_not_missed() {
    let world = World::new();
    world.produce(0, 1);
    world.produce(1, LARGE);
    world.log.truncate_to(Offset::new(1)).expect("truncated");
    world.log.set_config(TopicConfig { segment_bytes: 100, ..TopicConfig::default() });
    world.produce(100, 2);
    world.log.retention().delete_records_before(Offset::new(1)).expect("deleted");
    world.disk.sync_dir(Path::new(DIR)).expect("synced");
    world.survives(100..102);
}

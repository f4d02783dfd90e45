//! More logs than open files, on a file system that syncs as a whole: files are closed unsynced, and a start
//! serves without a checkpoint (write-path.md).

use super::*;

fn new_disk(seed: u64) -> SimDisk {
    SimDisk::new(seed, Faults::default()).with_syncfs()
}

fn append(log: &Log, value: u64) {
    let batch = batch(value..value + 1, value as i32);
    log.append_as_leader(batch, LeaderEpoch::new(0), after_pause(value)).expect("appended");
}

/// A directory with `count` logs of one record each.
fn filled(disk: &SimDisk, count: i32) -> LogDir {
    let dir = open(disk).expect("opens");
    let replica = |partition| (topic_id(0), TopicName::new("t"), PartitionId::new(partition));
    let requested: Vec<_> = (0..count).map(replica).collect();
    dir.create(&requested, &TopicConfig::default()).expect("created").iter().for_each(|log| append(log, 0));
    dir
}

fn contents_after_crash(disk: &SimDisk, seed: u64) -> Vec<Vec<u64>> {
    let dir = open(&disk.after_crash(seed, Faults::default())).expect("opens");
    dir.logs().iter().map(|log| contents(log)).collect()
}

fn history(seed: u64, crash_at: u64) -> Result<(), Violation> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let (mut model, mut disk) = (Model::default(), new_disk(seed));
    disk.set_faults(faults(Some(crash_at), &mut model, &mut rng));
    for run in 1..=4u64 {
        model.defers_recovery = run > 1 && rng.random_bool(0.7);
        run_until_crash(&disk, &mut model, &mut rng)?;
        // What a full disk has dropped stays in the page cache, where the model can't follow it.
        let is_kill = rng.random_bool(0.5) && !model.may_be_full && !disk.has_crashed();
        disk =
            if is_kill { disk.after_kill() } else { disk.after_crash(seed ^ run << 40, Faults::default()) };
        let crash_at = rng.random_bool(0.5).then(|| disk.steps() + rng.random_range(1..150));
        disk.set_faults(faults(crash_at, &mut model, &mut rng));
    }
    model.defers_recovery = false;
    run_until_crash(&disk.after_crash(seed, Faults::default()), &mut model, &mut rng)
}

#[test]
fn a_crash_or_a_kill_at_any_step_loses_nothing_flushed() {
    for_each_seed_and_step(seeds(SEEDS).slice(SLICE), history);
}

#[test]
fn a_crash_or_a_kill_at_any_step_loses_nothing_flushed_with_many_seeds() {
    for_each_seed_and_step(seeds(SEEDS).after_slice(SLICE), history);
}

#[test]
fn a_deleted_segment_that_the_replay_recreates_is_no_corruption() {
    history(185, 81).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
fn a_checkpoint_of_many_logs_takes_as_many_steps_as_one_of_few() {
    let steps = |count| {
        let disk = new_disk(0);
        let (dir, before) = (filled(&disk, count), disk.steps());
        dir.checkpoint().expect("a checkpoint");
        let steps = disk.steps() - before;
        assert_eq!(contents_after_crash(&disk, 1), vec![[0]; count as usize]);
        steps
    };
    assert_eq!(steps(5), steps(100));
}

#[test]
fn records_that_a_failed_write_to_a_closed_file_loses_are_rewritten() {
    for seed in 0..20 {
        let disk = new_disk(seed);
        let dir = filled(&disk, 8);
        disk.set_faults(Faults { fail_sync_at: Some(disk.steps() + 1), ..Faults::default() });
        match dir.checkpoint() {
            Ok(()) => dir.logs().iter().for_each(|log| append(log, 1)),
            // One of the two that were written last is still open, and reports its own failure.
            Err(error) => {
                assert!(["/t-6/", "/t-7/"].iter().any(|log| error.to_string().contains(log)), "{error}");
                assert!(dir.failure().is_some());
            }
        }
        let expected = if dir.failure().is_some() { vec![0] } else { vec![0, 1] };
        assert_eq!(contents_after_crash(&disk, seed), vec![expected; 8], "seed {seed}");
    }
}

#[test]
fn a_start_without_a_checkpoint_journals_the_batches_that_it_keeps() {
    for seed in 0..20 {
        let disk = new_disk(seed);
        let dir = filled(&disk, 8);
        dir.step_journal();
        dir.logs().iter().for_each(|log| append(log, 1));
        assert!(dir.logs().iter().all(|log| log.flushed_end() == Offset::new(1)));
        let disk = disk.after_kill();
        let dir = open(&disk).expect("opens");
        assert!(dir.logs().iter().all(|log| log.flushed_end() == Offset::new(2)));
        assert!(!disk.exists(&Path::new(DIR).join("checkpoint")).expect("a disk"));
        assert_eq!(contents_after_crash(&disk, seed), vec![[0, 1]; 8], "seed {seed}");
    }
}

#[test]
fn a_deferred_log_survives_checkpoints_and_is_checked_before_it_is_served() {
    let disk = new_disk(0);
    let dir = filled(&disk, 4);
    dir.checkpoint().expect("a checkpoint");
    append(&dir.logs()[0], 1);
    dir.step_journal();
    append(&dir.logs()[1], 1);
    let disk = disk.after_kill();
    disk.remove_file(&Path::new(DIR).join("t-3/00000000000000000000.log")).expect("a segment");
    let options = LogDirOptions { defer_from: 4, ..options() };
    let dir = LogDir::open(Arc::new(disk.clone()), Path::new(DIR), options, || NOW).expect("opens");
    let deferred = [1, 2, 3].map(|partition| (topic_id(0), PartitionId::new(partition)));
    assert_eq!((dir.deferred(), dir.logs().len()), (deferred.to_vec(), 1));
    let namesake = [(topic_id(1), TopicName::new("t"), PartitionId::new(2))];
    dir.create(&namesake, &TopicConfig::default()).expect_err("its directory is in use");

    dir.recover(&[deferred[0], deferred[2]]).expect("recovered");
    let is_corrupt = |(topic, partition)| dir.log(topic, partition).map(|log| log.integrity().is_corrupt());
    assert_eq!(deferred.map(is_corrupt), [Some(false), None, Some(true)]);
    for seed in 0..10 {
        let dir = open(&disk.after_crash(seed, Faults::default())).expect("opens");
        let found: Vec<_> = dir.logs()[..3].iter().map(|log| contents(log)).collect();
        assert_eq!(found, [vec![0, 1], vec![0, 1], vec![0]], "seed {seed}");
    }
}

#[test]
fn log_starts_move_in_one_journal_write_and_fail_apart() {
    let steps = [3, 20].map(|count| {
        let disk = new_disk(1);
        let dir = filled(&disk, count);
        let (logs, before) = (dir.logs(), disk.steps());
        let mut starts: Vec<_> = logs.iter().map(|log| (log.as_ref(), Offset::new(1))).collect();
        starts[1].1 = Offset::new(2);
        let moved: Vec<_> = Log::move_starts(&starts).iter().map(Result::is_ok).collect();
        let steps = disk.steps() - before;
        assert_eq!(moved, (0..count).map(|index| index != 1).collect::<Vec<_>>());
        let recovered = open(&disk.after_crash(1, Faults::default())).expect("opens").logs();
        assert_eq!(recovered.iter().filter(|log| log.log_start() == Offset::ZERO).count(), 1);
        steps
    });
    assert_eq!(steps[0], steps[1]);
}

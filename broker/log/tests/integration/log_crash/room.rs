//! A full journal and a full disk: changes never wait under the locks of a checkpoint, and deletions, a
//! checkpoint and a start find room.

use std::sync::mpsc;

use super::*;

const EPOCH: LeaderEpoch = LeaderEpoch::new(0);
const RING_BYTES: u64 = 1 << 20;

fn open_small(disk: &SimDisk) -> LogDir {
    let options = LogDirOptions { journal_bytes: RING_BYTES, open_files: 100, ..options() };
    LogDir::open(Arc::new(disk.clone()), Path::new(DIR), options, || NOW).expect("opens")
}

fn try_create(dir: &LogDir, topic: u8) -> Result<Arc<Log>, LogError> {
    let requested = [(topic_id(topic), TopicName::new(format!("t{topic}")), PartitionId::new(0))];
    Ok(dir.create(&requested, &TopicConfig::default())?.remove(0))
}

/// Appends one record of 3 kB, whose value is its offset.
fn append(log: &Log) -> Result<(), LogError> {
    let mut value = log.log_end().raw().to_be_bytes().to_vec();
    value.resize(3000, 0);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&RecordView { key: None, value: Some(&value), headers: &[], timestamp: NOW });
    log.append_as_leader(builder.build(), EPOCH, after_pause(log.log_end().raw() as u64)).map(drop)
}

/// Appends until appends wait for room in the journal.
fn fill_journal(dir: &LogDir, log: &Log) {
    dir.step_journal();
    while !dir.disk_status().waits_for_space {
        append(log).expect("appended");
        dir.step_journal();
    }
    assert!(log.flushed_end() < log.log_end());
}

/// Leaves the disk without a free byte, as another program's file would.
fn fill_disk(disk: &SimDisk) {
    disk.set_faults(Faults { capacity: Some(disk.used_bytes()), ..Faults::default() });
}

#[test]
fn deletions_pass_the_appends_that_wait_for_room_and_survive_a_crash() {
    for are_appends_written in [false, true] {
        let disk = SimDisk::new(0, Faults::default());
        let dir = open_small(&disk);
        let [busy, deleted, truncated] = [0, 1, 2].map(|topic| try_create(&dir, topic).expect("created"));
        append(&truncated).expect("appended");
        fill_journal(&dir, &busy);
        append(&deleted).expect("appended");
        let flushed = busy.flushed_end();

        disk.set_faults(Faults { capacity: Some(0), ..Faults::default() });
        dir.delete(std::slice::from_ref(&deleted), deletion_of(&deleted)).expect("the journal has a reserve");
        busy.retention().delete_records_before(Offset::new(5)).expect("the journal has a reserve");
        truncated.truncate_to(Offset::ZERO).expect("the journal has a reserve");
        assert_eq!(busy.flushed_end(), flushed, "the reserve is not for appends");

        disk.set_faults(Faults::default());
        if are_appends_written {
            dir.checkpoint().expect("a checkpoint");
            dir.step_journal();
        }
        let dir = open_small(&disk.after_crash(1, Faults::default()));
        let kept = contents(&find(&dir, 0).expect("there"));
        assert!(kept.starts_with(&Vec::from_iter(5..busy.flushed_end().raw() as u64)));
        assert!(find(&dir, 1).is_none());
        assert_eq!(find(&dir, 2).expect("there").log_end(), Offset::ZERO);
    }
}

#[test]
fn a_change_that_would_wait_is_refused_without_a_trace() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open_small(&disk);
    let log = try_create(&dir, 0).expect("created");
    fill_journal(&dir, &log);
    let end = log.log_end();

    assert!(matches!(try_create(&dir, 1), Err(LogError::Full { .. })), "a creation has no reserve");
    assert!(matches!(log.truncate_to(Offset::ZERO), Err(LogError::Full { .. })), "its appends go first");

    dir.checkpoint().expect("a checkpoint");
    dir.step_journal();
    let dir = open_small(&disk.after_crash(1, Faults::default()));
    assert_eq!(Vec::from_iter(dir.logs().iter().map(|log| log.log_end())), [end]);
}

#[test]
fn a_checkpoint_rewrites_dropped_pages_although_the_journal_is_full() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open_small(&disk);
    let log = try_create(&dir, 0).expect("created");
    dir.checkpoint().expect("a checkpoint");
    fill_journal(&dir, &log);

    disk.set_faults(Faults { full_sync_in: Some(1), ..Faults::default() });
    dir.checkpoint().expect_err("no space");
    disk.set_faults(Faults::default());
    dir.checkpoint().expect("the ring grows for it");

    let dir = open_small(&disk.after_crash(1, Faults::default()));
    assert_eq!(contents(&find(&dir, 0).expect("there")), Vec::from_iter(0..log.log_end().raw() as u64));
}

#[test]
fn a_start_and_its_checkpoint_spend_the_reserve_and_appends_do_not() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open_small(&disk);
    let log = try_create(&dir, 0).expect("created");
    // Its last batch is in no journal entry, so the start can't do without a checkpoint.
    fill_journal(&dir, &log);

    let disk = disk.after_kill();
    fill_disk(&disk);
    let dir = open_small(&disk);
    let recovered = find(&dir, 0).expect("there");
    assert_eq!(contents(&recovered).len() as i64, log.log_end().raw());
    assert!(matches!(append(&recovered), Err(LogError::Full { .. })));

    disk.set_faults(Faults::default());
    dir.probe();
    append(&recovered).expect("there is space again");
}

#[test]
fn a_start_needs_no_space_for_the_journals_batches_that_were_deleted() {
    let disk = SimDisk::new(0, Faults::default());
    let dir = open_small(&disk);
    let log = try_create(&dir, 0).expect("created");
    log.set_config(TopicConfig { segment_bytes: 30_000, ..TopicConfig::default() });
    (0..100).for_each(|_| append(&log).expect("appended"));
    log.retention().delete_records_before(Offset::new(98)).expect("deleted");

    let disk = disk.after_kill();
    fill_disk(&disk);
    assert_eq!(contents(&find(&open_small(&disk), 0).expect("there")), [98, 99]);
}

mod system_tests {
    use super::*;

    /// With the real threads, and appends that ignore the backpressure, as followers do.
    #[test]
    fn changes_finish_while_appends_keep_the_journal_full() {
        let (finish, finished) = mpsc::channel();
        std::thread::spawn(move || {
            let options = LogDirOptions {
                inline: false,
                journal_bytes: 3 << 20,
                bypass_bytes: Some(usize::MAX),
                ..LogDirOptions::default()
            };
            let disk = SimDisk::new(0, Faults::default());
            let dir = LogDir::open(Arc::new(disk), Path::new(DIR), options, || NOW).expect("opens");
            let log = try_create(&dir, 0).expect("created");
            let flood = || (0..1200).for_each(|_| append(&log).expect("appended"));

            flood();
            let created = try_create(&dir, 1).expect("created");
            flood();
            log.retention().delete_records_before(log.log_end()).expect("deleted");
            flood();
            log.truncate_to(log.log_start()).expect("truncated");
            flood();
            dir.delete(std::slice::from_ref(&created), deletion_of(&created)).expect("deleted");
            finish.send(()).expect("the test waits");
        });
        finished.recv_timeout(Duration::from_secs(120)).expect("no deadlock");
    }
}

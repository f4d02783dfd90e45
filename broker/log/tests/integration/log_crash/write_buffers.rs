//! Small appends that are acknowledged while their segment's file still lacks them.

use super::*;

const SEGMENT: &str = "/data/t-0/00000000000000000000.log";
/// So many batches of eight records fill the largest buffer more than twice.
const BATCHES: u64 = 70;

fn append(log: &Log, now: Timestamp) -> Result<(), LogError> {
    let first = log.log_end().raw() as u64;
    log.append_as_leader(batch(first..first + 8, first as i32), LeaderEpoch::new(0), now).map(drop)
}

fn file_len(disk: &SimDisk) -> u64 {
    let found = disk.files().into_iter().find(|(path, _)| path == Path::new(SEGMENT));
    found.expect("a segment").1 as u64
}

fn new_log(disk: &SimDisk) -> (LogDir, Arc<Log>) {
    let dir = open(disk).expect("opens");
    let log = create_log(&dir, 0);
    dir.checkpoint().expect("a checkpoint");
    (dir, log)
}

/// Fills buffers, with a checkpoint and a roll in between.
fn workload(dir: &LogDir, log: &Log) -> Result<(), LogError> {
    log.set_config(TopicConfig { segment_bytes: 150_000, ..TopicConfig::default() });
    for number in 0..BATCHES {
        append(log, NOW)?;
        if number == BATCHES / 2 {
            dir.checkpoint()?;
        }
    }
    Ok(())
}

#[test]
fn buffered_batches_are_flushed_and_readable_before_their_file_has_them() {
    let disk = SimDisk::new(0, Faults::default());
    let (dir, log) = new_log(&disk);
    for _ in 0..5 {
        append(&log, NOW).expect("appended");
    }

    assert_eq!(log.flushed_end(), Offset::new(40));
    assert!(file_len(&disk) < log.size() / 2, "only the first batch is written at once");
    assert_eq!(contents(&log), Vec::from_iter(0..40));

    dir.checkpoint().expect("a checkpoint");
    assert_eq!(file_len(&disk), log.size());
}

#[test]
fn a_kill_or_a_power_cut_at_any_write_keeps_what_was_flushed() {
    for step in 0.. {
        let disk = SimDisk::new(step, Faults::default());
        let (dir, log) = new_log(&disk);
        disk.set_faults(Faults { crash_at: Some(disk.steps() + step), ..Faults::default() });
        let has_finished = workload(&dir, &log).is_ok() && !disk.has_crashed();
        let flushed = log.flushed_end().raw() as usize;

        let next = if step % 2 == 0 { disk.after_kill() } else { disk.after_crash(step, Faults::default()) };
        let found = contents(&open(&next).expect("opens").logs()[0]);
        assert!(found.len() >= flushed, "step {step}: {} of {flushed} records", found.len());
        assert!(found.iter().copied().eq(0..found.len() as u64), "step {step}");

        if has_finished {
            assert_eq!(flushed as u64, BATCHES * 8);
            return;
        }
    }
}

#[test]
fn a_buffer_that_a_full_disk_refuses_is_written_when_there_is_space() {
    let disk = SimDisk::new(0, Faults::default());
    let (dir, log) = new_log(&disk);
    for _ in 0..5 {
        append(&log, NOW).expect("appended");
    }

    disk.set_faults(Faults { full_write_in: Some(1), ..Faults::default() });
    assert!(matches!(dir.checkpoint(), Err(LogError::Full { .. })));
    assert_eq!(contents(&log), Vec::from_iter(0..40));

    disk.set_faults(Faults::default());
    dir.checkpoint().expect("a checkpoint");
    let dir = open(&disk.after_crash(0, Faults::default())).expect("opens");
    assert_eq!(contents(&dir.logs()[0]), Vec::from_iter(0..40));
}

#[test]
fn a_quiet_log_and_a_log_that_does_not_flush_write_at_once() {
    let disk = SimDisk::new(0, Faults::default());
    let (_dir, log) = new_log(&disk);
    for second in 0..3 {
        append(&log, Timestamp::new(NOW.raw() - 5000 + second * 1000)).expect("appended");
        assert_eq!(file_len(&disk), log.size());
    }

    append(&log, NOW).expect("appended");
    append(&log, NOW).expect("appended");
    assert!(file_len(&disk) < log.size());

    let never = TopicConfig { flush_messages: u64::MAX, flush_ms: i64::MAX, ..TopicConfig::default() };
    log.set_config(TopicConfig { loggos_expose: Expose::Appended, ..never });
    assert_eq!(file_len(&disk), log.size(), "the change writes the buffer");

    append(&log, NOW).expect("appended");
    assert_eq!(file_len(&disk), log.size());
}

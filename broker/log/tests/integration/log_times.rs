//! Lookups by timestamp on the simulated disk, whatever the batches' headers say: old clients set no maximum
//! timestamp, and older versions trusted them.

use std::path::Path;
use std::sync::Arc;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_log::{Log, LogDir, LogDirOptions, TopicConfig};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, Compression, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};
use loggos_storage::disk::{Disk, OpenMode};

const DIR: &str = "/data";
const NOW: Timestamp = Timestamp::new(1_000_000);
const ALL: Offset = Offset::new(i64::MAX);

fn open(disk: &SimDisk) -> (LogDir, Arc<Log>) {
    let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
    let dir = LogDir::open(Arc::new(disk.clone()), Path::new(DIR), options, || NOW).expect("opens");
    let log = dir.logs().pop().unwrap_or_else(|| {
        let requested = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
        dir.create(&requested, &TopicConfig::default()).expect("created").remove(0)
    });
    (dir, log)
}

/// A batch as old clients send it: its header says when the first record was made, and nothing of the others.
fn old(codec: Compression, times: &[i64]) -> Batch {
    let mut batch = new(codec, times);
    batch.header.max_timestamp = Timestamp::NONE;
    batch.seal();
    batch
}

fn new(codec: Compression, times: &[i64]) -> Batch {
    let mut builder = BatchBuilder::new(BatchOptions { compression: codec, ..BatchOptions::default() });
    for time in times {
        let timestamp = Timestamp::new(*time);
        builder.push(&RecordView { key: None, value: Some(b"value"), headers: &[], timestamp });
    }
    builder.build()
}

/// Only a leader of an older version sends headers without the greatest time.
fn append(log: &Log, mut batch: Batch) {
    (batch.header.base_offset, batch.header.leader_epoch) = (log.log_end(), LeaderEpoch::new(0));
    log.append_as_follower(&[batch], NOW).expect("appended");
}

fn segments(disk: &SimDisk) -> usize {
    let found = disk.list(&Path::new(DIR).join("t-0")).expect("a directory");
    found.iter().filter(|entry| entry.name.ends_with(".log")).count()
}

/// Compares every search with one through all times.
fn compare(log: &Log, times: &[i64]) {
    let start = log.log_start().raw() as usize;
    let all = || times.iter().enumerate().skip(start);
    for requested in times.iter().flat_map(|time| [time - 1, *time, time + 1]) {
        let expected = all().find(|(_, time)| **time >= requested).map(|(at, time)| (at as i64, *time));
        let found = log.segments().offset_at(Timestamp::new(requested), ALL).expect("searched");
        let found = found.map(|found| (found.offset.raw(), found.timestamp.raw()));
        assert_eq!(found, expected, "the first at or after {requested}, from {start} on");
    }
    for upto in start..=times.len() {
        let greatest = times[start..upto].iter().max();
        let expected = greatest.and_then(|max| all().find(|(_, time)| *time == max)).map(|(at, _)| at as i64);
        let found = log.segments().latest_by_time(Offset::new(upto as i64)).expect("searched");
        assert_eq!(
            found.map(|found| found.offset.raw()),
            expected,
            "the greatest before {upto}, from {start} on"
        );
    }
}

#[test]
fn headers_without_a_greatest_time_hide_no_record_and_make_no_segments() {
    let disk = SimDisk::new(0, Faults::default());
    let (dir, log) = open(&disk);
    log.set_config(TopicConfig { index_interval_bytes: 100, ..TopicConfig::default() });
    let mut times = Vec::new();
    for codec in Compression::ALL {
        for batch in [[10, 30, 20], [25, 5, 60], [100, 90, 95]] {
            append(&log, old(codec, &batch));
            append(&log, new(codec, &batch));
            times.extend([batch, batch].concat());
        }
    }
    assert_eq!(segments(&disk), 1);
    compare(&log, &times);
    // Deleted up to the middle of a batch, what is left of it may be older than what went.
    for start in 1..12 {
        log.retention().delete_records_before(Offset::new(start)).expect("deleted");
        compare(&log, &times);
    }
    drop((log, dir));
    for seed in 0..5 {
        let (_dir, log) = open(&disk.after_crash(seed, Faults::default()));
        compare(&log, &times);
    }
}

#[test]
fn segments_closed_since_the_last_checkpoint_keep_their_times_over_a_crash() {
    let disk = SimDisk::new(0, Faults::default());
    let (dir, log) = open(&disk);
    append(&log, new(Compression::None, &[1000]));
    dir.checkpoint().expect("a checkpoint");
    log.set_config(TopicConfig { segment_bytes: 300, ..TopicConfig::default() });
    let times: Vec<i64> = (0..40).map(|n| 1000 + n * 10).collect();
    for time in &times[1..] {
        append(&log, old(Compression::None, &[*time]));
    }
    assert!(segments(&disk) > 5);
    drop((log, dir));
    // The seed decides whether the active segment's index survives.
    for seed in 0..8 {
        let (_dir, log) = open(&disk.after_crash(seed, Faults::default()));
        compare(&log, &times);
    }
    let (_dir, log) = open(&disk.after_crash(1, Faults::default()));
    log.set_config(TopicConfig { retention_ms: Some(100), segment_bytes: 300, ..TopicConfig::default() });
    log.retention().expire(ALL, Timestamp::new(1250)).expect("expired");
    let start = log.log_start().raw();
    assert!((10..=15).contains(&start), "older than 1150 are 15 records, but the log begins at {start}");
}

/// Rewrites the checkpoint and the indexes as an older version left them, which used headers alone.
fn downgrade_files(disk: &SimDisk) {
    let read = |path: &Path| {
        let file = disk.open(path, OpenMode::default()).expect("a file");
        let mut bytes = vec![0; file.len().expect("a length") as usize];
        file.read_exact_at(&mut bytes, 0).expect("read");
        (file, bytes)
    };
    let (file, bytes) = read(&Path::new(DIR).join("checkpoint"));
    let mut checkpoint: serde_json::Value =
        serde_json::from_slice(&bytes[..bytes.len() - 9]).expect("a checkpoint");
    for log in checkpoint["logs"].as_array_mut().expect("logs") {
        log.as_object_mut().expect("a log").remove("untimed").expect("newer than that version");
        for segment in log["times"].as_array_mut().expect("times") {
            (segment[1], segment[2]) = ((-1).into(), (-1).into());
        }
    }
    let mut text = serde_json::to_vec(&checkpoint).expect("text");
    text.push(b'\n');
    text.extend(format!("{:08x}\n", crc32fast::hash(&text)).into_bytes());
    file.set_len(0).expect("emptied");
    file.write_all_at(&[std::io::IoSlice::new(&text)], 0).expect("written");
    let log_path = Path::new(DIR).join("t-0");
    for entry in disk.list(&log_path).expect("a directory") {
        if !entry.name.ends_with(".index") {
            continue;
        }
        let (file, mut bytes) = read(&log_path.join(&entry.name));
        let is_sealed = bytes.len() >= 16 && bytes[bytes.len() - 16..][..4] == 0x4c47_4958u32.to_be_bytes();
        let entries = if is_sealed { bytes.len() - 16 } else { bytes.len() };
        for (at, entry) in bytes[..entries].as_chunks_mut::<16>().0.iter_mut().enumerate() {
            entry[8..].copy_from_slice(&if at == 0 { i64::MIN } else { -1 }.to_be_bytes());
        }
        if is_sealed {
            let crc = crc32fast::hash(&bytes[..entries]);
            bytes[entries + 8..entries + 12].copy_from_slice(&crc.to_be_bytes());
        }
        file.write_all_at(&[std::io::IoSlice::new(&bytes)], 0).expect("written");
    }
}

#[test]
fn what_an_older_version_wrote_is_found_by_time_and_expires() {
    let disk = SimDisk::new(0, Faults::default());
    let (dir, log) = open(&disk);
    log.set_config(TopicConfig { segment_bytes: 900, index_interval_bytes: 100, ..TopicConfig::default() });
    let times: Vec<i64> = (0..60).map(|n| 1000 + n * 10).collect();
    for pair in times.chunks(2) {
        append(&log, old(Compression::Zstd, pair));
    }
    assert!(segments(&disk) > 2);
    dir.close();
    drop((log, dir));
    downgrade_files(&disk);
    // Also known at the second start, if no lookup came in the first.
    for searches in [false, true] {
        let (dir, log) = open(&disk);
        if searches {
            compare(&log, &times);
        }
        append(&log, new(Compression::None, &[1]));
        dir.close();
    }
    let (_dir, log) = open(&disk);
    log.set_config(TopicConfig { retention_ms: Some(100), ..TopicConfig::default() });
    log.segments().learn_times();
    log.retention().expire(ALL, Timestamp::new(9000)).expect("expired");
    assert_eq!(log.log_start(), log.log_end(), "all of it is old");
}

#[test]
fn records_without_any_time_share_a_segment_and_expire_with_their_file() {
    let disk = SimDisk::new(0, Faults::default());
    let (_dir, log) = open(&disk);
    log.set_config(TopicConfig { retention_ms: Some(1000), ..TopicConfig::default() });
    for _ in 0..5 {
        append(&log, old(Compression::Gzip, &[-1, -1]));
    }
    assert_eq!(segments(&disk), 1);
    assert_eq!(log.segments().offset_at(Timestamp::new(0), ALL).expect("searched"), None);
    assert_eq!(log.segments().latest_by_time(ALL).expect("searched"), None);
    let after = |ms| Timestamp::new(NOW.raw() + ms);
    log.retention().expire(ALL, after(1000)).expect("looked at");
    assert_eq!(log.log_start(), Offset::ZERO);
    log.retention().expire(ALL, after(1001)).expect("expired");
    assert_eq!(log.log_start(), Offset::new(10));
}

//! A follower's log that starts again at another offset.

use std::path::Path;
use std::sync::Arc;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_log::{LogDir, LogDirOptions, TopicConfig};
use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};

const NOW: Timestamp = Timestamp::new(1);

#[test]
fn deleted_batches_that_wait_for_a_timed_flush_do_not_raise_the_flushed_end_after_a_restart() {
    let (disk, options) =
        (SimDisk::new(0, Faults::default()), LogDirOptions { inline: true, ..Default::default() });
    let dir = LogDir::open(Arc::new(disk), Path::new("/data"), options, || NOW).unwrap();
    let requested = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
    let config = TopicConfig { flush_messages: 1000, flush_ms: 3_600_000, ..TopicConfig::default() };
    let log = dir.create(&requested, &config).unwrap().remove(0);
    log.append_as_follower(&[Batch::placeholder(Offset::ZERO, 9, LeaderEpoch::new(0))], NOW).unwrap();
    dir.checkpoint().unwrap();
    log.retention().delete_records_before(log.log_end()).unwrap();

    log.restart_at(Offset::new(5)).unwrap();
    log.flush();
    assert_eq!(log.flushed_end(), Offset::new(5));
}

//! Any files in one of Kafka's partition directories are refused, or give a log directory that opens.
#![no_main]

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use libfuzzer_sys::fuzz_target;
use loggos_disk_sim::{Faults, SimDisk};
use loggos_log::import::{self, LogDirImport};
use loggos_log::{LogDir, LogDirOptions};
use loggos_protocol::batch::{BatchHeader, HEADER_LEN};
use loggos_protocol::ids::{BrokerId, Timestamp, TopicId};
use loggos_storage::disk::{Disk, OpenMode};

const FILES: [&str; 15] = [
    "t-0/00000000000000000000.log",
    "t-0/00000000000000000000.index",
    "t-0/00000000000000000000.timeindex",
    "t-0/00000000000000000000.txnindex",
    "t-0/00000000000000000000.log.swap",
    "t-0/00000000000000000002.log",
    "t-0/00000000000000000002.snapshot",
    "t-0/leader-epoch-checkpoint",
    "t-0/partition.metadata",
    "log-start-offset-checkpoint",
    "replication-offset-checkpoint",
    "recovery-point-offset-checkpoint",
    "cleaner-offset-checkpoint",
    ".kafka_cleanshutdown",
    "t-0/00000000000000000002.index",
];

/// Corrects the checksums of batches, which would stop every mutation.
fn reseal(mut rest: &mut [u8]) {
    while let Some(mut header) =
        BatchHeader::decode(rest).ok().filter(|header| header.total_len() <= rest.len())
    {
        header.crc = header.checksum(&rest[HEADER_LEN..header.total_len()]);
        rest[..HEADER_LEN].copy_from_slice(&header.encode());
        rest = &mut rest[header.total_len()..];
    }
}

// Each file is its number, a length and so many bytes.
fuzz_target!(|data: &[u8]| {
    let (disk, kafka, mut rest) = (SimDisk::new(0, Faults::default()), Path::new("/kafka"), data);
    disk.create_dir_all(&kafka.join("t-0")).unwrap();
    while let [number, len, tail @ ..] = rest {
        let (bytes, others) = tail.split_at(tail.len().min(usize::from(*len)));
        let (path, mut bytes) = (kafka.join(FILES[usize::from(*number) % FILES.len()]), bytes.to_vec());
        reseal(&mut bytes);
        let file = disk.open(&path, OpenMode { create: true, ..OpenMode::default() }).unwrap();
        file.write_all_at(&[IoSlice::new(&bytes)], file.len().unwrap()).unwrap();
        rest = others;
    }
    let Ok(listed) = import::list(&disk, kafka) else { return };
    let request = LogDirImport {
        broker_id: BrokerId::new(1),
        cluster_id: "c".to_owned(),
        directory_id: None,
        partitions: listed.partitions.into_iter().map(|one| (TopicId::from_bytes([1; 16]), one)).collect(),
        copies: false,
        now: Timestamp::new(1),
    };
    let Ok(imported) = import::import(&disk, Path::new("/data"), &request, &|_| {}) else { return };
    let options = LogDirOptions { inline: true, journal_bytes: 1 << 16, ..LogDirOptions::default() };
    let dir = LogDir::open(Arc::new(disk), Path::new("/data"), options, || Timestamp::new(1)).unwrap();
    assert_eq!(dir.logs()[0].log_end(), imported[0].end);
});

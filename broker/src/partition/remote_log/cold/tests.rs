//! Tests reads from remote storage on a simulated disk, by comparing them with reads of a log that has the
//! same records locally.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::Path;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::batch::{self, Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::TopicName;
use loggos_storage::disk::{Disk, OpenMode};
use loggos_store_sim::MemoryStore;
use loggos_tier::heads::StoredHead;
use loggos_tier::part::Builder;
use loggos_tier::store::Store;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::config::{BrokerConfig, TopicConfig};
use crate::partition::FetchOrigin;
use crate::partition::remote_log::RemoteLogReconciler;
use crate::partition::remote_log::leader_tests::{lone_leader, open};

const EPOCH: LeaderEpoch = LeaderEpoch::new(1000);

/// Two leaders with the same batches. `whole` has them all locally, while `tiered` has some only in remote
/// storage.
struct Twins {
    tiered: Arc<Partition>,
    whole: Arc<Partition>,
    cold: Arc<ColdReads>,
    disk: Arc<SimDisk>,
    store: Arc<MemoryStore>,
    _dir: LogDir,
}

/// Random batches with timestamps that rise and fall, several leader epochs, and runs of empty batches as
/// compaction leaves them. The last batch has records.
fn batches(random: &mut StdRng, count: usize) -> Vec<Batch> {
    let mut next = Offset::ZERO;
    let mut epoch = LeaderEpoch::new(1);
    let batch = |at: usize| {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..random.random_range(1..4) {
            let timestamp = Timestamp::new(at as i64 + random.random_range(1..200));
            builder.push(&RecordView { timestamp, key: None, value: Some(b"value"), headers: &[] });
        }
        let mut batch = builder.build();
        epoch = LeaderEpoch::new(epoch.raw() + 2 * i32::from(random.random_ratio(1, 20)));
        batch.header.base_offset = next;
        batch.header.leader_epoch = epoch;
        if at % 10 < 3 && at + 1 < count && random.random_bool(0.7) {
            batch = Batch::placeholder(next, 2, epoch);
        }
        next = batch.header.next_offset();
        batch
    };
    (0..count).map(batch).collect()
}

impl Twins {
    /// Builds both leaders from `batches`. Each remote object gets only two batches, so that the index of the
    /// objects needs several pages. `bounds` maps the log end to the log start and the local log start.
    fn new(batches: &[Batch], bounds: impl FnOnce(i64) -> (i64, i64)) -> Self {
        let disk = Arc::new(SimDisk::new(0, Faults::default()));
        let store = Arc::new(MemoryStore::default());
        let dir = open(disk.clone());
        let (start, local_start) = bounds(batches.last().unwrap().header.next_offset().raw());
        let leader = |name: &str, is_tiered: bool, first: i64| {
            let configs = BTreeMap::from([("remote.storage.enable".to_owned(), is_tiered.to_string())]);
            let config = Arc::new(TopicConfig::new(&configs, &BrokerConfig::default()));
            let id = (
                TopicId::from_bytes([1 + u8::from(is_tiered); 16]),
                TopicName::new(name),
                PartitionId::new(0),
            );
            let log = dir.create(&[id], &config).unwrap().remove(0);
            log.append_as_follower(batches, clock::now()).unwrap();
            log.flush();
            log.retention().delete_records_before(Offset::new(first)).unwrap();
            lone_leader(log, config, EPOCH)
        };
        let tiered = leader("tiered", true, local_start);
        let whole = leader("whole", false, start);
        let topic_id = tiered.topic_id();
        let partition = tiered.id();
        let mut builder =
            Builder { topic_id, partition, writer: (1, EPOCH), head: Head::default(), root: Page::default() };
        for part in batches.chunks(2) {
            let bytes: Vec<u8> = part.iter().flat_map(|batch| batch.to_bytes()).collect();
            let built = builder.push(bytes, Vec::new(), None, 0, clock::now()).unwrap();
            store.put(&built.name.to_string(), built.content).unwrap();
        }
        let head = builder.head.starting_at(Offset::new(start));
        assert!(
            RemoteLogReconciler::new(&tiered.remote, EPOCH, StoredHead { head, version: Some(0) })
                .try_settle()
        );
        let cold = ColdReads::new(Arc::new(History::new(store.clone())), &dir);
        Self { tiered, whole, cold, disk, store, _dir: dir }
    }

    /// Repeats `call`, running the download jobs in between, until the result is no longer pending.
    fn drive<T>(&self, call: impl Fn() -> Result<T, RemoteReadError>) -> Result<T, ErrorCode> {
        for _ in 0..10_000 {
            match call() {
                Ok(found) => return Ok(found),
                Err(RemoteReadError::Failed(code)) => return Err(code),
                Err(RemoteReadError::Pending) => {}
            }
            let jobs = self.cold.plan(CacheLimits { bytes: 2000, bytes_per_second: i64::MAX as f64 });
            if jobs.is_empty() {
                std::thread::sleep(Duration::from_millis(2));
            }
            for job in jobs {
                job.run();
            }
        }
        panic!("still pending");
    }

    fn read(
        &self,
        partition: &Arc<Partition>,
        offset: i64,
        last_epoch: i32,
    ) -> Result<LogReadResult, ErrorCode> {
        let request = ReadRequest {
            offset: Offset::new(offset),
            last_epoch: LeaderEpoch::new(last_epoch),
            is_ahead: false,
            log_start: Offset::new(-1),
            max_bytes: 1000,
            at_least_one: true,
            origin: FetchOrigin::Consumer,
            read_committed: offset % 2 == 0,
        };
        self.drive(|| {
            Some(self.cold.read(partition, request, EPOCH)?)
                .filter(|read| !read.is_pending)
                .ok_or(RemoteReadError::Pending)
        })
    }
}

fn first_batch(read: LogReadResult) -> Option<Batch> {
    batch::split(read.slice?.read().unwrap()).next().map(Result::unwrap)
}

#[test]
fn reads_and_lookups_agree_with_a_log_that_has_everything() {
    for seed in 0..6 {
        let mut random = StdRng::seed_from_u64(seed);
        let batches = batches(&mut random, 150);
        let twins = Twins::new(&batches, |end| {
            let start = if seed % 3 == 0 { 0 } else { random.random_range(0..end / 2) };
            (start, if seed % 2 == 0 { end } else { random.random_range(end / 2..end) })
        });
        let (Twins { tiered, whole, cold, .. }, end) = (&twins, twins.whole.high_watermark());
        assert_eq!((tiered.high_watermark(), tiered.log_start()), (end, whole.log_start()));
        for offset in -1..=end.raw() + 1 {
            let [found, expected] = [tiered, whole].map(|partition| {
                twins
                    .read(partition, offset, -1)
                    .map(|read| (read.log_start, first_batch(read).map(|batch| batch.to_bytes())))
            });
            assert_eq!(found, expected, "seed {seed}, offset {offset}");
        }
        for offset in (whole.log_start().raw()..end.raw()).map(Offset::new) {
            let epoch = whole.log.epoch_of(offset).unwrap();
            assert_eq!(twins.drive(|| cold.epoch_of(tiered, offset)), Ok(Some(epoch)), "seed {seed}");
            let read = twins.read(tiered, offset.next().raw(), epoch.raw());
            assert_eq!(read.map(|read| read.diverging), Ok(None), "seed {seed}, after {offset}");
        }
        for epoch in (0..30).map(LeaderEpoch::new) {
            let [found, expected] =
                [tiered, whole].map(|partition| twins.drive(|| cold.epoch_end(partition, epoch)).unwrap());
            assert_eq!(found.1, expected.1, "seed {seed}, epoch {epoch}");
            let beyond = found.1.next();
            if beyond != tiered.log.log_start() {
                assert_eq!(
                    twins.read(tiered, beyond.raw(), epoch.raw()).unwrap().diverging,
                    Some(found),
                    "seed {seed}"
                );
            }
        }
        for time in (0..360).step_by(3).map(Timestamp::new) {
            let found = twins.drive(|| cold.offset_at(tiered, time, end));
            assert_eq!(
                found,
                Ok(whole.log.segments().offset_at(time, end).unwrap()),
                "seed {seed}, time {time}"
            );
        }
        let found = twins.drive(|| cold.latest_by_time(tiered, end));
        assert_eq!(found, Ok(whole.log.segments().latest_by_time(end).unwrap()), "seed {seed}");
    }
}

#[test]
fn a_cache_file_that_rots_is_never_served_and_is_downloaded_again() {
    let batches = batches(&mut StdRng::seed_from_u64(0), 10);
    let twins = Twins::new(&batches, |end| (0, end));
    let last = &batches[9];
    let offset = last.header.base_offset.raw();
    let mut slice = twins.read(&twins.tiered, offset, -1).unwrap().slice.unwrap();
    let file = twins.disk.open(slice.path(), OpenMode::default()).unwrap();
    file.write_all_at(&[IoSlice::new(b"rot")], slice.position() + slice.len() as u64 - 4).unwrap();
    assert_eq!(twins.tiered.check(&mut slice), Err(ErrorCode::KAFKA_STORAGE_ERROR));
    let read = twins.read(&twins.tiered, offset, -1).unwrap();
    assert_eq!(first_batch(read).unwrap().to_bytes(), last.to_bytes());
    assert!(!twins.disk.exists(slice.path()).unwrap() && !twins.tiered.log.integrity().is_corrupt());
}

#[test]
fn a_corrupt_part_is_reported_and_never_served() {
    let batches = batches(&mut StdRng::seed_from_u64(0), 1);
    for at in (0..batches[0].len()).step_by(4) {
        let twins = Twins::new(&batches, |end| (0, end));
        for content in twins.store.objects.lock().values_mut() {
            let mut flipped = content.to_vec();
            flipped[at] ^= 0x80;
            *content = flipped.into();
        }
        assert_eq!(twins.read(&twins.tiered, 0, -1).err(), Some(ErrorCode::KAFKA_STORAGE_ERROR), "byte {at}");
        assert!(twins.tiered.remote.lost_object().is_some());
        assert!(twins.disk.list(Path::new("/data/cache")).unwrap().is_empty());
        let head = twins.tiered.remote.head().unwrap().starting_at(twins.tiered.high_watermark());
        twins.tiered.remote.learn_head(StoredHead { head, version: Some(1) });
        assert!(twins.tiered.remote.lost_object().is_none());
    }
}

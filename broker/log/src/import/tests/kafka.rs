//! A test fixture: one partition in Kafka's file formats, generated from a random seed, on a simulated disk.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::{Path, PathBuf};

use bytes::BufMut;
use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, BatchProducer, Marker, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use loggos_storage::disk::{Disk, OpenMode};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::producers::ProducerStateManager;
use crate::segment::file_name;

pub const KAFKA: &str = "/kafka";
pub const NOW: Timestamp = Timestamp::new(1_000_000);
const SEGMENT_BATCHES: usize = 60;

pub struct Kafka {
    pub disk: SimDisk,
    pub batches: Vec<Batch>,
    pub bases: Vec<Offset>,
    pub end: Offset,
    pub producers: ProducerStateManager,
}

pub fn path(base: Offset, suffix: &str) -> PathBuf {
    Path::new(KAFKA).join("t-0").join(file_name(base, suffix))
}

pub fn data(rng: &mut SmallRng, options: BatchOptions) -> Batch {
    let mut builder = BatchBuilder::new(options);
    for _ in 0..rng.random_range(1..4) {
        let key = [rng.random_range(0..16u8)];
        let value = vec![rng.random::<u8>(); rng.random_range(0..900)];
        let timestamp = Timestamp::new(rng.random_range(1..NOW.raw()));
        builder.push(&RecordView { timestamp, key: Some(&key), value: Some(&value), headers: &[] });
    }
    builder.build()
}

impl Kafka {
    /// A partition of three segments after a clean shutdown of Kafka. With `has_gaps`, it looks compacted:
    /// the batches without a producer id are missing from the closed segments.
    pub fn new(seed: u64, has_gaps: bool) -> Self {
        let kafka = Self::without(seed, &|_| has_gaps);
        if has_gaps {
            kafka.checkpoint("cleaner-offset", kafka.bases[2]);
        }
        kafka
    }

    /// Like `new`, but without a `cleaner-offset-checkpoint` file. `is_removed` gets a batch's index within
    /// its segment, and says whether compaction has removed that batch.
    pub fn without(seed: u64, is_removed: &dyn Fn(usize) -> bool) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let disk = SimDisk::new(seed, Faults::default());
        disk.create_dir_all(&Path::new(KAFKA).join("t-0")).unwrap();
        let mut kafka = Self {
            disk,
            batches: Vec::new(),
            bases: Vec::new(),
            end: Offset::ZERO,
            producers: ProducerStateManager::default(),
        };
        let mut epochs = vec![(3, 0)];
        for _ in 0..3 {
            let base = kafka.end;
            let first = kafka.batches.len();
            for at in 0..SEGMENT_BATCHES {
                let mut batch = kafka.next_batch(&mut rng);
                if kafka.end > Offset::ZERO && rng.random_bool(0.03) {
                    epochs.push((epochs[epochs.len() - 1].0 + 2, kafka.end.raw()));
                }
                batch.header.base_offset = kafka.end;
                batch.header.leader_epoch = LeaderEpoch::new(epochs[epochs.len() - 1].0);
                kafka.end = batch.header.next_offset();
                if !is_removed(at) || batch.header.has_producer() || kafka.bases.len() == 2 {
                    kafka.producers.appended(&batch, NOW);
                    kafka.batches.push(batch);
                }
            }
            kafka.write_segment(base, first);
            kafka.bases.push(base);
        }
        let lines: Vec<String> = epochs.iter().map(|(epoch, start)| format!("{epoch} {start}\n")).collect();
        kafka
            .put("t-0/leader-epoch-checkpoint", format!("0\n{}\n{}", lines.len(), lines.concat()).as_bytes());
        kafka.put("t-0/partition.metadata", b"version: 0\ntopic_id: AQEBAQEBAQEBAQEBAQEBAQ");
        kafka.put(".kafka_cleanshutdown", b"");
        kafka.checkpoint("replication-offset", kafka.end);
        kafka.checkpoint("recovery-point-offset", kafka.end);
        kafka
    }

    /// A random batch or transaction marker. Producers 0 and 1 are transactional, producer 2 is idempotent,
    /// and the other batches have no producer id.
    fn next_batch(&self, rng: &mut SmallRng) -> Batch {
        let id = ProducerId::new(rng.random_range(0..5));
        let epoch = ProducerEpoch::new(1);
        let state = self.producers.state(id);
        if state.is_some_and(|state| state.transaction.is_some()) && rng.random_bool(0.4) {
            return Marker {
                producer_id: id,
                producer_epoch: epoch,
                committed: rng.random(),
                coordinator_epoch: 7,
            }
            .to_batch(NOW);
        }
        let base_sequence = state.map_or(Sequence::new(0), |state| state.next_sequence);
        let producer = (id.raw() < 3).then_some(BatchProducer { id, epoch, base_sequence });
        data(rng, BatchOptions { producer, transactional: id.raw() < 2, ..BatchOptions::default() })
    }

    fn write_segment(&self, base: Offset, first: usize) {
        let [mut log, mut index, mut times, mut aborted, mut states] = [const { Vec::<u8>::new() }; 5];
        let mut indexed_at = 0;
        let mut greatest = (-1, 0);
        let mut timed = -1;
        let mut add_time = |(time, relative): (i64, u32)| {
            if time > std::mem::replace(&mut timed, time) {
                times.put_i64(time);
                times.put_u32(relative);
            }
        };
        for batch in &self.batches[first..] {
            let relative = (batch.header.last_offset().raw() - base.raw()) as u32;
            if batch.header.max_timestamp.raw() > greatest.0 {
                greatest = (batch.header.max_timestamp.raw(), relative);
            }
            if log.len() - indexed_at > 4096 {
                indexed_at = log.len();
                index.put_u32(relative);
                index.put_u32(indexed_at as u32);
                add_time(greatest);
            }
            log.extend(batch.to_bytes());
        }
        add_time(greatest);
        for one in self.producers.aborted(base..self.end) {
            aborted.put_i16(0);
            for number in [one.producer_id.raw(), one.first_offset.raw(), one.last_offset.raw(), 0] {
                aborted.put_i64(number);
            }
        }
        states.put_u32(self.producers.states().count() as u32);
        for (id, state) in self.producers.states() {
            let last = state.batches.back().unwrap();
            states.put_i64(id.raw());
            states.put_i16(state.epoch.raw());
            states.put_i32(last.last.raw());
            states.put_i64(last.last_offset.raw());
            states.put_i32(last.last.raw() - last.first.raw());
            states.put_i64(last.timestamp.raw());
            states.put_i32(state.last_marker.map_or(-1, |marker| marker.coordinator_epoch));
            states.put_i64(state.first_offset().map_or(-1, Offset::raw));
        }
        let crc = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &states) as u32;
        self.put(path(self.end, ".snapshot"), &[&[0, 1][..], &crc.to_be_bytes(), &states].concat());
        for (suffix, bytes) in
            [(".log", log), (".index", index), (".timeindex", times), (".txnindex", aborted)]
        {
            self.put(path(base, suffix), &bytes);
        }
    }

    /// Writes a file durably, in place if it exists.
    pub fn put(&self, name: impl AsRef<Path>, bytes: &[u8]) {
        put(&self.disk, &Path::new(KAFKA).join(name), bytes);
    }

    pub fn checkpoint(&self, name: &str, offset: Offset) {
        self.put(format!("{name}-checkpoint"), format!("0\n1\nt 0 {offset}\n").as_bytes());
    }

    /// Makes the files look as they do after an unclean shutdown of Kafka.
    pub fn kill(&self) {
        self.disk.remove_file(&Path::new(KAFKA).join(".kafka_cleanshutdown")).unwrap();
        self.disk.remove_file(&path(self.end, ".snapshot")).unwrap();
        self.checkpoint("recovery-point-offset", self.bases[2]);
    }
}

pub fn put(disk: &SimDisk, path: &Path, bytes: &[u8]) {
    let file = disk.open(path, OpenMode { create: true, truncate: true, ..OpenMode::default() }).unwrap();
    file.write_all_at(&[IoSlice::new(bytes)], 0).and_then(|()| file.sync_data()).unwrap();
    disk.sync_dir(Path::new(KAFKA)).unwrap();
}

/// The content of the files under `dir`.
pub fn contents(disk: &SimDisk, dir: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |(path, len): (PathBuf, usize)| {
        let mut bytes = vec![0; len];
        disk.open(&path, OpenMode::default()).unwrap().read_exact_at(&mut bytes, 0).unwrap();
        (path, bytes)
    };
    disk.files().into_iter().filter(|(path, _)| path.starts_with(dir)).map(read).collect()
}

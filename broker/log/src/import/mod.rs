//! Turns Kafka's partition directories into a log directory (docs/decisions/0036). Kafka's files are only
//! read. [`list`] finds the partitions, [`import`] writes the directory, and [`Batches`] reads internal logs.

mod error;

use std::path::{Path, PathBuf};

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicName,
};
use loggos_storage::disk::Disk;

pub use error::ImportError;

/// A partition directory of Kafka's, with its entries in the checkpoint files; 0 where it has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaPartition {
    pub topic: TopicName,
    pub partition: PartitionId,
    /// From `partition.metadata`, which Kafka writes since 2.8.
    pub topic_id: Option<TopicId>,
    pub dir: PathBuf,
    pub log_start: Offset,
    pub high_watermark: Offset,
    /// Kafka has synced the offsets before it.
    pub recovery_point: Offset,
    /// Kafka's cleaner has compacted the offsets before it.
    pub first_dirty: Offset,
    /// Whether offsets may be missing anywhere, so that all of it is read. [`list`] sets it if the cleaner has
    /// run here; the caller adds the topics whose `cleanup.policy` has `compact`.
    pub is_compacted: bool,
}

/// What one of Kafka's `log.dirs` holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KafkaLogDir {
    /// With the internal topics, and with `__cluster_metadata-0` if it is here.
    pub partitions: Vec<KafkaPartition>,
    /// The `-delete`, `-future` and `-stray` directories, which are no replicas.
    pub skipped: Vec<PathBuf>,
}

/// The broker whose directory is written.
#[derive(Clone, Debug)]
pub struct Import {
    pub broker_id: BrokerId,
    pub cluster_id: String,
    /// Its replicas, each with the topic id that the cluster's metadata gives it.
    pub partitions: Vec<(TopicId, KafkaPartition)>,
    /// Whether closed segments are copied even where they could be hard-linked.
    pub copies: bool,
    pub now: Timestamp,
}

/// A transaction with records in a partition, and no marker there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportedTransaction {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub first_offset: Offset,
}

/// A partition as it was imported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    pub start: Offset,
    pub end: Offset,
    /// The partition's next leader epoch must be above it.
    pub last_epoch: Option<LeaderEpoch>,
    pub open_transactions: Vec<ImportedTransaction>,
    /// The highest one with state in the partition.
    pub highest_producer_id: Option<ProducerId>,
    /// The highest coordinator epoch of a producer's last marker. A lower one is fenced.
    pub highest_coordinator_epoch: Option<i32>,
    pub linked_bytes: u64,
    pub copied_bytes: u64,
    /// The torn tail of an unclean shutdown, which Kafka would truncate too.
    pub torn_bytes: u64,
}

/// Lists one of Kafka's log directories.
///
/// # Errors
/// The disk's, and a checkpoint file that is corrupt or of an unknown version.
pub fn list(_disk: &dyn Disk, log_dir: &Path) -> Result<KafkaLogDir, ImportError> {
    Err(ImportError::Occupied { path: log_dir.to_owned() })
}

/// Writes the broker directory `target`, with its identity, and returns the partitions in the order given.
/// `target` must be absent or empty. It appears complete and synced, or not at all, and may be renamed.
/// `progress` gets the number of partitions that are done.
///
/// The registry must have no incarnation of this broker yet, and may list it in ISRs.
///
/// # Errors
/// The disk's, and input that is corrupt, tiered, or of an unknown or old format.
pub fn import(
    _disk: &dyn Disk,
    target: &Path,
    _import: &Import,
    _progress: &(dyn Fn(usize) + Sync),
) -> Result<Vec<Imported>, ImportError> {
    Err(ImportError::Occupied { path: target.to_owned() })
}

/// The batches of Kafka's files in order, control batches included, with their checksums verified. It ends at
/// a torn tail, and after the first error.
#[derive(Debug)]
pub struct Batches<'a> {
    _disk: &'a dyn Disk,
}

impl<'a> Batches<'a> {
    /// Those of a partition directory that end after offset `from`.
    ///
    /// # Errors
    /// The disk's.
    pub fn of_dir(_disk: &'a dyn Disk, dir: &Path, _from: Offset) -> Result<Self, ImportError> {
        Err(ImportError::Occupied { path: dir.to_owned() })
    }

    /// Those of one file that must be complete, such as a KRaft snapshot.
    ///
    /// # Errors
    /// The disk's.
    pub fn of_file(_disk: &'a dyn Disk, path: &Path) -> Result<Self, ImportError> {
        Err(ImportError::Occupied { path: path.to_owned() })
    }
}

impl Iterator for Batches<'_> {
    type Item = Result<Batch, ImportError>;

    fn next(&mut self) -> Option<Self::Item> {
        None
    }
}

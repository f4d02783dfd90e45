//! Which partitions Kafka's log directories hold, and which files are their segments.

use std::io;
use std::path::{Path, PathBuf};

use loggos_protocol::ids::{Offset, PartitionId, TopicId, TopicName};
use loggos_storage::disk::{DirEntry, Disk, OpenMode};

use super::error::LogImportError;
use super::formats::{self, DirName, KafkaFileError, OFFSET_MAX};
use crate::segment::{LOG_SUFFIX, swap};

pub(super) const EPOCHS_FILE: &str = "leader-epoch-checkpoint";
const CLEAN_SHUTDOWN_FILE: &str = ".kafka_cleanshutdown";
/// The size limit for Kafka's small files. No real file comes near this size.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// One of Kafka's partition directories, with its offsets from Kafka's checkpoint files. An offset without an
/// entry is 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaPartition {
    pub topic: TopicName,
    pub partition: PartitionId,
    /// From `partition.metadata`, which Kafka writes since 2.8.
    pub topic_id: Option<TopicId>,
    pub dir: PathBuf,
    pub log_start: Offset,
    pub high_watermark: Offset,
    /// Kafka has synced all offsets below this offset.
    pub recovery_point: Offset,
    /// Kafka's cleaner has compacted all offsets below this offset.
    pub first_dirty: Offset,
    /// Whether offsets may be missing anywhere, so that the whole partition has to be read. [`list`] sets the
    /// flag if Kafka's cleaner has run on the partition. The caller also sets it for topics whose
    /// `cleanup.policy` includes `compact`.
    pub is_compacted: bool,
}

/// What one of Kafka's `log.dirs` holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KafkaLogDir {
    /// All partitions, including internal topics, and `__cluster_metadata-0` if that is in this directory.
    pub partitions: Vec<KafkaPartition>,
    /// The `-delete`, `-future` and `-stray` directories, which are not imported.
    pub skipped: Vec<PathBuf>,
}

/// One of Kafka's segment files.
#[derive(Clone, Debug)]
pub(super) struct KafkaSegmentFile {
    pub base: Offset,
    pub path: PathBuf,
    pub len: u64,
    pub modified: i64,
}

pub(super) fn read_only() -> OpenMode {
    OpenMode { read_only: true, ..OpenMode::default() }
}

/// Parses a small file; `None` if it is missing.
pub(super) fn parse<T>(
    disk: &dyn Disk,
    path: &Path,
    parser: impl FnOnce(&[u8]) -> Result<T, KafkaFileError>,
) -> Result<Option<T>, LogImportError> {
    let read = disk.open(path, read_only()).and_then(|file| {
        let len = file.len()?;
        if len > FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let mut bytes = vec![0; len as usize];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(bytes)
    });

    match read {
        Ok(bytes) => parser(&bytes).map(Some).map_err(|how| LogImportError::malformed(path, how)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(LogImportError::io("read", path)(error)),
    }
}

/// Lists one of Kafka's log directories.
///
/// # Errors
/// Disk errors, a checkpoint file that is corrupt or of an unknown version, and a tiered partition.
pub fn list(disk: &dyn Disk, log_dir: &Path) -> Result<KafkaLogDir, LogImportError> {
    let checkpoint =
        |name: &str| parse(disk, &log_dir.join(name), formats::offsets).map(Option::unwrap_or_default);
    let starts = checkpoint("log-start-offset-checkpoint")?;
    let high_watermarks = checkpoint("replication-offset-checkpoint")?;
    let recovery_points = checkpoint("recovery-point-offset-checkpoint")?;
    let cleaned = checkpoint("cleaner-offset-checkpoint")?;

    let mut found = KafkaLogDir::default();
    for entry in disk.list(log_dir).map_err(LogImportError::io("list", log_dir))? {
        let dir = log_dir.join(&entry.name);
        let key = match formats::dir_name(&entry.name) {
            // Also try to list the entry, because a symbolic link to a directory doesn't have `is_dir` set.
            DirName::Replica(topic, partition) if entry.is_dir || disk.list(&dir).is_ok() => {
                (topic, partition)
            }
            DirName::Leftover => {
                found.skipped.push(dir);
                continue;
            }
            _ => continue,
        };

        // Refuse a partition whose first records are only in tiered storage. A partition that Kafka's cleaner
        // has run on needs no check, because Kafka doesn't tier compacted topics.
        if let Some(start) = starts.get(&key)
            && !cleaned.contains_key(&key)
        {
            check_local(disk, &dir, *start)?;
        }

        let of = |offsets: &formats::CheckpointOffsets| offsets.get(&key).copied().unwrap_or_default();
        found.partitions.push(KafkaPartition {
            topic: key.0.clone(),
            partition: key.1,
            topic_id: parse(disk, &dir.join("partition.metadata"), formats::topic_id)?.flatten(),
            dir,
            log_start: of(&starts),
            high_watermark: of(&high_watermarks),
            recovery_point: of(&recovery_points),
            first_dirty: of(&cleaned),
            is_compacted: cleaned.contains_key(&key),
        });
    }
    Ok(found)
}

/// Fails if the log start offset `start` is before the first local segment, which shows a tiered log. After a
/// crash of Kafka, `start` may just be outdated, so the log then counts as tiered only if its first leader
/// epoch also begins before that segment.
fn check_local(disk: &dyn Disk, dir: &Path, start: Offset) -> Result<(), LogImportError> {
    let first = entries(disk, dir)?.iter().find_map(|entry| offset_of(entry, LOG_SUFFIX));
    let Some(local_start) = first.filter(|first| start < *first) else { return Ok(()) };

    let epochs = parse(disk, &dir.join(EPOCHS_FILE), formats::epochs).ok().flatten().unwrap_or_default();
    if is_clean(disk, dir)? || epochs.first().is_some_and(|(_, first)| *first < local_start) {
        return Err(LogImportError::Tiered { path: dir.to_owned(), start, local_start });
    }
    Ok(())
}

/// Whether the Kafka broker that owns this partition directory has shut down cleanly.
pub(super) fn is_clean(disk: &dyn Disk, dir: &Path) -> Result<bool, LogImportError> {
    let path = dir.with_file_name(CLEAN_SHUTDOWN_FILE);
    disk.exists(&path).map_err(LogImportError::io("look for", &path))
}

pub(super) fn entries(disk: &dyn Disk, dir: &Path) -> Result<Vec<DirEntry>, LogImportError> {
    disk.list(dir).map_err(LogImportError::io("list", dir))
}

/// The offset that a file with this suffix is named after.
pub(super) fn offset_of(entry: &DirEntry, suffix: &str) -> Option<Offset> {
    swap::base_of(&entry.name, suffix).filter(|base| (Offset::ZERO..=OFFSET_MAX).contains(base))
}

/// The files with this suffix, by base offset.
pub(super) fn files(
    disk: &dyn Disk,
    dir: &Path,
    entries: &[DirEntry],
    suffix: &str,
) -> Result<Vec<KafkaSegmentFile>, LogImportError> {
    let found = entries.iter().filter(|entry| entry.name.ends_with(suffix)).map(|entry| {
        let path = dir.join(&entry.name);
        let base =
            offset_of(entry, suffix).ok_or_else(|| LogImportError::CorruptFile { path: path.clone() })?;
        // Open the file for its length, because the listing gives the length of a symbolic link itself.
        let len = disk
            .open(&path, read_only())
            .and_then(|file| file.len())
            .map_err(LogImportError::io("read", &path))?;
        Ok(KafkaSegmentFile { base, path, len, modified: entry.modified })
    });
    found.collect()
}

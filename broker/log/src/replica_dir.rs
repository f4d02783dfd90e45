//! The directories of replicas: their names, creation and removal, and foreign files at their paths.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use loggos_protocol::ids::{PartitionId, TopicId};
use loggos_storage::disk::{DirEntry, Disk, DiskFile, OpenMode, is_unreadable};
use serde::{Deserialize, Serialize};

use crate::LogId;
use crate::entry::Replica;
use crate::producer_store::{ABORTED_SUFFIX, SNAPSHOT_SUFFIX};
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX};

const REPLICA_FILE: &str = "replica.json";
pub(super) const DELETED_SUFFIX: &str = ".deleted";
/// The suffix for a foreign file or directory that occupied a replica's path.
const ASIDE_SUFFIX: &str = ".aside";
/// Where stray replicas are kept, in the log directory.
pub(super) const STRAYS: &str = "stray";
/// The longest name that file systems take, in bytes. The longest topic name leaves no space for a suffix.
const NAME_MAX: usize = 255;

#[derive(Serialize, Deserialize)]
pub(super) struct ReplicaFile {
    pub topic: String,
    pub topic_id: String,
    pub partition: PartitionId,
    pub incarnation: u64,
}

impl ReplicaFile {
    /// Reads a directory's file; `None` if it is missing or unreadable.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(REPLICA_FILE);
        let file = match disk.open(&path, OpenMode { read_only: true, ..OpenMode::default() }) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            opened => opened?,
        };

        let mut bytes = vec![0; file.len()? as usize];
        match file.read_exact_at(&mut bytes, 0) {
            Err(error) if is_unreadable(&error) => return Ok(None),
            read => read?,
        }
        Ok(serde_json::from_slice(&bytes).ok())
    }

    /// The replica that owns the directory.
    pub(super) fn replica(&self) -> Option<Replica> {
        let topic_id = TopicId::parse(&self.topic_id)?;
        Some(Replica { topic_id, partition: self.partition, incarnation: self.incarnation })
    }
}

pub(super) fn path_of(dir: &Path, topic: &str, partition: PartitionId) -> PathBuf {
    dir.join(format!("{topic}-{partition}"))
}

/// Creates a replica's directory, with its `replica.json`.
pub(super) fn create(disk: &dyn Disk, dir: &Path, id: &LogId) -> io::Result<PathBuf> {
    let path = path_of(dir, id.topic.as_str(), id.partition);
    if disk.exists(&path)? {
        // Two topics were created at once whose names this file system doesn't distinguish.
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "another replica's directory is there"));
    }

    disk.create_dir_all(&path)?;
    let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
    let file = disk.open(&path.join(REPLICA_FILE), mode)?;
    write_identity(file.as_ref(), id)?;
    Ok(path)
}

/// Makes the `replica.json` in `path` durable. Until the log's first checkpoint the journal can restore it;
/// afterwards it alone identifies the log if the checkpoint is corrupt.
pub(super) fn sync_identity(
    disk: &dyn Disk,
    path: &Path,
    id: &LogId,
    owns_path: impl Fn() -> bool,
) -> io::Result<()> {
    let file = match disk.open(&path.join(REPLICA_FILE), OpenMode::default()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    // Checked after the open, so that the file can't be that of a new topic of this name.
    if !owns_path() {
        return Ok(());
    }

    // A failed writeback drops the page, and a later sync then succeeds without it.
    write_identity(file.as_ref(), id)?;
    file.sync_data()
}

fn write_identity(file: &dyn DiskFile, id: &LogId) -> io::Result<()> {
    let identity = ReplicaFile {
        topic: id.topic.as_str().to_owned(),
        topic_id: id.topic_id.to_string(),
        partition: id.partition,
        incarnation: id.incarnation,
    };
    file.write_all_at(&[IoSlice::new(&serde_json::to_vec(&identity)?)], 0)
}

/// Renames a directory and removes it, so that a crash leaves a name that marks it as deleted. Returns the
/// new path for a retry if it can't be removed yet, as on NFS while its files are open; the old name is free
/// anyway.
pub(super) fn remove(disk: &dyn Disk, path: &Path) -> io::Result<Option<PathBuf>> {
    let Some(renamed) = mark_deleted(disk, path)? else { return Ok(None) };
    match disk.remove_dir_all(&renamed) {
        Ok(()) => Ok(None),
        Err(_) => Ok(Some(renamed)),
    }
}

/// Renames a directory so that its name marks it as deleted, and returns the new path if it existed.
pub(super) fn mark_deleted(disk: &dyn Disk, path: &Path) -> io::Result<Option<PathBuf>> {
    if !disk.exists(path)? {
        return Ok(None);
    }
    let aside = free_name(disk, path, DELETED_SUFFIX)?;
    disk.rename(path, &aside)?;
    Ok(Some(aside))
}

/// Frees the path of a new replica. Leftovers of an older topic of this name are removed; foreign files are
/// moved aside.
///
/// # Errors
/// `AlreadyExists` if a replica that is `in_use` is there, as on file systems that take `Orders` for
/// `orders`.
pub(super) fn clear(
    disk: &dyn Disk,
    path: &Path,
    in_use: impl Fn(&Replica) -> bool,
) -> io::Result<Option<PathBuf>> {
    if !disk.exists(path)? {
        return Ok(None);
    }

    match ReplicaFile::read(disk, path) {
        Ok(Some(identity)) if identity.replica().is_some_and(|replica| in_use(&replica)) => {
            let why = format!("the directory of {}-{} is there", identity.topic, identity.partition);
            Err(io::Error::new(io::ErrorKind::AlreadyExists, why))
        }
        Ok(None) if !disk.list(path).is_ok_and(|found| found.iter().all(|entry| is_ours(&entry.name))) => {
            let aside = move_aside(disk, path)?;
            let path = path.display();
            let aside = aside.display();
            tracing::warn!(%path, %aside, "foreign files occupied a replica's path; moved them aside");
            Ok(None)
        }
        Ok(_) => remove(disk, path),
        Err(error) => Err(error),
    }
}

/// Renames a file or directory, so that its name is free; returns the new one.
pub(super) fn move_aside(disk: &dyn Disk, path: &Path) -> io::Result<PathBuf> {
    let aside = free_name(disk, path, ASIDE_SUFFIX)?;
    disk.rename(path, &aside)?;
    Ok(aside)
}

/// Whether a directory is named like a replica's, and has a segment with bytes.
pub(super) fn is_replica_with_records(disk: &dyn Disk, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_segment =
        |entry: &DirEntry| entry.len > 0 && entry.name.ends_with(LOG_SUFFIX) && is_ours(&entry.name);
    name.rsplit_once('-').is_some_and(|(_, partition)| partition.parse::<u32>().is_ok())
        && disk.list(path).is_ok_and(|entries| entries.iter().any(is_segment))
}

/// Whether a file in a directory without a `replica.json` may be a replica's leftover.
fn is_ours(name: &str) -> bool {
    let base = [LOG_SUFFIX, INDEX_SUFFIX, SNAPSHOT_SUFFIX, ABORTED_SUFFIX]
        .iter()
        .find_map(|suffix| name.strip_suffix(suffix));
    name == REPLICA_FILE
        || base.is_some_and(|base| base.len() == 20 && base.bytes().all(|b| b.is_ascii_digit()))
}

/// An unused name beside `path`, with this suffix, and within `NAME_MAX`.
fn free_name(disk: &dyn Disk, path: &Path, suffix: &str) -> io::Result<PathBuf> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    for number in 0.. {
        let end = if number == 0 { suffix.to_owned() } else { format!(".{number}{suffix}") };
        let max_len = NAME_MAX - end.len();
        // The end is kept, because only the partition number tells a wide topic's directories apart.
        let excess = name.len().saturating_sub(max_len);
        let start = (excess..name.len()).find(|at| name.is_char_boundary(*at)).unwrap_or(name.len());

        let found = path.with_file_name(format!("{}{end}", &name[start..]));
        if !disk.exists(&found)? {
            return Ok(found);
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

/// The directories of a log directory's stray replicas.
pub(super) fn strays(disk: &dyn Disk, log_dir: &Path) -> Vec<PathBuf> {
    let children = |parent: PathBuf| {
        let entries = disk.list(&parent).unwrap_or_default();
        entries.into_iter().map(move |entry| parent.join(entry.name))
    };
    children(log_dir.join(STRAYS)).flat_map(children).collect()
}

/// The stray replicas whose former paths are vacant.
pub(super) fn moved_to_strays(disk: &dyn Disk, log_dir: &Path) -> BTreeSet<Replica> {
    let moved = strays(disk, log_dir).into_iter().filter_map(|stray| {
        if disk.exists(&log_dir.join(stray.file_name()?)).ok()? {
            return None;
        }
        ReplicaFile::read(disk, &stray).ok()??.replica()
    });
    moved.collect()
}

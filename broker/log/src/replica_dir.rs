//! The directories of replicas: their names, their creation and removal, and the handling of foreign files at
//! their paths.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use loggos_protocol::ids::{PartitionId, Timestamp, TopicId, TopicName};
use loggos_storage::disk::{Disk, DiskFile, OpenMode, is_unreadable};
use serde::{Deserialize, Serialize};

use crate::LogId;
use crate::files::file_names::{DELETED_FILE, REPLICA_FILE, has_records};
use crate::files::removal::{self, DeletionReason, is_replica_file};
use crate::flush::journal_entry::ReplicaIncarnation;

const DELETED_SUFFIX: &str = ".deleted";
/// The suffix with which a file or directory that Loggos didn't create is renamed, if it occupies the path
/// that a new replica needs.
const ASIDE_SUFFIX: &str = ".aside";
/// The subdirectory of the log directory for stray replicas: directories whose records are not served, but
/// that the broker has no reason to delete.
const STRAYS: &str = "stray";
/// The longest file name that file systems accept, in bytes. A directory name with the longest topic name has
/// no space left for a suffix, and so is shortened when it gets one.
const NAME_MAX: usize = 255;

#[derive(Serialize, Deserialize)]
pub(super) struct ReplicaFile {
    pub topic: String,
    pub topic_id: String,
    pub partition: PartitionId,
    pub incarnation: u64,
}

impl ReplicaFile {
    /// Reads the `replica.json` in `dir`. `None` if the file is missing or unreadable.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(REPLICA_FILE);
        let file = match disk.open(&path, OpenMode { read_only: true, ..OpenMode::default() }) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            opened => opened?,
        };

        let mut bytes = vec![0; file.len()? as usize];
        match file.read_exact_with_retries(&mut bytes, 0) {
            Err(error) if is_unreadable(&error) => return Ok(None),
            read => read?,
        }
        Ok(serde_json::from_slice(&bytes).ok())
    }

    /// The replica that owns the directory.
    pub(super) fn replica(&self) -> Option<ReplicaIncarnation> {
        let topic_id = TopicId::parse(&self.topic_id)?;
        Some(ReplicaIncarnation { topic_id, partition: self.partition, incarnation: self.incarnation })
    }

    pub(super) fn log_id(&self) -> Option<LogId> {
        // A corrupt topic name must not produce a path outside the log directory.
        if self.topic.contains('/') {
            return None;
        }

        let ReplicaIncarnation { topic_id, partition, incarnation } = self.replica()?;
        Some(LogId { topic_id, topic: TopicName::new(self.topic.as_str()), partition, incarnation })
    }
}

pub(super) fn path_of(dir: &Path, topic: &str, partition: PartitionId) -> PathBuf {
    dir.join(format!("{topic}-{partition}"))
}

/// Creates a replica's directory, with its `replica.json`.
pub(super) fn create(disk: &dyn Disk, dir: &Path, id: &LogId) -> io::Result<PathBuf> {
    let path = path_of(dir, id.topic.as_str(), id.partition);
    if disk.exists(&path)? {
        // This happens when two topics are created at once whose names this file system doesn't distinguish,
        // such as `Orders` and `orders`.
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "another replica's directory is there"));
    }

    disk.create_dir_all(&path)?;
    create_identity(disk, &path, id)?;
    Ok(path)
}

pub(super) fn create_identity(disk: &dyn Disk, path: &Path, id: &LogId) -> io::Result<()> {
    let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
    let file = disk.open(&path.join(REPLICA_FILE), mode)?;
    write_identity(file.as_ref(), id)
}

/// Writes `id`, which has a new incarnation number, to the `replica.json` of an unserved (stray) directory
/// that becomes a served replica again. The file is replaced atomically, so no crash leaves the replica
/// without an identity.
pub(super) fn rewrite_identity(disk: &dyn Disk, path: &Path, id: &LogId) -> io::Result<()> {
    disk.replace(&path.join(REPLICA_FILE), &identity_of(id)?)
}

/// Makes the `replica.json` in `path` durable. Until the log's first checkpoint, the journal can restore the
/// file. Afterwards only this file identifies the log if the checkpoint is corrupt.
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
    // Check that the path still belongs to this log only after opening the file. With the opposite order, a
    // new topic of the same name could take the path in between, and its file would be overwritten.
    if !owns_path() {
        return Ok(());
    }

    // Write the content again: a failed writeback drops the dirty page, and a later sync then succeeds
    // without the data.
    write_identity(file.as_ref(), id)?;
    file.sync_data()
}

fn write_identity(file: &dyn DiskFile, id: &LogId) -> io::Result<()> {
    file.write_all_at(&[IoSlice::new(&identity_of(id)?)], 0)
}

fn identity_of(id: &LogId) -> io::Result<Vec<u8>> {
    let identity = ReplicaFile {
        topic: id.topic.as_str().to_owned(),
        topic_id: id.topic_id.to_string(),
        partition: id.partition,
        incarnation: id.incarnation,
    };
    Ok(serde_json::to_vec(&identity)?)
}

/// Renames the directory of a deleted replica, so that its path is free. Returns the new path if the
/// directory existed. The `deleted.json` inside lets a later start finish the deletion, which the directory's
/// name alone would not justify.
pub(super) fn mark_deleted(disk: &dyn Disk, path: &Path) -> io::Result<Option<PathBuf>> {
    if !disk.exists(path)? {
        return Ok(None);
    }

    let renamed = free_name(disk, path, DELETED_SUFFIX)?;
    disk.rename(path, &renamed)?;
    // Ignore a failure of this rename. If the broker then crashes before the removal, the next start finds no
    // `deleted.json`, and keeps the records as an unserved (stray) directory, which is safe.
    let _ = disk.rename(&renamed.join(REPLICA_FILE), &renamed.join(DELETED_FILE));
    Ok(Some(renamed))
}

pub(super) fn is_marked_deleted_by_name(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().ends_with(DELETED_SUFFIX))
}

/// Whether [`mark_deleted`] has renamed this directory, so that the directory may be removed. The name must
/// end in `.deleted`, and the directory must have a `deleted.json` or no records.
pub(super) fn is_marked_deleted(disk: &dyn Disk, path: &Path) -> bool {
    let is_marked = || disk.exists(&path.join(DELETED_FILE)).unwrap_or(false);
    is_marked_deleted_by_name(path) && (is_marked() || record_bytes(disk, path).is_ok_and(|bytes| bytes == 0))
}

/// Marks a directory as deleted and removes it. Files that can't be removed yet, as on NFS while they are
/// open, are left to the next start. The replica's path is free in any case.
pub(super) fn remove(disk: &dyn Disk, path: &Path, evidence: DeletionReason) -> io::Result<()> {
    if let Some(renamed) = mark_deleted(disk, path)?
        && let Err(error) = removal::remove_replica(disk, &renamed, evidence)
    {
        tracing::warn!(%error, dir = %renamed.display(), "can't remove a deleted replica's directory; retrying at the next start");
    }
    Ok(())
}

/// Frees the path for a new replica. A directory with records at that path is moved to `stray/`, where it is
/// kept but not served, and its new path is returned. Files that Loggos didn't create are kept under another
/// name.
///
/// # Errors
/// `AlreadyExists` if a replica that is `in_use` has the path, as on file systems that don't distinguish
/// `Orders` from `orders`.
pub(super) fn clear(
    disk: &dyn Disk,
    path: &Path,
    now: Timestamp,
    in_use: impl Fn(&ReplicaIncarnation) -> bool,
) -> io::Result<Option<PathBuf>> {
    if !disk.exists(path)? {
        return Ok(None);
    }

    if let Some(identity) = ReplicaFile::read(disk, path)?
        && identity.replica().is_some_and(|replica| in_use(&replica))
    {
        let why = format!("the directory of {}-{} is there", identity.topic, identity.partition);
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
    }

    if record_bytes(disk, path).is_ok_and(|bytes| bytes > 0) {
        let stray = move_to_strays(disk, path.parent().unwrap_or(path), path, now)?;
        tracing::warn!(path = %path.display(), dir = %stray.display(), "other records occupied a replica's path: they are set aside");
        return Ok(Some(stray));
    }

    if disk.list(path).is_ok_and(|entries| entries.iter().all(is_replica_file)) {
        remove(disk, path, DeletionReason::Empty)?;
    } else {
        let aside = move_aside(disk, path)?;
        tracing::warn!(path = %path.display(), aside = %aside.display(), "foreign files occupied a replica's path; moved them aside");
    }
    Ok(None)
}

/// Creates a new *shelf*: a directory `stray/<time>`, into which replicas are moved that stop being served at
/// the same time, but must not be deleted.
pub(super) fn new_shelf(disk: &dyn Disk, log_dir: &Path, now: Timestamp) -> io::Result<PathBuf> {
    let mut time = now.raw();
    loop {
        let shelf = log_dir.join(STRAYS).join(time.to_string());
        if !disk.exists(&shelf)? {
            disk.create_dir_all(&shelf)?;
            return Ok(shelf);
        }
        time += 1;
    }
}

/// Makes it durable that replicas were moved into `shelf`, which is a directory `stray/<time>`. Syncs
/// `shelf`, `stray/` and the log directory, in this order.
pub(super) fn sync_shelf(disk: &dyn Disk, shelf: &Path) -> io::Result<()> {
    shelf.ancestors().take(3).try_for_each(|dir| disk.sync_dir(dir))
}

/// Durably moves a directory that no log owns to `stray/<time>/` in `log_dir`, where it is kept but not
/// served. Returns the new path.
pub(super) fn move_to_strays(
    disk: &dyn Disk,
    log_dir: &Path,
    path: &Path,
    now: Timestamp,
) -> io::Result<PathBuf> {
    let shelf = new_shelf(disk, log_dir, now)?;
    let stray = shelf.join(path.file_name().unwrap_or_default());
    disk.rename(path, &stray)?;
    sync_shelf(disk, &shelf)?;
    Ok(stray)
}

/// Renames a file or directory, so that its name is free. Returns the new path.
pub(super) fn move_aside(disk: &dyn Disk, path: &Path) -> io::Result<PathBuf> {
    let aside = free_name(disk, path, ASIDE_SUFFIX)?;
    disk.rename(path, &aside)?;
    Ok(aside)
}

/// Whether a directory's name ends in a partition number, perhaps with the suffix of a deletion.
pub(super) fn is_named_like_replica(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let has_partition = name.rsplit_once('-').is_some_and(|(_, partition)| partition.parse::<u32>().is_ok());
    has_partition || is_marked_deleted_by_name(path)
}

/// The total size of the segment files in a directory, including a `.swap` file, which is a compacted segment
/// that has yet to replace the old segments.
pub(super) fn record_bytes(disk: &dyn Disk, path: &Path) -> io::Result<u64> {
    let entries = disk.list(path)?;
    let segments = entries.iter().filter(|entry| !entry.is_dir && has_records(&entry.name));
    Ok(segments.map(|segment| segment.len).sum())
}

/// An unused name beside `path`, with this suffix, and within `NAME_MAX`.
fn free_name(disk: &dyn Disk, path: &Path, suffix: &str) -> io::Result<PathBuf> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    for number in 0.. {
        let end = if number == 0 { suffix.to_owned() } else { format!(".{number}{suffix}") };
        let max_len = NAME_MAX - end.len();
        // A long name is cut at the front, because only the partition number at the end tells a topic's
        // directories apart.
        let excess = name.len().saturating_sub(max_len);
        let start = (excess..name.len()).find(|at| name.is_char_boundary(*at)).unwrap_or(name.len());

        let found = path.with_file_name(format!("{}{end}", &name[start..]));
        if !disk.exists(&found)? {
            return Ok(found);
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

/// The paths of all replica directories under `stray/`, where a log directory keeps the replicas that it
/// neither serves nor may delete.
pub(super) fn strays(disk: &dyn Disk, log_dir: &Path) -> Vec<PathBuf> {
    let children = |parent: PathBuf| {
        let entries = disk.list(&parent).unwrap_or_default();
        entries.into_iter().map(move |entry| parent.join(entry.name))
    };
    children(log_dir.join(STRAYS)).flat_map(children).collect()
}

/// The replicas that were moved to `stray/` (kept, but not served), and at whose former path in the log
/// directory nothing exists now.
pub(super) fn moved_to_strays(disk: &dyn Disk, log_dir: &Path) -> BTreeSet<ReplicaIncarnation> {
    let moved = strays(disk, log_dir).into_iter().filter_map(|stray| {
        if disk.exists(&log_dir.join(stray.file_name()?)).ok()? {
            return None;
        }
        ReplicaFile::read(disk, &stray).ok()??.replica()
    });
    moved.collect()
}

//! Replicas' folders: what they are called, how they come and go, and what may stand in their place.
//!
//! Called by `dir` and by `recovery`.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use loggos_protocol::ids::{PartitionId, TopicId};
use loggos_storage::disk::{DirEntry, Disk, OpenMode, is_unreadable};
use serde::{Deserialize, Serialize};

use crate::LogId;
use crate::entry::Replica;
use crate::producer_files::{ABORTED_SUFFIX, SNAPSHOT_SUFFIX};
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX};

/// The name of the file that says whose a folder is.
const REPLICA_FILE: &str = "replica.json";
/// The end of the name of a folder that is being deleted.
pub(super) const DELETED_SUFFIX: &str = ".deleted";
/// The end of the name that a folder of somebody else's gets where it stood in a replica's place.
const ASIDE_SUFFIX: &str = ".aside";
/// Where stray replicas are kept, in the log directory.
pub(super) const STRAYS: &str = "stray";
/// The longest name that file systems take, in bytes. A topic of the longest name leaves nothing of it.
const NAME_MAX: usize = 255;

/// The content of `replica.json`.
#[derive(Serialize, Deserialize)]
pub(super) struct ReplicaFile {
    pub topic: String,
    pub topic_id: String,
    pub partition: PartitionId,
    pub incarnation: u64,
}

impl ReplicaFile {
    /// Reads that of a folder; `None` where there is none that can be read.
    pub(super) fn read(disk: &dyn Disk, folder: &Path) -> io::Result<Option<Self>> {
        let path = folder.join(REPLICA_FILE);
        match disk.exists(&path) {
            Ok(true) => {}
            Err(error) if error.kind() != io::ErrorKind::NotADirectory => return Err(error),
            _ => return Ok(None),
        }
        let file = disk.open(&path, OpenMode { read_only: true, ..OpenMode::default() })?;
        let mut bytes = vec![0; file.len()? as usize];
        match file.read_exact_at(&mut bytes, 0) {
            Err(error) if is_unreadable(&error) => return Ok(None),
            read => read?,
        }
        Ok(serde_json::from_slice(&bytes).ok())
    }

    /// The replica that owns the folder.
    pub(super) fn replica(&self) -> Option<Replica> {
        let topic_id = TopicId::parse(&self.topic_id)?;
        Some(Replica { topic_id, partition: self.partition, incarnation: self.incarnation })
    }
}

/// The folder of a partition's replica.
pub(super) fn folder(dir: &Path, topic: &str, partition: PartitionId) -> PathBuf {
    dir.join(format!("{topic}-{partition}"))
}

/// Makes a replica's folder, with the file that says whose it is.
pub(super) fn make(disk: &dyn Disk, dir: &Path, id: &LogId) -> io::Result<PathBuf> {
    let path = folder(dir, id.topic.as_str(), id.partition);
    if disk.exists(&path)? {
        // Two topics were asked for at once whose names this file system takes for one.
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "another replica's folder lies there"));
    }
    disk.create_dir_all(&path)?;
    let about = ReplicaFile {
        topic: id.topic.as_str().to_owned(),
        topic_id: id.topic_id.to_string(),
        partition: id.partition,
        incarnation: id.incarnation,
    };
    let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
    let file = disk.open(&path.join(REPLICA_FILE), mode)?;
    file.write_all_at(&[IoSlice::new(&serde_json::to_vec(&about)?)], 0)?;
    Ok(path)
}

/// Moves a folder aside and removes it: a crash between the two leaves a name that says so. A path that can't
/// be removed yet is returned for a retry: the folder's own name is free all the same. (On NFS files that are
/// still read keep their folder from going.)
pub(super) fn remove(disk: &dyn Disk, path: &Path) -> io::Result<Option<PathBuf>> {
    if !disk.exists(path)? {
        return Ok(None);
    }
    let aside = free_name(disk, path, DELETED_SUFFIX)?;
    disk.rename(path, &aside)?;
    Ok(disk.remove_dir_all(&aside).is_err().then_some(aside))
}

/// Sees to it that nothing stands in the place of a new replica's folder. Leftovers of an older topic of this
/// name are removed; foreign files are moved aside.
///
/// # Errors
/// `AlreadyExists` where a replica that is `in_use` lies there: on file systems that take `Orders` for `orders`.
pub(super) fn clear(
    disk: &dyn Disk,
    path: &Path,
    in_use: impl Fn(&Replica) -> bool,
) -> io::Result<Option<PathBuf>> {
    if !disk.exists(path)? {
        return Ok(None);
    }
    match ReplicaFile::read(disk, path) {
        Ok(Some(about)) if about.replica().is_some_and(|replica| in_use(&replica)) => {
            let why = format!("the folder of {}-{} lies there", about.topic, about.partition);
            Err(io::Error::new(io::ErrorKind::AlreadyExists, why))
        }
        Ok(None) if !disk.list(path).is_ok_and(|found| found.iter().all(|entry| is_ours(&entry.name))) => {
            let aside = move_aside(disk, path)?;
            let (path, aside) = (path.display(), aside.display());
            tracing::warn!(%path, %aside, "foreign files occupied a replica's path; moved them aside");
            Ok(None)
        }
        Ok(_) => remove(disk, path),
        Err(error) => Err(error),
    }
}

/// Renames a file or folder, so that its name is free; returns the new one.
pub(super) fn move_aside(disk: &dyn Disk, path: &Path) -> io::Result<PathBuf> {
    let aside = free_name(disk, path, ASIDE_SUFFIX)?;
    disk.rename(path, &aside).map(|()| aside)
}

/// Whether a folder is named like a replica's, and has a segment with bytes.
pub(super) fn is_replica_with_records(disk: &dyn Disk, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_segment =
        |entry: &DirEntry| entry.len > 0 && entry.name.ends_with(LOG_SUFFIX) && is_ours(&entry.name);
    name.rsplit_once('-').is_some_and(|(_, partition)| partition.parse::<u32>().is_ok())
        && disk.list(path).is_ok_and(|entries| entries.iter().any(is_segment))
}

/// Whether a file in a folder without a `replica.json` may be what is left of a replica.
fn is_ours(name: &str) -> bool {
    let base = [LOG_SUFFIX, INDEX_SUFFIX, SNAPSHOT_SUFFIX, ABORTED_SUFFIX]
        .iter()
        .find_map(|suffix| name.strip_suffix(suffix));
    name == REPLICA_FILE
        || base.is_some_and(|base| base.len() == 20 && base.bytes().all(|b| b.is_ascii_digit()))
}

/// A name beside `path` that nobody has, with this ending, and no longer than names may be.
fn free_name(disk: &dyn Disk, path: &Path, suffix: &str) -> io::Result<PathBuf> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    for number in 0.. {
        let end = if number == 0 { suffix.to_owned() } else { format!(".{number}{suffix}") };
        let room = NAME_MAX - end.len();
        let cut = (0..=name.len().min(room)).rev().find(|at| name.is_char_boundary(*at)).unwrap_or_default();
        let found = path.with_file_name(format!("{}{end}", &name[..cut]));
        if !disk.exists(&found)? {
            return Ok(found);
        }
    }
    Err(io::ErrorKind::AlreadyExists.into())
}

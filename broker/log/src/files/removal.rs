//! The only module through which a broker deletes files. Deleting records requires a [`DeletionReason`],
//! which is logged. The test suite `tests/tidy` forbids other removals in the broker.

use std::io;
use std::path::Path;

use loggos_storage::disk::{DirEntry, Disk};

pub(crate) use super::deletion_reason::DeletionReason;
use super::file_names::{self, LOG_SUFFIX, is_description};

/// Removes a file that may have records. A missing file is not an error.
pub(crate) fn remove_records(disk: &dyn Disk, path: &Path, evidence: DeletionReason) -> io::Result<()> {
    tracing::debug!(path = %path.display(), ?evidence, "removing a file of records");
    unless_absent(disk.remove_file(path))
}

/// Removes a file without records, such as an index or a marker file. A missing file is not an error.
pub fn remove_metadata(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    assert!(!name.ends_with(LOG_SUFFIX), "{} is removed without evidence", path.display());
    unless_absent(disk.remove_file(path))
}

/// Removes the directory of a replica, or of a copy of a replica. Files that Loggos didn't create stay, and
/// the directory then stays too.
pub(crate) fn remove_replica(disk: &dyn Disk, dir: &Path, evidence: DeletionReason) -> io::Result<()> {
    tracing::debug!(dir = %dir.display(), ?evidence, "removing a directory of records");
    let entries = match disk.list_measuring(dir, |_| false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        listed => listed?,
    };
    let (mut ours, foreign): (Vec<_>, Vec<_>) = entries.into_iter().partition(is_replica_file);

    // Remove `replica.json` and the other identifying files last, so that a crash never leaves segments whose
    // topic and partition are unknown.
    ours.sort_by_key(|entry| is_description(&entry.name));
    for entry in ours {
        unless_absent(disk.remove_file(&dir.join(entry.name)))?;
    }

    if foreign.is_empty() {
        return unless_absent(disk.remove_dir_all(dir));
    }
    tracing::warn!(dir = %dir.display(), "a deleted replica's directory stays, because it has files of others");
    Ok(())
}

/// Removes the files in `dir` whose names satisfy `is_ours`, and `dir` itself unless it has other files.
pub(crate) fn remove_own_directory(
    disk: &dyn Disk,
    dir: &Path,
    is_ours: fn(&str) -> bool,
    evidence: DeletionReason,
) -> io::Result<()> {
    let entries = match disk.list_measuring(dir, |_| false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        listed => listed?,
    };
    let is_own_file = |entry: &DirEntry| !entry.is_dir && is_ours(&entry.name);
    if entries.iter().all(is_own_file) {
        tracing::debug!(dir = %dir.display(), ?evidence, "removing a directory of records");
        return unless_absent(disk.remove_dir_all(dir));
    }

    let mut own_files = entries.iter().filter(|entry| is_own_file(entry));
    own_files.try_for_each(|entry| remove_records(disk, &dir.join(&entry.name), evidence))
}

/// Removes an import's staging directory. That is safe, because the directory has only copies of Kafka's
/// files, and hard links to them.
pub(crate) fn remove_unfinished_import(disk: &dyn Disk, staging: &Path) -> io::Result<()> {
    tracing::debug!(dir = %staging.display(), evidence = ?DeletionReason::UnfinishedCopy, "removing an import");
    disk.remove_dir_all(staging)
}

/// Whether Loggos creates files like `entry` in a replica's directory.
pub(crate) fn is_replica_file(entry: &DirEntry) -> bool {
    !entry.is_dir && file_names::is_replica_file(&entry.name)
}

fn unless_absent(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use loggos_storage::disk::FsDisk;

    use super::*;
    use crate::files::file_names::REPLICA_FILE;

    #[test]
    fn files_of_others_outlive_a_replica() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("t-0");
        let ours = ["00000000000000000000.log", "00000000000000000000.index", REPLICA_FILE];
        let theirs = ["00000000000000000000.log.bak", "backup/00000000000000000000.log", "server.log"];
        std::fs::create_dir_all(dir.join("backup")).expect("a directory");
        for name in ours.iter().chain(&theirs) {
            std::fs::write(dir.join(name), "bytes").expect("a file");
        }

        remove_replica(&FsDisk, &dir, DeletionReason::TopicDeleted).expect("removed");
        assert!(ours.iter().all(|name| !dir.join(name).exists()));
        assert!(theirs.iter().all(|name| dir.join(name).exists()));
    }

    #[test]
    #[should_panic(expected = "without evidence")]
    fn a_segment_is_no_metadata() {
        let _ = remove_metadata(&FsDisk, Path::new("/nowhere/00000000000000000000.log"));
    }
}

//! The replay fence: an empty file named `<journal position>.fence`. Journal entries before that position are
//! never applied to the segments.
//!
//! If recovery finds the checkpoint corrupt, it replays the whole journal. Old entries must not touch the
//! segments then: compaction moves batches, and an old truncation would discard the batches that have
//! bypassed the journal since. So each checkpoint leaves a fence in the journal's directory, and the log
//! cleaner leaves a fence in the log's directory.

use std::io;
use std::path::Path;

use loggos_storage::disk::{DirEntry, Disk, OpenMode};
use loggos_storage::journal::Lsn;

use super::file_names::FENCE_SUFFIX;
use super::removal::remove_metadata;

fn name(position: Lsn) -> String {
    format!("{:032x}{FENCE_SUFFIX}", u128::from_be_bytes(position.to_bytes()))
}

pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Lsn>> {
    Ok(find(&disk.list(dir)?))
}

/// The journal position in the name of the `<position>.fence` file among a directory's `entries`, if there is
/// such a file. Recovery applies no journal entry before that position.
pub(crate) fn find(entries: &[DirEntry]) -> Option<Lsn> {
    let parse = |name: &str| u128::from_str_radix(name.strip_suffix(FENCE_SUFFIX)?, 16).ok();
    entries.iter().find_map(|entry| parse(&entry.name)).map(|number| Lsn::from_bytes(number.to_be_bytes()))
}

pub(crate) fn remove(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    read(disk, dir)?.map_or(Ok(()), |position| remove_metadata(disk, &dir.join(name(position))))
}

/// Durably sets the replay fence in `dir` to `position`, so that recovery applies no earlier journal entry.
///
/// The segments must durably hold the effect of all entries before `position`: callers take it from a durable
/// checkpoint. An existing fence file is renamed, so a directory never has two.
pub(crate) fn write(disk: &dyn Disk, dir: &Path, position: Lsn) -> io::Result<()> {
    let path = dir.join(name(position));
    match read(disk, dir)? {
        Some(old) if old == position => {}
        Some(old) => disk.rename(&dir.join(name(old)), &path)?,
        None => drop(disk.open(&path, OpenMode { create: true, ..OpenMode::default() })?),
    }
    disk.sync_dir(dir)
}

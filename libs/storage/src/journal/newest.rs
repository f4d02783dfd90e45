//! The number of a journal's newest file, as the name of an empty file.
//!
//! A journal without its last file, or with a truncated one, looks like one in which less was written. So
//! every file has at least its full length, and is named here once it is durable.

use std::io;
use std::path::Path;

use crate::disk::{Disk, OpenMode};

const SUFFIX: &str = ".newest";

/// The recorded number; `None` in a journal that an earlier version wrote.
pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<u64>> {
    Ok(disk.list(dir)?.iter().find_map(|entry| entry.name.strip_suffix(SUFFIX)?.parse().ok()))
}

/// Records `number` durably, or removes the record for `None`.
pub(super) fn write(disk: &dyn Disk, dir: &Path, number: Option<u64>) -> io::Result<()> {
    let path = |number: u64| dir.join(format!("{number:012}{SUFFIX}"));
    match (read(disk, dir)?, number) {
        (Some(old), Some(new)) if old != new => disk.rename(&path(old), &path(new))?,
        (Some(old), None) => disk.remove_file(&path(old))?,
        (None, Some(new)) => drop(disk.open(&path(new), OpenMode { create: true, ..OpenMode::default() })?),
        _ => {}
    }
    // Also if nothing has changed: an earlier attempt may have ended before this sync.
    disk.sync_dir(dir)
}

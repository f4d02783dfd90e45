//! Replaces consecutive segment files by one compacted file, so that a crash leaves either the old files or
//! the new file.
//!
//! 1. The cleaner writes and syncs `<base>.cleaned`. Recovery removes such a file.
//! 2. Renaming the file to `<base>-<end>.swap` commits the swap. Recovery completes the swap from here.
//! 3. The segments and indexes of `base..end` are removed, and the file is renamed to `<base>.log`.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use loggos_protocol::ids::Offset;
use loggos_storage::disk::{DirEntry, Disk};

pub(crate) use crate::files::file_names::CLEANED_SUFFIX;
use crate::files::file_names::{COPY_EXTENSION, SWAP_SUFFIX};
use crate::files::removal::{self, DeletionReason};
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, file_name};

/// The path of the `.swap` file for the compacted segment that replaces the segments of these offsets.
/// Renaming the compacted file to this path commits the replacement: after a crash, recovery completes it.
pub(crate) fn path(dir: &Path, offsets: &Range<Offset>) -> PathBuf {
    debug_assert!(offsets.start <= offsets.end, "a swap names the segments that it removes");
    dir.join(file_name(offsets.start, "-") + &file_name(offsets.end, SWAP_SUFFIX))
}

pub(crate) fn offsets_of(name: &str) -> Option<Range<Offset>> {
    let (base, end) = name.split_once('-')?;
    Some(base_of(base, "")?..base_of(end, SWAP_SUFFIX)?)
}

pub(crate) fn base_of(name: &str, suffix: &str) -> Option<Offset> {
    let base = Offset::new(name.strip_suffix(suffix)?.parse().ok()?);
    (file_name(base, suffix) == name).then_some(base)
}

/// Completes a committed swap: removes the old segments of `offsets`, and renames the compacted `.swap` file
/// to a `.log` file. The call can be repeated after any failure.
///
/// The first directory sync makes the swap file's name durable before an old segment is removed. The second
/// makes the removals durable before the swap file is renamed, so that no old segment reappears beside the
/// new segment.
pub(crate) fn complete(disk: &dyn Disk, dir: &Path, offsets: &Range<Offset>) -> io::Result<()> {
    let swap = path(dir, offsets);
    if disk.exists(&swap)? {
        disk.sync_dir(dir)?;
        for entry in disk.list(dir)? {
            let base = base_of(&entry.name, LOG_SUFFIX).or_else(|| base_of(&entry.name, INDEX_SUFFIX));
            if base.is_some_and(|base| offsets.contains(&base)) {
                removal::remove_records(disk, &dir.join(entry.name), DeletionReason::Compacted)?;
            }
        }

        disk.sync_dir(dir)?;
        disk.rename(&swap, &dir.join(file_name(offsets.start, LOG_SUFFIX)))?;
    }
    disk.sync_dir(dir)
}

/// Lists a replica's directory, after completing or discarding an interrupted replacement of segments by a
/// compacted file (a swap). Only the segment files' lengths are looked up.
pub(crate) fn recover(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<DirEntry>> {
    let entries = disk.list_measuring(dir, |name| name.ends_with(LOG_SUFFIX))?;
    let mut has_swapped = false;
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        let copy_of = entry.name.strip_suffix(COPY_EXTENSION).and_then(|name| base_of(name, "."));
        if base_of(&entry.name, CLEANED_SUFFIX).or(copy_of).is_some() {
            removal::remove_records(disk, &dir.join(&entry.name), DeletionReason::UnfinishedCopy)?;
        } else if let Some(offsets) = offsets_of(&entry.name) {
            complete(disk, dir, &offsets)?;
            has_swapped = true;
        }
    }

    if has_swapped { disk.list(dir) } else { Ok(entries) }
}

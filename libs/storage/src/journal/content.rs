//! The names of the journal's files, and access to them outside the writer.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::disk::{Disk, OpenMode, is_full, read_lossy};
use crate::reserve::Reserve;

const SUFFIX: &str = ".journal";
/// A plain file is this much longer than a prepared one, which distinguishes them.
pub(super) const PLAIN_EXCESS: u64 = 512;

pub(super) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:012}{SUFFIX}"))
}

pub(super) struct Content {
    pub bytes: Vec<u8>,
    /// The ranges that the disk can't read; they are zero in `bytes`.
    pub unreadable: Vec<Range<usize>>,
}

impl Content {
    /// Whether something of `range` can't be read.
    pub(super) fn is_unreadable(&self, range: Range<usize>) -> bool {
        self.unreadable.iter().any(|lost| lost.start < range.end && range.start < lost.end)
    }
}

/// Reads a file, up to `max_len` bytes.
pub(super) fn read(disk: &dyn Disk, path: &Path, max_len: u64) -> io::Result<Content> {
    let file = disk.open(path, OpenMode { read_only: true, ..OpenMode::default() })?;
    let mut bytes = vec![0; file.len()?.min(max_len) as usize];
    let unreadable = read_lossy(file.as_ref(), &mut bytes, 0)?;
    if let Some(first) = unreadable.first() {
        let position = first.start;
        tracing::error!(
            path = %path.display(), position,
            "failed to read a part of a journal file; treating that part as corrupt"
        );
    }
    Ok(Content { bytes, unreadable })
}

/// Writes a range of a file over itself, and syncs it. A sync alone would skip the pages of an earlier one
/// that has failed, which Linux counts as clean.
///
/// The range is a group that the replay has just read intact, and the writer has not started yet.
pub(super) fn rewrite(
    disk: &dyn Disk,
    path: &Path,
    position: u64,
    len: usize,
    reserve: Option<&Reserve>,
) -> io::Result<()> {
    let file = disk.open(path, OpenMode::default())?;
    let mut bytes = vec![0; len];
    read_lossy(file.as_ref(), &mut bytes, position)?;

    let write = || {
        match file.write_all_at(&[IoSlice::new(&bytes)], position) {
            // A copy-on-write file system needs space for an overwrite, and a start must work without any.
            Err(error) if is_full(&error) => {}
            written => written?,
        }
        file.sync_data()
    };
    match reserve {
        Some(reserve) => reserve.spend_on(write),
        None => write(),
    }
}

/// The numbers of the existing files, ascending.
pub(super) fn numbers(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers: Vec<u64> = disk.list(dir)?.iter().filter_map(|entry| number_of(&entry.name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

pub(super) fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok()
}

//! The names of the journal's files, and how they are read and written.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::buffer::Buffer;
use crate::disk::{Disk, DiskFile, OpenMode, is_full, read_lossy};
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
    if !read_lossy(file.as_ref(), &mut bytes, position)?.is_empty() {
        // Zeros must not replace a group that may be intact. It has left the page cache, so no rewrite helps.
        return file.sync_data();
    }

    let full = match write_durably(file.as_ref(), &bytes, position, true, reserve) {
        Err(error) if is_full(&error) => error,
        rewritten => return rewritten,
    };

    // A start must work without any space, and a group that the disk has already needs no rewrite. The first
    // sync may still fail for the pages of the refused write.
    match file.sync_data() {
        Err(error) if is_full(&error) => file.sync_data()?,
        synced => synced?,
    }
    let stored = read_from_disk(disk, path, position, len)?;
    if stored[..] == bytes[..] { Ok(()) } else { Err(full) }
}

/// Reads an aligned range around the page cache, or through it where there is no direct I/O.
fn read_from_disk(disk: &dyn Disk, path: &Path, position: u64, len: usize) -> io::Result<Buffer> {
    let buffered = OpenMode { read_only: true, ..OpenMode::default() };
    let file = match disk.open(path, OpenMode { direct: true, ..buffered }) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => disk.open(path, buffered)?,
        opened => opened?,
    };

    let mut bytes = Buffer::new(len)?;
    file.read_exact_at(&mut bytes, position)?;
    Ok(bytes)
}

/// Writes a group, and syncs it if the file `needs_sync`.
///
/// A copy-on-write file system needs space even for an overwrite, so this may spend the reserve. A sync that
/// finds the disk full drops its pages, so each attempt repeats the write.
pub(super) fn write_durably(
    file: &dyn DiskFile,
    bytes: &[u8],
    position: u64,
    needs_sync: bool,
    reserve: Option<&Reserve>,
) -> io::Result<()> {
    let write = || {
        file.write_all_at(&[IoSlice::new(bytes)], position)?;
        if needs_sync { file.sync_data() } else { Ok(()) }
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk_sim::{Faults, SimDisk};

    #[test]
    fn a_group_that_reaches_the_disk_needs_no_space_for_a_rewrite() {
        let path = Path::new("/group");
        let group = [7; 4096];
        for seed in 0..16 {
            let disk = SimDisk::new(seed, Faults::default());
            let file = disk.open(path, OpenMode { create: true, ..OpenMode::default() }).expect("a file");
            disk.sync_dir(Path::new("/")).expect("synced");
            file.write_all_at(&[IoSlice::new(&group)], 0).expect("written");

            // First a killed process has left the group unsynced. Then it is durable, and syncs fail too.
            for full_sync_in in [None, Some(1)] {
                disk.set_faults(Faults { full_write_in: Some(1), full_sync_in, ..Faults::default() });
                rewrite(&disk, path, 0, group.len(), None).expect("a start needs no space");
            }

            let found = read(&disk.after_crash(seed, Faults::default()), path, u64::MAX).expect("read");
            assert!(found.bytes == group, "seed {seed}");
        }
    }

    #[test]
    fn a_rewrite_on_a_full_copy_on_write_disk_spends_the_reserve_or_fails() {
        let path = Path::new("/group");
        let group = [7; 4096];
        let is_rewritten = |seed, has_reserve: bool| {
            let disk = SimDisk::new(seed, Faults::default());
            let file = disk.open(path, OpenMode { create: true, ..OpenMode::default() }).expect("a file");
            disk.sync_dir(Path::new("/")).expect("synced");
            let reserve = Reserve::new(Arc::new(disk.clone()), Path::new("/"));
            reserve.keep(crate::reserve::SIMULATED_BYTES).expect("space");

            file.write_all_at(&[IoSlice::new(&group)], 0).expect("written");
            disk.set_faults(Faults { fail_sync_at: Some(disk.steps() + 1), ..Faults::default() });
            file.sync_data().expect_err("only the page cache has the group");

            disk.set_faults(Faults { full_write_in: Some(2), ..Faults::default() });
            let rewritten = rewrite(&disk, path, 0, group.len(), has_reserve.then_some(&reserve));
            let found = read(&disk.after_crash(seed, Faults::default()), path, u64::MAX).expect("read");
            assert!(rewritten.is_err() || found.bytes == group, "seed {seed}");
            rewritten.is_ok()
        };

        let successes = |has_reserve| (0..40).filter(|seed| is_rewritten(*seed, has_reserve)).count();
        assert!(successes(true) > successes(false));
    }
}

//! Keeps the position and the id of a generation whose file may not be opened, or can't be read. Pure.
//!
//! A search can't compare such a file with a fingerprint. So the search misses the generation, and the
//! log's archive awaits the file as unknown. This module matches generation and file by inode. The generation
//! then stays missing while the file is awaited, and is neither searched for nor given up. The inode only
//! prolongs the wait: once the file can be read, the contents decide as in any search. While the disk fails
//! reads, any newer file may be the generation's copy, and prolongs the wait too.

use std::io;
use std::time::Duration;

use super::log::{Archived, Denial, FileState, Log};
use super::shortened::is_same_after_boot;
use crate::file_identity::{FileId, FileStat, is_read_error};

/// Sets the denial of each generation that a census has missed. `unreadable` is among that census's findings.
pub fn mark(log: &mut Log, unreadable: &[(FileStat, io::Error)], follows_crash: bool, now: Duration) {
    let Log { cursor, archive, .. } = log;
    for file in cursor.files.iter_mut().filter(|file| file.state == FileState::Missing) {
        // Without birth times, the inode of a deleted file that was read may be that of a new file.
        let may_be_reused = file.is_read() && file.at.id.birth == 0;
        let awaited = if may_be_reused { None } else { awaited_file(archive, file.at.id) };
        if let Some(at) = awaited {
            file.move_to(at, FileState::Missing, now);
        }

        if awaited.is_some() || unreadable.iter().any(|(at, error)| may_hide_copy(at, error, &file.at)) {
            file.denial = Some(Denial { follows_crash: follows_crash || file.was_denied_since_crash() });
        } else if file.denial.is_some() {
            // The usual wait for a missing file begins only now.
            file.denial = None;
            file.moved = now;
        }
    }
}

/// Whether `file`, which failed with `error`, may prove to be `original` or its copy once the disk works.
pub fn may_hide_copy(file: &FileStat, error: &io::Error, original: &FileStat) -> bool {
    is_read_error(error) && file.is_written_since(original.mtime)
}

/// The awaited file with this identity. A compressed file may be awaited only because it is incomplete.
fn awaited_file(archive: &[Archived], id: FileId) -> Option<&FileStat> {
    let mut awaited = archive.iter().filter(|old| old.is_awaited).map(|old| &old.at);
    awaited.find(|at| is_same_after_boot(id, at.id) && !at.is_compressed())
}

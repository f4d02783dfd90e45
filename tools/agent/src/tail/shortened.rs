//! Keeps the id of a generation whose end a power cut has removed. Pure.
//!
//! The agent syncs its positions, but programs don't sync their logs. After a power cut, a file can therefore
//! end before its position, or have other lines there. The search takes that for a truncation without a copy,
//! and begins a new generation at the file's start. Here that generation gets the old one's id, so that the
//! lines which come again can be told from new ones.
//!
//! No line is skipped, since the file is read from its start. Readers merge records with the same id, offset
//! and text, though, so a log that was written anew must get a new id. That is why this is done only in the
//! first search after an unclean stop.

use super::log::{FileState, Generation, Log, Sighting};
use crate::file_identity::{Disk, FileId, HEAD_LIMIT};

/// What shows that a file is the rest of a generation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// It has all the first bytes that are known.
    Head,
    /// The cut may lie within those, and it has the first line. That may be only a banner, so the generation
    /// is also reported as lost.
    FirstLine,
}

/// Gives the ids of the `restored` generations that the search has missed to their shortened files. Returns
/// the sightings to be saved. They make the next run do the same, if this one saves no cursor.
pub fn keep_ids(
    log: &mut Log,
    restored: &[Generation],
    follows_crash: bool,
    disk: &mut dyn Disk,
) -> Vec<Sighting> {
    let mut sightings = Vec::new();
    for old in restored {
        let Some(id) = old.print.generation else { continue };
        let was_found_shortened = log.sightings.iter().any(|sighting| sighting.id == id);
        if !follows_crash && !was_found_shortened {
            continue;
        }

        let files = &mut log.cursor.files;
        let is_missed = |file: &Generation| file.serial == old.serial && file.state == FileState::Missing;
        let Some(missed) = files.iter().position(is_missed) else { continue };
        let found = files.iter_mut().find_map(|file| Some((evidence(old, file, disk)?, file)));
        let Some((evidence, rest)) = found else { continue };

        rest.print.generation = Some(id);
        sightings.push(Sighting { id, file: rest.at.id, first: rest.print.first, head: rest.print.head });
        files[missed].is_superseded = evidence == Evidence::Head;
    }
    sightings
}

fn evidence(old: &Generation, file: &Generation, disk: &mut dyn Disk) -> Option<Evidence> {
    if file.print.generation.is_some() || file.print.is_blank() || file.print.position() > 0 {
        return None;
    }

    // Rotation may have copied or compressed the file since the boot.
    let has_whole_head = old.print.head.len() == HEAD_LIMIT;
    let is_same_file = is_same_after_boot(old.at.id, file.at.id);
    let may_be_copy = has_whole_head && file.state == FileState::Rotated;
    if (is_same_file || may_be_copy) && old.print.head.is_in(&file.at, disk).unwrap_or(false) {
        return Some(Evidence::Head);
    }

    let is_short = !has_whole_head || file.print.head.len() < HEAD_LIMIT;
    (is_same_file && is_short && file.print.first == old.print.first).then_some(Evidence::FirstLine)
}

/// Whether both name one file. A boot may give its device another number.
fn is_same_after_boot(before: FileId, after: FileId) -> bool {
    before.is(after) || (before.birth != 0 && before.birth == after.birth && before.ino == after.ino)
}

//! Gives each generation its id, and the same id after a kill. Pure.
//!
//! A *generation* is what a log's path held between two rotations. The log's cursor holds the ids, but is
//! saved only after the records before it are delivered. So a kill can leave records at the brokers whose id
//! no saved cursor has. A *sighting* closes that gap: it is saved before the generation's first record is
//! sent, and counts until a later cursor is saved. The next run gives its id to the file with the same
//! beginning, or else knows that a file has gone.
//!
//! A file that can't be read gets a sighting too, since the log's archive waits for earlier records as well.

use std::cmp::Reverse;
use std::io;

use super::log::{Archived, FileState, Generation, Log, Sighting};
use crate::file_identity::{Disk, FileStat, Fingerprint, GenerationId, HEAD_LIMIT, NANOS_PER_SECOND, Span};

/// Gives an id to each generation that has data and no id. Returns the sightings to be saved. The saved
/// sightings that remain in the log are those of files that have gone.
pub fn identify(log: &mut Log, disk: &mut dyn Disk) -> Vec<Sighting> {
    // New ids follow those of the earlier run, or they could repeat one.
    if let Some(last) = log.sightings.last() {
        log.cursor.last_id = Some(last.id);
    }

    // The saved archive may be newer than the saved cursor.
    let mut saved = std::mem::take(&mut log.sightings);
    saved.retain(|sighting| !log.has_id(sighting.id));

    // Exact matches go first, so that a short file with a banner takes no other file's sighting.
    for file in unidentified(&mut log.cursor.files) {
        file.print.generation = find(&saved, file, disk).map(|index| saved.remove(index).id);
    }
    for file in unidentified(&mut log.cursor.files) {
        file.print.generation = find_original(&saved, file).map(|index| saved.remove(index).id);
    }
    log.sightings = saved;

    let mut new = Vec::new();
    for file in unidentified(&mut log.cursor.files) {
        let id = GenerationId::new(log.cursor.last_id, &log.path, &file.at, file.print.first);
        log.cursor.last_id = Some(id);
        file.print.generation = Some(id);
        new.push(Sighting::new(id, file));
    }
    new
}

/// The sightings of the files that a search from `before` to `after` has begun to await, or has found
/// renamed.
pub fn of_awaited(before: &Log, after: &Log, disk: &mut dyn Disk) -> Vec<Sighting> {
    let is_known = |new: &Archived| {
        before
            .archive
            .iter()
            .any(|old| old.is_awaited && old.at.id == new.at.id && old.at.path == new.at.path)
    };

    // If an archive turned out to be a copy, no later sighting would say so.
    let awaited = after.archive.iter().filter(|file| file.is_awaited && !is_known(file));
    let new = awaited.filter(|file| !file.at.is_compressed() || !may_be_copy(&file.at, before, after, disk));
    let sightings = new.map(|Archived { at, .. }| Sighting {
        id: GenerationId::new(None, &after.path, at, Span::default()),
        file: at.id,
        first: Span::default(),
        head: Span::default(),
        awaited: Some(at.clone()),
    });
    sightings.collect()
}

/// Whether an archive that can't be read in full may hold a file that the log knows `before` or `after` its
/// search.
fn may_be_copy(archive: &FileStat, before: &Log, after: &Log, disk: &mut dyn Disk) -> bool {
    match Fingerprint::take(archive, 0, disk) {
        Ok(start) if start.head.len() == HEAD_LIMIT => {
            let owned = before.owned().chain(after.owned()).map(|(_, print)| print.head);
            let mut heads = owned.chain(before.sightings.iter().map(|sighting| sighting.head));
            heads.any(|head| head.len() > 0 && head.is_in(archive, disk).unwrap_or(true))
        }
        // The search has compared the archive's time with those of the files that it has found.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let is_original = |old: &Archived| {
                old.is_awaited
                    && old.at.id != archive.id
                    && old.at.mtime / NANOS_PER_SECOND == archive.mtime / NANOS_PER_SECOND
            };
            after.misses_file() || !after.sightings.is_empty() || before.archive.iter().any(is_original)
        }
        _ => true,
    }
}

fn unidentified(files: &mut [Generation]) -> impl Iterator<Item = &mut Generation> {
    let with_lines = files.iter_mut().filter(|file| !file.print.is_blank() && !file.print.is_packed);
    with_lines.filter(|file| file.print.generation.is_none())
}

/// The index of the sighting whose first bytes a generation has. Of several, it is the one of the same file,
/// else the one with most bytes, else the oldest: generations come oldest first too.
fn find(sightings: &[Sighting], file: &Generation, disk: &mut dyn Disk) -> Option<usize> {
    let matches = sightings.iter().enumerate().filter(|(_, sighting)| {
        // Rotation copies no file to the log's path.
        (file.state != FileState::Live || sighting.file == file.at.id)
            && sighting.head.is_in(&file.at, disk).unwrap_or(false)
    });

    // Only a birth time shows that an inode wasn't reused.
    let is_same_file = |sighting: &Sighting| file.at.id.birth != 0 && sighting.file == file.at.id;
    let best = matches
        .max_by_key(|(index, sighting)| (is_same_file(sighting), sighting.head.len(), Reverse(*index)));
    best.map(|(index, _)| index)
}

/// The index of a sighting of which a generation is a shorter copy. A copy lacks what was written between the
/// copying and the truncation.
fn find_original(sightings: &[Sighting], file: &Generation) -> Option<usize> {
    if file.state == FileState::Live {
        return None;
    }
    sightings.iter().position(|sighting| {
        sighting.first == file.print.first && file.print.head.len() < sighting.head.len()
    })
}

//! What it takes to read a journal's files: the id in their sectors, and their size, which turns a position
//! into a file and an offset. Both are fixed when the journal is created, and no option changes them.
//!
//! ```text
//! journal.id   id u32 | crc32 of the id | file size u64 | crc32 of the file size
//! ```
//! Versions up to 0.3.0 write and read only the id. Whatever is missing or corrupt is found from the files.

use std::io;
use std::path::Path;

use super::content::{PLAIN_EXCESS, number_of, path, read};
use super::{JournalError, JournalOptions, Space, block};
use crate::disk::{DIRECT_ALIGNMENT, DirEntry, Disk, OpenMode, is_full, is_unreadable, retry_read};

pub(super) const ID_FILE: &str = "journal.id";
const PAGE: u64 = DIRECT_ALIGNMENT as u64;
/// No version has written larger files.
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    pub id: u32,
    pub file_bytes: u64,
}

/// The intact parts of the id file.
#[derive(Clone, Copy, Default)]
struct Stored {
    id: Option<u32>,
    file_bytes: Option<u64>,
}

/// A journal file as its directory lists it.
#[derive(Clone, Copy)]
struct Listed {
    number: u64,
    len: u64,
}

/// Where an intact group was found.
#[derive(Clone, Copy)]
struct Sighting {
    group: u64,
    file: u64,
    /// The journal position of that file's first byte, according to the group.
    file_start: u64,
    /// The end of the group within the file.
    end: u64,
}

impl Layout {
    /// The layout of the journal in `dir`, which has these `entries`. Only a new journal takes its file size
    /// from `options`.
    pub(super) fn open(
        disk: &dyn Disk,
        dir: &Path,
        entries: &[DirEntry],
        options: JournalOptions,
    ) -> Result<Self, JournalError> {
        let listed = |entry: &DirEntry| Some(Listed { number: number_of(&entry.name)?, len: entry.len });
        let files: Vec<Listed> = entries.iter().filter_map(listed).collect();
        let id_path = dir.join(ID_FILE);
        let stored = read_stored(disk, &id_path)
            .map_err(|source| JournalError::io("read the id of", &id_path, source))?;

        let id = match stored.id {
            Some(id) => id,
            None if files.is_empty() => random_id(),
            None => id_in_files(disk, dir, &files).ok_or(JournalError::Id { path: id_path })?,
        };

        // After a rollback, an earlier version may have gone on with files of another size.
        let fits_newest = |bytes| files.last().is_none_or(|newest| newest.full_size() == Some(bytes));
        let file_bytes = match stored.file_bytes {
            Some(bytes) if fits_newest(bytes) => bytes,
            // The files of a chain have had the same size in every version.
            bytes if options.space == Space::Chain => bytes.unwrap_or(options.file_bytes),
            bytes => {
                let newest_group = newest_group(disk, dir, id, &files)?;
                infer_file_bytes(newest_group, bytes, &files, options.file_bytes)
            }
        };

        let layout = Self { id, file_bytes };
        if stored.id != Some(id) || stored.file_bytes != Some(file_bytes) {
            match layout.write(disk, dir) {
                // A full disk must not prevent the start. The next one finds the size from the files again.
                Err(error) if is_full(&error) && stored.id.is_some() => {}
                written => written.map_err(|source| JournalError::io("write the id of", dir, source))?,
            }
        }
        Ok(layout)
    }

    fn write(self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let mut bytes = Vec::new();
        for field in [&self.id.to_be_bytes()[..], &self.file_bytes.to_be_bytes()] {
            bytes.extend_from_slice(field);
            bytes.extend_from_slice(&crc32fast::hash(field).to_be_bytes());
        }

        disk.replace(&dir.join(ID_FILE), &bytes)
    }
}

impl Listed {
    /// The file size that its length implies. The first file is never prepared, so a length of whole pages
    /// means that it is truncated, or that 0.1.0 was still extending it.
    fn full_size(&self) -> Option<u64> {
        match self.len % PAGE {
            PLAIN_EXCESS => Some(self.len - PLAIN_EXCESS),
            0 if self.number > 0 => Some(self.len),
            _ => None,
        }
    }
}

fn is_file_size(bytes: u64) -> bool {
    bytes > 0 && bytes.is_multiple_of(PAGE)
}

/// The size of the files, from the best evidence that leaves room for the newest group.
///
/// That group decides unless it is in the first file: it names its own position under a checksum. An older
/// group proves nothing, because its file may have been reused under a higher number.
fn infer_file_bytes(
    newest_group: Option<Sighting>,
    stored: Option<u64>,
    files: &[Listed],
    default: u64,
) -> u64 {
    let least = newest_group.map_or(0, |group| group.end);
    let by_group = newest_group.and_then(|group| group.file_start.checked_div(group.file));
    let by_lengths = files.iter().rev().filter_map(Listed::full_size);

    let mut candidates = by_group.into_iter().chain(stored).chain(by_lengths);
    // Without any evidence all groups are in the first file, where every size gives the same positions.
    candidates.find(|bytes| is_file_size(*bytes) && *bytes >= least).unwrap_or(default.max(least))
}

/// Reads all files, and returns the intact group with the highest number.
fn newest_group(
    disk: &dyn Disk,
    dir: &Path,
    id: u32,
    files: &[Listed],
) -> Result<Option<Sighting>, JournalError> {
    let mut newest: Option<Sighting> = None;

    // Backwards, so that hardly any group has to be decoded.
    for file in files.iter().rev() {
        let path = path(dir, file.number);
        let content =
            read(disk, &path, FILE_BYTES_MAX).map_err(|source| JournalError::io("read", &path, source))?;

        for at in (0..content.bytes.len()).step_by(DIRECT_ALIGNMENT).rev() {
            let rest = &content.bytes[at..];
            if block::sector_number(rest, id) <= newest.map(|newest| newest.group) {
                continue;
            }
            let Some((header, disk_len)) = block::intact_header(rest, id) else { continue };
            let Some(file_start) = header.position.checked_sub(at as u64) else { continue };
            newest = Some(Sighting {
                group: header.number,
                file: file.number,
                file_start,
                end: (at + disk_len) as u64,
            });
        }
    }
    Ok(newest)
}

fn read_stored(disk: &dyn Disk, path: &Path) -> io::Result<Stored> {
    if !disk.exists(path)? {
        return Ok(Stored::default());
    }

    let file = disk.open(path, OpenMode { read_only: true, ..OpenMode::default() })?;
    let mut buffer = [0; 20];
    let len = match retry_read(file.as_ref(), || file.read_at(&mut buffer, 0)) {
        Err(error) if is_unreadable(&error) => 0,
        read => read?,
    };

    let bytes = &buffer[..len];
    let id = checked_field(bytes).map(u32::from_be_bytes);
    let file_bytes = bytes.get(8..).and_then(checked_field).map(u64::from_be_bytes);
    Ok(Stored { id, file_bytes: file_bytes.filter(|bytes| is_file_size(*bytes)) })
}

/// The first `N` bytes, if their checksum follows them.
fn checked_field<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    let (field, rest) = bytes.split_first_chunk::<N>()?;
    rest.starts_with(&crc32fast::hash(field).to_be_bytes()).then_some(*field)
}

/// The id that most files name in their first group.
fn id_in_files(disk: &dyn Disk, dir: &Path, files: &[Listed]) -> Option<u32> {
    let first = |file: &Listed| block::id_of(&read(disk, &path(dir, file.number), PAGE).ok()?.bytes);
    let ids: Vec<u32> = files.iter().filter_map(first).collect();
    let id = ids.iter().copied().max_by_key(|id| ids.iter().filter(|other| *other == id).count())?;
    tracing::warn!(
        dir = %dir.display(), id,
        "the journal's id file is missing or corrupt; using the id in its data files"
    );
    Some(id)
}

fn random_id() -> u32 {
    use std::hash::{BuildHasher, Hasher};
    // The standard library's hasher is keyed from the system's randomness: enough to distinguish two
    // journals.
    // It is never 0, so a sector of zeros belongs to no journal.
    std::hash::RandomState::new().build_hasher().finish() as u32 | 1
}

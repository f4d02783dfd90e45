//! The records of the ledger on the commit journal: a growing chain, released as snapshots make it
//! superfluous.
//!
//! Each write of the engine is one append: a hint how far the chosen prefix reached, then its records. A long
//! write is several, and the last one has the hint. A torn end was never acknowledged and is cut by the
//! journal itself; damage is acknowledged memory that is gone, and is reported as the slot above which votes
//! may be missing.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use loggos_storage::disk::{Disk, OpenMode, is_unreadable};
use loggos_storage::journal::{Entry, Journal, JournalError, JournalOptions, Lsn, Replayed, Scrubbed, Space};
use parking_lot::Mutex;

use crate::error::LedgerError;
use crate::paxos::ballot::Slot;
use crate::paxos::codec::{CodecError, decode_record, encode_record};
use crate::paxos::event::Record;

/// Bytes of each journal file.
const JOURNAL_FILE_BYTES: u64 = 16 << 20;
/// The longest entry that may be proposed: with all that is written around it, it fits into a journal file.
pub(crate) const ENTRY_BYTES_MAX: usize = JOURNAL_FILE_BYTES as usize / 2;
/// Records up to so many bytes are appended as one. A leader's whole window is more than a journal file
/// holds.
const PIECE_BYTES: usize = 4 << 20;
/// Places closer together than this are remembered as one.
const MARK_EVERY: u64 = 1 << 20;
/// An entry that says how far the chosen prefix reached.
const HINT: u8 = 0;
/// An entry that holds a record.
const RECORD: u8 = 1;

/// Told when an append is durable, or never will be.
pub(super) type Appended = Box<dyn FnOnce(Result<(), LedgerError>) + Send>;
/// The same for all pieces of a write: the last one tells, or the first that fails.
type AppendedOnce = Arc<Mutex<Option<Appended>>>;

/// The result of replaying the journal.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The records, in the order in which they were written.
    pub records: Vec<Record>,
    /// The highest hint.
    pub chosen_upto: Slot,
    /// Records above this slot may be lost.
    pub uncertain_above: Option<Slot>,
    /// Where damage was seen first.
    pub damage: Option<(PathBuf, u64)>,
}

/// Up to which slot everything before a place speaks, its hints included.
#[derive(Clone, Copy, Debug)]
struct Mark {
    highest: Slot,
    end: Lsn,
}

/// Records that are appended as one.
#[derive(Default)]
struct Piece {
    entries: Vec<Entry>,
    bytes: usize,
    highest: Slot,
}

/// The journal of votes.
#[derive(Debug)]
pub(super) struct Votes {
    journal: Journal,
    marks: Arc<Mutex<VecDeque<Mark>>>,
    /// The stored release position; it never decreases.
    released: Mutex<Lsn>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl Votes {
    /// Opens the journal below `dir` and gives back the records of slots above `floor`.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        inline: bool,
        floor: Slot,
    ) -> Result<(Self, Found), LedgerError> {
        let from = read_release(&disk, dir)?;
        let options = JournalOptions {
            space: Space::Chain,
            file_bytes: JOURNAL_FILE_BYTES,
            inline,
            ..JournalOptions::default()
        };
        let journal_dir = dir.join("votes");
        let mut replay = Replay { floor, found: Found::default(), marks: VecDeque::new(), failure: None };
        let journal = Journal::open(Arc::clone(&disk), &journal_dir, options, from, &mut |replayed| {
            replay.take(&journal_dir, replayed);
        })?;
        let Replay { found, marks, failure, .. } = replay;
        if let Some(failure) = failure {
            return Err(failure);
        }
        let marks = Arc::new(Mutex::new(marks));
        let released = Mutex::new(from.unwrap_or_default());
        Ok((Self { journal, marks, released, disk, dir: dir.to_owned() }, found))
    }

    /// Appends a write, and tells when all of it is durable. Never waits for the disk.
    pub fn append(&self, chosen_upto: Slot, records: &[Record], done: Appended) {
        let done = Arc::new(Mutex::new(Some(done)));
        let mut piece = Piece::default();
        for record in records {
            let body = encode_record(record);
            if piece.bytes + body.len() > PIECE_BYTES && !piece.entries.is_empty() {
                self.append_piece(std::mem::take(&mut piece), false, &done);
            }
            piece.bytes += body.len();
            piece.highest = piece.highest.max(record.slot());
            piece.entries.push(Entry { head: vec![RECORD], body });
        }
        // Not before the last piece: a vote below the hint is taken for the chosen value, unless a record
        // says otherwise.
        let mut hint = vec![HINT];
        hint.extend_from_slice(&chosen_upto.raw().to_be_bytes());
        piece.entries.insert(0, Entry { head: hint, body: Bytes::new() });
        piece.highest = piece.highest.max(chosen_upto);
        self.append_piece(piece, true, &done);
    }

    fn append_piece(&self, piece: Piece, last: bool, done: &AppendedOnce) {
        if done.lock().is_none() {
            // A piece before it has failed: the hint must not stand without those records.
            return;
        }
        let Piece { entries, highest, .. } = piece;
        let (marks, theirs) = (Arc::clone(&self.marks), Arc::clone(done));
        let tell = move |result: Result<Lsn, JournalError>| {
            if let Ok(end) = &result {
                remember(&mut marks.lock(), Mark { highest, end: *end });
            }
            if last || result.is_err() {
                tell_once(&theirs, result.map(drop));
            }
        };
        if let Err(error) = self.journal.append(entries, Box::new(tell)) {
            tell_once(done, Err(error));
        }
    }

    /// Lets go of what speaks of slots up to `upto` alone. Waits for the disk.
    pub fn release(&self, upto: Slot) -> Result<(), LedgerError> {
        let mut place = None;
        {
            let mut marks = self.marks.lock();
            while let Some(mark) = marks.pop_front_if(|mark| mark.highest <= upto) {
                place = Some(mark.end);
            }
        }
        place.map_or(Ok(()), |place| self.let_go(place))
    }

    fn let_go(&self, place: Lsn) -> Result<(), LedgerError> {
        let mut released = self.released.lock();
        if place > *released {
            write_release(&self.disk, &self.dir, place)?;
            *released = place;
            self.journal.release_before(place);
        }
        Ok(())
    }

    /// The end of what is durable.
    pub fn durable_end(&self) -> Lsn {
        self.journal.durable_end()
    }

    /// Lets go of everything before a place. Waits for the disk.
    pub fn release_before(&self, place: Lsn) -> Result<(), LedgerError> {
        self.marks.lock().retain(|mark| mark.end > place);
        self.let_go(place)
    }

    /// Reads the next file again. Waits for the disk.
    pub fn scrub(&self, from: Option<Lsn>) -> Result<Scrubbed, LedgerError> {
        Ok(self.journal.scrub(from)?)
    }

    /// Writes what was appended, and ends.
    pub fn close(&self) {
        self.journal.close();
    }
}

fn tell_once(done: &AppendedOnce, result: Result<(), JournalError>) {
    let done = done.lock().take();
    if let Some(done) = done {
        done(result.map_err(LedgerError::from));
    }
}

fn remember(marks: &mut VecDeque<Mark>, next: Mark) {
    match marks.back_mut() {
        Some(last) if next.end.position() - last.end.position() < MARK_EVERY => {
            *last = Mark { highest: last.highest.max(next.highest), end: next.end };
        }
        _ => marks.push_back(next),
    }
}

/// Why a journal entry with a valid checksum can't be decoded.
#[derive(Debug, thiserror::Error)]
enum EntryError {
    #[error("a hint is cut short")]
    TruncatedHint,
    #[error(transparent)]
    Record(#[from] CodecError),
    #[error("an entry is of no known kind")]
    UnknownKind,
}

struct Replay {
    floor: Slot,
    found: Found,
    marks: VecDeque<Mark>,
    failure: Option<LedgerError>,
}

impl Replay {
    fn take(&mut self, dir: &Path, replayed: Replayed) {
        match replayed {
            Replayed::Group { end, entries } => {
                let mut highest = Slot::ZERO;
                for entry in entries {
                    match self.entry(entry) {
                        Ok(slot) => highest = highest.max(slot),
                        Err(error) => {
                            let (path, why) = (dir.to_owned(), error.to_string());
                            self.failure.get_or_insert(LedgerError::Corrupt { path, why });
                        }
                    }
                }
                remember(&mut self.marks, Mark { highest, end });
            }
            Replayed::Corruption { path, position } => {
                // Any vote lost here lies above the prefix that earlier records mark as chosen.
                let known = self.found.chosen_upto;
                self.found.uncertain_above.get_or_insert(known);
                self.found.damage.get_or_insert((path, position));
            }
        }
    }

    fn entry(&mut self, mut entry: Bytes) -> Result<Slot, EntryError> {
        match entry.try_get_u8() {
            Ok(HINT) => {
                let hint = entry.try_get_u64().map_err(|_| EntryError::TruncatedHint)?;
                self.found.chosen_upto = self.found.chosen_upto.max(Slot::new(hint));
                Ok(Slot::new(hint))
            }
            Ok(RECORD) => {
                let record = decode_record(entry)?;
                let slot = record.slot();
                if slot > self.floor {
                    self.found.records.push(record);
                }
                Ok(slot)
            }
            _ => Err(EntryError::UnknownKind),
        }
    }
}

/// The place from which on the journal is needed; kept so that a start doesn't read what was let go of.
fn read_release(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Option<Lsn>, LedgerError> {
    let path = dir.join("released");
    let io = |e: std::io::Error| LedgerError::io("read", &path, &e);
    if !disk.exists(&path).map_err(io)? {
        return Ok(None);
    }
    let file = disk.open(&path, OpenMode { read_only: true, ..OpenMode::default() }).map_err(io)?;
    let mut bytes = [0; 20];
    let read = match file.read_exact_at(&mut bytes, 0) {
        Err(error) if is_unreadable(&error) || error.kind() == std::io::ErrorKind::UnexpectedEof => false,
        read => read.map(|()| true).map_err(io)?,
    };
    let (place, mut crc) = bytes.split_at(16);
    if !read || crc.get_u32() != crc32fast::hash(place) {
        // Replay finds that something lies before what is there, and that counts as damage of the votes.
        tracing::error!(path = %path.display(), "the ledger's release mark is corrupt; replaying all votes");
        return Ok(None);
    }
    let mut raw = [0; 16];
    raw.copy_from_slice(place);
    Ok(Some(Lsn::from_bytes(raw)))
}

fn write_release(disk: &Arc<dyn Disk>, dir: &Path, place: Lsn) -> Result<(), LedgerError> {
    let (path, aside) = (dir.join("released"), dir.join("released.tmp"));
    let mut bytes = place.to_bytes().to_vec();
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_be_bytes());
    let write = || {
        let file = disk.open(&aside, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
        file.write_all_at(&[IoSlice::new(&bytes)], 0)?;
        file.sync_data()?;
        disk.rename(&aside, &path)?;
        disk.sync_dir(dir)
    };
    write().map_err(|e: std::io::Error| LedgerError::io("write", &path, &e))
}

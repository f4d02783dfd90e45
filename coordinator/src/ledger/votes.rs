//! The ledger's votes and learned values, in a journal: a growing chain of files, which are deleted as
//! snapshots cover them.
//!
//! Each write of the engine is one append: a *hint*, which is an entry with the commit index, then the
//! records. A long write is several appends, and the last has the hint. A torn end was never acknowledged,
//! and the journal truncates it. Corruption elsewhere has destroyed acknowledged records, and is reported as
//! the slot above which votes may be missing.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use loggos_storage::disk::{Disk, OpenMode, ReplaceOptions, is_unreadable};
use loggos_storage::journal::{Entry, Journal, JournalError, JournalOptions, Lsn, Replayed, Scrubbed, Space};
use loggos_storage::reserve::Reserve;
use parking_lot::Mutex;

use crate::error::LedgerError;
use crate::paxos::ballot::Slot;
use crate::paxos::codec::{CodecError, decode_record, encode_record};
use crate::paxos::event::LedgerRecord;

pub(super) const DIR: &str = "votes";
/// Bytes of each journal file, by default.
pub(crate) const JOURNAL_FILE_BYTES: u64 = 16 << 20;
/// One append fills at most 1/n of a journal file. Writes are split, because a leader's whole window of
/// proposals may not fit into a file.
const PIECES_PER_FILE: usize = 4;
/// One `ReleasePoint`, a position up to which the journal may later be deleted, is kept in memory per this
/// many bytes of the journal.
const RELEASE_POINT_BYTES: u64 = 1 << 20;
/// The first byte of a journal entry that holds the commit index: the slot up to which all values are chosen.
const HINT: u8 = 0;
/// The first byte of a journal entry that holds a `LedgerRecord`: a vote or a learned value.
const RECORD: u8 = 1;

/// The longest entry that may be proposed. With its framing it fits into a journal file of `file_bytes`.
pub(crate) const fn entry_bytes_max(file_bytes: u64) -> usize {
    file_bytes as usize / 2
}

/// The callback for when an append is durable, or has failed.
pub(super) type AppendCallback = Box<dyn FnOnce(Result<(), LedgerError>) + Send>;
/// The callback of a write that is split into several journal appends. It runs once: when the last append is
/// durable, or when any append fails.
type SharedAppendCallback = Arc<Mutex<Option<AppendCallback>>>;

/// The records and the commit index that a replay of the vote journal has recovered.
#[derive(Debug, Default)]
pub(super) struct ReplayedVotes {
    /// The records, in the order in which they were written.
    pub records: Vec<LedgerRecord>,
    pub chosen_upto: Slot,
    /// Records above this slot may be lost.
    pub uncertain_above: Option<Slot>,
    /// The file and position of the first corruption.
    pub corruption: Option<(PathBuf, u64)>,
}

/// A journal position, with the highest slot that any entry before it mentions. The journal can be deleted up
/// to this position once the votes up to that slot are no longer needed.
#[derive(Clone, Copy, Debug)]
struct ReleasePoint {
    highest: Slot,
    end: Lsn,
}

/// The part of a write's records that goes into one journal append.
#[derive(Default)]
struct Piece {
    entries: Vec<Entry>,
    bytes: usize,
    highest: Slot,
}

/// The journal that stores the ledger's votes and learned values.
#[derive(Debug)]
pub(super) struct VoteJournal {
    journal: Journal,
    release_points: Arc<Mutex<VecDeque<ReleasePoint>>>,
    /// The position before which the journal may be deleted, as stored in the file `released`. It never
    /// decreases.
    released: Mutex<Lsn>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl VoteJournal {
    /// Opens the journal in `dir`, and returns the records of the slots above `floor`. If votes are lost,
    /// `record_loss` is called with the last certain slot, before any file is replaced.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        inline: bool,
        file_bytes: u64,
        floor: Slot,
        record_loss: impl FnOnce(Slot) -> Result<(), LedgerError>,
    ) -> Result<(Self, ReplayedVotes), LedgerError> {
        let from = read_release(&disk, dir)?;
        let options = JournalOptions { space: Space::Chain, file_bytes, inline, ..JournalOptions::default() };
        let journal_dir = dir.join(DIR);
        let mut replay =
            Replay { floor, found: ReplayedVotes::default(), release_points: VecDeque::new(), failure: None };
        let resume = Journal::replay(Arc::clone(&disk), &journal_dir, options, from, &mut |replayed| {
            replay.take(&journal_dir, replayed);
        })?;

        let Replay { found, release_points, failure, .. } = replay;
        if let Some(failure) = failure {
            return Err(failure);
        }
        if let Some(last_certain) = found.uncertain_above {
            record_loss(last_certain)?;
        }

        let release_points = Arc::new(Mutex::new(release_points));
        let released = Mutex::new(from.unwrap_or_default());
        let journal = resume(Some(Reserve::new(Arc::clone(&disk), dir)))?;
        let votes = Self { journal, release_points, released, disk, dir: dir.to_owned() };
        votes.repair_release();
        Ok((votes, found))
    }

    /// Rewrites the file `released`, which holds the position where the journal's needed part begins, if that
    /// file is missing or corrupt. The file also shows that a journal has existed. Blocks on the disk.
    pub fn repair_release(&self) {
        let released = self.released.lock();
        if matches!(read_release(&self.disk, &self.dir), Ok(None))
            && let Err(error) = write_release(&self.disk, &self.dir, *released)
        {
            tracing::warn!(%error, "failed to store the ledger's release mark; the next scrub tries again");
        }
    }

    /// Appends a write, and runs `done` when all of it is durable. Never blocks.
    pub fn append(&self, chosen_upto: Slot, records: &[LedgerRecord], done: AppendCallback) {
        let done = Arc::new(Mutex::new(Some(done)));
        let piece_bytes_max = self.journal.file_bytes() as usize / PIECES_PER_FILE;
        let mut piece = Piece::default();
        for record in records {
            let body = encode_record(record);
            if piece.bytes + body.len() > piece_bytes_max && !piece.entries.is_empty() {
                self.append_piece(std::mem::take(&mut piece), false, &done);
            }
            piece.bytes += body.len();
            piece.highest = piece.highest.max(record.slot());
            piece.entries.push(Entry { head: [RECORD].into(), body });
        }

        // The commit index (the `HINT` entry) goes only into the write's last append. Recovery treats a vote
        // up to that index as the chosen value, so any record that corrects such a vote must be written by
        // then.
        let hint = [&[HINT][..], &chosen_upto.raw().to_be_bytes()].concat();
        piece.entries.insert(0, Entry { head: hint, body: Bytes::new() });
        piece.highest = piece.highest.max(chosen_upto);
        self.append_piece(piece, true, &done);
    }

    fn append_piece(&self, piece: Piece, last: bool, done: &SharedAppendCallback) {
        if done.lock().is_none() {
            // An earlier append of the same write has failed. Skip the rest, because the commit index in the
            // last append must not be stored without the records before it.
            return;
        }

        let Piece { entries, highest, .. } = piece;
        let release_points = Arc::clone(&self.release_points);
        let shared_done = Arc::clone(done);
        let on_append = move |result: Result<Lsn, JournalError>| {
            if let Ok(end) = &result {
                add_release_point(&mut release_points.lock(), ReleasePoint { highest, end: *end });
            }
            if last || result.is_err() {
                complete_once(&shared_done, result.map(drop));
            }
        };

        if let Err(error) = self.journal.append(entries, Box::new(on_append)) {
            complete_once(done, Err(error));
        }
    }

    /// Deletes the part of the journal that concerns only slots up to `upto`. Blocks on the disk.
    ///
    /// The deletion is safe, because `Ledger` passes only slots that a snapshot covers or, on a witness
    /// (which has no snapshots), that every voter with a tree knows as chosen.
    pub fn release(&self, upto: Slot) -> Result<(), LedgerError> {
        let mut lsn = None;
        {
            let mut release_points = self.release_points.lock();
            while let Some(point) = release_points.pop_front_if(|point| point.highest <= upto) {
                lsn = Some(point.end);
            }
        }

        if let Some(lsn) = lsn {
            self.store_release(lsn)?;
        }
        Ok(())
    }

    /// Deletes the journal before `lsn`. The position is made durable first, or a start after a crash would
    /// mistake the missing files for corruption.
    fn store_release(&self, lsn: Lsn) -> Result<(), LedgerError> {
        let mut released = self.released.lock();
        if lsn > *released {
            write_release(&self.disk, &self.dir, lsn)?;
            *released = lsn;
            self.journal.release_before(lsn);
        }
        Ok(())
    }

    /// Whether the disk has had no space for a new file since the last call.
    pub fn take_lack_of_space(&self) -> bool {
        self.journal.take_lack_of_space()
    }

    /// The end of the durable records.
    pub fn durable_end(&self) -> Lsn {
        self.journal.durable_end()
    }

    /// Deletes the journal before `lsn`. Blocks on the disk.
    ///
    /// That is safe because the caller has a durable snapshot, or later records, for all that is still
    /// needed.
    pub fn release_before(&self, lsn: Lsn) -> Result<(), LedgerError> {
        self.release_points.lock().retain(|point| point.end > lsn);
        self.store_release(lsn)
    }

    /// Reads the journal's next file from position `from` on, to detect corruption. Blocks on the disk.
    pub fn scrub(&self, from: Option<Lsn>) -> Result<Scrubbed, LedgerError> {
        Ok(self.journal.scrub(from)?)
    }

    /// Writes what was appended, and closes.
    pub fn close(&self) {
        self.journal.close();
    }
}

fn complete_once(done: &SharedAppendCallback, result: Result<(), JournalError>) {
    let done = done.lock().take();
    if let Some(done) = done {
        done(result.map_err(LedgerError::from));
    }
}

fn add_release_point(release_points: &mut VecDeque<ReleasePoint>, next: ReleasePoint) {
    let span = |point: &ReleasePoint| point.end.position() / RELEASE_POINT_BYTES;
    match release_points.back_mut() {
        Some(last) if span(&next) == span(last) => {
            *last = ReleasePoint { highest: last.highest.max(next.highest), end: next.end };
        }
        _ => release_points.push_back(next),
    }
}

/// Why a journal entry with a valid checksum can't be decoded.
#[derive(Debug, thiserror::Error)]
enum EntryError {
    #[error("a hint is truncated")]
    TruncatedHint,
    #[error(transparent)]
    Record(#[from] CodecError),
    #[error("an entry is of no known kind")]
    UnknownKind,
}

struct Replay {
    floor: Slot,
    found: ReplayedVotes,
    release_points: VecDeque<ReleasePoint>,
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
                            let path = dir.to_owned();
                            let why = error.to_string();
                            self.failure.get_or_insert(LedgerError::Corrupt { path, why });
                        }
                    }
                }
                add_release_point(&mut self.release_points, ReleasePoint { highest, end });
            }
            Replayed::Corruption { path, position } => {
                // Votes may be lost from here on. They can only be for slots above the commit index that was
                // read before the corruption.
                let known = self.found.chosen_upto;
                self.found.uncertain_above.get_or_insert(known);
                self.found.corruption.get_or_insert((path, position));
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

/// Reads the file `released`, which holds the position from which the journal is still needed; `None` if the
/// file is missing or corrupt. The position is stored so that a start skips the obsolete records.
fn read_release(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Option<Lsn>, LedgerError> {
    let path = dir.join("released");
    let io = |e: std::io::Error| LedgerError::io("read", &path, &e);
    if !disk.exists(&path).map_err(io)? {
        return Ok(None);
    }

    let file = disk.open(&path, OpenMode { read_only: true, ..OpenMode::default() }).map_err(io)?;
    let mut bytes = [0; 20];
    let was_read = match file.read_exact_with_retries(&mut bytes, 0) {
        Ok(()) => true,
        Err(error) if is_unreadable(&error) || error.kind() == std::io::ErrorKind::UnexpectedEof => false,
        Err(error) => return Err(io(error)),
    };

    let (lsn, mut crc) = bytes.split_at(16);
    if !was_read || crc.get_u32() != crc32fast::hash(lsn) {
        // Continue without the position. If the journal's first files were deleted, replay then finds them
        // missing, and reports that as corruption of the votes.
        tracing::error!(path = %path.display(), "the ledger's release mark is corrupt; it is written again");
        return Ok(None);
    }

    let mut raw = [0; 16];
    raw.copy_from_slice(lsn);
    Ok(Some(Lsn::from_bytes(raw)))
}

fn write_release(disk: &Arc<dyn Disk>, dir: &Path, lsn: Lsn) -> Result<(), LedgerError> {
    let path = dir.join("released");
    let temporary = dir.join("released.tmp");
    let mut bytes = lsn.to_bytes().to_vec();
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_be_bytes());

    let options = ReplaceOptions { temporary: Some(&temporary), ..ReplaceOptions::default() };
    let write = || disk.replace_with(&path, options, &mut |file| file.write_all(&bytes));
    Reserve::new(Arc::clone(disk), dir)
        .spend_on(write)
        .map_err(|e: std::io::Error| LedgerError::io("write", &path, &e))
}

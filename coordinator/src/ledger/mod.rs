//! A server's durable state: its promise, its votes, learned values, and snapshots of the tree.
//!
//! | file | job |
//! |---|---|
//! | `identity` | the cell and the server that own this directory |
//! | `block` | the few bytes of promise and identity, in two copies |
//! | `votes` | records on `loggos_storage::journal`, released as snapshots replace them |
//! | `snapshot` | files of snapshots: written, sent to and received from peers |
//!
//! A write of the engine is durable in the order of its parts: the promise first, then the records. Writes
//! become durable in the order in which they were handed over. Called by `driver`.

mod block;
mod identity;
mod snapshot;
mod votes;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut, Bytes};
use loggos_storage::disk::{Disk, OpenMode};
use loggos_storage::journal::{JournalError, Lsn, Scrubbed};
use parking_lot::Mutex;

use crate::error::LedgerError;
use crate::paxos::ballot::{Ballot, Slot};
use crate::paxos::event::{Record, SnapshotMeta, Ticket, Write};
use block::Block;
pub use identity::{Identity, IdentityFile};
use snapshot::SnapshotStore;
pub use snapshot::{Received, Snapshot};
pub(crate) use votes::ENTRY_BYTES_MAX;
use votes::Votes;

/// Bytes of each copy of the promise.
const PROMISE_COPY_LEN: usize = 4096;
/// An empty file: the directory's cell was replaced by a recovered one.
const SUPERSEDED: &str = "superseded";

/// Told when a write and all before it are durable, or never will be. Must not wait for anything.
pub type Told = Arc<dyn Fn(Result<Ticket, LedgerError>) + Send + Sync>;

/// The state recovered from a directory.
#[derive(Debug)]
pub struct Memory {
    /// The promise.
    pub promised: Ballot,
    /// Records above the snapshot, and some below it, in the order in which they were written.
    pub records: Vec<Record>,
    /// How far the chosen prefix reached, as a hint.
    pub chosen_upto: Slot,
    /// The newest snapshot that can be read.
    pub snapshot: Option<Snapshot>,
    /// Votes for slots above this one may be lost.
    pub uncertain_above: Option<Slot>,
}

/// A place in the row of votes, between two writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place(Lsn);

/// The result of scrubbing a part of the votes.
#[derive(Debug)]
pub struct VotesScrubbed {
    /// Where to go on; nothing if all were read.
    pub next: Option<Place>,
    /// How many bytes were read.
    pub bytes: u64,
    /// The first damage: the file, and where in it.
    pub damage: Option<(PathBuf, u64)>,
}

/// Says no to a directory of a version that knew no ensemble.
pub fn check_layout(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), LedgerError> {
    match disk.exists(&dir.join("journal")) {
        Ok(false) => Ok(()),
        Ok(true) => Err(LedgerError::Corrupt {
            path: dir.to_owned(),
            why: "it was written by an earlier version, which knew no ensemble".to_owned(),
        }),
        Err(error) => Err(LedgerError::io("look into", dir, &error)),
    }
}

/// Refuses a directory whose cell is known to have been replaced.
pub fn check_not_superseded(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), LedgerError> {
    match disk.exists(&dir.join(SUPERSEDED)).map_err(|e| LedgerError::io("look into", dir, &e))? {
        true => Err(LedgerError::Superseded { path: dir.to_owned() }),
        false => Ok(()),
    }
}

/// Makes every later start on `dir` fail. Waits for the disk.
pub fn mark_superseded(disk: &dyn Disk, dir: &Path) -> Result<(), LedgerError> {
    let path = dir.join(SUPERSEDED);
    let created = disk.open(&path, OpenMode { create: true, ..OpenMode::default() });
    created.and_then(|_| disk.sync_dir(dir)).map_err(|e| LedgerError::io("make", &path, &e))
}

/// How long the files are that `dir` holds: those of snapshots, and those of votes.
pub fn file_bytes(disk: &dyn Disk, dir: &Path) -> (u64, u64) {
    let bytes = |folder: &str| {
        let files = disk.list(&dir.join(folder)).unwrap_or_default();
        files.iter().map(|file| file.len).sum()
    };
    (bytes("snapshots"), bytes("votes"))
}

/// Where a server's memory is kept.
#[derive(Debug)]
pub struct Ledger {
    votes: Votes,
    promise: Mutex<PromiseBlock>,
    snapshots: Mutex<SnapshotStore>,
    line: Mutex<Line>,
    /// A write that suspects no lost votes any more is durable, with all that it says in their place.
    certain: Arc<AtomicBool>,
    closed: Arc<AtomicBool>,
    inline: bool,
}

/// The promise, and whether lost votes are suspected.
#[derive(Debug)]
struct PromiseBlock {
    block: Block,
    promised: Ballot,
    uncertain_above: Option<Slot>,
}

/// Writes that wait behind a promise.
#[derive(Default)]
struct Line {
    busy: bool,
    waiting: VecDeque<(Write, Told)>,
    /// The mark of suspected damage stands in the promise block.
    marked: bool,
    failed: Option<LedgerError>,
}

impl std::fmt::Debug for Line {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Line").field("busy", &self.busy).field("waiting", &self.waiting.len()).finish()
    }
}

impl Ledger {
    /// Opens what `dir` holds (made if absent). Records of slots up to `keep` below the snapshot come too.
    /// `inline` writes in the caller's thread, for simulations.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        keep: u64,
        inline: bool,
    ) -> Result<(Self, Memory), LedgerError> {
        disk.create_dir_all(dir).map_err(|e| LedgerError::io("make", dir, &e))?;
        let (block, found) = Block::open(&disk, &dir.join("promise"), PROMISE_COPY_LEN)?;
        let (promised, marked_above) = match found {
            None => (Ballot::NONE, None),
            Some(bytes) => decode_promise(bytes.into()).ok_or_else(|| LedgerError::Corrupt {
                path: dir.join("promise"),
                why: "it is of another version".to_owned(),
            })?,
        };
        let (store, snapshot, newer_lost) = SnapshotStore::open(Arc::clone(&disk), &dir.join("snapshots"))?;
        let covered = snapshot.as_ref().map_or(Slot::ZERO, |snapshot| snapshot.mark.slot);
        let (votes, found) = Votes::open(Arc::clone(&disk), dir, inline, covered.minus(keep))?;
        disk.sync_dir(dir).map_err(|e| LedgerError::io("sync", dir, &e))?;
        if let Some((path, position)) = &found.damage {
            tracing::error!(
                path = %path.display(), position,
                "acknowledged votes are corrupt; only the other servers of a cell can restore them"
            );
        }
        let uncertain_above = [found.uncertain_above, marked_above].into_iter().flatten().min();
        let mut promise = PromiseBlock { block, promised, uncertain_above: marked_above };
        if uncertain_above != marked_above {
            promise.write(promised, uncertain_above)?;
        }
        let closed = Arc::new(AtomicBool::new(false));
        if !inline {
            promise.block.wait_for_space(Arc::clone(&closed));
        }
        let memory = Memory {
            promised,
            records: found.records,
            chosen_upto: if newer_lost { Slot::ZERO } else { found.chosen_upto },
            snapshot,
            uncertain_above,
        };
        let line = Mutex::new(Line { marked: uncertain_above.is_some(), ..Line::default() });
        let (promise, snapshots) = (Mutex::new(promise), Mutex::new(store));
        let certain = Arc::default();
        Ok((Self { votes, promise, snapshots, line, certain, closed, inline }, memory))
    }

    /// Makes a write of the engine durable and tells. Never waits for the disk, unless the ledger is inline.
    pub fn persist(self: &Arc<Self>, write: Write, told: Told) {
        let mut line = self.line.lock();
        let unmarks = line.marked && !self.suspects(&write);
        if !line.busy && write.promise.is_none() && !unmarks && line.failed.is_none() {
            // In the lock: what comes behind it must stand behind it in the journal.
            return self.append(write, told);
        }
        line.waiting.push_back((write, told));
        if line.busy {
            return;
        }
        line.busy = true;
        drop(line);
        if self.inline {
            return self.work_off();
        }
        let ledger = Arc::clone(self);
        let spawned = std::thread::Builder::new().name("promise".to_owned()).spawn(move || ledger.work_off());
        if let Err(error) = spawned {
            let error = LedgerError::io("start a thread for", Path::new("promise"), &error);
            let mut line = self.line.lock();
            line.failed = Some(error.clone());
            for (_, told) in line.waiting.drain(..) {
                told(Err(error.clone()));
            }
        }
    }

    /// Writes promises, and what waits behind them, until nothing waits.
    fn work_off(&self) {
        loop {
            let mut line = self.line.lock();
            let Some((write, told)) = line.waiting.pop_front() else {
                line.busy = false;
                return;
            };
            if let Some(error) = line.failed.clone() {
                drop(line);
                told(Err(error));
                continue;
            }
            drop(line);
            match self.keep_promise(&write) {
                Ok(marked) => {
                    self.line.lock().marked = marked;
                    self.append(write, told);
                }
                Err(error) => {
                    self.line.lock().failed = Some(error.clone());
                    told(Err(error));
                }
            }
        }
    }

    /// Whether the mark of suspected damage is to stay. The first write that needs it no more may hold what
    /// stands in place of the lost votes, and the mark is written before it: only a later one takes it away.
    fn suspects(&self, write: &Write) -> bool {
        write.uncertain || !self.certain.load(Ordering::Acquire)
    }

    /// Returns whether damage is still suspected.
    fn keep_promise(&self, write: &Write) -> Result<bool, LedgerError> {
        let mut promise = self.promise.lock();
        let above = promise.uncertain_above.filter(|_| self.suspects(write));
        let promised = write.promise.map_or(promise.promised, |ballot| ballot.max(promise.promised));
        if promised != promise.promised || above != promise.uncertain_above {
            promise.write(promised, above)?;
        }
        Ok(above.is_some())
    }

    fn append(&self, write: Write, told: Told) {
        let ticket = write.ticket;
        let certain = (!write.uncertain).then(|| Arc::clone(&self.certain));
        let done = Box::new(move |result: Result<(), LedgerError>| {
            if let (Ok(()), Some(certain)) = (&result, certain) {
                certain.store(true, Ordering::Release);
            }
            told(result.map(|()| ticket));
        });
        self.votes.append(write.chosen_upto, &write.records, done);
    }

    /// Keeps a snapshot and reads it back. Waits for the disk: not for a runtime's thread.
    pub fn write_snapshot(&self, slot: Slot, head: &[u8], state: &[u8]) -> Result<SnapshotMeta, LedgerError> {
        self.snapshots.lock().write(slot, head, state)
    }

    /// A piece of a snapshot for a peer, with its whole length. Waits for the disk.
    pub fn snapshot_chunk(&self, slot: Slot, offset: u64) -> Result<Option<(u64, Bytes)>, LedgerError> {
        self.snapshots.lock().chunk(slot, offset)
    }

    /// Takes in a piece of a peer's snapshot. Waits for the disk.
    pub fn receive_chunk(
        &self,
        slot: Slot,
        offset: u64,
        total: u64,
        bytes: &[u8],
    ) -> Result<Received, LedgerError> {
        self.snapshots.lock().receive(slot, offset, total, bytes)
    }

    /// Lets go of votes up to `upto`, as far as the oldest snapshot kept covers them. Waits for the disk.
    pub fn release(&self, upto: Slot) -> Result<(), LedgerError> {
        let Some(oldest) = self.snapshots.lock().oldest() else { return Ok(()) };
        self.votes.release(upto.min(oldest))
    }

    /// Lets go of votes up to `upto` where no snapshot is ever kept: a witness has the word of every full
    /// voter that it knows them. That they are gone is written first, and stays: who has forgotten must not
    /// seem to have accepted nothing. Waits for the disk.
    pub fn release_as_witness(&self, upto: Slot) -> Result<(), LedgerError> {
        self.append_hint(upto)?;
        self.votes.release(upto.minus(1))
    }

    /// Where what is durable ends now.
    pub fn place(&self) -> Place {
        Place(self.votes.durable_end())
    }

    /// Reads the next part of the votes again: the first for `None`. Waits for the disk.
    pub fn scrub_votes(&self, from: Option<Place>) -> Result<VotesScrubbed, LedgerError> {
        let Scrubbed { next, bytes, corruption: damage } =
            self.votes.scrub(from.map(|Place(place)| place))?;
        Ok(VotesScrubbed { next: next.map(Place), bytes, damage })
    }

    /// Lets go of all votes before `place` and of the snapshots before `upto`, which need them: a snapshot
    /// and what was written since say everything. Waits for the disk.
    pub fn delete_before(&self, place: Place, upto: Slot) -> Result<(), LedgerError> {
        self.snapshots.lock().keep_from(upto)?;
        self.votes.release_before(place.0)
    }

    /// Makes a snapshot beyond all votes the ledger's whole content, and ends the suspicion of lost votes.
    /// Waits for the disk.
    pub fn reset(&self, slot: Slot, head: &[u8], state: &[u8]) -> Result<(), LedgerError> {
        self.write_snapshot(slot, head, state)?;
        // Corrupt votes at the journal's end must lie before the place that is released.
        self.append_hint(slot)?;
        self.delete_before(self.place(), slot)?;
        let mut promise = self.promise.lock();
        let promised = promise.promised;
        promise.write(promised, None)
    }

    fn append_hint(&self, chosen_upto: Slot) -> Result<(), LedgerError> {
        let (tell, told) = std::sync::mpsc::sync_channel(1);
        self.votes.append(chosen_upto, &[], Box::new(move |result| drop(tell.send(result))));
        told.recv().unwrap_or(Err(JournalError::Closed.into()))
    }

    /// Reads the kept snapshots and the promise again, mends a copy of the promise, and says which snapshots
    /// can't be read. Waits for the disk.
    pub fn scrub(&self) -> Vec<LedgerError> {
        let mended = self.promise.lock().mend();
        let promise = match mended {
            Ok(false) => None,
            Ok(true) => {
                tracing::warn!(
                    "a corrupt copy of the promise was rewritten from the other one; check the disk"
                );
                None
            }
            Err(error) => Some(error),
        };
        let kept = self.snapshots.lock().kept().to_vec();
        // One that was replaced meanwhile isn't damaged.
        let read = |slot| {
            let store = self.snapshots.lock();
            if store.kept().contains(&slot) { store.read(slot).err() } else { None }
        };
        kept.into_iter()
            .filter_map(read)
            .filter(|error| !error.is_out_of_descriptors())
            .chain(promise)
            .collect()
    }

    /// Ends: what was handed over is written, nothing more is taken. Waits for the disk.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.votes.close();
    }
}

fn encode_promise(promised: Ballot, uncertain_above: Option<Slot>) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u64(promised.raw());
    out.put_u8(uncertain_above.is_some().into());
    out.put_u64(uncertain_above.unwrap_or_default().raw());
    out
}

impl PromiseBlock {
    /// Before the first promise there is nothing to be mended.
    fn mend(&mut self) -> Result<bool, LedgerError> {
        if self.promised.is_none() {
            return Ok(false);
        }
        self.block.mend(&encode_promise(self.promised, self.uncertain_above))
    }

    fn write(&mut self, promised: Ballot, uncertain_above: Option<Slot>) -> Result<(), LedgerError> {
        self.block.write(&encode_promise(promised, uncertain_above))?;
        (self.promised, self.uncertain_above) = (promised, uncertain_above);
        Ok(())
    }
}

fn decode_promise(mut bytes: Bytes) -> Option<(Ballot, Option<Slot>)> {
    let promised = Ballot::from_raw(bytes.try_get_u64().ok()?);
    let marked = bytes.try_get_u8().ok()? == 1;
    let above = Slot::new(bytes.try_get_u64().ok()?);
    Some((promised, marked.then_some(above)))
}

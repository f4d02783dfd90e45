//! A server's durable state: its promise, its votes, learned values, and snapshots of the tree.
//!
//! | file | job |
//! |---|---|
//! | `identity` | the ensemble and the server that own this directory |
//! | `aside` | the files of this server's former ids |
//! | `block` | the few bytes of promise and identity, in two copies |
//! | `votes` | records on `loggos_storage::journal`, released as snapshots replace them |
//! | `seed` | an imported tree, until the ensemble is formed |
//! | `snapshot` | files of snapshots: written, sent to and received from peers |
//! | `snapshot_mark` | marker files that reveal a missing snapshot |
//!
//! A write of the engine becomes durable in the order of its parts: the promise first, then the records.
//! Writes become durable in the order in which they were submitted.
//!
//! Three terms recur. A *hint* is a journal entry with the commit index: the slot up to which all values were
//! known to be chosen. The *uncertainty marker* is stored with the promise once votes are found corrupt:
//! above the marker's slot, the server must not claim to have accepted nothing, even after a restart. The
//! *reserve* is a file whose space is given up when the disk is full.

pub(crate) mod aside;
mod block;
mod identity;
mod seed;
mod snapshot;
mod snapshot_mark;
mod votes;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Buf, BufMut, Bytes};
use loggos_storage::disk::{Disk, OpenMode};
use loggos_storage::journal::{JournalError, Lsn, Scrubbed};
use loggos_storage::reserve::{self, Reserve};
use parking_lot::Mutex;

use crate::error::LedgerError;
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::{LedgerRecord, LedgerWriteId, PaxosWrite, SnapshotMeta};
use block::TwoCopyFile;
pub use identity::{IdentityFile, StoredServerIdentity};
pub(crate) use identity::{read_last_membership, store_last_membership};
pub use seed::write_seed;
pub(crate) use seed::{read_seed, remove_seed, seed_path};
use snapshot::SnapshotStore;
pub use snapshot::{Snapshot, SnapshotDownloadProgress};
use votes::VoteJournal;
pub(crate) use votes::{JOURNAL_FILE_BYTES, entry_bytes_max};

/// The size in bytes of each of the two copies of the Paxos promise in the file `promise`.
const PROMISE_COPY_LEN: usize = 4096;
/// The fixed part of the disk space that is set aside for a full disk. This part is for a restart, and for
/// small files such as the promise.
const RESERVE_BASE_BYTES: u64 = 2 << 20;
/// The name of an empty marker file: the directory's ensemble was replaced by a recovered ensemble.
pub(crate) const SUPERSEDED: &str = "superseded";
/// The name of an empty marker file that keeps the server from starting. It records that the server has
/// founded an ensemble by mistake: a server of another ensemble has connected to it as a member.
pub(crate) const CALLED: &str = "called";

/// The callback that runs when a write and all earlier writes are durable, or have failed. It must not block.
pub type OnDurable = Arc<dyn Fn(Result<LedgerWriteId, LedgerError>) + Send + Sync>;

/// The state recovered from a directory.
#[derive(Debug)]
pub struct LedgerState {
    pub promised: Ballot,
    /// The stored votes and learned values for the slots above the snapshot, and for the last `keep` slots
    /// that it covers, in the order in which they were written.
    pub records: Vec<LedgerRecord>,
    /// The highest commit index stored with the votes: all slots up to here are chosen. The true commit index
    /// may be higher.
    pub chosen_upto: Slot,
    /// The newest snapshot that can be read.
    pub snapshot: Option<Snapshot>,
    /// Set if corruption was found: this server's votes for the slots above this slot may be lost.
    pub uncertain_above: Option<Slot>,
}

/// A position in the journal of votes, between two writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalPosition(Lsn);

/// The result of reading a part of the journal of votes to detect corruption (a scrub).
#[derive(Debug)]
pub struct VotesScrubbed {
    /// Where to continue; `None` at the end.
    pub next: Option<JournalPosition>,
    pub bytes: u64,
    /// The file and position of the first corruption.
    pub corruption: Option<(PathBuf, u64)>,
}

/// Rejects a directory written by a version without ensembles.
pub fn check_layout(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), LedgerError> {
    match disk.exists(&dir.join("journal")) {
        Ok(false) => Ok(()),
        Ok(true) => Err(LedgerError::Corrupt {
            path: dir.to_owned(),
            why: "it was written by an earlier version, whose coordinator had only one server".to_owned(),
        }),
        Err(error) => Err(LedgerError::io("look into", dir, &error)),
    }
}

/// Rejects a directory with the marker file which says that `loggos coordinator recover` has replaced its
/// ensemble.
pub fn check_not_superseded(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), LedgerError> {
    let is_superseded =
        disk.exists(&dir.join(SUPERSEDED)).map_err(|e| LedgerError::io("look into", dir, &e))?;
    if is_superseded {
        return Err(LedgerError::Superseded { path: dir.to_owned() });
    }
    Ok(())
}

/// Creates the empty marker file `name`, which every later start on `dir` checks. Blocks on the disk.
pub(crate) fn mark(disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), LedgerError> {
    let path = dir.join(name);
    let created = disk.open(&path, OpenMode { create: true, ..OpenMode::default() });
    created.and_then(|_| disk.sync_dir(dir)).map_err(|e| LedgerError::io("make", &path, &e))
}

/// The bytes of the snapshots and of the votes in `dir`.
pub fn file_bytes(disk: &dyn Disk, dir: &Path) -> (u64, u64) {
    let bytes = |subdir: &str| {
        let files = disk.list(&dir.join(subdir)).unwrap_or_default();
        files.iter().map(|file| file.len).sum()
    };
    (bytes(snapshot::DIR), bytes(votes::DIR))
}

/// A server's durable Paxos state.
#[derive(Debug)]
pub struct Ledger {
    votes: VoteJournal,
    promise: Mutex<PromiseBlock>,
    snapshots: Mutex<SnapshotStore>,
    reserve: Reserve,
    /// The size of the newest snapshot.
    snapshot_bytes: AtomicU64,
    queue: Mutex<WriteQueue>,
    /// Set once a write is durable whose `uncertain` flag is clear, meaning that the Paxos engine no longer
    /// misses any vote that corruption has destroyed. By then, the records that replace those votes are
    /// durable too.
    certain: Arc<AtomicBool>,
    closed: Arc<AtomicBool>,
    inline: bool,
}

/// The file `promise` and its content: the highest promised ballot, and the slot above which corruption may
/// have destroyed votes, if any.
#[derive(Debug)]
struct PromiseBlock {
    block: TwoCopyFile,
    promised: Ballot,
    uncertain_above: Option<Slot>,
}

/// The Paxos engine's writes that wait while the file `promise` is updated, because a promise must be durable
/// before the votes that follow it.
#[derive(Default)]
struct WriteQueue {
    /// Whether `write_queued` is running. Later writes must then queue too, to stay in order.
    busy: bool,
    waiting: VecDeque<(PaxosWrite, OnDurable)>,
    /// Whether the file `promise` records that corruption may have destroyed votes.
    marked: bool,
    failed: Option<LedgerError>,
}

impl std::fmt::Debug for WriteQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WriteQueue").field("busy", &self.busy).field("waiting", &self.waiting.len()).finish()
    }
}

impl Ledger {
    /// Opens or creates the ledger in `dir`. The records of the last `keep` slots below the snapshot are
    /// returned too. `inline` writes in the caller's thread, for simulations.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        keep: u64,
        inline: bool,
    ) -> Result<(Self, LedgerState), LedgerError> {
        Self::open_sized(disk, dir, keep, inline, JOURNAL_FILE_BYTES)
    }

    /// As [`Ledger::open`], with journal files of `file_bytes` if the ledger is new.
    pub(crate) fn open_sized(
        disk: Arc<dyn Disk>,
        dir: &Path,
        keep: u64,
        inline: bool,
        file_bytes: u64,
    ) -> Result<(Self, LedgerState), LedgerError> {
        let open = || Self::open_with(Arc::clone(&disk), dir, keep, inline, file_bytes);
        let (ledger, state) = Reserve::new(Arc::clone(&disk), dir).spend_on(open)?;

        // Create the reserve (a file that sets space aside for a full disk) only if it is missing. Only the
        // snapshot's size is known here, so a resize could shrink the reserve of a tree that has grown since
        // that snapshot.
        if !disk.exists(&dir.join(reserve::FILE)).unwrap_or(false) {
            ledger.keep_reserve(0);
        }
        Ok((ledger, state))
    }

    fn open_with(
        disk: Arc<dyn Disk>,
        dir: &Path,
        keep: u64,
        inline: bool,
        file_bytes: u64,
    ) -> Result<(Self, LedgerState), LedgerError> {
        disk.create_dir_durably(dir).map_err(|e| LedgerError::io("make", dir, &e))?;
        let (block, found) = TwoCopyFile::open(&disk, &dir.join("promise"), PROMISE_COPY_LEN)?;
        let (promised, marked_above) = match found {
            None => (Ballot::NONE, None),
            Some(bytes) => decode_promise(bytes.into()).ok_or_else(|| LedgerError::Corrupt {
                path: dir.join("promise"),
                why: "it is of another version".to_owned(),
            })?,
        };

        let (store, snapshot, newer_lost) = SnapshotStore::open(Arc::clone(&disk), dir)?;
        let covered = snapshot.as_ref().map_or(Slot::ZERO, |snapshot| snapshot.meta.slot);

        let mut promise = PromiseBlock { block, promised, uncertain_above: marked_above };
        let (votes, found) =
            VoteJournal::open(Arc::clone(&disk), dir, inline, file_bytes, covered.minus(keep), |slot| {
                promise.suspect_above(slot)
            })?;
        disk.sync_dir(dir).map_err(|e| LedgerError::io("sync", dir, &e))?;
        if let Some((path, position)) = &found.corruption {
            tracing::error!(
                path = %path.display(), position,
                "acknowledged votes are corrupt; only the coordinator's other servers can restore them"
            );
        }

        let uncertain_above = promise.uncertain_above;
        let closed = Arc::new(AtomicBool::new(false));
        if !inline {
            promise.block.wait_for_space(Arc::clone(&closed));
        }
        let reserve = Reserve::new(disk, dir);
        let snapshot_bytes = AtomicU64::new(snapshot.as_ref().map_or(0, |snapshot| snapshot.meta.bytes));

        let state = LedgerState {
            promised,
            records: found.records,
            // Discard the stored commit index if a newer snapshot than the loaded one is lost. That snapshot
            // may have come from a peer, and covered slots in which this server had voted for values that
            // were not chosen. With the commit index, those votes would count as chosen.
            chosen_upto: if newer_lost { Slot::ZERO } else { found.chosen_upto },
            snapshot,
            uncertain_above,
        };

        let queue = Mutex::new(WriteQueue { marked: uncertain_above.is_some(), ..WriteQueue::default() });
        let promise = Mutex::new(promise);
        let snapshots = Mutex::new(store);
        let certain = Arc::default();
        Ok((
            Self { votes, promise, snapshots, reserve, snapshot_bytes, queue, certain, closed, inline },
            state,
        ))
    }

    /// Makes a write of the engine durable, and then runs the callback. Never blocks, unless the ledger was
    /// opened with `inline`, to write in the caller's thread.
    pub fn persist(self: &Arc<Self>, write: PaxosWrite, on_durable: OnDurable) {
        let mut queue = self.queue.lock();
        let clears_marker = queue.marked && !self.suspects(&write);
        let changes_promise_block = write.promise.is_some() || clears_marker;
        if !queue.busy && !changes_promise_block && queue.failed.is_none() {
            // Append under the lock, so that the journal gets the writes in order.
            self.append(write, on_durable);
            return;
        }

        queue.waiting.push_back((write, on_durable));
        if queue.busy {
            return;
        }
        queue.busy = true;
        drop(queue);

        if self.inline {
            self.write_queued();
            return;
        }

        let ledger = Arc::clone(self);
        let spawned =
            std::thread::Builder::new().name("promise".to_owned()).spawn(move || ledger.write_queued());
        if let Err(error) = spawned {
            let error = LedgerError::io("start a thread for", Path::new("promise"), &error);
            let mut queue = self.queue.lock();
            queue.failed = Some(error.clone());
            for (_, on_durable) in queue.waiting.drain(..) {
                on_durable(Err(error.clone()));
            }
        }
    }

    /// Works off the queue in order: for each write, updates the file `promise` if necessary, and then
    /// appends the write's records to the journal.
    fn write_queued(&self) {
        loop {
            let mut queue = self.queue.lock();
            let Some((write, on_durable)) = queue.waiting.pop_front() else {
                queue.busy = false;
                return;
            };
            if let Some(error) = queue.failed.clone() {
                drop(queue);
                on_durable(Err(error));
                continue;
            }
            drop(queue);

            match self.write_promise(&write) {
                Ok(marked) => {
                    self.queue.lock().marked = marked;
                    self.append(write, on_durable);
                }
                Err(error) => {
                    self.queue.lock().failed = Some(error.clone());
                    on_durable(Err(error));
                }
            }
        }
    }

    /// Whether the file `promise` must keep its marker that votes may have been lost to corruption. The first
    /// write without the `uncertain` flag may hold the records that replace the lost votes. The promise file
    /// is written before a write's records, so only a later write may clear the marker.
    fn suspects(&self, write: &PaxosWrite) -> bool {
        write.uncertain || !self.certain.load(Ordering::Acquire)
    }

    /// Stores the promise of `write` in the file `promise`, and clears that file's marker for lost votes if
    /// it is no longer needed. Returns whether the marker is still set.
    fn write_promise(&self, write: &PaxosWrite) -> Result<bool, LedgerError> {
        let mut promise = self.promise.lock();
        let mut above = promise.uncertain_above;
        if above.is_some() && !self.suspects(write) {
            above = None;
        }

        let promised = write.promise.map_or(promise.promised, |ballot| ballot.max(promise.promised));
        if promised != promise.promised || above != promise.uncertain_above {
            promise.write(promised, above)?;
        }
        Ok(above.is_some())
    }

    fn append(&self, write: PaxosWrite, on_durable: OnDurable) {
        let ticket = write.ticket;
        let certain = (!write.uncertain).then(|| Arc::clone(&self.certain));
        let done = Box::new(move |result: Result<(), LedgerError>| {
            if result.is_ok()
                && let Some(certain) = certain
            {
                certain.store(true, Ordering::Release);
            }
            on_durable(result.map(|()| ticket));
        });
        self.votes.append(write.chosen_upto, &write.records, done);
    }

    /// Writes a snapshot and verifies it. Blocks on the disk.
    pub fn write_snapshot(&self, slot: Slot, head: &[u8], state: &[u8]) -> Result<SnapshotMeta, LedgerError> {
        let meta = self.reserve.spend_on(|| self.snapshots.lock().write(slot, head, state))?;
        self.snapshot_bytes.store(meta.bytes, Ordering::Relaxed);
        Ok(meta)
    }

    /// Resizes the reserve, a file whose space is freed when the disk is full, to make room for a journal
    /// file and two snapshots of a tree of about `tree_bytes`. Returns whether the reserve is complete.
    /// Blocks on the disk.
    pub fn keep_reserve(&self, tree_bytes: u64) -> bool {
        let bytes = if self.inline {
            reserve::SIMULATED_BYTES
        } else {
            let snapshot_bytes = self.snapshot_bytes.load(Ordering::Relaxed).max(tree_bytes);
            // Rounded down to whole MiB, so that the file that reserves this disk space seldom has to be
            // resized.
            (RESERVE_BASE_BYTES + JOURNAL_FILE_BYTES + 2 * snapshot_bytes) >> 20 << 20
        };
        self.reserve.keep(bytes).is_ok()
    }

    /// Whether the disk has had no space for a new file of votes since the last call.
    pub fn take_lack_of_space(&self) -> bool {
        self.votes.take_lack_of_space()
    }

    /// A chunk of a snapshot for a peer, with the snapshot's length. Blocks on the disk.
    pub fn snapshot_chunk(&self, slot: Slot, offset: u64) -> Result<Option<(u64, Bytes)>, LedgerError> {
        self.snapshots.lock().chunk(slot, offset)
    }

    /// Stores a chunk of a peer's snapshot. Blocks on the disk.
    pub fn receive_chunk(
        &self,
        slot: Slot,
        offset: u64,
        total: u64,
        bytes: &[u8],
    ) -> Result<SnapshotDownloadProgress, LedgerError> {
        self.reserve.spend_on(|| self.snapshots.lock().receive(slot, offset, total, bytes))
    }

    /// Deletes the votes up to `upto`, as far as the oldest snapshot covers them. Blocks on the disk.
    ///
    /// A start falls back to an older snapshot if the newest is unreadable, and then needs the votes after
    /// the older snapshot. So those votes stay, and the oldest snapshot is marked as required before any vote
    /// is deleted.
    pub fn release(&self, upto: Slot) -> Result<(), LedgerError> {
        let Some(oldest) = self.reserve.spend_on(|| self.snapshots.lock().require_oldest())? else {
            return Ok(());
        };
        self.votes.release(upto.min(oldest))
    }

    /// Deletes the votes up to `upto` on a witness (a voter without a tree or snapshots). Every voter with a
    /// tree knows that those slots are chosen. A journal entry with `upto` as the commit index is written
    /// first and kept, so that after a restart the witness doesn't seem to have accepted nothing in those
    /// slots. Blocks on the disk.
    pub fn release_as_witness(&self, upto: Slot) -> Result<(), LedgerError> {
        self.append_hint(upto)?;
        self.votes.release(upto.minus(1))
    }

    /// The position in the journal up to which the votes are durable.
    pub fn durable_end(&self) -> JournalPosition {
        JournalPosition(self.votes.durable_end())
    }

    /// Reads the next part of the journal of votes to detect corruption, starting at `from`, or at the
    /// beginning for `None`. Blocks on the disk.
    pub fn scrub_votes(&self, from: Option<JournalPosition>) -> Result<VotesScrubbed, LedgerError> {
        let Scrubbed { next, bytes, corruption } =
            self.votes.scrub(from.map(|JournalPosition(position)| position))?;
        Ok(VotesScrubbed { next: next.map(JournalPosition), bytes, corruption })
    }

    /// Deletes the votes before `position`, and the snapshots before `upto`, which are useless without those
    /// votes. A newer snapshot and the later writes replace both. Blocks on the disk.
    pub fn delete_before(&self, position: JournalPosition, upto: Slot) -> Result<(), LedgerError> {
        self.reserve.spend_on(|| self.snapshots.lock().delete_before(upto))?;
        // On a full disk, the new snapshot was written into space freed from the reserve file. Grow that file
        // again into the space of the deleted snapshots, before another program takes that space.
        let _ = self.reserve.take_back(self.snapshot_bytes.load(Ordering::Relaxed));
        self.votes.release_before(position.0)
    }

    /// Deletes the votes before `position` on a witness (a voter without a tree). A witness has no snapshot,
    /// so it first appends `upto` as its commit index, which shows after a restart that it may have voted up
    /// to that slot. Blocks on the disk.
    pub fn delete_before_as_witness(&self, position: JournalPosition, upto: Slot) -> Result<(), LedgerError> {
        self.append_hint(upto)?;
        self.votes.release_before(position.0)
    }

    /// Replaces the ledger's content by a snapshot beyond all votes, and clears the marker that says that
    /// votes may be lost. Blocks on the disk.
    pub fn reset(&self, slot: Slot, head: &[u8], state: &[u8]) -> Result<(), LedgerError> {
        self.write_snapshot(slot, head, state)?;
        // Append an entry first, which moves the journal's end past any corrupt votes at that end. The
        // deletion below then covers those votes too.
        self.append_hint(slot)?;
        self.delete_before(self.durable_end(), slot)?;

        let mut promise = self.promise.lock();
        let promised = promise.promised;
        promise.write(promised, None)
    }

    /// Gives a new ledger its first snapshot. A voter with a snapshot and no promise would seem to have lost
    /// its promise, so a ballot below all real ballots is promised too. Blocks on the disk.
    pub(crate) fn begin_with(&self, slot: Slot, head: &[u8], state: &[u8]) -> Result<(), LedgerError> {
        self.write_snapshot(slot, head, state)?;

        let mut promise = self.promise.lock();
        let promised = promise.promised.max(Ballot::of(0, ServerId::FIRST));
        promise.write(promised, None)
    }

    fn append_hint(&self, chosen_upto: Slot) -> Result<(), LedgerError> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        self.votes.append(chosen_upto, &[], Box::new(move |result| drop(sender.send(result))));
        receiver.recv().unwrap_or(Err(JournalError::Closed.into()))
    }

    /// Reads the snapshots and the file `promise` to detect corruption. If one of the promise's two copies is
    /// corrupt, rewrites it. Returns the errors that weren't repaired. Blocks on the disk.
    pub fn scrub(&self) -> Vec<LedgerError> {
        self.votes.repair_release();
        let repaired = self.promise.lock().repair();
        let promise = match repaired {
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
        // A snapshot that was deleted meanwhile isn't corrupt.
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

    /// Writes what is queued, and accepts no more. Blocks on the disk.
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
    fn suspect_above(&mut self, slot: Slot) -> Result<(), LedgerError> {
        if self.uncertain_above.is_some_and(|above| above <= slot) {
            return Ok(());
        }
        self.write(self.promised, Some(slot))
    }

    /// Rewrites the file `promise` if one of its two copies of the promise is unreadable, and returns whether
    /// it did. Before the first promise there is nothing to repair.
    fn repair(&mut self) -> Result<bool, LedgerError> {
        if self.promised.is_none() {
            return Ok(false);
        }
        self.block.repair(&encode_promise(self.promised, self.uncertain_above))
    }

    fn write(&mut self, promised: Ballot, uncertain_above: Option<Slot>) -> Result<(), LedgerError> {
        self.block.write(&encode_promise(promised, uncertain_above))?;
        self.promised = promised;
        self.uncertain_above = uncertain_above;
        Ok(())
    }
}

fn decode_promise(mut bytes: Bytes) -> Option<(Ballot, Option<Slot>)> {
    let promised = Ballot::from_raw(bytes.try_get_u64().ok()?);
    let marked = bytes.try_get_u8().ok()? == 1;
    let above = Slot::new(bytes.try_get_u64().ok()?);
    Some((promised, marked.then_some(above)))
}

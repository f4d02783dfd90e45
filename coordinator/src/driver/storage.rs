//! The main loop's access to the ledger, this server's Paxos state on disk: it writes votes and snapshots,
//! scrubs them for corruption, and computes the tree's digests that the servers compare.
//!
//! Votes go to the journal. All other slow work runs on blocking threads and comes back as a
//! [`StorageCompletion`].

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_storage::disk::{Disk, FsDisk};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;

use super::replica::TreeReplica;
use crate::error::LedgerError;
use crate::ledger::{
    IdentityFile, JournalPosition, Ledger, Snapshot, SnapshotDownloadProgress, StoredServerIdentity,
    VotesScrubbed, mark, read_last_membership, store_last_membership,
};
use crate::metrics;
use crate::paxos::ballot::Slot;
use crate::paxos::codec::decode_history;
use crate::paxos::digests::StateDigest;
use crate::paxos::event::{LedgerWriteId, PaxosEvent, PaxosWrite};
use crate::paxos::membership::{ConfigHistory, EnsembleConfig};
use crate::paxos::message::{Envelope, PaxosMessage};
use crate::peer::PeerLinks;
use crate::tree::Tree;

/// The rate limit for scrubbing: reading the stored Paxos votes in the background to detect corruption.
const SCRUB_BYTES_PER_SECOND: u64 = 4 << 20;
/// Trees with more nodes than this are hashed for the comparison between servers less often than
/// `digest_slots` says, so that the average work per slot stays constant.
const DIGEST_NODES: usize = 1 << 16;
/// How often the server checks and refills its reserve: a file whose space is freed for the Paxos log when
/// the disk is full. The check is skipped if the reserve is complete and nothing was written since.
const RESERVE_INTERVAL: Duration = Duration::from_secs(2);
/// The approximate size of a node in a snapshot, excluding its path and data.
const NODE_BYTES: usize = 128;
/// On a full disk, the server takes a snapshot and rewrites its Paxos log to free the old files. After a
/// snapshot has failed, it waits this long before it tries that again.
const REWRITE_BACKOFF: Duration = Duration::from_secs(5);

/// How long a server that must rejoin under a new id waits for its background disk writes to end before it
/// moves its files away, and how often it checks.
const WRITERS_DEADLINE: Duration = Duration::from_secs(60);
const WRITERS_INTERVAL: Duration = Duration::from_millis(10);

/// The result of work on a blocking thread.
pub(super) enum StorageCompletion {
    /// A result that is passed to the Paxos engine as this event, without further handling.
    Event(PaxosEvent),
    /// A snapshot chunk was read for a peer.
    Chunk(Envelope),
    /// The snapshot of this slot was completely downloaded from a peer.
    Received(Slot, Snapshot),
    /// The file with the Paxos promise and the snapshots were read to detect corruption, with these errors.
    Scrubbed(Vec<LedgerError>),
    /// The next part of the journal of Paxos votes was read to detect corruption.
    VotesScrubbed(Result<VotesScrubbed, LedgerError>),
    Digest(StateDigest),
    /// The reserve file, which sets space aside for a full disk, was refilled as far as the disk allows.
    /// `is_whole` says whether the file has its full size.
    ReserveKept {
        is_whole: bool,
    },
    LastMembershipStored,
    /// The work panicked. The main loop resumes the panic, since it would otherwise wait forever for the
    /// result.
    Panicked(Box<dyn Any + Send>),
}

/// The progress of a scrub, which reads the journal of Paxos votes piece by piece to detect corruption.
enum Scrub {
    Idle,
    /// When the next read is due, and the journal position at which it starts.
    Waiting(Instant, Option<JournalPosition>),
    Reading,
}

/// A rewrite of the ledger (the Paxos log on disk), after corruption or on a full disk: the Paxos engine
/// writes its state again from memory, so that all older votes can be deleted.
#[derive(Clone, Copy)]
struct Rewrite {
    /// The end of the vote journal when the rewrite began.
    before: JournalPosition,
    /// Whether the rewrite repairs corruption. Otherwise it frees a full disk's vote files for reuse.
    repairs: bool,
}

/// Publishes the sequence number of the newest ledger write that is durable, which implies that all earlier
/// writes are too. After an error, nothing else is published.
type DurableTicketSender = watch::Sender<Result<LedgerWriteId, LedgerError>>;

/// Performs the main loop's I/O on the data directory: the Paxos log, snapshots and identity files.
pub(super) struct DriverStorage {
    ledger: Arc<Ledger>,
    /// The identity file, in which a witness (a voter without a tree or snapshots) stores the membership;
    /// `None` on other servers.
    stateless: Option<Arc<Mutex<IdentityFile>>>,
    durable: DurableTicketSender,
    metrics: metrics::LedgerWriteMetrics,
    completions: mpsc::Sender<StorageCompletion>,
    /// A snapshot received from a peer, kept until the engine asks for its installation.
    received: Option<(Slot, ConfigHistory, Tree)>,
    scrub: Scrub,
    scrub_started: Instant,
    rewrite: Option<Rewrite>,
    snapshot_failed_at: Option<Instant>,
    /// When the reserved disk space is next checked; `None` while a check runs.
    reserve_due: Option<Instant>,
    /// The end of the vote journal when the reserve (disk space set aside for a full disk) was last found at
    /// its full size. While the journal still ends there, the reserve needs no new check.
    reserve_whole_at: Option<JournalPosition>,
    /// The membership that was last written to the file `members`, and whether that write is still running.
    last_membership: Arc<EnsembleConfig>,
    stores_last_membership: bool,
    digesting: bool,
    /// The latest copy of the tree, with its slot, that waits to be hashed for the comparison between
    /// servers. A newer copy replaces a waiting copy, so that slow and fast servers end up hashing the same
    /// slot.
    to_digest: Option<(Slot, Tree)>,
}

impl DriverStorage {
    pub fn new(
        ledger: Arc<Ledger>,
        stateless: Option<IdentityFile>,
        durable: DurableTicketSender,
        completions: mpsc::Sender<StorageCompletion>,
    ) -> Self {
        Self {
            ledger,
            stateless: stateless.map(|file| Arc::new(Mutex::new(file))),
            durable,
            metrics: metrics::LedgerWriteMetrics::default(),
            completions,
            received: None,
            scrub: Scrub::Idle,
            scrub_started: Instant::now(),
            rewrite: None,
            snapshot_failed_at: None,
            reserve_due: Some(Instant::now() + RESERVE_INTERVAL),
            reserve_whole_at: None,
            last_membership: Arc::default(),
            stores_last_membership: false,
            digesting: false,
            to_digest: None,
        }
    }

    /// Whether the directory belongs to a witness: a server that votes, but stores no tree.
    pub const fn is_stateless(&self) -> bool {
        self.stateless.is_some()
    }

    pub fn persist(&self, write: PaxosWrite) {
        let records = write.records.len();
        let began = Instant::now();
        let durable = self.durable.clone();
        let metrics = self.metrics.clone();
        let on_durable = move |result: Result<LedgerWriteId, LedgerError>| {
            metrics.record(records, began.elapsed());
            durable.send_modify(|state| {
                if let Ok(newest) = *state {
                    *state = result.map(|ticket| ticket.max(newest));
                }
            });
        };
        self.ledger.persist(write, Arc::new(on_durable));
    }

    pub fn release(&self, upto: Slot) {
        let ledger = Arc::clone(&self.ledger);
        let stateless = self.is_stateless();
        spawn_blocking(move || {
            let released = if stateless { ledger.release_as_witness(upto) } else { ledger.release(upto) };
            if let Err(error) = released {
                tracing::error!(%error, %upto, "failed to delete old votes; they stay on disk until the next attempt");
            }
        });
    }

    pub fn store_membership(&self, config: &EnsembleConfig) {
        let Some(file) = self.stateless.clone() else { return };
        let entry = config.clone();
        spawn_blocking(move || {
            let mut file = file.lock();
            let identity = StoredServerIdentity { entry, ..file.get().clone() };
            if let Err(error) = file.store(identity) {
                tracing::error!(%error, "failed to store the membership; the leader sends it again after a restart");
            }
        });
    }

    /// Updates the file `members`, by which this server finds its ensemble again if its Paxos log or identity
    /// is lost or corrupt.
    pub fn store_last_membership(&mut self, replica: &TreeReplica) {
        let own = replica.identity;
        let is_new = !Arc::ptr_eq(&self.last_membership, replica.config());
        let is_worth_storing =
            !replica.config().was_always_alone() && replica.config().member(own.server).is_some();
        if !is_new || !is_worth_storing || self.stores_last_membership {
            return;
        }

        self.last_membership = Arc::clone(replica.config());
        self.stores_last_membership = true;
        let config = Arc::clone(replica.config());
        let dir = replica.options.data_dir.clone();
        self.spawn(move |_ledger| {
            let disk: Arc<dyn Disk> = Arc::new(FsDisk);
            let is_stored = read_last_membership(&disk, &dir)
                .is_some_and(|last| (last.ensemble, last.server, &last.entry) == (own.ensemble, own.server, &*config));
            if !is_stored && let Err(error) = store_last_membership(&disk, &dir, own, &config) {
                tracing::warn!(%error, "failed to store the members' names; the next change or start tries again");
            }
            StorageCompletion::LastMembershipStored
        });
    }

    pub fn take_snapshot(&self, tree: &Tree, slot: Slot, head: Bytes) {
        // The clone is cheap: it shares its structure with the tree.
        let tree = tree.clone();
        self.spawn(move |ledger| {
            let state = tree.snapshot();
            // While the clone lives, each write copies its node. So drop the clone before the disk is used.
            drop(tree);

            match ledger.write_snapshot(slot, &head, &state) {
                Ok(meta) => {
                    metrics::SNAPSHOTS.increment(1);
                    let stored = PaxosEvent::SnapshotStored { slot: meta.slot, bytes: meta.bytes };
                    StorageCompletion::Event(stored)
                }
                Err(error) => {
                    tracing::error!(
                        %error,
                        %slot,
                        "failed to write a snapshot; the log is kept until the next one"
                    );
                    StorageCompletion::Event(PaxosEvent::SnapshotNotStored { slot })
                }
            }
        });
    }

    /// Fills a `SnapChunk` message with its bytes, and has it sent.
    pub fn read_chunk(&self, mut envelope: Envelope) {
        self.spawn(move |ledger| {
            if let PaxosMessage::SnapChunk { slot, offset, total, bytes } = &mut envelope.message {
                match ledger.snapshot_chunk(*slot, *offset) {
                    Ok(Some(chunk)) => (*total, *bytes) = chunk,
                    Ok(None) => *bytes = Bytes::new(),
                    Err(error) => {
                        tracing::error!(
                            %error,
                            %slot,
                            "failed to read a snapshot for a peer; the peer will start over"
                        );
                    }
                }
            }
            StorageCompletion::Chunk(envelope)
        });
    }

    pub fn store_chunk(&self, slot: Slot, offset: u64, total: u64, bytes: Bytes) {
        self.spawn(move |ledger| match ledger.receive_chunk(slot, offset, total, &bytes) {
            Ok(SnapshotDownloadProgress::Partial(offset)) => {
                StorageCompletion::Event(PaxosEvent::SnapshotChunkStored { slot, offset })
            }
            Ok(SnapshotDownloadProgress::Complete(snapshot)) => StorageCompletion::Received(slot, snapshot),
            Err(error) => StorageCompletion::Event(reject_snapshot(slot, &error)),
        });
    }

    /// The content of the received snapshot of `slot`.
    pub fn take_received(&mut self, slot: Slot) -> Option<(ConfigHistory, Tree)> {
        self.received.take_if(|received| received.0 == slot).map(|(_, configs, tree)| (configs, tree))
    }

    /// Starts the disk maintenance that is due: reading the files to detect corruption, refilling the
    /// reserved space, and freeing space on a full disk. Returns the event to feed to the engine, if any.
    pub fn tick(&mut self, replica: &TreeReplica) -> Option<PaxosEvent> {
        self.scrub_if_due(replica);
        self.keep_reserve_if_due(&replica.tree);

        // On a full disk, take a snapshot and rewrite the open votes now, so that all older log files can be
        // deleted. Ordinary snapshots would free them only after many more files were written. A witness (a
        // voter without a tree) needs no rewrite, because it deletes its votes continuously.
        let backs_off = self.snapshot_failed_at.is_some_and(|at| at.elapsed() < REWRITE_BACKOFF);
        if self.rewrite.is_none() && !backs_off && !self.is_stateless() && self.ledger.take_lack_of_space() {
            return Some(self.start_rewrite(false));
        }
        None
    }

    fn keep_reserve_if_due(&mut self, tree: &Tree) {
        let now = Instant::now();
        if self.reserve_due.take_if(|due| *due <= now).is_none() {
            return;
        }

        if self.reserve_whole_at == Some(self.ledger.durable_end()) {
            self.reserve_due = Some(now + RESERVE_INTERVAL);
        } else {
            let tree_bytes = (tree.data_bytes() + NODE_BYTES * tree.node_count()) as u64;
            self.spawn(move |ledger| StorageCompletion::ReserveKept {
                is_whole: ledger.keep_reserve(tree_bytes),
            });
        }
    }

    fn scrub_if_due(&mut self, replica: &TreeReplica) {
        if matches!(self.scrub, Scrub::Idle) && self.scrub_started.elapsed() >= replica.options.scrub_every {
            self.scrub_started = Instant::now();
            self.scrub = Scrub::Waiting(self.scrub_started, None);
            self.spawn(|ledger| StorageCompletion::Scrubbed(ledger.scrub()));
        }

        if let Scrub::Waiting(at, from) = self.scrub
            && at <= Instant::now()
        {
            self.scrub = Scrub::Reading;
            self.spawn(move |ledger| StorageCompletion::VotesScrubbed(ledger.scrub_votes(from)));
        }
    }

    /// Deletes the ledger's data from before a rewrite, including any corrupt part. That is safe, because the
    /// Paxos engine has written its open votes again, and a snapshot covers the slots up to `upto`.
    pub fn finish_repair(&mut self, upto: Slot) {
        let Some(Rewrite { before, repairs }) = self.rewrite.take() else { return };
        let ledger = Arc::clone(&self.ledger);
        let is_witness = self.is_stateless();

        spawn_blocking(move || {
            let deleted = if is_witness {
                ledger.delete_before_as_witness(before, upto)
            } else {
                ledger.delete_before(before, upto)
            };
            match deleted {
                Ok(()) if repairs => {
                    metrics::REPAIRED.increment(1);
                    tracing::warn!("the corrupt ledger was repaired from memory; check the disk");
                }
                Ok(()) => tracing::warn!(
                    "the disk is full; the ledger keeps only its newest snapshot, and reuses its files"
                ),
                Err(error) => {
                    tracing::error!(%error, "failed to delete rewritten ledger files; retrying later")
                }
            }
        });
    }

    /// Starts to compute a digest (hash) of the tree, if the slot just applied is one at which the servers
    /// compare their trees.
    pub fn digest_if_due(&mut self, replica: &TreeReplica) {
        // Larger trees are digested less often. The factor is a power of two, so that even servers whose
        // trees differ in size digest some common slots.
        let rarer = (replica.tree.node_count() / DIGEST_NODES + 1).next_power_of_two() as u64;
        if replica.applied.raw().is_multiple_of(replica.options.digest_slots.saturating_mul(rarer)) {
            self.to_digest = Some((replica.applied, replica.tree.clone()));
            self.start_digest();
        }
    }

    /// Handles the result of background work. Returns the event to feed to the engine, if any.
    pub fn on_completion(
        &mut self,
        replica: &TreeReplica,
        links: &PeerLinks,
        completion: StorageCompletion,
    ) -> Option<PaxosEvent> {
        match completion {
            StorageCompletion::Event(event) => {
                if matches!(event, PaxosEvent::SnapshotNotStored { .. }) {
                    // A snapshot has failed. Abandon a rewrite of the ledger that was meant to free disk
                    // space; it restarts when space runs out again. A rewrite that repairs corruption stays
                    // pending, and ends with the next ordinary snapshot.
                    self.rewrite.take_if(|rewrite| !rewrite.repairs);
                    self.snapshot_failed_at = Some(Instant::now());
                }
                Some(event)
            }
            StorageCompletion::ReserveKept { is_whole } => {
                self.reserve_due = Some(Instant::now() + RESERVE_INTERVAL);
                self.reserve_whole_at = is_whole.then(|| self.ledger.durable_end());
                None
            }
            StorageCompletion::LastMembershipStored => {
                self.stores_last_membership = false;
                None
            }
            StorageCompletion::Panicked(panic) => resume_unwind(panic),
            StorageCompletion::Chunk(envelope) => {
                links.send(&envelope);
                None
            }
            StorageCompletion::Received(slot, snapshot) => {
                Some(self.decode_snapshot(replica, slot, snapshot))
            }
            StorageCompletion::Scrubbed(errors) => {
                for error in &errors {
                    tracing::error!(%error, "a scrub found a corrupt ledger file; repairing from memory");
                }
                if errors.is_empty() { None } else { self.start_repair() }
            }
            StorageCompletion::VotesScrubbed(read) => self.on_votes_scrubbed(read),
            StorageCompletion::Digest(digest) => {
                self.digesting = false;
                self.start_digest();
                Some(PaxosEvent::Digest(digest))
            }
        }
    }

    pub async fn mark(&self, dir: PathBuf, name: &'static str) {
        if let Ok(Err(error)) = spawn_blocking(move || mark(&FsDisk, &dir, name)).await {
            tracing::error!(%error, "failed to mark the directory; never start a server on it again");
        }
    }

    pub async fn close(self) {
        // Ignore a failure to close the ledger. That loses nothing, because every acknowledged write is
        // durable already.
        let _ = spawn_blocking(move || self.ledger.close()).await;
    }

    /// Closes the ledger, and waits for all background work on it. The server is about to move its files away
    /// and rejoin under a new id, and a snapshot that was written later would land among the new id's files.
    pub async fn close_and_await_writers(self, dir: &Path) -> Result<(), LedgerError> {
        let ledger = Arc::downgrade(&self.ledger);
        self.close().await;

        let began = Instant::now();
        while ledger.strong_count() > 0 {
            if began.elapsed() > WRITERS_DEADLINE {
                return Err(LedgerError::io("close", dir, &std::io::ErrorKind::TimedOut.into()));
            }
            tokio::time::sleep(WRITERS_INTERVAL).await;
        }
        Ok(())
    }

    fn decode_snapshot(&mut self, replica: &TreeReplica, slot: Slot, snapshot: Snapshot) -> PaxosEvent {
        let configs = decode_history(snapshot.head.clone(), replica.options.engine().alpha);
        match (configs, Tree::restore(&snapshot.state)) {
            (Ok(configs), Ok(tree)) => {
                self.received = Some((slot, configs, tree));
                PaxosEvent::SnapshotReceived { slot, bytes: snapshot.meta.bytes, head: snapshot.head }
            }
            (Err(error), _) => reject_snapshot(slot, &error),
            (_, Err(error)) => reject_snapshot(slot, &error),
        }
    }

    fn on_votes_scrubbed(&mut self, read: Result<VotesScrubbed, LedgerError>) -> Option<PaxosEvent> {
        self.scrub = Scrub::Idle;
        match read {
            Ok(VotesScrubbed { corruption: Some((path, position)), .. }) => {
                tracing::error!(path = %path.display(), position, "a scrub found corrupt votes; repairing from memory");
            }
            Err(error) if error.is_out_of_descriptors() => {
                tracing::warn!(%error, "a scrub is skipped until the next one is due");
                return None;
            }
            Err(error) => tracing::error!(%error, "a scrub failed to read votes; repairing from memory"),
            Ok(VotesScrubbed { next, bytes, .. }) => {
                if next.is_some() {
                    let pause = Duration::from_millis(bytes * 1000 / SCRUB_BYTES_PER_SECOND);
                    self.scrub = Scrub::Waiting(Instant::now() + pause, next);
                }
                return None;
            }
        }

        self.start_repair()
    }

    fn start_repair(&mut self) -> Option<PaxosEvent> {
        metrics::CORRUPTION.increment(1);
        if self.rewrite.is_some_and(|rewrite| rewrite.repairs) {
            return None;
        }
        Some(self.start_rewrite(true))
    }

    /// Starts to write the Paxos state again from memory, so that older files can be deleted: to repair
    /// corruption if `repairs`, otherwise to free disk space. The caller must feed the returned event to the
    /// Paxos engine at once: the event restarts any rewrite in progress, whose completion would otherwise
    /// delete votes that it has not rewritten.
    fn start_rewrite(&mut self, repairs: bool) -> PaxosEvent {
        self.rewrite = Some(Rewrite { before: self.ledger.durable_end(), repairs });
        PaxosEvent::CorruptionFound
    }

    fn start_digest(&mut self) {
        if self.digesting {
            return;
        }
        let Some((slot, tree)) = self.to_digest.take() else { return };

        self.digesting = true;
        // Don't use `spawn`, which holds a reference to the ledger. Hashing a large tree takes long, and must
        // not keep the ledger open after the server has stopped.
        self.complete(Box::new(move || {
            let value = tree.digest() ^ tree.epoch().rotate_left(32) ^ tree.zxid().raw().cast_unsigned();
            StorageCompletion::Digest(StateDigest { slot, value })
        }));
    }

    fn spawn(&self, work: impl FnOnce(Arc<Ledger>) -> StorageCompletion + Send + 'static) {
        let ledger = Arc::clone(&self.ledger);
        self.complete(Box::new(move || work(ledger)));
    }

    fn complete(&self, work: Box<dyn FnOnce() -> StorageCompletion + Send>) {
        let completions = self.completions.clone();
        spawn_blocking(move || {
            let completion = catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(StorageCompletion::Panicked);
            // Ignore a failed send, which only means that the server's main loop has ended.
            drop(completions.blocking_send(completion));
        });
    }
}

fn reject_snapshot(slot: Slot, error: &dyn std::error::Error) -> PaxosEvent {
    tracing::warn!(%error, %slot, "a peer's snapshot is corrupt or can't be stored; fetching it again");
    PaxosEvent::SnapshotBroken { slot }
}

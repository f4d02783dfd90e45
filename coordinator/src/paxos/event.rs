//! The engine's events and actions: the whole interface between Paxos and its driver.
//!
//! The driver, or the simulator, feeds one [`PaxosEvent`] at a time to `PaxosEngine::step` and performs the
//! [`PaxosAction`]s in order. Nothing is awaited in between: durability comes back as
//! [`PaxosEvent::Persisted`], and the engine itself holds back what must wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::ballot::{Ballot, EnsembleId, Incarnation, ServerId, Slot};
use super::digests::StateDigest;
pub use super::membership::ChangeError;
use super::membership::{ConfigHistory, EnsembleConfig, MembershipChange};
use super::message::Envelope;
use super::monotonic_time::MonotonicTime;
use super::value::SlotValue;

/// The sequence number of a ledger write, from 1 on in each process. `Persisted` returns it when the write is
/// durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LedgerWriteId(pub u64);

/// Identifies a read barrier: a `sync`, which waits until this server has applied all acknowledged writes.
/// The engine's caller assigns the id, and gets it back with the outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// Identifies a membership change. The driver assigns it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MembershipChangeId(pub u64);

/// An input of the Paxos engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PaxosEvent {
    /// The first event after every start of the process. Emits `Apply` for the slots above the snapshot that
    /// are known to be chosen.
    Start,
    /// `next_deadline()` has passed. Harmless at any other time.
    Tick,
    /// A frame from a peer, with a valid checksum and ensemble id.
    Received(Envelope),
    /// The ledger write with this sequence number, and all writes before it, are on stable storage.
    Persisted(LedgerWriteId),
    /// Entries to be chosen. The leader queues them, a follower forwards them, and without a leader they are
    /// dropped. The driver keeps them until they are applied, and proposes them again after
    /// [`PaxosAction::Leader`] or a timeout: duplicates are harmless to the state machine.
    Propose(Vec<Bytes>),
    /// A read that must see every write acknowledged before now. Completed by `ReadReady` or `ReadRejected`.
    Read(ReadId),
    /// A batch of session keep-alives (touches): the sessions that were active on this server and that the
    /// leader hasn't confirmed yet, as opaque bytes. Heartbeat acknowledgements carry the batch to the leader
    /// until `TouchesRegistered`. At most one batch is in flight: a newer batch replaces it.
    Touches {
        /// The batch's number, counted from 1 at each start of the process.
        batch: u64,
        payload: Bytes,
    },
    /// Changes the membership. A follower rejects it with the leader's id.
    Reconfigure {
        /// Echoed by `PaxosAction::Reconfigured`.
        id: MembershipChangeId,
        change: MembershipChange,
    },
    /// A snapshot requested by `TakeSnapshot` is durable and verified.
    SnapshotStored {
        /// The last slot that the snapshot covers.
        slot: Slot,
        /// The snapshot's length in bytes, offered to servers that lag behind the log.
        bytes: u64,
    },
    /// Received chunks up to `offset` are in the temporary file.
    SnapshotChunkStored {
        /// The snapshot being received.
        slot: Slot,
        /// The next offset to fetch.
        offset: u64,
    },
    /// A received snapshot is complete, verified and durable.
    SnapshotReceived {
        /// The last slot that the snapshot covers.
        slot: Slot,
        /// The snapshot's length in bytes.
        bytes: u64,
        /// The encoded membership history that the snapshot holds, as its author's `TakeSnapshot` supplied
        /// it.
        head: Bytes,
    },
    /// A received snapshot is corrupt, or could not be stored. It is fetched again from its start.
    SnapshotBroken { slot: Slot },
    /// A snapshot requested by `TakeSnapshot` could not be stored. The next is requested when it is due.
    SnapshotNotStored {
        /// The last slot that the snapshot would have covered.
        slot: Slot,
    },
    /// A part of the ledger or of a snapshot is corrupt, or the disk is full, so the engine must rewrite its
    /// state. Completed by `Repaired`.
    CorruptionFound,
    /// The digest (hash) of this server's tree after a slot, for the comparison with the other servers (see
    /// `digests`).
    Digest(StateDigest),
    /// This process was paused for this long until now, such as by suspension or lack of CPU (see
    /// `pause_monitor`).
    Stalled(Duration),
    /// Transfer the leadership to the given server, or to the most up-to-date one.
    Transfer(Option<ServerId>),
    /// The connection to this peer was refused or reset. It is only a hint, which may start an election
    /// early.
    Unreachable(ServerId),
    /// A part of a large response from this peer has arrived, so the catch-up must not time out yet.
    Receiving(ServerId),
    /// The leader at `ballot` reports for how long each member has not responded (see `member_downtime`).
    Silences { ballot: Ballot, silences: BTreeMap<ServerId, Duration> },
}

/// An output of the Paxos engine, for the driver to perform.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PaxosAction {
    /// Make this durable, then feed `Persisted`. A failed write stops the server.
    Persist(PaxosWrite),
    /// Send to a peer. The message may be lost, delayed or duplicated.
    Send(Envelope),
    /// Apply the chosen value of the next slot. Slots come in order, without gaps, and once per run of the
    /// process.
    Apply { slot: Slot, value: SlotValue },
    /// The leader has changed, or this server has become ready to lead.
    Leader(LeaderView),
    /// The read may be served now: everything that it must see has been applied here.
    ReadReady(ReadId),
    /// The read barrier failed, because no leader is known or the leader has changed. The driver must retry.
    ReadRejected(ReadId),
    /// The leader (this server) has received session keep-alives (touches) from the server `from`, which may
    /// be itself. The sessions' deadlines must be extended.
    Touched {
        /// The server where the sessions are connected.
        from: ServerId,
        /// The encoded session ids, as that server has passed them in `PaxosEvent::Touches`.
        payload: Bytes,
    },
    /// The leader has confirmed this server's batches of session keep-alives (touches) up to number `batch`,
    /// so the pings that waited for them may be answered.
    TouchesRegistered { batch: u64 },
    /// The outcome of `Reconfigure`. `Ok` once a majority of the new voters durably knows that the new
    /// membership is in force.
    Reconfigured { id: MembershipChangeId, outcome: Result<(), ChangeError> },
    /// The membership in force or pending changed: these are the peers to be connected with.
    Peers(EnsembleConfig),
    /// Take a snapshot of the state right after the last `Apply`.
    TakeSnapshot {
        /// The last applied slot.
        slot: Slot,
        /// The engine's part of the snapshot, the membership history. It must be stored with the snapshot,
        /// and returned in `SnapshotReceived`. At startup, `codec::decode_history` turns it into
        /// `RecoveredPaxosState::configs`.
        head: Bytes,
    },
    /// Slots up to this one are covered by a stored snapshot and no longer needed by the ledger.
    Release {
        /// The last slot that may be deleted.
        upto: Slot,
    },
    /// Read a chunk of a stored snapshot, and send it as `PaxosMessage::SnapChunk`.
    SendSnapshotChunk {
        /// The envelope to send. Its message has the slot and offset, and lacks the bytes.
        envelope: Envelope,
    },
    /// Write received bytes to the temporary snapshot file. Then feed `SnapshotReceived` if the file is
    /// complete and valid, or else `SnapshotChunkStored`.
    StoreSnapshotChunk {
        slot: Slot,
        /// The chunk's offset in the snapshot.
        offset: u64,
        /// The snapshot's whole length in bytes.
        total: u64,
        bytes: Bytes,
    },
    /// The repair is complete: data written before the last `CorruptionFound` may be deleted, because a
    /// snapshot of at least this slot and the later writes replace that data.
    Repaired { upto: Slot },
    /// The trees of the voters differ after this slot, and no majority has the same digest, so nobody can
    /// tell which tree is right.
    StatesDiffer { slot: Slot },
    /// Replace the state by the snapshot just received; the next `Apply` is for the slot after it.
    Restore { slot: Slot },
    /// This server has proof that a safety rule was violated. Stop the process.
    Stop(SafetyViolation),
}

/// A violation of Paxos' safety, on which a server must stop at once.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum SafetyViolation {
    /// One ballot carried two values for one slot.
    #[error("two values at ballot {ballot} in slot {slot}")]
    TwoValues { ballot: Ballot, slot: Slot },
    /// This server's state differs from the majority's, though it applied the same values.
    #[error("the state here differs from the majority's after slot {slot}")]
    StateDiffers { slot: Slot },
    /// A second value was reported for a chosen slot.
    #[error("another value at ballot {ballot} for the chosen slot {slot}")]
    ChosenChanged { ballot: Ballot, slot: Slot },
}

/// This server's view of the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LeaderView {
    /// The leader, or none.
    pub leader: ServerId,
    pub ballot: Ballot,
    /// Whether this server is the leader, and its first own entry (`LeaderStart`) has been applied, so that
    /// it has all earlier writes and may serve.
    pub leading: bool,
}

/// One write to the ledger. Its parts are made durable in the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PaxosWrite {
    /// The write's sequence number, which `PaxosEvent::Persisted` must return once the write is durable.
    pub ticket: LedgerWriteId,
    /// A new promise, which is written to the ledger's file `promise` before any record.
    pub promise: Option<Ballot>,
    pub records: Vec<LedgerRecord>,
    /// The commit index at the time of this write. Storing it only shortens recovery, and is never needed for
    /// safety.
    pub chosen_upto: Slot,
    /// Whether votes may still be missing because of corruption found at startup. The ledger keeps a marker
    /// of that loss on disk until a write has this flag cleared.
    pub uncertain: bool,
}

/// One record of the ledger, a server's Paxos log on disk: a vote, or a value that is known to be chosen.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum LedgerRecord {
    /// This acceptor accepted `value` at `ballot` in `slot`.
    Accepted { ballot: Ballot, slot: Slot, value: SlotValue },
    /// This learner has learned that `value` is chosen in `slot`.
    Learned { slot: Slot, value: SlotValue },
}

impl LedgerRecord {
    pub fn slot(&self) -> Slot {
        match self {
            Self::Accepted { slot, .. } | Self::Learned { slot, .. } => *slot,
        }
    }

    pub fn value(&self) -> &SlotValue {
        match self {
            Self::Accepted { value, .. } | Self::Learned { value, .. } => value,
        }
    }
}

/// The Paxos state that was recovered from the ledger at startup.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RecoveredPaxosState {
    pub promised: Ballot,
    /// The ledger's records, in the order in which they were written.
    pub records: Vec<LedgerRecord>,
    /// The highest commit index (`PaxosWrite::chosen_upto`) in the ledger. It must be 0 if an older snapshot
    /// is used because the newest is unreadable: votes in the slots between the two snapshots may be
    /// superseded, which only the newer snapshot shows.
    pub chosen_upto: Slot,
    /// The slot and length of the snapshot that was loaded, if any.
    pub snapshot: Option<SnapshotMeta>,
    /// The membership history that was stored in the snapshot. On a server that has founded the ensemble, the
    /// first membership is at slot 0.
    pub configs: ConfigHistory,
    /// The membership that admitted this server, or the founding membership for a founder. Until the server
    /// has caught up to its admission, it fetches from these members, because the members of earlier
    /// memberships may all be gone.
    pub entry: Arc<EnsembleConfig>,
    /// Corruption was found: records for slots above this one may have been lost.
    pub uncertain_above: Option<Slot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SnapshotMeta {
    /// The last slot that the snapshot covers.
    pub slot: Slot,
    /// The snapshot's length in bytes.
    pub bytes: u64,
}

/// Identifies one run of one server of one ensemble.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ServerIdentity {
    pub ensemble: EnsembleId,
    pub server: ServerId,
    pub incarnation: Incarnation,
}

/// The timeouts, window sizes and thresholds of the Paxos engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PaxosOptions {
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// How long an acceptor that heard a leader ignores other candidates.
    pub lease: Duration,
    /// The lower bound of the random election timeout.
    pub election_min: Duration,
    /// The upper bound of the random election timeout.
    pub election_max: Duration,
    /// How much clock rates may differ, in parts per million of each clock.
    pub clock_drift_ppm: u32,
    /// The most slots that the leader may have proposed beyond its commit index.
    pub window: u64,
    /// With this many bytes in flight, no further slot is proposed.
    pub window_bytes: usize,
    /// A membership takes effect this many slots after the slot in which it is chosen. Stored ledgers are
    /// replayed with this value, so only tests may change it.
    pub alpha: u64,
    /// The most entries in a batch.
    pub batch_entries: usize,
    /// The most bytes in a batch.
    pub batch_bytes: usize,
    /// The most entries that wait to be proposed. Further ones are dropped.
    pub queue_entries: usize,
    /// A proposal or fetch without a response is sent again after this long.
    pub resend: Duration,
    /// The delay before the leader sends a new commit index in a heartbeat of its own, if no client waits for
    /// it and no proposal carries it.
    pub announce_after: Duration,
    /// A snapshot is due after this many applied entries.
    pub snapshot_entries: u64,
    /// A snapshot is due after this many applied bytes. After a snapshot of n times this size, both
    /// thresholds are n times as high.
    pub snapshot_bytes: u64,
    /// Slots kept below the snapshot for servers that lag a little.
    pub keep_slots: u64,
    /// The most bytes of the slots kept below the snapshot.
    pub keep_bytes: usize,
    /// The limit on the measured network round trip that is added to the election and resend timeouts. Zero
    /// turns that adjustment off.
    pub round_trip_max: Duration,
    /// A caught-up learner replaces a voter that has been silent for this long.
    pub replace_after: Duration,
    /// Whether caught-up learners become voters by themselves (1 to 3, 3 to 5), and replace a dead voter of
    /// the same address.
    pub auto_promote: bool,
    /// The number of voters to which the ensemble grows automatically; 0 if operators choose the voters.
    pub grows_to: usize,
    /// A leader transfers its leadership if its own disk stalls for this long while others acknowledge.
    pub disk_stall: Duration,
}

impl Default for PaxosOptions {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(50),
            lease: Duration::from_millis(300),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(500),
            clock_drift_ppm: 10_000,
            window: 32,
            window_bytes: 4 * 1024 * 1024,
            alpha: 64,
            batch_entries: 512,
            batch_bytes: 256 * 1024,
            queue_entries: 65_536,
            resend: Duration::from_millis(100),
            announce_after: Duration::from_millis(1),
            snapshot_entries: 100_000,
            snapshot_bytes: 32 * 1024 * 1024,
            keep_slots: 4096,
            keep_bytes: 4 * 1024 * 1024,
            round_trip_max: Duration::from_secs(1),
            replace_after: Duration::from_secs(3 * 3600),
            auto_promote: true,
            grows_to: 5,
            disk_stall: Duration::from_millis(500),
        }
    }
}

/// The actions that the engine emits for one event, in order.
#[derive(Debug, Default)]
pub struct PaxosActions {
    list: Vec<PaxosAction>,
}

impl PaxosActions {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn push(&mut self, action: PaxosAction) {
        self.list.push(action);
    }

    pub fn take(&mut self) -> Vec<PaxosAction> {
        std::mem::take(&mut self.list)
    }

    /// Takes all actions, and keeps the allocation.
    pub fn drain(&mut self) -> impl Iterator<Item = PaxosAction> + '_ {
        self.list.drain(..)
    }
}

/// A point-in-time view of the engine, for status pages and tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PaxosStatus {
    pub identity: ServerIdentity,
    pub leader: LeaderView,
    pub promised: Ballot,
    /// The commit index: all slots up to here are chosen, and applied on this server.
    pub chosen_upto: Slot,
    /// Slots up to this one are no longer in the log, only in the snapshot.
    pub floor: Slot,
    /// The membership that governs the next slot.
    pub config: EnsembleConfig,
    /// Until when the lease may be used; `None` if not leading.
    pub lease_until: Option<MonotonicTime>,
    /// The measured round trip; zero on a fast network.
    pub round_trip: Duration,
    /// Whether votes may have been lost to corruption, and may still matter.
    pub uncertain: bool,
    /// The number of votes held for slots above the commit index. A witness (a voter without a tree) keeps
    /// its votes until every voter with a tree has stored the chosen values.
    pub votes_kept: usize,
}

//! The messages between the servers of an ensemble. They may be lost, delayed, duplicated and reordered, but
//! checksums keep them from being altered.

use std::time::Duration;

use bytes::Bytes;

use super::ballot::{Ballot, EnsembleId, Incarnation, ServerId, Slot, SlotRange};
use super::digests::StateDigest;
use super::monotonic_time::MonotonicTime;
use super::value::SlotValue;

/// A flag bit in the id of a `ReadIndex` request. With it, the follower commits to extend the leader's lease
/// when the response arrives, so the leader may count the request in place of a heartbeat acknowledgement.
/// Released versions never set the flag, and echo it with the id.
pub const EXTENDS_GRANT: u64 = 1 << 63;

/// A message with its addresses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// The ensemble; frames of another one are dropped.
    pub ensemble: EnsembleId,
    pub from: ServerId,
    /// The sender's incarnation: the count of its process's starts.
    pub from_incarnation: Incarnation,
    pub to: ServerId,
    /// The recipient's incarnation (the count of its process's starts), as far as the sender knows it. A
    /// reply must name the current incarnation; a request may leave it unknown.
    pub to_incarnation: Incarnation,
    /// The slot of the latest membership that the sender has applied.
    pub config_slot: Slot,
    pub message: PaxosMessage,
}

/// An acceptor's report on one slot, in a promise.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum SlotReport {
    /// The acceptor's highest-numbered vote in the slot.
    Accepted { ballot: Ballot, value: SlotValue },
    /// The acceptor knows that this value is chosen.
    Chosen { value: SlotValue },
}

impl SlotReport {
    /// The approximate size of the reported value, in bytes.
    pub fn weight(&self) -> usize {
        let (Self::Accepted { value, .. } | Self::Chosen { value }) = self;
        value.weight()
    }
}

/// An acceptor's promise: phase 1b for all slots from `from_slot` on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Promise {
    /// The ballot promised.
    pub ballot: Ballot,
    /// The first slot that the prepare asked about.
    pub from_slot: Slot,
    /// The sender's commit index: it knows the chosen values of all slots up to here.
    pub chosen_upto: Slot,
    /// The sender's reports on the slots from `from_slot` on.
    pub items: Vec<(Slot, SlotReport)>,
    /// The first slot for which corruption may have destroyed the sender's vote; `Slot::MAX` if nothing was
    /// lost. From this slot on, a missing report doesn't prove that the sender has accepted nothing.
    pub certain_below: Slot,
    /// A number that is equal in all messages (parts) of one promise, so that the candidate doesn't mix the
    /// parts of two responses to a resent prepare.
    pub response_id: u64,
    /// A large promise is split into `parts` messages, and this is the index of this message. A promise
    /// counts once all its parts have arrived.
    pub part: u32,
    pub parts: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    pub ballot: Ballot,
    /// The leader's commit index. It confirms only the votes that a follower has cast at this ballot. A
    /// witness (a voter without a tree) instead gets the lowest commit index that any voter with a tree has
    /// stored, also in `Accept`, and may delete its votes up to that slot.
    pub chosen_upto: Slot,
    /// The number of this heartbeat round, counted within the leadership.
    pub round: u64,
    /// The highest slot proposed at this ballot; 0 until the leader has proposed its first own entry,
    /// `LeaderStart`.
    pub last_proposed: Slot,
    /// The number of the recipient's last batch of session keep-alives (touches) that this leader has
    /// confirmed.
    pub touches: u64,
    /// The leader gives up its lease: acceptors need not wait for its end.
    pub released: bool,
    /// The leader's monotonic clock, for comparing clock rates.
    pub clock: MonotonicTime,
    /// The latest digest (hash) of the tree on which a majority agrees, as far as the leader knows. A
    /// recipient whose own digest for that slot differs must stop.
    pub verdict: StateDigest,
}

/// A follower's response to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HeartbeatAck {
    /// The ballot of the acknowledged heartbeat.
    pub ballot: Ballot,
    /// The `round` number of the acknowledged heartbeat.
    pub round: u64,
    /// The slot up to which the sender has applied the chosen values, and has them on disk.
    pub applied_upto: Slot,
    /// The commit index that the sender has stored on disk. Even after a crash, the sender will never fetch
    /// or prepare the slots up to here again.
    pub known_upto: Slot,
    /// The number of the sender's batch of session keep-alives (touches) that the leader hasn't confirmed
    /// yet, or 0.
    pub touches: u64,
    /// The encoded session ids of the batch of keep-alives whose number is `touches`.
    pub payload: Bytes,
    /// The sender's monotonic clock.
    pub clock: MonotonicTime,
    /// The latest digest (hash) of the sender's tree, which the leader compares with the other members'
    /// digests.
    pub digest: StateDigest,
}

/// A message from one server's Paxos engine to another's.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum PaxosMessage {
    /// A pre-vote request: would the recipient promise this ballot? It changes no state.
    Canvass {
        /// The ballot that the sender would use.
        ballot: Ballot,
        /// The sender's commit index.
        chosen_upto: Slot,
    },
    /// The pre-vote is granted.
    CanvassOk {
        /// The ballot of the `Canvass`.
        ballot: Ballot,
    },
    /// The pre-vote is rejected: the sender hears a leader, has promised a higher ballot, or is too far
    /// ahead.
    CanvassNo {
        /// The ballot of the `Canvass`.
        ballot: Ballot,
        /// The highest ballot that the sender has promised.
        promised: Ballot,
        /// The sender's commit index. A candidate that is behind this slot fetches the missing values from
        /// the sender.
        chosen_upto: Slot,
    },
    /// Phase 1a for all slots from `from_slot` on.
    Prepare {
        ballot: Ballot,
        /// The first slot that the candidate doesn't know to be chosen.
        from_slot: Slot,
        /// The ballot of a leader that has given up its lease and requested this candidacy, or none.
        released: Ballot,
    },
    /// Phase 1b.
    Promise(Promise),
    /// Phase 2a.
    Accept {
        ballot: Ballot,
        slot: Slot,
        value: SlotValue,
        /// The leader's commit index.
        chosen_upto: Slot,
    },
    /// Phase 2b: the sender's votes in these slots are durable. Sent to the ballot's owner, or by that leader
    /// to a follower that forms a majority with it (see `engine/shared_votes`).
    Accepted {
        ballot: Ballot,
        slots: Vec<SlotRange>,
    },
    /// A prepare or accept was rejected.
    Reject {
        /// The ballot rejected.
        ballot: Ballot,
        /// The highest ballot that the sender has promised.
        promised: Ballot,
        /// The remaining time of a lease that the sender has granted to another leader.
        lease_left: Duration,
        /// The sender's commit index. A candidate that is too far behind must catch up to it first.
        chosen_upto: Slot,
    },
    Heartbeat(Heartbeat),
    HeartbeatAck(HeartbeatAck),
    /// Requests the chosen values from a slot on.
    FetchChosen {
        /// The first slot requested.
        from: Slot,
    },
    /// Values that are chosen, one per slot from `first` on.
    Chosen {
        /// The slot of the first value.
        first: Slot,
        values: Vec<SlotValue>,
        /// The sender's commit index, which shows whether it has further values to fetch.
        chosen_upto: Slot,
    },
    /// Offers a snapshot to a server that needs slots which have left the sender's log.
    SnapOffer {
        /// The last slot that the snapshot covers.
        slot: Slot,
        /// The snapshot's length in bytes.
        bytes: u64,
    },
    /// Requests a chunk of an offered snapshot.
    SnapFetch {
        slot: Slot,
        /// The chunk's offset.
        offset: u64,
    },
    /// A chunk of a snapshot.
    SnapChunk {
        slot: Slot,
        /// The chunk's offset.
        offset: u64,
        /// The snapshot's length.
        total: u64,
        /// The bytes; empty if the sender has deleted the snapshot.
        bytes: Bytes,
    },
    /// A follower's entries for the leader to propose.
    Forward {
        entries: Vec<Bytes>,
    },
    /// Requests the read index: the slot that a read which starts now must wait for. The request also
    /// confirms that the sender has promised no ballot above the recipient's.
    ReadIndex {
        /// Echoed in the response.
        id: u64,
    },
    /// The response to `ReadIndex`.
    ReadIndexOk {
        /// The id of the `ReadIndex`.
        id: u64,
        slot: Slot,
    },
    /// The sender does not lead, or can't confirm that it does.
    ReadIndexNo {
        /// The id of the `ReadIndex`.
        id: u64,
    },
    /// A leadership transfer: the recipient starts phase 1 at once, without a pre-vote.
    TransferNow {
        /// The ballot of the leader that is stepping down.
        ballot: Ballot,
    },
}

impl PaxosMessage {
    /// Whether the message is a response, which must name the recipient's current incarnation (count of
    /// starts), so that it can't match a request of a later run.
    pub fn is_reply(&self) -> bool {
        matches!(
            self,
            Self::CanvassOk { .. }
                | Self::CanvassNo { .. }
                | Self::Promise(_)
                | Self::Accepted { .. }
                | Self::Reject { .. }
                | Self::HeartbeatAck(_)
                | Self::ReadIndexOk { .. }
                | Self::ReadIndexNo { .. }
        )
    }

    /// Whether the message is catch-up traffic. That goes over a separate connection, the bulk channel, where
    /// it can't delay heartbeats.
    pub fn is_bulk(&self) -> bool {
        matches!(
            self,
            Self::FetchChosen { .. }
                | Self::Chosen { .. }
                | Self::SnapOffer { .. }
                | Self::SnapFetch { .. }
                | Self::SnapChunk { .. }
        )
    }

    /// Roughly the bytes of a message.
    pub fn weight(&self) -> usize {
        match self {
            Self::Accept { value, .. } => 64 + value.weight(),
            Self::Chosen { values, .. } => 64 + values.iter().map(|value| 8 + value.weight()).sum::<usize>(),
            Self::SnapChunk { bytes, .. } => 64 + bytes.len(),
            Self::Forward { entries } => 64 + entries.iter().map(|entry| 4 + entry.len()).sum::<usize>(),
            Self::HeartbeatAck(ack) => 64 + ack.payload.len(),
            Self::Promise(promise) => {
                64 + promise.items.iter().map(|(_, report)| report.weight()).sum::<usize>()
            }
            _ => 64,
        }
    }

    /// The message's name, for traces.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Canvass { .. } => "Canvass",
            Self::CanvassOk { .. } => "CanvassOk",
            Self::CanvassNo { .. } => "CanvassNo",
            Self::Prepare { .. } => "Prepare",
            Self::Promise(_) => "Promise",
            Self::Accept { .. } => "Accept",
            Self::Accepted { .. } => "Accepted",
            Self::Reject { .. } => "Reject",
            Self::Heartbeat(_) => "Heartbeat",
            Self::HeartbeatAck(_) => "HeartbeatAck",
            Self::FetchChosen { .. } => "FetchChosen",
            Self::Chosen { .. } => "Chosen",
            Self::SnapOffer { .. } => "SnapOffer",
            Self::SnapFetch { .. } => "SnapFetch",
            Self::SnapChunk { .. } => "SnapChunk",
            Self::Forward { .. } => "Forward",
            Self::ReadIndex { .. } => "ReadIndex",
            Self::ReadIndexOk { .. } => "ReadIndexOk",
            Self::ReadIndexNo { .. } => "ReadIndexNo",
            Self::TransferNow { .. } => "TransferNow",
        }
    }
}

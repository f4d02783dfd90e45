//! Notices: one-way messages to peers, outside of Paxos. Pure.
//!
//! Released versions close a connection on any unknown message or handshake, but skip an envelope that is
//! addressed to another server. So a notice is JSON in a `Forward` that is addressed to no server. Unknown
//! notices and fields are skipped too.

use loggos_protocol::network::NetworkProblem;
use serde::{Deserialize, Serialize};

use crate::health::EnsembleHealth;
use crate::paxos::ballot::{Incarnation, ServerId, Slot};
use crate::paxos::codec::ADDRESS_LIMIT;
use crate::paxos::event::ServerIdentity;
use crate::paxos::membership::{EnsembleMember, ZONE_LIMIT};
use crate::paxos::message::{Envelope, PaxosMessage};

/// A one-way message to a peer, outside of Paxos.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerNotice {
    /// The first frame on each connection.
    Introduction(PeerIntroduction),
    /// Tells the recipient's process with this `boot` number that it must not continue under its server id.
    Refusal { boot: u64, conflict: PeerConflict },
    /// The periodic report on the members' health, from the leader at `ballot`.
    Health { ballot: u64, health: EnsembleHealth },
    /// The sender's periodic report of the closed ports and slow DNS lookups that keep it from reaching other
    /// members.
    Network { problems: Vec<NetworkProblem> },
}

/// What a server tells a peer on each new connection: its current addresses, and how far its log reaches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerIntroduction {
    pub address: PeerAddress,
    pub client: String,
    pub zone: String,
    /// A random number that identifies the process, drawn at each start.
    pub boot: u64,
    pub incarnation: u64,
    /// The commit index that was stored in the server's directory at startup; `None` if the directory can't
    /// show that, as on a witness or after corruption.
    pub stored_slot: Option<u64>,
    /// The server's last applied slot, with a checksum that identifies its history up to there; `None` for a
    /// witness, which applies nothing.
    pub position: Option<HistoryPosition>,
}

impl PeerIntroduction {
    /// `member`, updated with the addresses and zone of this introduction; `None` if those are too long or
    /// have control characters.
    pub fn applied_to(&self, member: &EnsembleMember) -> Option<EnsembleMember> {
        let fits = |text: &str, limit| text.len() <= limit && !text.contains(char::is_control);
        let PeerAddress { peer, bulk_port } = self.address.clone();
        let is_valid =
            fits(&peer, ADDRESS_LIMIT) && fits(&self.client, ADDRESS_LIMIT) && fits(&self.zone, ZONE_LIMIT);
        is_valid.then(|| EnsembleMember {
            peer,
            bulk_port,
            client: self.client.clone(),
            zone: self.zone.clone(),
            ..*member
        })
    }
}

/// A server's last applied slot, and its fingerprint after that slot: a checksum of the tree's zxid, leader
/// ballot and time, which differs if two histories have diverged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HistoryPosition {
    pub slot: u64,
    pub fingerprint: u32,
}

/// Why two servers of one ensemble must not run Paxos together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerConflict {
    /// A server runs on an old copy of its directory, and so may have forgotten a promise.
    OldCopy,
    /// The two servers have applied different values.
    Diverged,
}

/// Where a server listens for its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerAddress {
    pub peer: String,
    pub bulk_port: u16,
}

impl PeerNotice {
    pub fn to_envelope(&self, sender: ServerIdentity) -> Envelope {
        let json = serde_json::to_vec(self).expect("notices are plain lists and structs");
        Envelope {
            ensemble: sender.ensemble,
            from: sender.server,
            from_incarnation: sender.incarnation,
            to: ServerId::NONE,
            to_incarnation: Incarnation::UNKNOWN,
            config_slot: Slot::ZERO,
            message: PaxosMessage::Forward { entries: vec![json.into()] },
        }
    }

    /// The notice in `envelope`, if it holds one that this version knows.
    pub fn from_envelope(envelope: &Envelope) -> Option<Self> {
        match &envelope.message {
            PaxosMessage::Forward { entries } if envelope.to.is_none() => {
                serde_json::from_slice(entries.first()?).ok()
            }
            _ => None,
        }
    }
}

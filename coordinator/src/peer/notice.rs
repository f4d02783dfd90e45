//! What a server tells its peers outside of Paxos, without a response. Pure.
//!
//! Released versions close a connection on any unknown message or handshake, but skip an envelope for another
//! server. So a notice is JSON in a `Forward` to no server. Unknown notices and fields are skipped too.

use serde::{Deserialize, Serialize};

use crate::health::EnsembleHealth;
use crate::paxos::ballot::{Incarnation, ServerId, Slot};
use crate::paxos::event::Identity;
use crate::paxos::message::{Envelope, Message};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Notice {
    /// The first frame on an agreement connection: where a peer that doesn't know the sender can respond.
    Address(PeerAddress),
    /// The periodic report of the leader at `ballot`.
    Health { ballot: u64, health: EnsembleHealth },
}

/// Where a server listens for its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerAddress {
    pub peer: String,
    pub bulk_port: u16,
}

impl Notice {
    pub fn to_envelope(&self, sender: Identity) -> Envelope {
        let json = serde_json::to_vec(self).expect("notices are plain lists and structs");
        Envelope {
            ensemble: sender.ensemble,
            from: sender.server,
            from_incarnation: sender.incarnation,
            to: ServerId::NONE,
            to_incarnation: Incarnation::UNKNOWN,
            config_slot: Slot::ZERO,
            message: Message::Forward { entries: vec![json.into()] },
        }
    }

    /// The notice in `envelope`, if it holds one that this version knows.
    pub fn from_envelope(envelope: &Envelope) -> Option<Self> {
        match &envelope.message {
            Message::Forward { entries } if envelope.to.is_none() => {
                serde_json::from_slice(entries.first()?).ok()
            }
            _ => None,
        }
    }
}

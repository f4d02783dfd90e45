//! Records *calls*: connections from servers that consider this server a member of their ensemble.
//!
//! A sole voter needs no peer to serve clients. If that voter is really a member that has lost its disk, or a
//! copy from before its ensemble grew, only these connections reveal the split brain.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;

use super::handshake::PeerHello;
use crate::error::{UnusableCause, UnusableMember};
use crate::paxos::event::ServerIdentity;
use crate::paxos::membership::{EnsembleConfig, MEMBERS_LIMIT};

/// An ensemble reconnects to a restarted member within this time, after its dial backoff or TCP's first
/// retry.
pub(crate) const CALL_INTERVAL: Duration = Duration::from_millis(1700);

/// A connection from a server that considers this server a member of its ensemble.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerContact {
    pub hello: PeerHello,
    /// The caller's IP address with this server's peer port, which is usually the caller's peer port too.
    pub from: SocketAddr,
}

impl PeerContact {
    /// Fails if this server is the only voter, and the connecting peer proves that this server runs on an old
    /// copy of its data directory. `config` is the newest membership that this server has voted for. A sole
    /// voter has voted for every id that its ensemble has assigned, so it must know the peer's id.
    pub fn check(&self, own: ServerIdentity, config: &EnsembleConfig) -> Result<(), UnusableMember> {
        let is_unknown_member = self.hello.ensemble == own.ensemble && self.hello.from >= config.next_id;
        if is_unknown_member && config.voters() == [own.server].into() {
            return Err(UnusableMember {
                server: own.server,
                cause: UnusableCause::OldCopy,
                contacts: vec![self.from.to_string()],
            });
        }
        Ok(())
    }
}

/// The latest connections from servers that consider this server a member of their ensemble.
#[derive(Debug, Default)]
pub(crate) struct PeerContacts(Mutex<Vec<PeerContact>>);

impl PeerContacts {
    pub fn push(&self, call: PeerContact) {
        let mut calls = self.0.lock();
        calls.retain(|earlier| earlier.hello != call.hello);
        if calls.len() == MEMBERS_LIMIT {
            calls.remove(0);
        }
        calls.push(call);
    }

    /// The addresses of the peers that have connected. A server on an old copy of its data directory finds
    /// its ensemble through them, if all peer addresses that it knows are outdated.
    pub fn addresses(&self) -> Vec<String> {
        self.0.lock().iter().map(|call| call.from.to_string()).collect()
    }

    pub fn take(&self) -> Vec<PeerContact> {
        std::mem::take(&mut self.0.lock())
    }
}

//! The servers that call this one as a member of their ensemble.
//!
//! A sole voter needs no peer to serve clients. If it is really a member that has lost its disk, or a copy
//! from before its ensemble grew, only these calls show that it would be a second lock service.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;

use super::handshake::Hello;
use crate::error::{Unusable, UnusableCause};
use crate::paxos::event::Identity;
use crate::paxos::membership::{Config, MEMBERS_LIMIT};

/// An ensemble calls a member that has come back within this time: its backoff, or TCP's first retry.
pub(crate) const CALL_INTERVAL: Duration = Duration::from_millis(1700);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub hello: Hello,
    /// The caller's IP address with this server's peer port, which is usually the caller's too.
    pub from: SocketAddr,
}

impl Call {
    /// Checks the call against the newest membership that this server has voted for. A sole voter has voted
    /// for every id that its ensemble has assigned.
    pub fn check(&self, own: Identity, config: &Config) -> Result<(), Unusable> {
        let is_unknown_member = self.hello.ensemble == own.ensemble && self.hello.from >= config.next_id;
        if is_unknown_member && config.voters() == [own.server].into() {
            return Err(Unusable {
                server: own.server,
                cause: UnusableCause::OldCopy,
                contacts: vec![self.from.to_string()],
            });
        }
        Ok(())
    }
}

/// The latest calls.
#[derive(Debug, Default)]
pub(crate) struct Calls(Mutex<Vec<Call>>);

impl Calls {
    pub fn push(&self, call: Call) {
        let mut calls = self.0.lock();
        calls.retain(|earlier| earlier.hello != call.hello);
        if calls.len() == MEMBERS_LIMIT {
            calls.remove(0);
        }
        calls.push(call);
    }

    /// The callers' addresses. They lead an old copy to its ensemble after all names that it knows are gone.
    pub fn addresses(&self) -> Vec<String> {
        self.0.lock().iter().map(|call| call.from.to_string()).collect()
    }

    pub fn take(&self) -> Vec<Call> {
        std::mem::take(&mut self.0.lock())
    }
}

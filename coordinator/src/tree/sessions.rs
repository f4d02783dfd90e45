//! The replicated state of sessions: their connection, and the number of their next entry.
//!
//! A session is attached to one connection at a time, identified by a random *fence* from that connection's
//! server. Each entry of the session carries the fence and a sequence number. So an entry may be proposed
//! twice, late, or by a server that the session has left, and still takes effect at most once, in order.

use std::sync::Arc;

use imbl::OrdSet;
use loggos_protocol::ids::SessionId;
use loggos_protocol::zookeeper::ErrorCode;
use loggos_protocol::zookeeper::broker_session::declared_path;

use super::node::NodeLifetime;
use super::{CommandResult, NodeEvent, SESSION_TAG, Tree};

/// Identifies the connection that a session is attached to, so that the tree can reject entries from earlier
/// connections. Drawn at random, never 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionFence(pub u64);

/// The connection id (`fence`) and sequence number in a session's log entry. The tree uses them to drop
/// duplicate entries, and entries from a connection that the session has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionStamp {
    /// The random id of the connection on which the request was sent.
    pub fence: ConnectionFence,
    /// The entry's sequence number on that connection, from 1 on, without gaps.
    pub number: u64,
}

/// The replicated state of a session.
#[derive(Clone, Debug)]
pub(super) struct ReplicatedSession {
    pub timeout_ms: u32,
    pub password: [u8; 16],
    pub fence: ConnectionFence,
    /// The sequence number that the next entry from the current connection must have.
    pub next_number: u64,
    /// The lock-delay: how long the session's ephemeral nodes stay after the session has expired.
    pub linger_ms: u32,
    /// The id of the ensemble server in whose process the session's client runs, as the broker of a combined
    /// broker and coordinator does. 0 for any other client.
    pub beside: u16,
    /// The paths of the session's ephemeral nodes.
    pub ephemerals: OrdSet<Arc<str>>,
}

impl Tree {
    /// The id (`fence`) of a session's current connection, and the sequence number that the session's next
    /// entry must have.
    pub fn attachment(&self, session: SessionId) -> Option<SessionStamp> {
        let session = self.sessions.get(&session)?;
        Some(SessionStamp { fence: session.fence, number: session.next_number })
    }

    /// The timeout, in milliseconds, that a session has declared by writing it into an ephemeral node at
    /// `declared_path(session)`. `None` if that node is missing, or belongs to another session.
    pub(crate) fn declared_timeout_ms(&self, session: SessionId) -> Option<u64> {
        let node = self
            .find(&declared_path(session))
            .filter(|node| node.owner == NodeLifetime::Ephemeral(session))?;
        str::from_utf8(node.data.as_deref()?).ok()?.parse().ok()
    }

    pub(crate) fn ephemeral_count_of(&self, session: SessionId) -> usize {
        self.sessions.get(&session).map_or(0, |session| session.ephemerals.len())
    }

    /// The live session that was created with this password.
    pub(super) fn begun_with(&self, password: &[u8; 16]) -> Option<SessionId> {
        self.passwords.get(password).copied()
    }

    pub(super) fn begin_session(
        &mut self,
        timeout_ms: u32,
        password: [u8; 16],
        fence: ConnectionFence,
    ) -> CommandResult {
        let id = SessionId::new(SESSION_TAG << 56 | self.zxid.raw());
        let ephemerals = OrdSet::new();
        let session = ReplicatedSession {
            timeout_ms,
            password,
            fence,
            next_number: 1,
            linger_ms: 0,
            beside: 0,
            ephemerals,
        };
        self.sessions.insert(id, session);
        let earlier = self.passwords.insert(password, id);
        assert!(earlier.is_none(), "I19: a repeated entry creates no second session");
        CommandResult::Session(id)
    }

    /// Moves a session from the connection with the id `before` to the connection with the id `fence`. Fails
    /// with `SESSION_MOVED` if the session is on neither connection.
    pub(super) fn attach(
        &mut self,
        id: SessionId,
        before: ConnectionFence,
        fence: ConnectionFence,
    ) -> Result<CommandResult, ErrorCode> {
        let session = self.sessions.get_mut(&id).ok_or(ErrorCode::SESSION_EXPIRED)?;
        if session.fence == fence {
            // The session is already on the new connection, so this entry is a duplicate, and changes
            // nothing.
            return Ok(CommandResult::Session(id));
        }
        if session.fence != before {
            return Err(ErrorCode::SESSION_MOVED);
        }

        session.fence = fence;
        session.next_number = 1;
        Ok(CommandResult::Session(id))
    }

    /// Whether an entry with this `stamp` may be applied: it comes from the session's current connection, and
    /// has the next sequence number. If so, advances the expected number, so that a duplicate is refused.
    pub(super) fn admit(&mut self, id: SessionId, stamp: SessionStamp) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else { return false };
        let next = session.fence == stamp.fence && session.next_number == stamp.number;
        if next {
            session.next_number += 1;
        }
        next
    }

    /// Ends a session, and deletes its ephemeral nodes under the current zxid. If the session has `expired`
    /// and has a lock-delay, the nodes instead stay until that delay ends.
    pub(super) fn end_session(
        &mut self,
        session: SessionId,
        expired: bool,
        events: &mut Vec<NodeEvent>,
    ) -> Result<(), ErrorCode> {
        let ended = self.sessions.remove(&session).ok_or(ErrorCode::SESSION_EXPIRED)?;
        self.passwords.remove(&ended.password);

        for path in &ended.ephemerals {
            if expired && ended.linger_ms > 0 {
                self.let_linger(path, session, ended.linger_ms);
            } else {
                self.remove_node(path, events);
            }
        }
        Ok(())
    }
}

//! The session handshake, which creates a session or moves an existing session to a new connection.
//!
//! A session is moved by an entry of the log. Once that entry is applied, every request sent on earlier
//! connections has taken effect or never will. This server may lag behind the leader. So a client that has
//! seen a newer zxid waits for up to a third of its timeout, and a session is rejected as unknown, or as
//! another ensemble's, only after a read barrier (an internal `sync` with the leader).

use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::code::op;
use loggos_protocol::zookeeper::{ConnectRequest, ErrorCode};

use super::client::{ConnectionStage, PendingConnect, ReplyContext, ZkClientConnection};
use super::login::ClientAuthState;
use super::{ClientWork, TreeReplica, ZkClientConnections};
use crate::client_log::ClientProblem;
use crate::tree::{AppliedEntry, ConnectionFence, SessionStamp, TreeCommand};
use crate::watches::ConnectionId;
use crate::wire::outbox::ClientOutbox;
use crate::wire::request::ClientTransport;

/// The session id of every read-only client that connected without a session. The id is valid for one
/// connection only.
const READ_ONLY_SESSION: SessionId = SessionId::new(i64::MAX >> 1);
/// The limit on how many sessions of other ensembles a standalone server remembers, in order to reject those
/// sessions when their clients reconnect.
const FOREIGN_MAX: usize = 16 << 10;

impl ZkClientConnections {
    pub fn on_connect(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        transport: &ClientTransport,
        connect: ConnectRequest,
        outbox: Arc<ClientOutbox>,
    ) {
        if self.stopped {
            self.log.report(transport.peer, &ClientProblem::Removed);
            outbox.abort();
            return;
        }

        let timeout = replica.options.session_timeout(connect.timeout_ms);
        let login = ClientAuthState::new(replica, transport, connect.session.raw() != 0);
        self.connections
            .insert(connection, ZkClientConnection::new(outbox, transport, login, timeout, &connect));
        // Log a rejected client certificate, if any, and ignore the returned delay. Delays slow down the
        // guessing of passwords, and a certificate can't be guessed.
        self.report_failed_login(replica, connection);

        let read_only =
            replica.leaderless.is_some() && replica.options.read_only && connect.read_only == Some(true);
        let seen = connect.last_zxid_seen;
        let is_ahead = seen > replica.tree.zxid();
        match (read_only, is_ahead) {
            (true, true) => self.reject_ahead(replica, connection, seen),
            (true, false) => self.open_read_only(replica, connection, &connect),
            (false, true) => {
                self.ahead.push((connection, seen, Instant::now() + timeout / 3));
                self.request_barrier(connection);
            }
            (false, false) => self.propose_handshake(replica, connection),
        }
    }

    /// Continues the handshakes of clients that had seen a newer zxid than this server, once this server has
    /// applied that zxid.
    pub fn resume_handshakes(&mut self, replica: &TreeReplica) {
        let ready: Vec<_> = self.ahead.extract_if(.., |(_, seen, _)| *seen <= replica.tree.zxid()).collect();
        for (connection, ..) in ready {
            self.barriers.retain(|_, waiting| *waiting != connection);
            self.propose_handshake(replica, connection);
        }
    }

    /// Continues a handshake after its read barrier (an internal `sync` with the leader). If the client's
    /// last zxid is still above this server's, this ensemble never issued that zxid, so the session is
    /// rejected.
    pub(super) fn on_handshake_synced(&mut self, replica: &TreeReplica, connection: ConnectionId) {
        let Some(&(_, seen, _)) = self.ahead.iter().find(|(id, ..)| *id == connection) else {
            self.propose_handshake(replica, connection);
            return;
        };
        let Some(client) = self.connections.get_mut(&connection) else { return };
        let ConnectionStage::Opening(PendingConnect { session, .. }) = client.stage else { return };

        // The client's session is from another ensemble. But this standalone server may be a wiped member of
        // that ensemble that was started without `--servers`, while the other members still run. So the
        // session is not rejected before its timeout has passed: by then the client has found another server
        // of that ensemble, or the session has expired there too.
        if replica.config().members.len() == 1 {
            match self.foreign.iter().find(|known| (known.0, known.1) == (session, seen)) {
                Some((.., since)) if since.elapsed() >= client.timeout => {}
                Some(_) => return,
                None => {
                    self.foreign.drain(..self.foreign.len().saturating_sub(FOREIGN_MAX));
                    self.foreign.push_back((session, seen, Instant::now()));
                    return;
                }
            }
        }

        self.ahead.retain(|(id, ..)| *id != connection);
        self.log.report(client.peer, &ClientProblem::OtherEnsemble { seen: seen.raw() });
        client.reject_session();
        self.dirty.insert(connection);
    }

    /// Disconnects the connecting clients that have seen a zxid which this server has not applied by the end
    /// of their wait.
    pub(super) fn expire_handshakes(&mut self, replica: &TreeReplica) {
        let now = Instant::now();
        let late: Vec<_> = self.ahead.extract_if(.., |(.., until)| *until < now).collect();
        for (connection, seen, _) in late {
            self.reject_ahead(replica, connection, seen);
        }
    }

    /// Proposes the log entry that creates the client's session, or moves an existing session to this
    /// connection. The entry carries a new fence: a random number by which the tree tells this connection's
    /// commands from those of earlier connections.
    pub(super) fn propose_handshake(&mut self, replica: &TreeReplica, connection: ConnectionId) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        let ConnectionStage::Opening(handshake) = &client.stage else { return };
        let session = handshake.session;
        let fence = ConnectionFence(rand::random_range(1..=u64::MAX));
        client.stamp = SessionStamp { fence, number: 1 };

        let command = if session.raw() == 0 {
            let timeout_ms = u32::try_from(client.timeout.as_millis()).unwrap_or(u32::MAX);
            TreeCommand::CreateSession { timeout_ms, password: rand::random(), fence }
        } else if replica.tree.session_password(session).is_some_and(|known| known == handshake.password[..])
            // Never resume a session that was found to be another ensemble's. A server restored from a backup
            // may know the session, and its zxid eventually catches up with the client's.
            && !self.foreign.iter().any(|(foreign, ..)| *foreign == session)
        {
            if client.login.keeps_session_alive(replica) {
                self.outputs.push_back(ClientWork::Touch(session));
            }
            // `before` is the fence (random id) of the session's current connection. The tree moves the
            // session only if that is still its fence, so a delayed duplicate of the entry can't take the
            // session back from a newer connection.
            let before = replica.tree.attachment(session).unwrap_or_default().fence;
            TreeCommand::Attach { session, before, fence }
        } else if handshake.synced {
            self.reject_session(replica, connection);
            return;
        } else {
            self.request_barrier(connection);
            return;
        };

        self.opening.insert(fence, connection);
        self.propose(connection, command.encode());
    }

    /// Handles an applied `CreateSession` or `Attach` entry, whichever server proposed it.
    pub(super) fn on_handshake_applied(
        &mut self,
        replica: &TreeReplica,
        fence: ConnectionFence,
        applied: &AppliedEntry,
    ) {
        // The session now belongs to the connection that `fence` identifies, so close any earlier connection
        // of the session to this server. An entry that the tree has skipped as a duplicate has moved nothing.
        if !applied.skipped
            && let Some(session) = applied.session()
            && let Some(&earlier) = self.by_session.get(&session)
            && !self.has_fence(earlier, fence)
        {
            self.disconnect(earlier);
        }

        let Some(connection) = self.opening.remove(&fence) else { return };
        self.pop_applied(connection);
        match applied.session() {
            Some(session) => self.open(replica, connection, session),
            // Another connection has taken over the session since this handshake was proposed. Propose it
            // again, to take the session from that connection.
            None if applied.outcome == Err(ErrorCode::SESSION_MOVED) => {
                self.propose_handshake(replica, connection)
            }
            None => self.reject_session(replica, connection),
        }
    }

    fn open(&mut self, replica: &TreeReplica, connection: ConnectionId, session: SessionId) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        let ConnectionStage::Opening(handshake) = &mut client.stage else { return };
        let early = std::mem::take(&mut handshake.early);
        let at = handshake.at;
        let tree = &replica.tree;
        self.dirty.insert(connection);

        let details = tree.session_password(session).zip(tree.session_timeout_ms(session));
        let Some((password, timeout_ms)) = details else {
            client.reject_session();
            return;
        };

        client.timeout = Duration::from_millis(timeout_ms.into());
        client.accept_session(session, password, ConnectionStage::Open);
        client.note_last(ReplyContext { xid: 0, op: op::CREATE_SESSION, at }, tree.zxid());
        self.by_session.insert(session, connection);
        if client.login.keeps_session_alive(replica) {
            self.outputs.push_back(ClientWork::Touch(session));
        }

        for arrival in early {
            self.on_request(replica, connection, arrival);
        }
    }

    /// Accepts a read-only client. A known session keeps its password, which the client needs when it finds a
    /// server that can write.
    fn open_read_only(&mut self, replica: &TreeReplica, connection: ConnectionId, connect: &ConnectRequest) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        let session = connect.session;
        match replica.tree.session_password(session) {
            Some(known) if known == connect.password[..] => {
                client.accept_session(session, known, ConnectionStage::ReadOnly)
            }
            None if session.raw() == 0 => {
                client.accept_session(READ_ONLY_SESSION, [0; 16], ConnectionStage::ReadOnly)
            }
            None if session == READ_ONLY_SESSION => client.reject_session(),
            // Close the connection without reporting the session as expired. This server has no leader and
            // may lag, so the session may have begun or ended in log entries that aren't applied here.
            _ => client.outbox.abort(),
        }
        self.dirty.insert(connection);
    }

    fn reject_session(&mut self, replica: &TreeReplica, connection: ConnectionId) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        if let ConnectionStage::Opening(handshake) = &client.stage {
            let session = handshake.session.raw();
            let reason = match replica.tree.session_password(handshake.session) {
                Some(_) => ClientProblem::WrongPassword { session },
                None => ClientProblem::SessionGone { session },
            };
            self.log.report(client.peer, &reason);
        }
        client.reject_session();
        self.dirty.insert(connection);
    }

    fn reject_ahead(&mut self, replica: &TreeReplica, connection: ConnectionId, seen: Zxid) {
        let Some(client) = self.connections.get(&connection) else { return };
        self.log
            .report(client.peer, &ClientProblem::Ahead { seen: seen.raw(), here: replica.tree.zxid().raw() });
        self.disconnect(connection);
    }
}

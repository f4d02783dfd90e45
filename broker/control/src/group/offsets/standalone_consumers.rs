//! Tracks the clients that commit offsets for a group without members: standalone consumers, which assign
//! partitions themselves, and third-party tools that reset offsets. Both send the same requests, but a tool
//! commits once and disconnects.

use std::time::{Duration, Instant};

use super::connection::ClientConnection;

const CONNECTIONS_MAX: usize = 64;

/// The connections that have committed for a group without being members. Kept in memory only, and cleared
/// when a member joins.
#[derive(Debug, Default)]
pub(crate) struct StandaloneConsumers {
    connections: Vec<ClientConnection>,
    last_commit: Option<Instant>,
}

impl StandaloneConsumers {
    /// Records a commit. Returns whether the commit is known to be the first on its connection.
    pub(crate) fn note_commit(&mut self, connection: &ClientConnection, now: Instant) -> bool {
        self.last_commit = Some(now);
        if self.connections.contains(connection) {
            return false;
        }

        self.connections.retain(ClientConnection::is_open);
        if self.connections.len() == CONNECTIONS_MAX {
            return false;
        }
        self.connections.push(connection.clone());
        true
    }

    /// Whether a standalone consumer is still connected, and the last commit is younger than `window`.
    pub(crate) fn are_running(&self, now: Instant, window: Duration) -> bool {
        self.last_commit.is_some_and(|at| now.duration_since(at) < window) && self.is_any_connected()
    }

    pub(crate) fn is_any_connected(&self) -> bool {
        self.connections.iter().any(ClientConnection::is_open)
    }
}

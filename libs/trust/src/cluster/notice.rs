//! Security events that a server's broker audits, although they happen outside it.

use std::net::SocketAddr;

use super::policy::Mode;

/// An event for the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The server has applied another mode, another secret, or both.
    PolicyChanged {
        /// The mode before and after.
        modes: [Mode; 2],
        /// The secret's public description before and after.
        secrets: [String; 2],
    },
    /// A login on the coordinator's port has failed.
    LoginFailed {
        /// The client.
        peer: SocketAddr,
        /// How it tried to log in.
        mechanism: &'static str,
        /// The name that it gave.
        user: Option<String>,
    },
}

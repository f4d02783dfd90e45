//! The registry: typed access to the state that brokers and consumers share in the coordinator's tree.
//!
//! | file | job |
//! |---|---|
//! | `session` | a session with the ensemble; the one user of the crate `zookeeper-client` |
//! | `ensemble` | its servers, their leader and their zxids |
//! | `lease`, `stalls` | how long a session can be trusted, and how long the next should last (pure) |
//! | `keep_alive`, `clock` | the probes that renew a lease, on a clock that counts suspension |
//! | `brokers` | registration, broker ids, the cluster's id |
//! | `topics` | topics, their partitions, configs |
//! | `reassignments` | changes of a topic's replicas |
//! | `states` | partition leaders and in-sync replicas, written in batches |
//! | `controller` | election, producer ids |
//! | `access` | ACLs, users, quotas |
//! | `policy` | the security policy, and each broker's epoch of it |
//! | `groups` | consumer groups: kind, members, partition owners, offsets |
//! | `transactions` | transactional ids |
//! | `consumers`, `owners`, `offsets` | member-run groups: members, partition owners, committed offsets |
//!
//! The ensemble may be Loggos' coordinator or a ZooKeeper. Brokers, message streams and locks use this crate.

#![warn(missing_docs)]

mod access;
mod brokers;
pub mod clock;
mod consumers;
mod controller;
mod declared_timeout;
mod ensemble;
mod groups;
pub mod keep_alive;
pub mod lease;
mod offsets;
mod owners;
mod policy;
mod reassignments;
mod session;
pub mod stalls;
mod states;
mod topics;
mod transactions;

use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::registry::record::{Record, RecordError};
use thiserror::Error;
use tokio::sync::watch;

pub use brokers::{BrokerNumber, Holder, StoredBroker};
pub use consumers::Membership;
pub use controller::Fence;
pub use ensemble::{Ensemble, EnsembleServer};
pub use groups::{
    Claim, CommitRound, GroupChange, GroupFence, GroupNodes, GroupSession, GroupStore, OffsetWrite, Place,
    RoundFailure, SeenGroup, SessionCall, StoredOffsets,
};
pub use session::{
    Done, Op, RegistrySecurity, Session, SessionOptions, TreeWatch, Znode, send_four_letter_word,
};
pub use states::{Fate, NewState};
pub use topics::{Assignment, NewTopic, StoredPartition, StoredState, StoredTopic};
pub use transactions::{StoredTransaction, TransactionRead, TransactionWrite};

/// A failed registry call. Any call can fail with a connection or session error; methods list only their
/// other errors.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RegistryError {
    /// No server accepts a session.
    #[error("the coordinator at {cluster} can't be reached: {reason}")]
    Unreachable {
        /// The connection string.
        cluster: String,
        /// The cause.
        reason: ConnectError,
    },
    /// The connection broke, so the outcome of a write is unknown.
    #[error("the connection to the coordinator broke")]
    Lost,
    /// No response came in time, so the outcome of a write is unknown.
    #[error("the coordinator didn't respond in time")]
    Timeout,
    /// The session has expired, and its ephemeral nodes are deleted.
    #[error("the session with the coordinator has expired")]
    Expired,
    /// ZooKeeper's `NoNode`.
    #[error("there is no such node")]
    Absent,
    /// ZooKeeper's `NodeExists`.
    #[error("the node is there already")]
    Exists,
    /// A concurrent change: ZooKeeper's `BadVersion`.
    #[error("the node was changed by another client")]
    Conflict,
    /// The node has children.
    #[error("the node has children")]
    NotEmpty,
    /// The server doesn't implement the operation.
    #[error("the coordinator doesn't serve this operation")]
    Unsupported,
    /// ZooKeeper's `NoAuth`: the node's ACL denies this session the operation.
    #[error("the coordinator refused: not authorized")]
    Unauthorized,
    /// The write would exceed a hard quota of a path.
    #[error("the coordinator refused: a path's quota is used up")]
    QuotaExceeded,
    /// The server or the client library finds a path, an ACL or another argument invalid.
    #[error("the coordinator refused: {reason}")]
    InvalidRequest {
        /// The library's message.
        reason: String,
    },
    /// A request or a value was not sent, because the server would refuse its size.
    #[error("{what} of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// What is too large, with its article.
        what: &'static str,
        /// Its size.
        bytes: usize,
        /// The largest size that is allowed.
        limit: usize,
    },
    /// One operation of a `multi` failed, so none was applied.
    #[error("part {part} of a change failed: {source}")]
    Refused {
        /// The operation's index.
        part: usize,
        /// The operation's error.
        source: Box<RegistryError>,
    },
    /// Another broker has this id.
    #[error("another broker is registered as {id}; give this one another --broker-id")]
    BrokerIdTaken {
        /// The id.
        id: i32,
    },
    /// A node's data is not a valid record.
    #[error("a node can't be read: {0}")]
    Malformed(#[from] RecordError),
    /// Any other error.
    #[error("the coordinator refused: {reason}")]
    Other {
        /// The message.
        reason: String,
    },
}

/// Why no session could be opened.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The connection string is invalid, as the message says.
    #[error("{0}")]
    InvalidAddress(String),
    /// The coordinator is secured, and this client has no TLS.
    #[error(
        "it requires TLS and a login: a broker needs --secret FILE, a tool --data-dir or --client-config"
    )]
    RequiresTls,
    /// Every attempt has failed. The message has what is known about the cause.
    #[error("{0}")]
    NoSession(String),
}

impl RegistryError {
    /// Whether the call may succeed if it is repeated later.
    pub const fn retriable(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Lost | Self::Timeout | Self::Expired)
    }

    /// Whether the same request fails until an operator acts, even after a reconnect and a new read.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self.root(),
            Self::Unauthorized
                | Self::QuotaExceeded
                | Self::InvalidRequest { .. }
                | Self::TooLarge { .. }
                | Self::Malformed(_)
                | Self::Unsupported
        )
    }

    /// Whether the coordinator is `Unreachable` because of this client's settings.
    pub const fn is_misconfiguration(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { reason: ConnectError::InvalidAddress(_) | ConnectError::RequiresTls, .. }
        )
    }

    /// The error of a change's failing part, or the error itself.
    pub fn root(&self) -> &Self {
        match self {
            Self::Refused { source, .. } => source,
            other => other,
        }
    }
}

/// A handle of the registry. Clones share the session.
#[derive(Clone)]
pub struct Registry {
    session: Session,
}

impl Registry {
    /// Connects to the ensemble at `host:port,…[/chroot]`.
    ///
    /// # Errors
    /// `Unreachable`.
    #[boxed]
    pub async fn connect(cluster: &str, session_timeout: Duration) -> Result<Self, RegistryError> {
        Ok(Self { session: Session::connect(cluster, session_timeout).await? })
    }

    /// As `connect`, but prefers the server at `near`.
    ///
    /// # Errors
    /// `Unreachable`.
    pub async fn connect_near(
        near: &str,
        cluster: &str,
        session_timeout: Duration,
    ) -> Result<Self, RegistryError> {
        Ok(Self { session: Session::connect_near(near, cluster, session_timeout).await? })
    }

    /// As `connect`, with TLS and a login.
    ///
    /// # Errors
    /// `Unreachable`.
    #[boxed]
    pub async fn connect_with(cluster: &str, options: SessionOptions) -> Result<Self, RegistryError> {
        Ok(Self { session: Session::connect_with(cluster, options).await? })
    }

    /// Ends the session, if this is its last handle; see [`Session::end`].
    #[boxed]
    pub async fn end(self, timeout: Duration) {
        self.session.end(timeout).await;
    }

    /// The underlying session.
    pub const fn session(&self) -> &Session {
        &self.session
    }

    /// Counts sessions. After each change, create ephemeral nodes again and reread everything.
    pub fn generation(&self) -> watch::Receiver<u64> {
        self.session.generation()
    }

    async fn record<R: Record>(&self, path: &str) -> Result<Option<(R, Znode)>, RegistryError> {
        record_of(self.session.get(path).await?)
    }
}

fn record_of<R: Record>(node: Option<Znode>) -> Result<Option<(R, Znode)>, RegistryError> {
    // A node without data is a record that is still being created.
    let Some(node) = node.filter(|node| !node.data.is_empty()) else { return Ok(None) };
    Ok(Some((R::from_bytes(&node.data)?, node)))
}

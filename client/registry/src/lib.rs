//! The registry: typed access to the state that brokers and consumers share in the coordinator's tree.
//!
//! | file | job |
//! |---|---|
//! | `session` | a session with the ensemble; the one user of the crate `zookeeper-client` |
//! | `ensemble` | its servers, their leader, how far each is |
//! | `lease`, `stalls` | how long a session can be trusted, and how long the next should last (pure) |
//! | `keep_alive`, `clock` | the probes that renew a lease, on a clock that counts suspension |
//! | `brokers` | registration, broker ids, the cluster's id |
//! | `topics` | topics, their partitions, configs |
//! | `states` | partition leaders and in-sync replicas, written in batches |
//! | `controller` | election, producer ids |
//! | `access` | ACLs, users, quotas |
//! | `policy` | the security policy, and each broker's epoch of it |
//! | `groups` | consumer groups: kind, members, partition owners, offsets |
//! | `transactions` | transactional ids |
//! | `consumers`, `owners`, `offsets` | member-run groups: members, partition owners, committed offsets |
//!
//! The ensemble may be Loggos' coordinator or a ZooKeeper. Brokers, message streams and locks use this crate.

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
mod session;
pub mod stalls;
mod states;
mod topics;
mod transactions;

use std::time::Duration;

use loggos_protocol::registry::record::{Record, RecordError};
use thiserror::Error;
use tokio::sync::watch;

pub use brokers::{BrokerNumber, Holder, StoredBroker};
pub use consumers::Membership;
pub use controller::Fence;
pub use ensemble::{Ensemble, EnsembleServer};
pub use groups::{
    Claim, CommitPart, GroupChange, GroupFence, GroupNodes, GroupSession, GroupStore, Place, RoundFailure,
    SeenGroup, SessionCall, StoredOffsets,
};
pub use session::{Done, Op, RegistrySecurity, Session, SessionOptions, TreeWatch, Znode};
pub use states::{Fate, NewState};
pub use topics::{Assignment, NewTopic, StoredPartition, StoredState, StoredTopic};
pub use transactions::{StoredTransaction, TransactionRead, TransactionWrite};

/// Why the registry can't.
#[derive(Debug, Error)]
pub enum RegistryError {
    /// Nobody answers there.
    #[error("the coordinator at {cluster} can't be reached: {reason}")]
    Unreachable {
        /// Where.
        cluster: String,
        /// The cause.
        reason: String,
    },
    /// The connection broke: the change may have happened or not.
    #[error("the connection to the coordinator broke")]
    Lost,
    /// No answer in time: the change may have happened or not.
    #[error("the coordinator didn't answer in time")]
    Timeout,
    /// The session has expired, and with it what depended on it.
    #[error("the session with the coordinator has expired")]
    Expired,
    /// There is no such node.
    #[error("there is no such node")]
    Absent,
    /// The node is there already.
    #[error("the node is there already")]
    Exists,
    /// Somebody else was faster.
    #[error("the node was changed by somebody else")]
    Conflict,
    /// The node has children.
    #[error("the node has children")]
    NotEmpty,
    /// The server can't.
    #[error("the coordinator doesn't serve this operation")]
    Unsupported,
    /// A part of a change failed, and so nothing happened.
    #[error("part {part} of a change failed: {source}")]
    Refused {
        /// Which, from 0.
        part: usize,
        /// Why.
        source: Box<RegistryError>,
    },
    /// Another broker has this id.
    #[error("another broker is registered as {id}; give this one another --broker-id")]
    BrokerIdTaken {
        /// The id.
        id: i32,
    },
    /// A node holds what nobody of ours wrote.
    #[error("a node can't be read: {0}")]
    Malformed(#[from] RecordError),
    /// Anything else.
    #[error("the coordinator refused: {reason}")]
    Other {
        /// In its words.
        reason: String,
    },
}

impl RegistryError {
    /// Whether the same may succeed later.
    pub const fn retriable(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Lost | Self::Timeout | Self::Expired)
    }

    /// The error of a change's failing part, or the error itself.
    pub fn root(&self) -> &Self {
        match self {
            Self::Refused { source, .. } => source,
            other => other,
        }
    }
}

/// The registry's handle; clones are the same session.
#[derive(Clone)]
pub struct Registry {
    session: Session,
}

impl Registry {
    /// Connects to the ensemble at `host:port,…[/chroot]`.
    ///
    /// # Errors
    /// `Unreachable`.
    pub async fn connect(cluster: &str, session_timeout: Duration) -> Result<Self, RegistryError> {
        Ok(Self { session: Session::connect(cluster, session_timeout).await? })
    }

    /// As `connect`; keeps to the server at `near`, one of them.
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
    pub async fn connect_with(cluster: &str, options: SessionOptions) -> Result<Self, RegistryError> {
        Ok(Self { session: Session::connect_with(cluster, options).await? })
    }

    /// Ends the session, if this is its last handle; see [`Session::end`].
    pub async fn end(self, patience: Duration) {
        self.session.end(patience).await;
    }

    /// The session underneath.
    pub const fn session(&self) -> &Session {
        &self.session
    }

    /// Counts sessions: with each new number everything ephemeral is to be made again, and everything read again.
    pub fn generation(&self) -> watch::Receiver<u64> {
        self.session.generation()
    }

    async fn record<R: Record>(&self, path: &str) -> Result<Option<(R, Znode)>, RegistryError> {
        record_of(self.session.get(path).await?)
    }
}

fn record_of<R: Record>(node: Option<Znode>) -> Result<Option<(R, Znode)>, RegistryError> {
    // A node without data is a record that somebody is about to write.
    let Some(node) = node.filter(|node| !node.data.is_empty()) else { return Ok(None) };
    Ok(Some((R::from_bytes(&node.data)?, node)))
}

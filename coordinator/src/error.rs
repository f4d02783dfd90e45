//! The errors of a coordination server. A message names the option and the remedy.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use loggos_storage::disk::is_out_of_descriptors;
use loggos_storage::journal::JournalError;
use loggos_storage::reserve::SpaceError;

/// Why a coordination server can't start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum CoordinatorError {
    #[error("{option}: {why}")]
    Option {
        /// The flag.
        option: &'static str,
        why: String,
    },
    #[error("{option}: {address} is in use; stop what listens there, or give another port")]
    AddressInUse { option: &'static str, address: SocketAddr },
    #[error("{option}: can't listen on {address}: {source}")]
    Listen {
        option: &'static str,
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error("--data-dir: {0}")]
    Ledger(#[from] LedgerError),
    /// All of `--servers` have responded, and none of them is this server.
    #[error(
        "--servers: none of {} is this server; name it as the others reach it, and let --peer-listen listen there",
        servers.join(",")
    )]
    NotListed { servers: Vec<String> },
    /// Joining would discard the imported tree.
    #[error(
        "--data-dir: it holds an imported tree, which only a new ensemble can begin with, but this server would join an \
         existing one; start all servers on new directories, or delete {} to join without that tree",
        path.display()
    )]
    ImportedTree { path: PathBuf },
}

/// Why a server that was running had to stop.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DriverError {
    #[error(transparent)]
    Ledger(#[from] LedgerError),
    /// A safety rule of Paxos was violated, and continuing could overwrite chosen values.
    #[error("the servers disagree: {0}; stopping, so that nothing is overwritten")]
    Violation(#[from] crate::paxos::event::Violation),
    /// The engine installs a snapshot that the driver has not received.
    #[error("the snapshot of slot {0} isn't there")]
    NoSnapshot(crate::paxos::ballot::Slot),
    /// The driver or a listener has panicked. The location is in the log.
    #[error("the coordinator broke off: {0}")]
    Panicked(String),
}

/// Why the ledger can't be read or written.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LedgerError {
    /// The journal has failed. A failed write is never retried.
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("can't {what} {}: {why}", path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        why: String,
    },
    #[error("can't {what} {}: {why}", path.display())]
    Full {
        /// The operation that found no space.
        what: &'static str,
        path: PathBuf,
        why: String,
    },
    /// No file descriptor is free. The disk was not touched.
    #[error("can't {what} {}: too many open files; raise `ulimit -Hn`", path.display())]
    OutOfDescriptors {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
    },
    /// The directory's ensemble was replaced by a recovered one.
    #[error(
        "{} belongs to an ensemble that `loggos coordinator recover` has replaced; move this directory away, and the server \
         joins the new ensemble",
        path.display()
    )]
    Superseded {
        /// The coordinator's directory.
        path: PathBuf,
    },
    /// The server has voted, and its promise is gone.
    #[error(
        "{} is missing or empty, so this server must not vote again; move its directory away, and it joins the ensemble \
         as a new server",
        path.display()
    )]
    PromiseLost { path: PathBuf },
    /// No snapshot is left of those that have replaced votes.
    #[error(
        "{} is missing or unreadable, and no older snapshot is usable; restore that file, or replace this server \
         if the ensemble has others",
        path.display()
    )]
    SnapshotLost { path: PathBuf },
    /// Acknowledged entries can't be read any more.
    #[error("{}: {why}; restore this directory from a copy", path.display())]
    Corrupt { path: PathBuf, why: String },
}

impl SpaceError for LedgerError {
    fn lacks_space(&self) -> bool {
        match self {
            Self::Journal(error) => error.is_full(),
            other => matches!(other, Self::Full { .. }),
        }
    }
}

impl LedgerError {
    pub(crate) fn io(what: &'static str, path: &std::path::Path, source: &io::Error) -> Self {
        let path = path.to_owned();
        if is_out_of_descriptors(source) {
            Self::OutOfDescriptors { what, path }
        } else if source.lacks_space() {
            Self::Full { what, path, why: source.to_string() }
        } else {
            Self::Io { what, path, why: source.to_string() }
        }
    }

    /// Whether the error is transient, and says nothing about the disk.
    pub(crate) fn is_out_of_descriptors(&self) -> bool {
        match self {
            Self::Journal(error) => error.is_out_of_descriptors(),
            other => matches!(other, Self::OutOfDescriptors { .. }),
        }
    }
}

/// Why an operator's membership change or leadership transfer has failed.
#[derive(Debug, thiserror::Error)]
pub enum OperatorError {
    #[error("the server stops")]
    Stopping,
    /// The leader has rejected the request, with this message in its response.
    #[error("{0}")]
    Rejected(String),
    #[error("the response is unexpected")]
    UnexpectedResponse,
    #[error("no leader is known; try again")]
    NoLeader,
    /// The request could not be forwarded to the leader.
    #[error("the leader at {leader} is unreachable: {source}")]
    LeaderUnreachable {
        /// The leader's peer address.
        leader: String,
        source: io::Error,
    },
    #[error("the leader changes too often; try again")]
    TooManyRedirects,
}

/// Why a server can't follow a change of the security policy. The text follows the server's name.
#[derive(Debug, thiserror::Error)]
pub enum NotReady {
    #[error("has no cluster secret yet")]
    NoSecret,
    #[error("has another cluster secret")]
    OtherSecret,
    /// It does not require TLS of its peers yet.
    #[error("waits for the other servers before it changes to TLS")]
    PeerTlsPending,
    /// It does not know the secret exchange.
    #[error("runs an older version; update it")]
    OldVersion,
    #[error("is unavailable: {0}")]
    Unavailable(#[source] io::Error),
}

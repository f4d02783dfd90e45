//! The errors of a coordination server. A message names the option and the remedy.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use loggos_storage::disk::is_out_of_descriptors;
use loggos_storage::journal::JournalError;
use loggos_storage::reserve::SpaceError;
use loggos_trust::OpenClusterError;

use crate::paxos::ballot::ServerId;

/// Why a coordination server can't start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum CoordinatorError {
    #[error("{option}: {why}")]
    Option {
        /// The command-line flag whose value is invalid.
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
    /// The data directory holds an imported tree for a new ensemble, but the server would join an existing
    /// ensemble, which would discard that tree.
    #[error(
        "--data-dir: it holds an imported tree, which only a new coordinator can begin with, but this server would join an \
         existing one; start all servers on new directories, or delete {} to join without that tree",
        path.display()
    )]
    ImportedTree { path: PathBuf },
    #[error(
        "--data-dir: it is a copy of server {server}, which runs at {name}; a further server begins empty"
    )]
    RunsElsewhere { server: u16, name: String },
    #[error("--peer-advertise: another server responds at {name}; give each server its own name")]
    NameTaken { name: String },
    /// A server of an existing ensemble contacted this server as a member, while this server was about to
    /// found a new ensemble.
    #[error(
        "--data-dir: it is empty, but the server at {caller} calls this one as a member of an existing coordinator, so \
         it founds no second one. Mount its volume, or replace the lost server: start with --join {caller}"
    )]
    Called { caller: SocketAddr },
    #[error(transparent)]
    OpenCluster(#[from] OpenClusterError),
}

/// Why a member can't continue under its server id. A server that is started with this value in
/// `CoordinatorOptions::unusable` joins under a new id, and moves the old files to `aside/`.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{cause}")]
pub struct UnusableMember {
    pub server: ServerId,
    pub cause: UnusableCause,
    /// Peer addresses of the member's ensemble, which its directory may not know.
    pub contacts: Vec<String>,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum UnusableCause {
    #[error("this server was removed from the coordinator")]
    Removed,
    #[error("this server's directory is an old copy: the other servers have seen a later state of it")]
    OldCopy,
    #[error("this server's history differs from the majority's")]
    Diverged,
    #[error("`loggos coordinator recover` has replaced this server's coordinator")]
    Superseded,
    #[error("{} is missing or corrupt", .0.display())]
    Lost(PathBuf),
}

/// Why a server that was running had to stop.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DriverError {
    #[error(transparent)]
    Ledger(#[from] LedgerError),
    #[error(transparent)]
    Unusable(#[from] UnusableMember),
    /// A safety rule of Paxos was violated, and continuing could overwrite chosen values.
    #[error("the servers disagree: {0}; stopping, so that nothing is overwritten")]
    Violation(#[from] crate::paxos::event::SafetyViolation),
    /// The Paxos engine has asked to install the snapshot of this slot, but no such snapshot was downloaded.
    #[error("the snapshot of slot {0} isn't there")]
    NoSnapshot(crate::paxos::ballot::Slot),
    /// The server's main loop or a listener has panicked. The location is in the log.
    #[error("the coordinator broke off: {0}")]
    Panicked(String),
}

/// Why the ledger (this server's Paxos log and snapshots) can't be read or written.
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
    /// `loggos coordinator recover` has replaced the ensemble that this directory belongs to by a new
    /// ensemble.
    #[error(
        "{} belongs to a coordinator that `loggos coordinator recover` has replaced; start the server, and it joins the \
         new one",
        path.display()
    )]
    Superseded {
        /// The coordinator's directory.
        path: PathBuf,
    },
    /// This server has founded an ensemble by mistake: a server of another ensemble has since connected to it
    /// as a member. `path` is the marker file that records this.
    #[error(
        "this server has founded a coordinator of its own, but another one calls it as its member, so it refuses \
         clients. Mount its volume, or start it on an empty data directory with --join. To keep it apart, remove it \
         from the other coordinator and delete {}",
        path.display()
    )]
    Called { path: PathBuf },
    /// The server has voted, but the file with its Paxos promise (the highest ballot that it has promised) is
    /// gone.
    #[error(
        "{} is missing or empty, so this server must not vote again; restore that file, or start it on an empty data \
         directory with --join",
        path.display()
    )]
    PromiseLost { path: PathBuf },
    /// The log's older entries were deleted because a snapshot covered them, and no usable snapshot is left.
    #[error(
        "{} is missing or unreadable, and no older snapshot is usable; restore that file, or replace this server \
         if the coordinator has others",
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

    /// Why the error makes a member's directory unusable, so that the member must rejoin from the other
    /// voters; `None` if the directory may be intact.
    pub(crate) fn unusable_cause(&self) -> Option<UnusableCause> {
        match self {
            Self::Superseded { .. } => Some(UnusableCause::Superseded),
            Self::PromiseLost { path } | Self::SnapshotLost { path } | Self::Corrupt { path, .. } => {
                Some(UnusableCause::Lost(path.clone()))
            }
            _ => None,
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
    #[error("server {server} can't lead: only a voter that holds the registry can")]
    CannotLead { server: u16 },
    #[error("server {server} can't lead: it doesn't respond to the leader")]
    Silent { server: u16 },
    #[error("server {server} has not taken over; see `loggos coordinator status`")]
    NotTakenOver { server: u16 },
}

/// Why a server can't follow a change of the security policy. Each message is worded to be printed after the
/// server's name.
#[derive(Debug, thiserror::Error)]
pub enum PolicyChangeBlocker {
    #[error("has no cluster secret yet")]
    NoSecret,
    #[error("has another cluster secret")]
    OtherSecret,
    /// The server does not require TLS of its peers yet.
    #[error("waits for the other servers before it changes to TLS")]
    PeerTlsPending,
    /// The server's version is too old to share the cluster secret and the security policy with its peers.
    #[error("runs an older version; update it")]
    OldVersion,
    #[error("is unavailable: {0}")]
    Unavailable(#[source] io::Error),
}

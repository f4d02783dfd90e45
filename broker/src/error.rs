//! Why a broker can't start. Each message names the option and the fix.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use loggos_protocol::ids::BrokerId;
use loggos_registry::RegistryError;
use loggos_storage::disk::{is_full, is_unreadable};
use loggos_trust::TrustError;
use loggos_trust::client::ConfigError;
use thiserror::Error;

use crate::authentication::AuthenticationConfigError;
use crate::config::StartupConfigError;
use crate::listeners::ListenerError;
use crate::log::{AGE_FILE, LogError};
use crate::security::authorizer::SuperUsersError;

#[derive(Debug, Error)]
pub enum BrokerError {
    /// The port is taken, or the address isn't this machine's.
    #[error("--listen: can't listen on {address}: {source}; stop what listens there, or give another port")]
    Listen { address: SocketAddr, source: std::io::Error },
    /// Like `Listen`, for a listener from the `listeners` config.
    #[error("--set listeners: {name} can't listen on {address}: {source}")]
    NamedListen { name: String, address: SocketAddr, source: std::io::Error },
    #[error(transparent)]
    StartupConfig(#[from] StartupConfigError),
    #[error(transparent)]
    Listeners(#[from] ListenerError),
    #[error(transparent)]
    Authentication(#[from] AuthenticationConfigError),
    #[error("the inter-broker listener: {0}")]
    InterBrokerListener(#[source] ConfigError),
    #[error(transparent)]
    SuperUsers(#[from] SuperUsersError),
    /// TLS or the login for the coordinator session can't be set up.
    #[error("{0}")]
    RegistrySecurity(#[source] ConfigError),
    #[error(
        "--secret: a broker of a secured cluster needs the cluster secret: give a copy of the file `secret` \
         in a server's data directory, or for an external ZooKeeper the output of `loggos secret new`. If the \
         cluster is open, first remove --secure, and see docs/guides/securing-a-cluster.md"
    )]
    SecretMissing,
    #[error(transparent)]
    OpenCluster(#[from] loggos_trust::OpenClusterError),
    #[error(
        "--secret: the cluster has another secret; copy the file `secret` from a working server into the \
         data directory"
    )]
    SecretMismatch,
    #[error("--data-dir: {0}")]
    StorePolicy(#[source] TrustError),
    #[error("{option}: {0}", option = option_for(.0))]
    Log(#[from] LogError),
    #[error("--log-dirs: {0}")]
    Directory(#[from] DirectoryError),
    #[error("--log-dirs: {} is a log directory of Apache Kafka; run `loggos import kafka`, or name another", .0.display())]
    KafkasLogDir(PathBuf),
    #[error("--log-dirs: {dir} is a data directory; name its log directory, {dir}/broker", dir = .0.display())]
    DataDirAsLogDir(PathBuf),
    #[error("--tier: {0}")]
    Tier(#[from] loggos_tier::store::StoreError),
    #[error("--coordinator: {0}")]
    Registry(#[from] RegistryError),
    #[error(
        "--data-dir: {} belongs to cluster {theirs}, and the coordinator serves cluster {ours}; give the right \
         --coordinator, or another directory", path.display()
    )]
    OtherCluster { path: PathBuf, theirs: String, ours: String },
    #[error(
        "--data-dir: {} belongs to cluster {theirs}, and the coordinator's registry is empty; start the \
         coordinator on that cluster's data, or give the right --coordinator, or another directory. If the \
         registry is lost for good, `loggos registry rebuild` makes a new one from the logs", path.display()
    )]
    NoCluster { path: PathBuf, theirs: String },
    #[error(
        "this server's parts differ in age: {}. No log was changed. Put the parts of one moment back. To go on \
         with these, remove {} and start again: {}",
        difference.describe(dir), dir.join(AGE_FILE).display(), difference.consequence()
    )]
    Ages { dir: PathBuf, difference: AgeDifference },
    #[error(
        "--coordinator: this registry belongs to an Apache Kafka cluster, which a Loggos broker would break; nothing \
         was written to it. Stop Kafka and run `loggos import kafka DIR`, or move while it runs with `loggos \
         migrate`; a new cluster needs a path of its own, as in HOST:2181/loggos"
    )]
    KafkasTree,
    #[error("--data-dir: can't use {}: {source}", path.display())]
    Identity { path: PathBuf, source: IdentityError },
    #[error(
        "--broker-id: another broker is registered as {id}, and {found}; give this one another --broker-id and a \
         --data-dir of its own, or stop that one first",
        found = if *responds { format!("responds at {address}") } else { format!("its session goes on, though nobody responds at {address}") }
    )]
    DuplicateId {
        id: BrokerId,
        /// The other broker's address.
        address: String,
        responds: bool,
    },
    /// A startup task ended early.
    #[error("the start was interrupted")]
    Interrupted,
}

impl BrokerError {
    /// Whether a volume is not mounted yet, hangs, fails or is full, so that a later start may succeed.
    pub fn is_passing_disk_fault(&self) -> bool {
        let is_fault = |error: &std::io::Error| is_full(error) || is_unreadable(error);
        match self {
            Self::Log(LogError::JournalMissing { .. } | LogError::Full { .. })
            | Self::NoCluster { .. }
            | Self::Directory(
                DirectoryError::Unmounted(_) | DirectoryError::Hung(_) | DirectoryError::UnknownId(_),
            ) => true,
            Self::Directory(DirectoryError::NoneLeft { may_pass, .. }) => *may_pass,
            Self::Directory(DirectoryError::Unusable { source, .. })
            | Self::Identity { source: IdentityError::Io(source), .. } => is_fault(source),
            Self::Log(LogError::Io { source, .. }) => is_fault(source),
            Self::Log(LogError::Journal(error)) => error.is_full(),
            _ => false,
        }
    }

    /// Converts this error to the reason why one log directory of several stays offline while the broker
    /// starts.
    ///
    /// # Errors
    /// Returns `self` if the error is an operator's mistake rather than a fault of one disk. The start must
    /// then fail.
    pub(crate) fn into_fault(self) -> Result<LogDirFault, Self> {
        let cause = match &self {
            Self::Directory(error) => error.to_string(),
            // Another process holds the directory's lock.
            Self::Log(LogError::Io { source, .. }) if source.kind() == std::io::ErrorKind::WouldBlock => {
                return Err(self);
            }
            Self::Log(
                error @ (LogError::Io { .. }
                | LogError::Full { .. }
                | LogError::Journal(_)
                | LogError::Corrupt { .. }),
            ) => error.to_string(),
            Self::Identity { path, source } => format!("can't use {}: {source}", path.display()),
            _ => return Err(self),
        };
        Ok(LogDirFault { cause, may_pass: self.is_passing_disk_fault() })
    }
}

/// Why a log directory is offline.
#[derive(Clone, Debug)]
pub(crate) struct LogDirFault {
    pub cause: String,
    /// Whether the cause is a [transient fault](BrokerError::is_passing_disk_fault).
    pub may_pass: bool,
}

/// How a log directory's state is from a different point in time than the server's other data, as after a
/// partial restore from a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgeDifference {
    OlderRegistry,
    /// The log directory is from before the server's last start.
    OlderDirectory,
    /// The log directory is from before the server's last clean stop.
    CopiedWhileRunning,
    /// The last run did not stop cleanly, and only some of the server's directories are copies.
    CopiedApart,
    Journal {
        path: PathBuf,
        is_younger: bool,
    },
}

impl AgeDifference {
    fn describe(&self, dir: &Path) -> String {
        let dir = dir.display();
        match self {
            Self::OlderRegistry => {
                format!("the registry, in the data directory's coordinator/, is older than {dir}")
            }
            Self::OlderDirectory => format!("{dir} is older than the registry, which knows a later start"),
            Self::CopiedWhileRunning => {
                format!("{dir} was copied while the server ran, which has gone on since")
            }
            Self::CopiedApart => format!(
                "the last run did not stop cleanly, and of {dir}, the other log directories and the data \
                 directory's coordinator/ only some are copies"
            ),
            Self::Journal { path, is_younger } => {
                let age = if *is_younger { "younger" } else { "older" };
                format!("the journal {} is {age} than {dir}", path.display())
            }
        }
    }

    const fn consequence(&self) -> &'static str {
        match self {
            Self::OlderRegistry => "the topics that this registry doesn't know are set aside, and kept",
            Self::OlderDirectory => {
                "its partitions then have no leader until an unclean election gives up their later records"
            }
            Self::CopiedWhileRunning | Self::CopiedApart | Self::Journal { .. } => {
                "records that these parts lack are lost, and their offsets are assigned again"
            }
        }
    }
}

#[derive(Debug, Error)]
pub enum IdentityError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("its checksum is wrong; remove it to start with an untrusted directory")]
    Checksum,
    #[error(
        "it belongs to broker {stored}, and --broker-id says {requested}; leave the option out, or give \
         another --data-dir"
    )]
    OtherId { stored: BrokerId, requested: BrokerId },
}

/// Why a log directory is offline, or why the list of log directories is refused.
#[derive(Debug, Error)]
pub enum DirectoryError {
    #[error("{} is or lies in {}; list each directory once, and none inside another", inner.display(), outer.display())]
    Overlap { outer: PathBuf, inner: PathBuf },
    #[error("--journal-dir {} must be outside the log directory {}, or be that directory", journal_dir.display(), log_dir.display())]
    JournalInside { journal_dir: PathBuf, log_dir: PathBuf },
    #[error("{} and {} are copies of one log directory; list only the one that was used last", .0[0], .0[1])]
    Clones([String; 2]),
    #[error("{} has this broker's logs, and is not listed; add it, or move it to a listed path", .0.display())]
    DefaultUnlisted(PathBuf),
    #[error(
        "it is missing, and this broker's logs are in {}; give it again, or --log-dirs {default} to start without them",
        last.join(",")
    )]
    Forgotten { last: Vec<String>, default: String },
    #[error("can't prepare {} for this start: {source}", path.display())]
    Unprepared { path: PathBuf, source: Box<BrokerError> },
    #[error(
        "they belong to different brokers or clusters, as each broker.json says; check the mounts, or give --broker-id"
    )]
    MixedOwners,
    #[error("can't set aside the outdated copy of {log} in {dir}; free space there, or start without it")]
    Duplicate { dir: String, log: String },
    #[error("{} is offline, and no other directory has this broker's id; repair it, or give --broker-id", .0.display())]
    UnknownId(PathBuf),
    #[error("none can be used: {}", causes.join("; "))]
    NoneLeft {
        causes: Vec<String>,
        /// Whether any of the causes is a [transient fault](BrokerError::is_passing_disk_fault).
        may_pass: bool,
    },
    #[error("{} belongs to broker {broker} of cluster {cluster}", path.display())]
    Foreign { path: PathBuf, cluster: String, broker: BrokerId },
    #[error("the disk of {} is not mounted", .0.display())]
    Unmounted(PathBuf),
    #[error("a write to {} does not return", .0.display())]
    Hung(PathBuf),
    #[error("the mount of {} does not respond", .0.display())]
    Unresponsive(PathBuf),
    #[error("can't write to {}: {source}", path.display())]
    Unusable { path: PathBuf, source: std::io::Error },
}

/// The option whose path an operator should check.
const fn option_for(error: &LogError) -> &'static str {
    if matches!(error, LogError::JournalMissing { .. }) { "--journal-dir" } else { "--data-dir" }
}

//! Why a broker can't start. Each message names the option and the fix.

use std::net::SocketAddr;
use std::path::PathBuf;

use loggos_protocol::ids::BrokerId;
use loggos_registry::RegistryError;
use loggos_trust::TrustError;
use loggos_trust::client::ConfigError;
use thiserror::Error;

use crate::authentication::AuthenticationConfigError;
use crate::config::StartupConfigError;
use crate::listeners::ListenerError;
use crate::log::LogError;
use crate::security::authorizer::SuperUsersError;

/// Why a broker can't start.
#[derive(Debug, Error)]
pub enum BrokerError {
    /// The port is taken, or the address isn't this machine's.
    #[error("--listen: can't listen on {address}: {source}; stop what listens there, or give another port")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// As `Listen`, for one of the `listeners` config.
    #[error("--set listeners: {name} can't listen on {address}: {source}")]
    NamedListen {
        /// The listener.
        name: String,
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A static broker config is invalid.
    #[error(transparent)]
    StartupConfig(#[from] StartupConfigError),
    /// The listener configs are invalid.
    #[error(transparent)]
    Listeners(#[from] ListenerError),
    /// The TLS or SASL configs are invalid.
    #[error(transparent)]
    Authentication(#[from] AuthenticationConfigError),
    /// The stores of the inter-broker listener can't be used to connect.
    #[error("the inter-broker listener: {0}")]
    InterBrokerListener(#[source] ConfigError),
    /// `super.users` is invalid.
    #[error(transparent)]
    SuperUsers(#[from] SuperUsersError),
    /// The session's TLS or login can't be set up. The registry's released API returns only this message.
    #[error("{0}")]
    RegistrySecurity(String),
    /// The cluster requires security, and this broker lacks the secret.
    #[error(
        "--secret: a broker of a secured cluster needs the cluster secret: give a copy of the file `secret` \
         in a server's data directory, or for an external ZooKeeper the output of `loggos secret new`"
    )]
    SecretMissing,
    /// This broker's secret is not the cluster's.
    #[error(
        "--secret: the cluster has another secret; copy the file `secret` from a working server into the \
         data directory"
    )]
    SecretMismatch,
    /// The cluster's security policy can't be stored.
    #[error("--data-dir: {0}")]
    StorePolicy(#[source] TrustError),
    /// The log directory can't be used.
    #[error("--data-dir: {0}")]
    Log(#[from] LogError),
    /// The registry can't be used.
    #[error("--coordinator: {0}")]
    Registry(#[from] RegistryError),
    /// The data belongs to another cluster.
    #[error(
        "--data-dir: {} belongs to cluster {theirs}, and the coordinator serves cluster {ours}; give the right \
         --coordinator, or another directory", path.display()
    )]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster id of the data directory.
        theirs: String,
        /// The cluster id in the registry.
        ours: String,
    },
    /// The identity file can't be used.
    #[error("--data-dir: can't use {}: {source}", path.display())]
    Identity {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: IdentityError,
    },
    /// Another broker is registered with this id.
    #[error(
        "--broker-id: another broker is registered as {id}, and {found}; give this one another --broker-id and a \
         --data-dir of its own, or stop that one first",
        found = if *responds { format!("answers at {address}") } else { format!("its session goes on, though nobody answers at {address}") }
    )]
    DuplicateId {
        /// The id.
        id: BrokerId,
        /// The other broker's address.
        address: String,
        /// Whether it responded there.
        responds: bool,
    },
    /// A startup task ended early.
    #[error("the start was interrupted")]
    Interrupted,
}

/// Why the identity file of a data directory can't be used.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// It can't be read, parsed or written.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// It is corrupt.
    #[error("its checksum is wrong; remove it to start with an untrusted directory")]
    Checksum,
    /// `--broker-id` differs from the stored id.
    #[error(
        "it belongs to broker {stored}, and --broker-id says {requested}; leave the option out, or give \
         another --data-dir"
    )]
    OtherId {
        /// The id in the file.
        stored: BrokerId,
        /// The id in the options.
        requested: BrokerId,
    },
}

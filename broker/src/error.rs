//! Why a broker can't start, in sentences that name the option and the fix.

use std::net::SocketAddr;
use std::path::PathBuf;

use loggos_protocol::ids::BrokerId;
use loggos_registry::RegistryError;
use thiserror::Error;

use crate::config::StartupConfigError;
use crate::log::LogError;

/// Why a broker can't start.
#[derive(Debug, Error)]
pub enum BrokerError {
    /// The port is taken, or the address isn't this machine's.
    #[error("--listen: can't listen on {address}: {source}; stop what listens there, or give another port")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A static broker config is invalid.
    #[error(transparent)]
    StartupConfig(#[from] StartupConfigError),
    /// A broker config that can't be.
    #[error("{0}")]
    Config(String),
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
    /// The directory's own file can't be used.
    #[error("--data-dir: can't use {}: {reason}", path.display())]
    Identity {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// Another broker has this number.
    #[error(
        "--broker-id: another broker is registered as {id}, and {found}; give this one another --broker-id and a \
         --data-dir of its own, or stop that one first"
    )]
    Taken {
        /// The number.
        id: BrokerId,
        /// A description of the other broker.
        found: String,
    },
    /// A task of the start ended before it should.
    #[error("the start was interrupted")]
    Interrupted,
}

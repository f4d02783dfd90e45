//! Why a server does not start. Each message names the option and the fix.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use loggos_broker::BrokerError;
use loggos_broker::listeners::ListenerError;
use loggos_broker::listeners::address::InvalidAddress;
use loggos_coordinator::CoordinatorError;
use loggos_runtime::{data_dir, http, telemetry};
use loggos_trust::TrustError;

use crate::settings::SettingError;

/// An error of `loggos serve` or `loggos coordinator`.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "--coordinator names an ensemble elsewhere, --servers and --join make one here: give one or the other"
    )]
    TwoEnsembles,
    #[error("--coordinator-config is for an external ZooKeeper: name it with --coordinator")]
    ConfigWithoutCoordinator,
    #[error("--data-dir: it belongs to a witness, which serves no clients: run `loggos coordinator` on it")]
    WitnessDirectory,
    #[error("--listen {option} and --set listeners ({config}) disagree: give one of them")]
    ListenConflict { option: SocketAddr, config: SocketAddr },
    #[error("--bulk-listen: '{0}' is not ADDR:PORT, as in 0.0.0.0:3888")]
    BulkListen(String),
    #[error("--set {name}={value}: that is no config here, give {option}")]
    ConfigIsOption { name: &'static str, value: String, option: &'static str },
    #[error("--names: '{0}' is neither a host name nor an IP address; give it without a port or wildcard")]
    CertificateName(String),
    #[error("--secret: give the path of a file that holds the secret, not the secret itself")]
    InlineSecret,
    #[error("can't load the cluster secret (--secret, --data-dir): {0}")]
    Secret(#[source] TrustError),
    #[error("--data-dir: can't write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("can't start the runtime: {0}")]
    Runtime(#[source] io::Error),
    #[error(transparent)]
    Signals(io::Error),
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error(transparent)]
    Advertise(#[from] InvalidAddress),
    #[error(transparent)]
    Listeners(#[from] ListenerError),
    #[error(transparent)]
    Console(#[from] loggos_console::InvalidOption),
    #[error(transparent)]
    Log(#[from] telemetry::LogFilterError),
    #[error(transparent)]
    DataDir(#[from] data_dir::ClaimError),
    #[error("--data-dir: {0}")]
    ForeignData(#[from] crate::foreign_data::ForeignData),
    #[error(transparent)]
    Imported(#[from] loggos_import::kafka::StartRefusal),
    #[error(transparent)]
    Http(#[from] http::HttpError),
    #[error(transparent)]
    Coordinator(#[from] CoordinatorError),
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

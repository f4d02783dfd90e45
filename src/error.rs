//! Why a server does not start. Each message names the option and the fix.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use loggos_broker::error::{BrokerError, IdentityError};
use loggos_broker::listeners::{ListenerError, ListenerProblem, address};
use loggos_coordinator::{CoordinatorError, DriverError, LedgerError};
use loggos_runtime::exit;
use loggos_runtime::{data_dir, http, telemetry};
use loggos_trust::TrustError;

use crate::settings::SettingError;

/// An error of `loggos serve` or `loggos coordinator`.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "--coordinator names a coordinator elsewhere, --servers, --join and --peer-advertise make one here: give one or the other"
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
    #[error("--api-listen: '{0}' is not ADDR:PORT, as in 0.0.0.0:8081")]
    ApiAddress(String),
    #[error("--api-listen: can't listen on {0}: {1}")]
    ApiListen(SocketAddr, #[source] io::Error),
    #[error("--temporary: can't get a free port on {}: {}", .0.ip(), .1)]
    FreePort(SocketAddr, #[source] io::Error),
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
    #[error("--apply: {0}")]
    DeclaredFile(#[from] loggos_tools::DeclaredFileError),
    #[error("--apply: {0}")]
    DeclaredFileRejected(#[from] loggos_tools::DeclaredFileRejected),
    #[error("can't start the runtime: {0}")]
    Runtime(#[source] io::Error),
    #[error("can't handle signals: {0}")]
    Signals(#[source] io::Error),
    #[error(transparent)]
    AddressSpace(#[from] crate::address_space::TooSmall),
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error(transparent)]
    Advertise(#[from] address::InvalidAddress),
    #[error(transparent)]
    Listeners(#[from] ListenerError),
    #[error(transparent)]
    Console(#[from] loggos_console::InvalidOption),
    #[error(transparent)]
    Log(#[from] telemetry::LogFilterError),
    #[error(transparent)]
    DataDir(#[from] data_dir::ClaimError),
    #[error("--data-dir: {0}")]
    ForeignData(#[from] loggos_import::foreign_data::ForeignData),
    #[error(transparent)]
    Imported(#[from] loggos_import::start_refusal::StartRefusal),
    #[error("--jute-maxbuffer: expected 1048575 to 8388608 bytes, found {0}")]
    MaxBuffer(usize),
    #[error(transparent)]
    Http(#[from] http::HttpError),
    #[error(transparent)]
    Coordinator(#[from] CoordinatorError),
    #[error(transparent)]
    CoordinatorFailed(DriverError),
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

impl StartError {
    /// Whether a later start may succeed with the same options.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::DataDir(data_dir::ClaimError::InUse(_))
            | Self::CoordinatorFailed(_)
            | Self::Coordinator(
                CoordinatorError::AddressInUse { .. }
                | CoordinatorError::Ledger(
                    LedgerError::Io { .. } | LedgerError::Full { .. } | LedgerError::OutOfDescriptors { .. },
                ),
            )
            | Self::Broker(BrokerError::Interrupted) => true,
            Self::Broker(error) if error.is_passing_disk_fault() => true,
            Self::Broker(BrokerError::Authentication(error)) => error.is_about_dates(),
            Self::Http(error) => error.is_transient(),
            Self::Broker(BrokerError::Registry(error)) => {
                error.root().retriable() && !error.is_misconfiguration()
            }
            // A well-formed name that doesn't resolve.
            Self::Listeners(error) | Self::Broker(BrokerError::Listeners(error)) => matches!(
                error,
                ListenerError::Config { problem: ListenerProblem::Address { address, .. }, .. }
                    if address::dialable("", address).is_ok()
            ),
            Self::Secret(TrustError::File { error, .. })
            | Self::Broker(
                BrokerError::StorePolicy(TrustError::File { error, .. })
                | BrokerError::Identity { source: IdentityError::Io(error), .. },
            ) => exit::has_transient_source(error),
            other => exit::has_transient_source(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_broker::log::LogError;
    use loggos_registry::RegistryError;
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_what_can_end_by_itself_is_transient() {
        for (code, expected) in [(Errno::NOSPC, true), (Errno::MFILE, true), (Errno::ACCESS, false)] {
            let path = PathBuf::new;
            let io = || io::Error::from(code);
            let log = LogError::Io { what: "open", path: path(), source: io().into() };
            for error in [
                StartError::Write { path: path(), source: io() },
                StartError::Secret(TrustError::File { path: path(), error: io() }),
                data_dir::ClaimError::Create(path(), io()).into(),
                BrokerError::Identity { path: path(), source: io().into() }.into(),
                BrokerError::Log(log).into(),
            ] {
                assert_eq!(error.is_transient(), expected, "{error}");
            }
        }
        for (reason, expected) in [
            (loggos_registry::ConnectError::NoSession(String::new()), true),
            (loggos_registry::ConnectError::InvalidAddress(String::new()), false),
            (loggos_registry::ConnectError::RequiresTls, false),
        ] {
            let error = RegistryError::Unreachable { cluster: "zk1:2181".to_owned(), reason };
            let error = StartError::from(BrokerError::from(error));
            assert_eq!(error.is_transient(), expected, "{error}");
        }
        for (address, expected) in [("kafka-0.kafka:9092", true), ("kafka:port", false)] {
            let problem = ListenerProblem::Address { name: String::new(), address: address.to_owned() };
            let error = ListenerError::Config { key: String::new(), value: String::new(), problem };
            assert_eq!(StartError::from(error).is_transient(), expected, "{address}");
        }
    }
}

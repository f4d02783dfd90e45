//! A tool's identity: the user of `--client-config`, or else the server whose data directory it can read.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use loggos_client::Security;
use loggos_trust::client::ClientConfigFile;
use loggos_trust::{Mode, SECRET_FILE, TrustError};
use serde_json::Value;

use crate::client_config::{self, ClientConfigError, Source};
use crate::data_dir;
use crate::exit::Failure;
use crate::private_file::security_files;

/// Where `loggos serve` and the packaged service keep their data.
const DEFAULT_DATA_DIRS: [&str; 2] = ["./loggos-data", "/var/lib/loggos"];

/// The options that select a tool's identity.
#[derive(Args, Clone, Debug, Default)]
pub struct Credentials {
    #[command(flatten)]
    source: Source,

    /// Act as the server that has this data directory. Without this or --client-config, $LOGGOS_DATA_DIR,
    /// ./loggos-data and /var/lib/loggos are tried
    #[arg(long, value_name = "DIR", conflicts_with = "profile")]
    data_dir: Option<PathBuf>,
}

/// One way to reach a cluster.
#[derive(Default)]
pub struct Access {
    /// The client config, or its equivalent for a server.
    pub file: ClientConfigFile,
    /// The cluster's keys, if the tool acts as a server.
    pub server: Option<loggos_trust::Credentials>,
    /// Whether no option named this identity. It may belong to another cluster, so a plain connection is
    /// tried next.
    pub is_guess: bool,
    /// Whether the local server has a secret, and knows its cluster to be open.
    pub is_cluster_open: bool,
    /// The local server's `addresses.json`.
    addresses: Value,
}

/// The data directories that a tool tries if no option names one.
pub fn default_data_dirs() -> impl Iterator<Item = PathBuf> {
    let named = std::env::var_os("LOGGOS_DATA_DIR").filter(|name| !name.is_empty()).map(PathBuf::from);
    named.into_iter().chain(DEFAULT_DATA_DIRS.map(PathBuf::from))
}

impl Credentials {
    pub fn data_dir(&self) -> Option<PathBuf> {
        self.data_dir.clone().or_else(|| default_data_dirs().find(|directory| directory.is_dir()))
    }

    /// The `--coordinator` with which the server of the data directory last started, if it had one.
    pub fn external_coordinator(&self) -> Option<String> {
        let bytes = std::fs::read(self.data_dir()?.join(data_dir::ADDRESSES_FILE)).ok()?;
        let addresses: Value = serde_json::from_slice(&bytes).ok()?;
        addresses["external_coordinator"].as_str().map(str::to_owned)
    }

    /// For a command that declares `--data-dir` itself.
    pub const fn of_data_dir(data_dir: Option<PathBuf>) -> Self {
        Self { source: Source::NONE, data_dir }
    }

    /// Reads the files that the options name.
    pub fn resolve(&self) -> Result<Access, Failure> {
        self.resolve_or(|| Ok(None))
    }

    /// Reads the files that the options name, or else the default profile. It is for a tool that connects to
    /// brokers, at `bootstrap` if that isn't empty.
    pub fn resolve_for(&self, bootstrap: &[String]) -> Result<Access, Failure> {
        self.resolve_or(|| {
            let profile = client_config::default_profile(bootstrap)?;
            Ok(profile.map(|file| Access { file, ..Access::default() }))
        })
    }

    /// As [`resolve_for`](Self::resolve_for), but the default profile must also have a broker on `host`. It
    /// is for a tool that connects to another port there, which may belong to a second cluster.
    pub fn resolve_for_host(&self, bootstrap: &[String], host: &str) -> Result<Access, Failure> {
        self.resolve_or(|| {
            let profile = client_config::default_profile_of_host(bootstrap, host)?;
            Ok(profile.map(|file| Access { file, is_guess: true, ..Access::default() }))
        })
    }

    fn resolve_or(
        &self,
        fallback: impl FnOnce() -> Result<Option<Access>, ClientConfigError>,
    ) -> Result<Access, Failure> {
        if let Some(directory) = &self.data_dir {
            return Access::of_server(directory)
                .map_err(|error| Failure::Usage(format!("--data-dir: {error}")));
        }

        if let Some(file) = self.source.read().map_err(Failure::of_settings)? {
            return Ok(Access { file, ..Access::default() });
        }
        Ok(fallback().map_err(Failure::of_settings)?.or_else(Access::guess).unwrap_or_default())
    }
}

impl Access {
    fn of_server(directory: &Path) -> Result<Self, TrustError> {
        let secret = directory.join(SECRET_FILE);
        let addresses = std::fs::read(directory.join(data_dir::ADDRESSES_FILE));

        let mut access = Self::default();
        // A server that listens only on loopback has addresses but no secret.
        if secret.exists() || addresses.is_err() {
            let server = loggos_trust::Credentials::load(&secret)?;
            access.is_cluster_open = security_files(directory).mode() == Some(Mode::Open);
            access.file.security = if access.is_cluster_open {
                Security::optional_tls(server.client_config())
            } else {
                Security::tls(server.client_config())
            };
            access.server = Some(server);
        }
        access.addresses = serde_json::from_slice(&addresses.unwrap_or_default()).unwrap_or_default();
        Ok(access)
    }

    fn guess() -> Option<Self> {
        let access = default_data_dirs().find_map(|directory| Self::of_server(&directory).ok())?;
        // The default address doesn't lead to a broker that listens on one network interface.
        let kafka = access.listen_address("kafka").map(|address| address.ip());
        let is_on_one_interface = kafka.is_some_and(|ip| !ip.is_loopback() && !ip.is_unspecified());
        if access.server.is_none() && !is_on_one_interface {
            return None;
        }
        Some(Self { is_guess: true, ..access })
    }

    /// Whether the local server's `kafka`, `coordinator` or `http` port listens on every interface.
    pub fn listens_everywhere(&self, port: &str) -> bool {
        self.listen_address(port).is_some_and(|address| address.ip().is_unspecified())
    }

    fn listen_address(&self, port: &str) -> Option<SocketAddr> {
        self.addresses[port].as_str()?.parse().ok()
    }

    /// The address of the local server's `kafka`, `coordinator` or `http` port.
    pub fn local_address(&self, port: &str) -> Option<String> {
        Some(crate::host_address::dialable(self.listen_address(port)?).to_string())
    }
}

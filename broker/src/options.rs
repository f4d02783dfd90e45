//! A broker's start-up options.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::BrokerId;
use loggos_tier::store::{self, Store, StoreError};

use crate::api::LogLevels;
use crate::config::BrokerConfig;
use crate::controller::DeclaredTopics;
use crate::listeners::{self, ListenerError, ListenerSpec};

/// What a tiered partition keeps locally by default with `--tier`: 6 hours and 1 GiB.
const LOCAL_RETENTION: [(&str, &str); 2] =
    [("log.local.retention.ms", "21600000"), ("log.local.retention.bytes", "1073741824")];

#[derive(Clone, Debug)]
pub struct BrokerOptions {
    /// The default log directory, inside the server's data directory.
    pub data_dir: PathBuf,
    /// The log directories; empty for `data_dir` alone.
    pub log_dirs: Vec<PathBuf>,
    /// The directory, usually on a separate volume, for the log directories' journals (write-ahead logs).
    /// `None` keeps each journal in its log directory.
    pub journal_dir: Option<PathBuf>,
    /// The address on which the broker listens for clients; port 0 takes a free port.
    pub listen: SocketAddr,
    /// The address advertised to clients. With `None`, the broker advertises its listen address, or the field
    /// `host` if it listens on a wildcard address. The only server of a cluster, if it listens on a wildcard,
    /// instead gives each client the address that the client connected to.
    pub advertise: Option<(String, u16)>,
    /// This machine's name or address, which is registered if the broker listens on a wildcard address.
    pub host: Option<String>,
    /// Without a `host`, finds this machine's address on the route to `coordinator`. The function is called
    /// only after the coordinator has responded, because the network may come up after the broker.
    pub find_host: fn(&str) -> Option<IpAddr>,
    /// The address advertised to other brokers; `None` for the clients' address.
    pub replication_advertise: Option<(String, u16)>,
    /// The coordinator's servers, as `host:port,…[/chroot]`.
    pub coordinator: String,
    /// The coordinator in this process, if there is one.
    pub local_coordinator: Option<LocalCoordinator>,
    /// The broker's id. With `None`, the id stored on disk is used, or else the registry assigns an id.
    pub broker_id: Option<BrokerId>,
    /// The id for a new cluster that this broker creates on its local coordinator; `None` for a random id.
    pub cluster_id: Option<String>,
    pub rack: Option<String>,
    /// The object store of tiered storage; `None` for the directory `tier` beside `data_dir`.
    pub tier: Option<Arc<dyn Store>>,
    /// The object store's URL, which tools show.
    pub tier_url: String,
    pub configs: BTreeMap<String, String>,
    /// The files from which some values in `configs` were read, by config name. The files of TLS stores are
    /// read again when they change.
    pub config_files: BTreeMap<String, PathBuf>,
    /// The timeout of the broker's session with the coordinator.
    pub session_timeout: Duration,
    /// Lets administrators change the log levels by request.
    pub log_levels: Option<LogLevels>,
    /// The ensemble's `jute.maxbuffer`, if it is known.
    pub registry_request_bytes_max: Option<usize>,
    /// The topics that the configuration file given with `--apply` declares. Until that file has been
    /// applied, clients can't auto-create them.
    pub declared_topics: DeclaredTopics,
}

impl Default for BrokerOptions {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("./loggos-data/broker"),
            log_dirs: Vec::new(),
            journal_dir: None,
            listen: SocketAddr::from(([127, 0, 0, 1], 9092)),
            advertise: None,
            host: None,
            find_host: |_| None,
            replication_advertise: None,
            coordinator: "127.0.0.1:2181".to_owned(),
            local_coordinator: None,
            broker_id: None,
            cluster_id: None,
            rack: None,
            tier: None,
            tier_url: String::new(),
            configs: BTreeMap::new(),
            config_files: BTreeMap::new(),
            session_timeout: Duration::from_millis(600),
            log_levels: None,
            registry_request_bytes_max: None,
            declared_topics: DeclaredTopics::default(),
        }
    }
}

impl BrokerOptions {
    /// The directory for the broker's own files, which must stay available if one of several log directories
    /// fails.
    pub(crate) fn state_dir(&self) -> &Path {
        match self.data_dir.parent() {
            Some(parent) if !self.log_dirs.is_empty() => parent,
            _ => &self.data_dir,
        }
    }

    pub(crate) fn store(&self) -> Result<Arc<dyn Store>, StoreError> {
        self.tier.clone().map_or_else(|| store::open_directory(&self.data_dir.with_file_name("tier")), Ok)
    }

    /// The URL of the tiered storage's object store without credentials, or the absolute path if the store is
    /// a directory.
    pub(crate) fn store_url(&self) -> String {
        let path = match &self.tier {
            Some(_) if self.tier_url.contains("://") => return store::redacted(&self.tier_url),
            Some(_) => PathBuf::from(&self.tier_url),
            None => self.data_dir.with_file_name("tier"),
        };
        std::path::absolute(&path).unwrap_or(path).display().to_string()
    }

    /// The configs, with the defaults that the options and the memory limit imply.
    pub(crate) fn startup_configs(&self) -> BTreeMap<String, String> {
        let implied = if self.tier.is_some() { LOCAL_RETENTION.as_slice() } else { &[] };
        let implied = implied.iter().map(|&(key, value)| (key.to_owned(), value.to_owned()));

        let default = BrokerConfig::default().log_cleaner_dedupe_buffer_size;
        let bytes = loggos_budget::fitted(default, 16);
        let fitted =
            (bytes < default).then(|| ("log.cleaner.dedupe.buffer.size".to_owned(), bytes.to_string()));

        // Later entries win, so the operator's configs override these defaults.
        implied.chain(fitted).chain(self.configs.clone()).collect()
    }

    /// The listeners that the options and configs describe, at least one.
    pub fn listeners(&self) -> Result<Vec<ListenerSpec>, ListenerError> {
        let all =
            listeners::parse(&self.configs, ListenerSpec::default_at(self.listen, self.advertise.clone()))?;
        if self.replication_advertise.is_some() && all[0].protocol.is_some() {
            return Err(ListenerError::ReplicationAdvertise);
        }
        Ok(all)
    }

    /// The coordinator's address; `None` if a coordination server runs in this process.
    pub fn external_coordinator(&self) -> Option<String> {
        self.local_coordinator.is_none().then(|| self.coordinator.clone())
    }

    /// Whether the coordination server in this process is one of several in its ensemble.
    pub fn has_peer_servers(&self) -> bool {
        self.local_coordinator.as_ref().is_some_and(|local| local.address != self.coordinator)
    }

    /// The address to register for a bound listener.
    pub fn advertised(&self, listener: &ListenerSpec) -> (String, u16) {
        listener.advertise.clone().unwrap_or_else(|| self.registered(listener.listen))
    }

    /// The client address to register for a broker that listens on `bound`.
    pub fn registered(&self, bound: SocketAddr) -> (String, u16) {
        let host = || match &self.host {
            Some(host) if bound.ip().is_unspecified() => host.clone(),
            // If no address is found, fall back to loopback, which at least local clients can reach.
            _ if bound.ip().is_unspecified() => {
                (self.find_host)(&self.coordinator).unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string()
            }
            _ => bound.ip().to_string(),
        };
        self.advertise.clone().unwrap_or_else(|| (host(), bound.port()))
    }
}

#[derive(Clone, Debug)]
pub struct LocalCoordinator {
    pub server: u16,
    /// The coordination server's name in the ensemble. `joined_as` is the name under which it joined.
    pub name: String,
    pub joined_as: String,
    /// The coordinator's client address, as `host:port`.
    pub address: String,
    /// The file descriptors that are reserved for the coordinator's clients.
    pub descriptors: usize,
}

//! A broker's start-up options.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use loggos_protocol::ids::BrokerId;

use crate::listeners::{self, ListenerSpec};

/// A broker's start-up options.
#[derive(Clone, Debug)]
pub struct BrokerOptions {
    /// Where its logs are kept.
    pub data_dir: PathBuf,
    /// Where clients connect; port 0 takes a free one.
    pub listen: SocketAddr,
    /// The address advertised to clients; `None` for where we listen, or, on all addresses, for the one by
    /// which each client reached us.
    pub advertise: Option<(String, u16)>,
    /// By which name or address other machines reach this one: what is told of us elsewhere where we listen on all
    /// addresses.
    pub host: Option<String>,
    /// The address advertised to other brokers; `None` for the clients' address.
    pub replication_advertise: Option<(String, u16)>,
    /// The ensemble, as `host:port,…[/chroot]`.
    pub coordinator: String,
    /// The server of the ensemble in this process, if there is one.
    pub beside: Option<Beside>,
    /// Its id; `None` for the one that it has or is given.
    pub broker_id: Option<BrokerId>,
    /// Its rack.
    pub rack: Option<String>,
    /// Kafka's broker configs.
    pub configs: BTreeMap<String, String>,
    /// The files that some of their values were read from. Those of TLS stores are read again when they change.
    pub config_files: BTreeMap<String, PathBuf>,
    /// How long the ensemble waits for a sign of it.
    pub session_timeout: Duration,
}

impl Default for BrokerOptions {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("./loggos-data/broker"),
            listen: SocketAddr::from(([127, 0, 0, 1], 9092)),
            advertise: None,
            host: None,
            replication_advertise: None,
            coordinator: "127.0.0.1:2181".to_owned(),
            beside: None,
            broker_id: None,
            rack: None,
            configs: BTreeMap::new(),
            config_files: BTreeMap::new(),
            session_timeout: Duration::from_millis(600),
        }
    }
}

impl BrokerOptions {
    /// The listeners that the options and configs describe, at least one.
    ///
    /// # Errors
    /// A sentence that names the config and the fix.
    pub fn listeners(&self) -> Result<Vec<ListenerSpec>, String> {
        let all =
            listeners::parse(&self.configs, ListenerSpec::default_at(self.listen, self.advertise.clone()))
                .map_err(|error| error.to_string())?;
        if self.replication_advertise.is_some() && all[0].protocol.is_some() {
            return Err(
                "--replication-advertise: with --set listeners, give inter.broker.listener.name instead"
                    .to_owned(),
            );
        }
        Ok(all)
    }

    /// The address to register for a bound listener.
    pub fn advertised(&self, listener: &ListenerSpec) -> (String, u16) {
        listener.advertise.clone().unwrap_or_else(|| self.registered(listener.listen))
    }

    /// The client address to register for a broker that listens on `bound`.
    pub fn registered(&self, bound: SocketAddr) -> (String, u16) {
        let host = || match &self.host {
            Some(host) if bound.ip().is_unspecified() => host.clone(),
            // At least local clients can reach this address.
            _ if bound.ip().is_unspecified() => Ipv4Addr::LOCALHOST.to_string(),
            _ => bound.ip().to_string(),
        };
        self.advertise.clone().unwrap_or_else(|| (host(), bound.port()))
    }
}

/// A server of the ensemble that lives and dies with the broker.
#[derive(Clone, Debug)]
pub struct Beside {
    /// Its number there.
    pub server: u16,
    /// Where it takes clients, as `host:port`.
    pub address: String,
    /// The file descriptors that those clients may take.
    pub descriptors: usize,
}

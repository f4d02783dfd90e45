//! A broker's listeners: the default listener of `--listen`, or the listeners from Kafka's listener configs.

pub mod address;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use loggos_config::{Configs, LISTENER};

const LISTENERS: &str = "listeners";
const ADVERTISED: &str = "advertised.listeners";
const PROTOCOLS: &str = "listener.security.protocol.map";
const INTER_BROKER: [&str; 2] = ["inter.broker.listener.name", "security.inter.broker.protocol"];

/// Kafka's security protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityProtocol {
    /// Neither TLS nor a login.
    Plaintext,
    /// TLS; a client certificate names the user.
    Ssl,
    /// A login without TLS.
    SaslPlaintext,
    /// TLS and a login.
    SaslSsl,
}

impl SecurityProtocol {
    /// The protocol's name in configs.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "PLAINTEXT",
            Self::Ssl => "SSL",
            Self::SaslPlaintext => "SASL_PLAINTEXT",
            Self::SaslSsl => "SASL_SSL",
        }
    }

    /// The protocol of this name, in any letter case.
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::Plaintext, Self::Ssl, Self::SaslPlaintext, Self::SaslSsl];
        all.into_iter().find(|protocol| protocol.name().eq_ignore_ascii_case(name))
    }

    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    pub const fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListenerSpec {
    /// The listener's name, in capitals.
    pub name: String,
    /// The security protocol that clients must use. `None` for the default listener, which accepts plaintext
    /// and anonymous clients until the operator makes security required in the cluster.
    pub protocol: Option<SecurityProtocol>,
    pub listen: SocketAddr,
    pub advertise: Option<(String, u16)>,
    /// Whether other brokers connect here.
    pub is_inter_broker: bool,
}

impl ListenerSpec {
    /// The listener of `--listen` and `--advertise`.
    pub fn default_at(listen: SocketAddr, advertise: Option<(String, u16)>) -> Self {
        Self { name: LISTENER.to_owned(), protocol: None, listen, advertise, is_inter_broker: true }
    }

    /// The listener's protocol, as it is registered and reported.
    pub fn protocol_name(&self) -> &'static str {
        self.protocol.unwrap_or(SecurityProtocol::Plaintext).name()
    }
}

/// Why the listener configs are invalid. The message names the config and the fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListenerError {
    #[error("--set {key}={value}: {problem}")]
    Config { key: String, value: String, problem: ListenerProblem },
    #[error(transparent)]
    Advertised(#[from] address::InvalidAddress),
    #[error("--set {}: give one of them", INTER_BROKER.join(" and "))]
    TwoInterBrokerConfigs,
    #[error("--replication-advertise: with --set listeners, give inter.broker.listener.name instead")]
    ReplicationAdvertise,
}

/// What is wrong with the value of a listener config.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListenerProblem {
    #[error("it applies only to the names in --set listeners")]
    MapWithoutListeners,
    #[error("give advertised.listeners instead of --advertise")]
    AdvertiseFlag,
    #[error("give each listener a port of its own")]
    SharedPort,
    #[error("there is no controller listener; leave it out")]
    Controller,
    #[error(
        "{0} has no security protocol; add {0}:SASL_SSL (or SSL, SASL_PLAINTEXT, PLAINTEXT) to {PROTOCOLS}"
    )]
    NoProtocol(String),
    #[error("{address} is no address of this machine; give {name}://0.0.0.0:PORT")]
    Address { name: String, address: String },
    #[error(
        "there is no listener {0}; add it to --set listeners, or use --advertise and --replication-advertise"
    )]
    UnknownListener(String),
    #[error("'{entry}' does not start with NAME{separator}")]
    NoName { entry: String, separator: &'static str },
    #[error("{0} is named twice")]
    Duplicate(String),
}

/// Parses Kafka's listener configs into at least one listener. Without `listeners`, the result is `default`,
/// the listener of `--listen`. A lone `PLAINTEXT` listener gets no fixed protocol, like that default: it
/// demands TLS and a login once the operator makes security required in the cluster.
pub fn parse(configs: &Configs, default: ListenerSpec) -> Result<Vec<ListenerSpec>, ListenerError> {
    let protocols = entries(configs, PROTOCOLS, ":")?.into_iter().collect();
    let named = entries(configs, LISTENERS, "://")?
        .into_iter()
        .map(|(name, address)| named(name, address, &protocols));
    let mut all: Vec<_> =
        named.collect::<Result<_, _>>().map_err(|problem| invalid(configs, LISTENERS, problem))?;

    match &mut all[..] {
        [] if protocols.get(LISTENER).is_some_and(|protocol| !protocol.eq_ignore_ascii_case(LISTENER)) => {
            return Err(invalid(configs, PROTOCOLS, ListenerProblem::MapWithoutListeners));
        }
        [] => all.push(default.clone()),
        [only] if only.name == LISTENER && only.protocol == Some(SecurityProtocol::Plaintext) => {
            only.protocol = None
        }
        _ if default.advertise.is_some() => {
            return Err(invalid(configs, LISTENERS, ListenerProblem::AdvertiseFlag));
        }
        _ => {}
    }

    for (name, address) in entries(configs, ADVERTISED, "://")? {
        let listener = find(&mut all, &name).map_err(|problem| invalid(configs, ADVERTISED, problem))?;
        // An advertised address of just `:PORT`, with the listener's own port, is treated as if nothing were
        // advertised.
        if address != format!(":{}", listener.listen.port()) {
            listener.advertise = Some(address::dialable("--set advertised.listeners", address)?);
        }
    }
    all[0].advertise = default.advertise.or(all[0].advertise.take());

    inter_broker(configs, &mut all)?.is_inter_broker = true;

    let addresses: Vec<_> = all.iter().map(|listener| listener.listen).filter(|at| at.port() != 0).collect();
    let has_shared_port = (1..addresses.len()).any(|index| addresses[..index].contains(&addresses[index]));
    if has_shared_port {
        return Err(invalid(configs, LISTENERS, ListenerProblem::SharedPort));
    }
    Ok(all)
}

fn named(
    name: String,
    given: &str,
    protocols: &BTreeMap<String, &str>,
) -> Result<ListenerSpec, ListenerProblem> {
    if name == "CONTROLLER" {
        return Err(ListenerProblem::Controller);
    }
    let protocol = SecurityProtocol::from_name(protocols.get(&name).copied().unwrap_or(&name))
        .ok_or_else(|| ListenerProblem::NoProtocol(name.clone()))?;

    let resolve = || given.to_socket_addrs().ok()?.min_by_key(SocketAddr::is_ipv6);
    let listen = loggos_trust::listen_address::parse(given).ok().or_else(resolve);
    let listen =
        listen.ok_or_else(|| ListenerProblem::Address { name: name.clone(), address: given.to_owned() })?;

    // If the listener binds to a host name, and not to an IP address, that name is also its default
    // advertised address, as in Kafka.
    let advertise =
        address::dialable(LISTENERS, given).ok().filter(|(host, _)| host.parse::<IpAddr>().is_err());
    Ok(ListenerSpec { name, protocol: Some(protocol), listen, advertise, is_inter_broker: false })
}

/// The inter-broker listener: the listener that the configs name, else PLAINTEXT as in Kafka, else the first
/// listener.
fn inter_broker<'a>(
    configs: &Configs,
    all: &'a mut [ListenerSpec],
) -> Result<&'a mut ListenerSpec, ListenerError> {
    match INTER_BROKER.iter().filter_map(|key| configs.get_key_value(*key)).collect::<Vec<_>>()[..] {
        [] => {
            let index = all.iter().position(|listener| listener.name == LISTENER);
            Ok(&mut all[index.unwrap_or(0)])
        }
        [(key, name)] => find(all, name.trim()).map_err(|problem| invalid(configs, key, problem)),
        _ => Err(ListenerError::TwoInterBrokerConfigs),
    }
}

fn find<'a>(all: &'a mut [ListenerSpec], name: &str) -> Result<&'a mut ListenerSpec, ListenerProblem> {
    let found = all.iter_mut().find(|listener| listener.name.eq_ignore_ascii_case(name));
    found.ok_or_else(|| ListenerProblem::UnknownListener(name.to_owned()))
}

/// The `NAME<separator>VALUE` entries of a list, with the names in capitals.
fn entries<'a>(
    configs: &'a Configs,
    key: &str,
    separator: &'static str,
) -> Result<Vec<(String, &'a str)>, ListenerError> {
    let mut entries: Vec<(String, &str)> = Vec::new();
    let is_name =
        |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));

    for entry in configs.get(key).into_iter().flat_map(|list| list.split(',')).map(str::trim) {
        let Some((name, value)) = entry.split_once(separator).filter(|(name, _)| is_name(name.trim())) else {
            return Err(invalid(
                configs,
                key,
                ListenerProblem::NoName { entry: entry.to_owned(), separator },
            ));
        };
        let name = name.trim().to_ascii_uppercase();
        if entries.iter().any(|(known, _)| *known == name) {
            return Err(invalid(configs, key, ListenerProblem::Duplicate(name)));
        }
        entries.push((name, value.trim()));
    }
    Ok(entries)
}

fn invalid(configs: &Configs, key: &str, problem: ListenerProblem) -> ListenerError {
    ListenerError::Config {
        key: key.to_owned(),
        value: configs.get(key).cloned().unwrap_or_default(),
        problem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(pairs: &[(&str, &str)]) -> Result<Vec<ListenerSpec>, ListenerError> {
        let configs = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        parse(&configs, ListenerSpec::default_at(([127, 0, 0, 1], 9092).into(), None))
    }

    #[test]
    fn a_lone_plaintext_listener_is_the_default_listener() {
        let default = |ip: [u8; 4], host: &str| {
            Ok(vec![ListenerSpec::default_at((ip, 9).into(), Some((host.into(), 9)))])
        };
        assert_eq!(
            parsed(&[(LISTENERS, "PLAINTEXT://:9"), (ADVERTISED, "plaintext://b:9")]),
            default([0; 4], "b")
        );
        assert_eq!(parsed(&[(LISTENERS, "PLAINTEXT://localhost:9")]), default([127, 0, 0, 1], "localhost"));
    }

    #[test]
    fn names_are_matched_in_any_case_and_the_first_listener_serves_brokers() {
        let pairs =
            [(LISTENERS, "in://:1, SSL://[::1]:2"), (PROTOCOLS, "In: sasl_ssl"), (ADVERTISED, "IN://:1")];
        let found =
            parsed(&pairs).unwrap().into_iter().map(|spec| (spec.protocol_name(), spec.is_inter_broker));
        assert!(found.eq([("SASL_SSL", true), ("SSL", false)]));
    }

    #[test]
    fn an_invalid_config_is_rejected_with_its_fix() {
        for (key, value, fix) in [
            (LISTENERS, "IN://:1", PROTOCOLS),
            (LISTENERS, "SSL://:1,ssl://:2", "twice"),
            (LISTENERS, "SSL://:1,PLAINTEXT://:1", "port of its own"),
            (LISTENERS, "SSL://:1,CONTROLLER://:2", "leave it out"),
            (ADVERTISED, "SASL_SSL://b:1", "--set listeners"),
            (ADVERTISED, "b:1", "NAME://"),
            (ADVERTISED, "PLAINTEXT://0.0.0.0:1", "HOST:PORT"),
            (PROTOCOLS, "PLAINTEXT:SASL_SSL", "--set listeners"),
            (INTER_BROKER[0], "IN", "no listener IN"),
        ] {
            let message = parsed(&[(key, value)]).unwrap_err().to_string();
            assert!(message.starts_with(&format!("--set {key}")) && message.contains(fix), "{message}");
        }
    }
}

//! Brokers and coordination servers, and the problems of their links, defaults and certificates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::batch::Compression;
use crate::ids::{BrokerId, Timestamp};
use crate::network::NetworkProblem;
use crate::tiering::Tagged;

/// A broker's process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BrokerFacts {
    /// The version of Loggos.
    pub version: String,
    /// When it started.
    pub started: Timestamp,
    /// Open connections.
    pub connections: usize,
}

/// A coordination server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServerFacts {
    /// Its address for other servers, as `HOST:PORT`.
    pub peer: Option<String>,
    /// The broker that runs in its process.
    pub broker: Option<BrokerId>,
    /// Whether it is a ZooKeeper.
    pub is_zookeeper: bool,
    /// The closed ports and slow lookups that it reports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub network_problems: Vec<NetworkProblem>,
    /// The bytes that the registry takes in its memory, and the bytes of that memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<(u64, u64)>,
}

impl Tagged for ServerFacts {
    const CODEC: Compression = Compression::None;
}

/// A link between two running brokers that fails, or has not worked for long enough since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BadLink {
    /// A broker that can't reach the other.
    pub from: BrokerId,
    /// The host that `from` advertises.
    pub from_host: String,
    /// The other broker.
    pub to: BrokerId,
    /// The host that `to` advertises.
    pub to_host: String,
    /// The `host:port` at which brokers connect to `to`.
    pub address: String,
    /// Whether probes still fail.
    pub is_failing: bool,
    /// Whether small requests pass on an open connection, as with a wrong MTU.
    pub passes_small_requests: bool,
    /// The end that stands aside, if one does.
    pub aside: Option<BrokerId>,
}

impl std::fmt::Display for BadLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { from, from_host, to, to_host, address, .. } = self;
        write!(f, "broker {from} on {from_host} can't reach broker {to} on {to_host} ({address})")
    }
}

/// A topic default for which brokers have different values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DifferingDefault {
    /// The name of the topic config.
    pub name: String,
    /// The value on which all brokers last agreed; `None` if they never have.
    pub in_effect: Option<String>,
    /// The brokers that have each value, among those that are live or hold replicas.
    pub brokers: BTreeMap<String, Vec<BrokerId>>,
    /// The dynamic configs of single brokers that set it, each with its broker.
    pub overrides: Vec<(BrokerId, String)>,
}

/// A keystore's certificate that needs its renewal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ExpiringCertificate {
    /// The listener that serves it; `None` if the broker logs in to an external coordinator with it.
    pub listener: Option<String>,
    /// Its subject.
    pub subject: String,
    /// When it expires, or its issuer's certificate if that is earlier.
    pub expires: Timestamp,
}

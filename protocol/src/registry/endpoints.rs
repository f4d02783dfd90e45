//! A broker's listeners, as its registration lists them.

use std::collections::BTreeMap;

use crate::address;

/// One listener as it is advertised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The listener's name.
    pub name: String,
    /// The listener's security protocol, such as `SASL_SSL`.
    pub protocol: String,
    /// The listener's host, without brackets.
    pub host: String,
    /// The listener's port.
    pub port: u16,
}

impl Endpoint {
    /// Reads `NAME://HOST:PORT`.
    pub(super) fn parse(text: &str, protocols: &BTreeMap<String, String>) -> Option<Self> {
        let (name, address) = text.split_once("://")?;
        let (host, port) = address::split(address)?;
        Some(Self {
            name: name.to_owned(),
            protocol: protocols.get(name).map_or(name, String::as_str).to_owned(),
            host: address::without_brackets(host).to_owned(),
            port,
        })
    }

    /// `HOST:PORT`, with brackets where they are needed.
    pub fn address(&self) -> String {
        address::join(&self.host, self.port)
    }
}

/// How a broker is reached and recognised.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoints {
    /// The broker's listeners.
    pub listeners: Vec<Endpoint>,
    /// The name of the listener for other brokers, if the broker names one.
    pub inter_broker: Option<String>,
    /// The SHA-256 of the token that it shows other brokers. Kafka's brokers have none.
    pub token_digest: Option<String>,
}

impl Endpoints {
    /// The listener of that name.
    pub fn named(&self, name: &str) -> Option<&Endpoint> {
        self.listeners.iter().find(|listener| listener.name == name)
    }

    /// The first listener without TLS and SASL, or else the first.
    pub fn primary(&self) -> Option<&Endpoint> {
        self.listeners.iter().find(|listener| listener.protocol == "PLAINTEXT").or(self.listeners.first())
    }

    /// The listeners that clients may use.
    pub fn for_clients(&self) -> impl Iterator<Item = &Endpoint> {
        self.listeners.iter().filter(|listener| listener.name != REPLICATION)
    }

    /// The listener that other brokers connect to.
    pub fn for_brokers(&self) -> Option<&Endpoint> {
        self.named(self.inter_broker.as_deref().unwrap_or(REPLICATION)).or_else(|| self.primary())
    }
}

/// The listener that other brokers use unless the registration names another.
pub(super) const REPLICATION: &str = "REPLICATION";

#[cfg(test)]
mod tests {
    use crate::registry::record::{BrokerRecord, Record};

    #[test]
    fn a_kafka_broker_without_a_plaintext_listener_is_read() {
        let json = br#"{"version":5,"host":null,"port":-1,"endpoints":["IN://[::1]:9093"],
            "listener_security_protocol_map":{"IN":"SASL_SSL"}}"#;
        let record = BrokerRecord::from_bytes(json).unwrap();
        assert_eq!((record.host.as_str(), record.port), ("::1", 9093));
        assert_eq!(record.replication_address(), "[::1]:9093");
        assert_eq!(record.listeners().named("IN").unwrap().protocol, "SASL_SSL");
    }
}

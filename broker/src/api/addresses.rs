//! The broker addresses that responses advertise.
//!
//! A broker has one address per listener: the one that it has registered. All brokers must report the same,
//! because librdkafka closes its connection to a broker whose address changes, and resends what was in
//! flight.
//!
//! Nobody can contradict a lone server. If it listens on all interfaces and has no advertised address, each
//! client gets the address that it connected to, which it is known to reach.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::{StrBytes, messages};

use super::{Context, names};
use crate::metadata::BrokerView;

/// The broker's end of a client's connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalEndpoint {
    /// The local address, if the socket reports one.
    pub address: Option<SocketAddr>,
    pub listener: usize,
}

#[derive(Clone)]
pub(super) struct Advertised {
    pub id: messages::BrokerId,
    pub host: StrBytes,
    pub port: i32,
    pub rack: Option<StrBytes>,
}

impl Context {
    /// Whether this broker has never known of another server. The answer changes at most once, so that its
    /// address doesn't change whenever the others stop and start.
    fn is_alone(&self) -> bool {
        if self.is_clustered.load(Ordering::Relaxed) {
            return false;
        }

        let view = self.metadata.view();
        let is_alone = view.brokers.keys().chain(view.replica_counts.keys()).all(|id| *id == self.me);
        if !is_alone {
            self.is_clustered.store(true, Ordering::Relaxed);
        }
        is_alone
    }

    /// A lone server's address for this client, if it overrides the registered one.
    fn local_address(&self, client: LocalEndpoint) -> Option<(String, u16)> {
        let listener = self.listeners.get(client.listener)?;
        if listener.advertise.is_some() || !listener.listen.ip().is_unspecified() || !self.is_alone() {
            return None;
        }

        let local = client.address?;
        // An IPv4 client of an IPv6 socket needs an IPv4 address.
        Some((local.ip().to_canonical().to_string(), local.port()))
    }

    /// A broker's address for this client; `None` if that broker lacks the client's listener.
    pub(super) fn advertised(
        &self,
        client: LocalEndpoint,
        id: BrokerId,
        broker: &BrokerView,
    ) -> Option<Advertised> {
        let listener = self.listeners.get(client.listener)?;
        // During a migration to named listeners, the default listener's clients fall back to a plaintext one.
        let plain = || {
            broker
                .endpoints
                .primary()
                .filter(|one| listener.protocol.is_none() && one.protocol == listener.protocol_name())
        };
        let endpoint = broker.endpoints.named(&listener.name).or_else(plain)?;

        let own = if id == self.me { self.local_address(client) } else { None };
        let (host, port) = own.unwrap_or_else(|| (endpoint.host.clone(), endpoint.port));
        Some(Advertised {
            id: names::broker(id),
            host: StrBytes::from_string(host),
            port: port.into(),
            rack: names::optional(broker.rack.clone()),
        })
    }
}

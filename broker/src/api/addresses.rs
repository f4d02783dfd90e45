//! The broker addresses that responses advertise.
//!
//! By default they are those registered for the client's listener. If that listens on all interfaces and has
//! no advertised address, the client gets the address that it connected to, which it is known to reach.

use std::net::SocketAddr;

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
    /// This broker's address for this client, if it overrides the registered one.
    fn local_address(&self, client: LocalEndpoint) -> Option<(String, u16)> {
        let listener = self.listeners.get(client.listener)?;
        let local = client
            .address
            .filter(|_| listener.advertise.is_none() && listener.listen.ip().is_unspecified())?;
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

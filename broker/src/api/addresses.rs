//! Where clients are told that brokers are: one place for every answer that names a broker's address.
//!
//! By default these are those registered for the client's listener.
//! Where that listens on all interfaces and was given no
//! address to tell, a client is told the address by which it reached us: that one it can reach. Called by
//! `metadata`, `find_coordinator`, `describe_cluster` and `leader_hints`.

use std::net::SocketAddr;

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::{StrBytes, messages};

use super::{Context, names};
use crate::metadata::BrokerView;

/// How a client reached this broker.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reached {
    /// Our address; `None` where the socket doesn't say.
    pub address: Option<SocketAddr>,
    /// The index of the listener.
    pub listener: usize,
}

/// A broker's address as advertised to a client.
#[derive(Clone)]
pub(super) struct Advertised {
    pub id: messages::BrokerId,
    pub host: StrBytes,
    pub port: i32,
    pub rack: Option<StrBytes>,
}

impl Context {
    /// Where this client is told that this broker is, if that isn't what it registered.
    fn told_to(&self, client: Reached) -> Option<(String, u16)> {
        let listener = self.listeners.get(client.listener)?;
        let reached = client
            .address
            .filter(|_| listener.advertise.is_none() && listener.listen.ip().is_unspecified())?;
        // An IPv4 client of an IPv6 socket is told an address that it understands.
        Some((reached.ip().to_canonical().to_string(), reached.port()))
    }

    /// The address of a broker to advertise to this client; `None` if that broker lacks the client's listener.
    pub(super) fn tell(&self, client: Reached, id: BrokerId, broker: &BrokerView) -> Option<Advertised> {
        let listener = self.listeners.get(client.listener)?;
        // While brokers move to named listeners, clients of the default one keep any that is plain.
        let plain = || {
            broker
                .endpoints
                .primary()
                .filter(|one| listener.protocol.is_none() && one.protocol == listener.protocol_name())
        };
        let endpoint = broker.endpoints.named(&listener.name).or_else(plain)?;
        let own = if id == self.me { self.told_to(client) } else { None };
        let (host, port) = own.unwrap_or_else(|| (endpoint.host.clone(), endpoint.port));
        Some(Advertised {
            id: names::broker(id),
            host: StrBytes::from_string(host),
            port: port.into(),
            rack: names::optional(broker.rack.clone()),
        })
    }
}

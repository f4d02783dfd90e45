//! Where clients are told that brokers are: one place for every answer that names a broker's address.
//!
//! By default these are the registered addresses. Where this one listens on all interfaces and was given no
//! address to tell, a client is told the address by which it reached us: that one it can reach. Called by
//! `metadata`, `find_coordinator`, `describe_cluster` and `leader_hints`.

use std::net::SocketAddr;

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::{StrBytes, messages};

use super::{Context, names};
use crate::metadata::BrokerView;

/// The address of ours by which a client reached us; `None` where the socket doesn't say.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reached(pub Option<SocketAddr>);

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
        let reached = client.0.filter(|_| self.tells_reached)?;
        // An IPv4 client of an IPv6 socket is told an address that it understands.
        Some((reached.ip().to_canonical().to_string(), reached.port()))
    }

    /// The address of a broker to advertise to this client.
    pub(super) fn tell(&self, client: Reached, id: BrokerId, broker: &BrokerView) -> Advertised {
        let own = if id == self.me { self.told_to(client) } else { None };
        let (host, port) = own.unwrap_or_else(|| (broker.host.clone(), broker.port));
        Advertised {
            id: names::broker(id),
            host: StrBytes::from_string(host),
            port: port.into(),
            rack: names::optional(broker.rack.clone()),
        }
    }
}

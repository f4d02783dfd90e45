//! The broker addresses that responses advertise.
//!
//! A broker advertises the address that it has registered for the client's listener. All brokers must report
//! the same address, because librdkafka closes its connection to a broker whose address changes, and resends
//! the requests in flight.
//!
//! A single server is the exception, since no other broker can contradict it. If it listens on all interfaces
//! and has no advertised address, each client gets the address that the client connected to, which is known
//! to be reachable.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use loggos_platform::machine;
use loggos_protocol::address;
use loggos_protocol::address_facts::{AddressFacts, UncoveredHost};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::{StrBytes, messages};
use loggos_protocol::registry::endpoints::Endpoint;
use loggos_trust::verifier::ServerCertificate;

use super::{BrokerContext, names};
use crate::listeners::ListenerSpec;
use crate::metadata::BrokerView;

/// The broker's end of a client's connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalEndpoint {
    /// The local address, if the socket reports one.
    pub address: Option<SocketAddr>,
    pub listener: usize,
}

/// A broker's id, address and rack, as a response advertises them to one client.
#[derive(Clone)]
pub(super) struct AdvertisedBroker {
    pub id: messages::BrokerId,
    pub host: StrBytes,
    pub port: i32,
    pub rack: Option<StrBytes>,
}

impl BrokerContext {
    /// Whether this broker has never known of another server. Once the answer is `false` it stays `false`, so
    /// that the broker's advertised address doesn't change whenever other servers stop and start.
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

    /// Whether this broker advertises to each client of `listener` the local address that the client has
    /// connected to, instead of the broker's registered address.
    fn echoes_address(&self, listener: &ListenerSpec) -> bool {
        listener.advertise.is_none() && listener.listen.ip().is_unspecified() && self.is_alone()
    }

    /// Reports this broker's addresses, and the advertised hosts that its TLS certificates aren't valid for.
    /// `loggos doctor` checks the report, and `loggos user` takes from it the address for a client's config
    /// file.
    pub(super) fn address_facts(&self, client: LocalEndpoint) -> AddressFacts {
        let view = self.metadata.view();
        let mut facts = AddressFacts {
            replication: view.brokers.iter().map(|(id, broker)| (*id, broker.replication.clone())).collect(),
            listening: self.listeners.iter().map(|listener| listener.listen).collect(),
            machine_addresses: machine::addresses().into_iter().collect(),
            default_address: machine::default_address(),
            ..AddressFacts::default()
        };
        let Some(own) = view.brokers.get(&self.me) else { return facts };

        let authenticators = self.facts.authentication.listeners();
        for (index, (listener, authenticator)) in self.listeners.iter().zip(authenticators).enumerate() {
            let Some(Endpoint { host, port, .. }) = own.endpoints.named(&listener.name) else { continue };
            let certificate = authenticator.settings.own_certificate();

            if self.echoes_address(listener) {
                if index == client.listener {
                    let host = remote_host(host, certificate.as_ref());
                    facts.remote_address = host.map(|host| address::join(&host, port));
                }
            } else if let Some(certificate) = certificate.filter(|certificate| !certificate.covers(host)) {
                facts.uncovered.push(UncoveredHost {
                    listener: listener.protocol.map(|_| listener.name.clone()),
                    host: host.clone(),
                    port: *port,
                    names: certificate.names(),
                });
            }
        }
        facts
    }

    /// The address that `client` connected to, if this is a single server that advertises that address
    /// instead of its registered address.
    fn local_address(&self, client: LocalEndpoint) -> Option<(String, u16)> {
        if !self.echoes_address(self.listeners.get(client.listener)?) {
            return None;
        }

        let local = client.address?;
        // An IPv6 socket shows the local address of an IPv4 connection as `::ffff:a.b.c.d`. Convert that back
        // to IPv4, which the client can connect to.
        Some((local.ip().to_canonical().to_string(), local.port()))
    }

    /// A broker's address for this client; `None` if that broker lacks the client's listener.
    pub(super) fn advertised(
        &self,
        client: LocalEndpoint,
        id: BrokerId,
        broker: &BrokerView,
    ) -> Option<AdvertisedBroker> {
        let listener = self.listeners.get(client.listener)?;
        // `broker` may lack a listener of this name while the cluster migrates to named listeners (Kafka's
        // `listeners` config). A client of the default listener, which has no configured protocol, then gets
        // that broker's primary endpoint, if the endpoint speaks the same protocol.
        let plain = || {
            broker
                .endpoints
                .primary()
                .filter(|one| listener.protocol.is_none() && one.protocol == listener.protocol_name())
        };
        let endpoint = broker.endpoints.named(&listener.name).or_else(plain)?;

        let own = if id == self.me { self.local_address(client) } else { None };
        let (host, port) = own.unwrap_or_else(|| (endpoint.host.clone(), endpoint.port));
        Some(AdvertisedBroker {
            id: names::broker(id),
            host: StrBytes::from_string(host),
            port: port.into(),
            rack: names::optional(broker.rack.clone()),
        })
    }
}

/// The host name by which other machines reach a single server that has registered `host`. If the server's
/// certificate doesn't cover `host`, this is the certificate's first name that is neither a wildcard nor a
/// loopback name.
fn remote_host(host: &str, certificate: Option<&ServerCertificate>) -> Option<String> {
    match certificate {
        Some(certificate) if !certificate.covers(host) => {
            certificate.names().into_iter().find(|name| !name.contains('*') && !address::is_loopback(name))
        }
        _ => Some(host.to_owned()),
    }
}

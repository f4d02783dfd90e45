//! Collects what the brokers know about their addresses, and where those lead from this machine.

use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_client::admin::BrokerAdmin;
use loggos_client::{ClientError, ConnectionError, TlsError};
use loggos_protocol::address;
use loggos_protocol::address_facts::{self, AddressFacts};
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_protocol::tiering::Tagged;

use crate::inspector::{Inspector, REQUEST_TIMEOUT};
use crate::model::addresses::{Addresses, Advertised};

impl Inspector {
    #[boxed]
    pub async fn addresses(&self) -> Addresses {
        // Only Loggos has extra facts.
        let query = async |&id| Some((id, address_facts(self.admin.broker(id)).await?));
        let facts = join_all(self.extra.keys().map(query)).await.into_iter().flatten().collect();

        let brokers = self.metadata.brokers.values().map(|node| {
            let coordinator =
                self.extra.get(&node.id).and_then(|extra| extra.external_coordinator.as_deref());
            let advertised = Advertised {
                has_remote_coordinator: coordinator.is_some_and(has_remote_host),
                address: node.address(),
                other_responder: self.other_brokers.get(&node.id).copied(),
                name_error: self
                    .failures
                    .get(&node.id)
                    .filter(|error| is_uncovered_name(error))
                    .map(ToString::to_string),
            };
            (node.id, advertised)
        });
        Addresses { brokers: brokers.collect(), facts }
    }
}

fn is_uncovered_name(error: &ClientError) -> bool {
    matches!(error.connection_error(), Some(ConnectionError::Tls(TlsError::UncoveredName(_))))
}

/// Whether a list like `host:port,…[/chroot]` has more than loopback.
fn has_remote_host(ensemble: &str) -> bool {
    let servers = ensemble.split('/').next().unwrap_or_default();
    servers.split(',').any(|server| !address::is_loopback(address::host(server.trim())))
}

/// One broker's facts; `None` from an older version, and for a user who may not describe the cluster.
#[boxed]
pub async fn address_facts(broker: BrokerAdmin<'_>) -> Option<AddressFacts> {
    let request =
        DescribeClusterRequest::default().with_unknown_tagged_field(address_facts::TAG, Default::default());
    let response = broker.with_timeout(REQUEST_TIMEOUT).call(&request).await.ok()?;
    AddressFacts::from_bytes(response.unknown_tagged_fields.get(&address_facts::TAG)?)
}

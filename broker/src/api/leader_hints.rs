//! A partition's current leader and its address, sent with an error to save a Metadata request (KIP-951).

use std::collections::BTreeSet;

use loggos_protocol::ids::{BrokerId, LeaderEpoch};
use loggos_protocol::kafka::messages::fetch_response::NodeEndpoint;

use super::RequestContext;
use super::addresses::AdvertisedBroker;
use crate::partition::Partition;

/// The partition's leader and epoch, if the leader is another broker. This uses the replica's state, which
/// can be newer than the cluster metadata.
pub(super) fn successor(partition: &Partition, me: BrokerId) -> Option<(BrokerId, LeaderEpoch)> {
    let (leader, epoch) = partition.replica.leader();
    (leader != BrokerId::NONE && leader != me).then_some((leader, epoch))
}

/// The endpoints of the live brokers among `successors`, without duplicates and sorted by id. `endpoint`
/// converts each to the response's own type.
pub(super) fn endpoints<E>(
    context: &RequestContext,
    successors: impl Iterator<Item = BrokerId>,
    endpoint: impl Fn(AdvertisedBroker) -> E,
) -> Vec<E> {
    let named: BTreeSet<BrokerId> = successors.collect();
    if named.is_empty() {
        return Vec::new();
    }
    let view = context.metadata.view();
    named
        .into_iter()
        .filter_map(|id| {
            Some(endpoint(context.advertised(context.connection.local, id, view.brokers.get(&id)?)?))
        })
        .collect()
}

/// Converts a broker's address to the `NodeEndpoint` struct, which Fetch and Produce responses share.
pub(super) fn node_endpoint(endpoint: AdvertisedBroker) -> NodeEndpoint {
    NodeEndpoint::default()
        .with_node_id(endpoint.id)
        .with_host(endpoint.host)
        .with_port(endpoint.port)
        .with_rack(endpoint.rack)
}

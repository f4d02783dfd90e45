//! The ways to do without a broker that is gone for good. Only those that this cluster allows are named.

use loggos_client::metadata::{Metadata, PartitionMetadata};
use loggos_planner::BrokerState;

use super::broker::BrokerSummary;
use super::quorum::{Quorum, secret_for_new_server};

/// The sentences that follow "Start it again." `quorum` is `None` if the coordinator is not described.
/// Replicas that are hidden from the user may be the only ones of their partitions.
pub fn ways_out(
    broker: &BrokerSummary,
    brokers: &[BrokerSummary],
    metadata: &Metadata,
    quorum: Option<&Quorum>,
    has_hidden_replicas: bool,
) -> String {
    let id = broker.broker;
    let partitions = metadata.topics.values().flat_map(|topic| topic.partitions.values());
    let held: Vec<&PartitionMetadata> = partitions.filter(|one| one.replicas.contains(&id)).collect();
    if has_hidden_replicas || held.iter().any(|partition| partition.leader.is_none()) {
        return "Keep its data directory, which may have records that no running broker has.".to_owned();
    }

    let server = quorum.and_then(|quorum| quorum.server_of(id));
    let peer = if server.is_some() { quorum.and_then(Quorum::live_peer) } else { None };
    let mut text = match peer {
        Some(peer) => format!(
            "If it is gone for good, replace it: start a machine with its name, its options and an empty data \
             directory, and add `--join {peer}` unless it has --servers or --join."
        ),
        None => format!(
            "If it is gone for good, replace it: start a server that joins this cluster, with an empty data \
             directory and `--broker-id {id}`."
        ),
    };
    text += &format!(" {}", secret_for_new_server(false));

    let can_give_up_vote = quorum.zip(server).is_none_or(|(quorum, server)| quorum.can_spare(server));
    if can_give_up_vote && held.iter().all(|partition| has_successor(partition, brokers)) {
        text += &format!(" Or move its replicas to the other brokers: `{}`.", emptying_command(broker));
    }
    text
}

/// Whether a broker without a replica of the partition could take one.
fn has_successor(partition: &PartitionMetadata, brokers: &[BrokerSummary]) -> bool {
    brokers.iter().any(|other| {
        other.responds
            && !other.disk_health.state.is_sick()
            && other.state.is_none_or(|state| state == BrokerState::Active)
            && !partition.replicas.contains(&other.broker)
    })
}

/// Only a cluster with a balancer can retire a broker.
fn emptying_command(broker: &BrokerSummary) -> String {
    let id = broker.broker;
    match broker.state {
        Some(_) => format!("loggos broker retire {id}"),
        None => format!("loggos broker drain {id} --replicas"),
    }
}

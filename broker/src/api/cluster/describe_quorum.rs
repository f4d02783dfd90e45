//! DescribeQuorum (KIP-595): describes the servers of the ZooKeeper-protocol ensemble as if they were KRaft
//! controllers. Node ids are the ensemble's server ids, not broker ids. Offsets are zxids, and unknown values
//! are -1.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::facts::{SERVER_TAG, ServerFacts};
use loggos_protocol::ids::{self, Zxid};
use loggos_protocol::internal::METADATA_TOPIC;
use loggos_protocol::kafka::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use loggos_protocol::kafka::messages::{BrokerId, DescribeQuorumRequest, DescribeQuorumResponse};
use loggos_protocol::kafka::{ErrorCode, PrivateTag};
use loggos_protocol::tiering::Tagged;
use loggos_registry::clock;
use loggos_registry::{Ensemble, EnsembleServer};

use crate::api::{RequestContext, names};

/// The first version with node addresses.
const NODES: i16 = 2;

pub(crate) async fn handle(
    context: &RequestContext,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let described = tokio::try_join!(context.registry.ensemble(), context.registry.broker_servers());
    let Ok((ensemble, broker_servers)) = described else {
        return DescribeQuorumResponse::default().with_error_code(ErrorCode::REQUEST_TIMED_OUT.raw());
    };

    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|requested| {
            match (topic.topic_name.as_str(), requested.partition_index) {
                (METADATA_TOPIC, 0) => quorum(&ensemble, &broker_servers),
                (_, index) => failed(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION).with_partition_index(index),
            }
        });
        TopicData::default().with_topic_name(topic.topic_name.clone()).with_partitions(partitions.collect())
    });

    let servers = if context.version() >= NODES { &ensemble.servers[..] } else { &[] };
    let nodes = servers.iter().map(|server| {
        let listeners = server.address.iter().map(|(host, port)| {
            Listener::default()
                .with_name(names::text("COORDINATOR"))
                .with_host(names::text(host))
                .with_port(*port)
        });
        Node::default().with_node_id(BrokerId(server.id)).with_listeners(listeners.collect())
    });
    DescribeQuorumResponse::default().with_topics(topics.collect()).with_nodes(nodes.collect())
}

fn failed(code: ErrorCode) -> PartitionData {
    PartitionData::default().with_error_code(code.raw()).with_leader_id(BrokerId(-1))
}

fn quorum(ensemble: &Ensemble, broker_servers: &BTreeMap<ids::BrokerId, String>) -> PartitionData {
    let Some(leader) = ensemble.servers.iter().find(|server| server.leads) else {
        return failed(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    };

    let now = clock::now().raw();
    // Converts `reported`, how long ago a follower last responded or was last caught up, to a timestamp.
    // Apache ZooKeeper reports no such times. Then use the current time if `is_so_now`, that is, if the
    // follower is reachable or caught up right now.
    let timestamp = |reported: Option<Duration>, is_so_now: bool| match reported {
        Some(ago) => now.saturating_sub(i64::try_from(ago.as_millis()).unwrap_or(now)),
        None if is_so_now => now,
        None => -1,
    };
    let state = |server: &EnsembleServer| {
        let mut state = ReplicaState::default()
            .with_replica_id(BrokerId(server.id))
            // Cap the zxid at the leader's: a follower that was queried after the leader can seem ahead of
            // it.
            .with_log_end_offset(server.zxid.min(leader.zxid).map_or(-1, Zxid::raw))
            .with_last_fetch_timestamp(timestamp(server.silent_for, server.zxid.is_some()))
            .with_last_caught_up_timestamp(timestamp(server.behind_for, server.zxid >= leader.zxid));

        if let Some(zone) = &server.zone {
            state.unknown_tagged_fields.insert(PrivateTag::Zone as i32, Bytes::from(zone.clone()));
        }

        let mut facts = ServerFacts::default();
        facts.peer.clone_from(&server.peer);
        facts.network_problems.clone_from(&server.network_problems);
        facts.memory = server.memory;
        facts.broker =
            broker_servers.iter().find(|(_, name)| server.peer.as_ref() == Some(*name)).map(|(id, _)| *id);
        // An unreachable server can't report whether it runs Apache ZooKeeper or Loggos's own coordinator.
        // Use the leader's answer, since all servers of an ensemble run the same.
        facts.is_zookeeper = leader.is_zookeeper;
        state.unknown_tagged_fields.insert(SERVER_TAG, facts.to_bytes());
        state
    };

    let states = |votes| ensemble.servers.iter().filter(|server| server.votes == votes).map(state).collect();
    PartitionData::default()
        .with_leader_id(BrokerId(leader.id))
        .with_leader_epoch(ensemble.epoch.unwrap_or(-1))
        .with_high_watermark(leader.zxid.map_or(-1, Zxid::raw))
        .with_current_voters(states(true))
        .with_observers(states(false))
        .with_unknown_tagged_fields(listed_servers(ensemble))
}

/// The tagged fields that name the servers which are configured in `--servers` but aren't members of the
/// ensemble: those that belong to another ensemble, and those that haven't joined.
fn listed_servers(ensemble: &Ensemble) -> BTreeMap<i32, Bytes> {
    let mut fields = BTreeMap::new();
    for (tag, servers) in [
        (PrivateTag::InOtherEnsembles, &ensemble.in_other_ensembles),
        (PrivateTag::NotJoined, &ensemble.not_joined),
    ] {
        if !servers.is_empty() {
            fields.insert(tag as i32, Bytes::from(Vec::from_iter(servers.iter().cloned()).join(",")));
        }
    }
    fields
}

//! Collects the voters and spares of the ensemble, by DescribeQuorum.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_protocol::acl::Operation;
use loggos_protocol::address;
use loggos_protocol::facts::{SERVER_TAG, ServerFacts};
use loggos_protocol::internal::METADATA_TOPIC;
use loggos_protocol::kafka::PrivateTag;
use loggos_protocol::kafka::messages::DescribeQuorumRequest;
use loggos_protocol::kafka::messages::describe_quorum_request::{PartitionData, TopicData};
use loggos_protocol::kafka::messages::describe_quorum_response::ReplicaState;
use loggos_protocol::tiering::Tagged;

use crate::inspector::{Inspector, wire_text};
use crate::model::quorum::{Quorum, Voter};

/// Longer than the broker waits for a coordination server that does not respond.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) const UNKNOWN_VOTERS: &str = "the state of the coordinator's voters is unknown";

impl Inspector {
    /// The ensemble's servers; `None` without a leader, or if the cluster doesn't describe them to this user.
    pub(super) async fn quorum(&self) -> Option<Quorum> {
        if self.lacks_cluster_permission(Operation::Describe) {
            return None;
        }

        // A broker without a quorum would respond only at its timeout.
        let cut_off = self.cut_off();
        let broker = self.responsive.keys().find(|id| !cut_off.contains(id))?;

        let log = TopicData::default()
            .with_topic_name(wire_text(METADATA_TOPIC))
            .with_partitions(vec![PartitionData::default()]);
        let request = DescribeQuorumRequest::default().with_topics(vec![log]);
        let Ok(response) = self.admin.broker(*broker).with_timeout(TIMEOUT).call(&request).await else {
            // A Kafka on ZooKeeper has no such request, whereas each of Loggos' brokers responds to it.
            if self.extra.contains_key(broker) {
                self.note_missing(UNKNOWN_VOTERS.to_owned());
            }
            return None;
        };

        let quorum = response.topics.first()?.partitions.first()?;
        let leader = quorum.current_voters.iter().find(|voter| voter.replica_id == quorum.leader_id)?;

        // The leader's own timestamp is the present, on the same clock as the others.
        let age = |timestamp: i64| {
            (timestamp >= 0).then(|| leader.last_caught_up_timestamp.saturating_sub(timestamp))
        };
        let server = |state: &ReplicaState| {
            let zone = state.unknown_tagged_fields.get(&(PrivateTag::Zone as i32));
            let facts = state.unknown_tagged_fields.get(&SERVER_TAG).and_then(ServerFacts::from_bytes);
            let facts = facts.unwrap_or_default();
            let node = response.nodes.iter().find(|node| node.node_id == state.replica_id);
            Voter {
                server: state.replica_id.0,
                host: facts.peer.as_deref().map(|peer| address::host(peer).to_owned()),
                peer: facts.peer,
                broker: facts.broker,
                is_zookeeper: facts.is_zookeeper,
                is_witness: node.is_some_and(|node| node.listeners.is_empty()),
                network_problems: facts.network_problems,
                memory: facts.memory,
                zone: zone.map(|zone| String::from_utf8_lossy(zone).into_owned()),
                silent_ms: age(state.last_fetch_timestamp),
                behind_ms: age(state.last_caught_up_timestamp),
            }
        };
        let listed = |tag: PrivateTag| {
            let field = quorum.unknown_tagged_fields.get(&(tag as i32));
            let names = field.map(|names| String::from_utf8_lossy(names)).unwrap_or_default();
            names.split_terminator(',').map(str::to_owned).collect::<BTreeSet<_>>()
        };
        Some(Quorum {
            in_other_ensembles: listed(PrivateTag::InOtherEnsembles),
            not_joined: listed(PrivateTag::NotJoined),
            voters: quorum.current_voters.iter().map(server).collect(),
            spares: quorum.observers.iter().map(server).collect(),
        })
    }
}

//! Reads where a cluster's replicas are, as the planner's input. It works without a balancer too.

use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_client::ClientError;
use loggos_client::admin::{Admin, Reassignment};
use loggos_client::metadata::{Node, PartitionMetadata, TopicMetadata};
use loggos_planner::messages::{Query, Status};
use loggos_planner::{Broker, Cluster, Partition, Presence, Replicas, Topic};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName, TopicPartition};

use crate::balancer::Balancer;

type Reassignments = BTreeMap<TopicPartition, Reassignment>;

/// A cluster's brokers and replicas, without sizes.
pub struct Layout {
    pub cluster: Cluster,
    /// `None` if the broker that responded has no balancer.
    pub(crate) status: Option<Status>,
}

impl Layout {
    #[boxed]
    pub async fn read(admin: &Admin) -> Result<Self, ClientError> {
        let status = Balancer::any(admin.cluster()).status(Query::WITH_TOPICS).await?;

        // Metadata lists a moving partition's old and new replicas together, and a plan that took those for
        // its replicas would keep both. A reassignment may begin or end while the metadata is read.
        let before = admin.reassignments().await?;
        let topics = admin.list_topics().await?;
        let after = admin.reassignments().await?;

        let nodes = admin.describe_cluster().await?.brokers;
        let mut topics = planner_topics(&topics, &before, &after);
        for topic in &mut topics {
            if let Some(terms) = status.as_ref().and_then(|status| status.topics.get(&topic.name)) {
                topic.grows_to = terms.grows_to;
                topic.unfit = Replicas::from(terms.unfit.as_slice());
            }
        }

        let brokers = planner_brokers(&nodes, &topics, status.as_ref());
        Ok(Self { cluster: Cluster { brokers, topics, ..Cluster::default() }, status })
    }

    pub fn partitions(&self) -> impl Iterator<Item = (TopicPartition, &Partition)> {
        self.cluster.topics.iter().flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|partition| (TopicPartition::new(topic.name.clone(), partition.id), partition))
        })
    }

    pub fn is_live(&self, id: BrokerId) -> bool {
        self.cluster.brokers.get(&id).is_some_and(|broker| broker.presence == Presence::Live)
    }
}

fn planner_topics(
    topics: &BTreeMap<TopicName, TopicMetadata>,
    before: &Reassignments,
    after: &Reassignments,
) -> Vec<Topic> {
    let mut converted = Vec::new();
    for (name, topic) in topics {
        let mut partitions = Vec::new();
        for (number, known) in &topic.partitions {
            let id = TopicPartition::new(name.clone(), *number);
            let ended = before.get(&id).filter(|reassignment| reassignment.replicas == known.replicas);
            partitions.push(planner_partition(*number, known, after.get(&id).or(ended)));
        }
        converted.push(Topic::new(name.clone(), partitions));
    }
    converted
}

fn planner_partition(id: PartitionId, known: &PartitionMetadata, moving: Option<&Reassignment>) -> Partition {
    let mut partition = Partition {
        id,
        replicas: Replicas::from(known.replicas.as_slice()),
        isr: Replicas::from(known.isr.as_slice()),
        leader: known.leader,
        ..Partition::default()
    };

    if let Some(moving) = moving {
        partition.replicas = Replicas::from(moving.replicas.as_slice());
        partition.adding = Replicas::from(moving.adding.as_slice());
        partition.removing = Replicas::from(moving.removing.as_slice());
        partition.isr.retain(|broker| moving.replicas.contains(broker));
    }
    partition
}

/// The live brokers, and the absent ones that have replicas or a state.
fn planner_brokers(nodes: &[Node], topics: &[Topic], status: Option<&Status>) -> BTreeMap<BrokerId, Broker> {
    let absent = Broker { presence: Presence::Absent, ..Broker::default() };
    let mut brokers = BTreeMap::new();
    for node in nodes {
        brokers.insert(node.id, Broker { rack: node.rack.clone(), ..Broker::default() });
    }

    for partition in topics.iter().flat_map(|topic| &topic.partitions) {
        for id in &partition.replicas {
            brokers.entry(*id).or_insert_with(|| absent.clone());
        }
    }

    for (id, known) in status.into_iter().flat_map(|status| &status.brokers) {
        brokers.entry(*id).or_insert_with(|| absent.clone()).state = known.broker.state;
    }
    brokers
}

#[cfg(test)]
mod tests {
    use loggos_planner::BrokerState;
    use loggos_planner::messages::BrokerStatus;
    use loggos_protocol::ids::{LeaderEpoch, TopicId};
    use loggos_protocol::kafka::ErrorCode;

    use super::*;

    fn ids(raw: &[i32]) -> Vec<BrokerId> {
        raw.iter().copied().map(BrokerId::new).collect()
    }

    fn topic_on(replicas: &[i32]) -> BTreeMap<TopicName, TopicMetadata> {
        let partition = PartitionMetadata {
            leader: Some(BrokerId::new(2)),
            leader_epoch: LeaderEpoch::new(1),
            replicas: ids(replicas),
            isr: ids(replicas),
            error: ErrorCode::NONE,
        };
        let partitions = BTreeMap::from([(PartitionId::new(0), partition)]);
        let topic = TopicMetadata { id: TopicId::NONE, internal: false, partitions, error: ErrorCode::NONE };
        BTreeMap::from([(TopicName::new("t"), topic)])
    }

    #[test]
    fn a_move_that_begins_or_ends_between_the_reads_keeps_its_replication_factor() {
        let reassignment = Reassignment { replicas: ids(&[3, 2, 1]), adding: ids(&[3]), removing: ids(&[1]) };
        let moving = BTreeMap::from([(TopicPartition::new("t", PartitionId::new(0)), reassignment)]);
        let still = Reassignments::new();

        let cases: [(_, &[i32], _); 5] = [
            (&still, &[1, 2], &moving),
            (&still, &[3, 2, 1], &moving),
            (&moving, &[3, 2, 1], &moving),
            (&moving, &[3, 2, 1], &still),
            (&moving, &[3, 2], &still),
        ];
        for (before, replicas, after) in cases {
            let topics = planner_topics(&topic_on(replicas), before, after);
            assert_eq!(topics[0].partitions[0].target().to_vec(), ids(&[3, 2]), "{replicas:?}");
        }
    }

    #[test]
    fn absent_brokers_are_known_by_their_replicas_or_their_states() {
        let live = Node { id: BrokerId::new(2), host: String::new(), port: 1, rack: None };
        let topics = planner_topics(&topic_on(&[1, 2]), &Reassignments::new(), &Reassignments::new());
        let broker = Broker { state: BrokerState::Retiring, ..Broker::default() };
        let retiring =
            BTreeMap::from([(BrokerId::new(3), BrokerStatus { broker, ..BrokerStatus::default() })]);

        let brokers =
            planner_brokers(&[live], &topics, Some(&Status { brokers: retiring, ..Status::default() }));
        let found: Vec<_> = brokers.values().map(|broker| (broker.presence, broker.state)).collect();
        let expected = [
            (Presence::Absent, BrokerState::Active),
            (Presence::Live, BrokerState::Active),
            (Presence::Absent, BrokerState::Retiring),
        ];
        assert_eq!(found, expected);
    }
}

//! Finds the partitions whose preferred replica should lead again, as after a restart
//! (`auto.leader.rebalance.enable`). Pure.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};

use super::election::{self, LeaderAndIsr};
use crate::metadata::ClusterView;

/// An election of a partition's preferred replica.
type PreferredElection = (TopicName, PartitionId, LeaderAndIsr);

/// The preferred leader elections that are due. A broker qualifies if other brokers lead more than
/// `percentage` percent of the partitions for which it is the preferred replica.
pub fn due(view: &ClusterView, percentage: i64) -> Vec<PreferredElection> {
    let mut preferred: BTreeMap<BrokerId, (i64, Vec<PreferredElection>)> = BTreeMap::new();
    let topics = view.topics.values().filter(|topic| !view.deletions.contains(&topic.name));
    for (topic, id, partition) in
        topics.flat_map(|topic| topic.partitions.iter().map(move |(id, partition)| (topic, id, partition)))
    {
        let Some(first) = partition.replicas.first() else { continue };
        let (count, elections) = preferred.entry(*first).or_default();
        *count += 1;

        // Skip a partition that is being reassigned, since completing the reassignment elects a leader. Also
        // skip a partition whose leader is already handing over to a successor.
        if let Ok(elected) = election::prefer(partition, |broker| view.may_lead(broker, topic.id, *id))
            && !partition.is_reassigning()
            && partition.successor.is_none()
        {
            elections.push((topic.name.clone(), *id, elected));
        }
    }

    preferred
        .into_values()
        .filter(|(count, elections)| elections.len() as i64 * 100 > count * percentage)
        .flat_map(|(_, elections)| elections)
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use loggos_protocol::ids::{BrokerEpoch, LeaderEpoch, TopicId};

    use super::*;
    use crate::metadata::{BrokerView, PartitionView, TopicView};

    #[test]
    fn only_a_broker_with_too_much_of_its_work_elsewhere_gets_it_back() {
        let mut view = ClusterView::default();
        for id in [1, 2] {
            let broker = BrokerView {
                host: String::new(),
                port: 1,
                replication: String::new(),
                endpoints: Default::default(),
                rack: None,
                features: Default::default(),
                epoch: BrokerEpoch::new(1),
                continues: None,
                incarnation_count: 1,
                incarnations: Vec::new(),
            };
            view.brokers.insert(BrokerId::new(id), broker);
        }
        let mut topic = TopicView {
            name: TopicName::new("t"),
            id: TopicId::NONE,
            configs: BTreeMap::new(),
            partitions: Default::default(),
            placement: Default::default(),
            version: 0,
        };
        for number in 0..10 {
            let partition = PartitionView {
                replicas: [1, 2].map(BrokerId::new).to_vec(),
                leader: BrokerId::new(if number < 2 { 2 } else { 1 }),
                leader_epoch: LeaderEpoch::new(3),
                isr: [1, 2].map(BrokerId::new).to_vec(),
                state_version: Some(1),
                ..PartitionView::default()
            };
            topic.partitions.insert(PartitionId::new(number), partition);
        }
        view.topics.insert(topic.name.clone(), Arc::new(topic));
        assert!(due(&view, 20).is_empty());
        let found = due(&view, 10);
        assert_eq!(found.len(), 2);
        assert!(found.iter().all(|(_, _, elected)| elected.leader.raw() == 1));
        view.brokers.remove(&BrokerId::new(1));
        assert!(due(&view, 10).is_empty(), "the dead get nothing");
    }
}

//! Checks whether this broker can stop safely: every partition must keep its `min.insync.replicas` and its
//! acknowledged records, and the other brokers must reach each other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_protocol::facts::BadLink;
use loggos_protocol::ids::{BrokerId, TopicPartition};
use tokio::time::Instant;

use crate::dialer::Dialer;
use crate::health::list;
use crate::metadata::{ClusterView, Metadata};
use crate::partition::ReplicaManager;

/// How long another broker may take to respond. This is below the 2 s for which `loggos health` waits.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

/// What a broker's stop would cost a partition, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopRisk {
    /// Some acknowledged records exist only on this broker, and its followers have stopped fetching, so they
    /// wouldn't get those records during a shutdown.
    LosesRecords,
    /// The partition would reject `acks=all`, or have no leader, unless another replica catches up first.
    TooFewInSync,
    /// The partition has no more replicas than `min.insync.replicas`, so waiting can't prevent its outage.
    NoneToSpare,
}

/// The partitions with the same risk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionsAtRisk {
    pub count: usize,
    /// The names of the first few partitions.
    pub names: String,
    pub risk: StopRisk,
}

/// Checks whether this broker can stop without harming a partition. Drop this value before the broker shuts
/// down, because its `metadata` handle keeps the registry watches running.
#[derive(Clone)]
pub struct StopCheck {
    pub(crate) me: BrokerId,
    pub(crate) metadata: Metadata,
    /// Weak, so that a check in flight keeps no log open after the shutdown.
    pub(crate) table: Weak<ReplicaManager>,
    pub(crate) dialer: Dialer,
}

impl StopCheck {
    /// The partitions that a stop would put at risk. Connects to every other broker to confirm that it is
    /// alive, because a broker that was just killed stays in the ISRs until its session expires.
    #[boxed]
    pub async fn partitions_at_risk(&self) -> Vec<PartitionsAtRisk> {
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let others: Vec<BrokerId> =
            self.metadata.view().brokers.keys().copied().filter(|id| *id != self.me).collect();
        let probes = others
            .into_iter()
            .map(|id| async move { self.dialer.connect(id, deadline).await.is_ok().then_some(id) });
        let responding = join_all(probes).await.into_iter().flatten().collect();

        at_risk(&self.metadata.view(), self.me, &responding, &self.unreplicated_partitions())
    }

    /// The partitions led here that would lose acknowledged records if this broker stopped.
    fn unreplicated_partitions(&self) -> BTreeSet<TopicPartition> {
        let Some(table) = self.table.upgrade() else { return BTreeSet::new() };

        let mut partitions = table.all();
        partitions.retain(|partition| partition.leader.would_lose_records_at_stop());
        partitions
            .iter()
            .map(|partition| TopicPartition::new(partition.topic().clone(), partition.id()))
            .collect()
    }

    /// The failing network links between two other brokers. These count against stopping this broker, which
    /// may be the only one that reaches both ends. This broker's own failing links are left out, since
    /// repairing them may require its stop.
    pub fn bad_links_between_others(&self) -> Vec<BadLink> {
        let mut links = self.metadata.view().bad_links();
        links.retain(|link| link.is_failing && link.from != self.me && link.to != self.me);
        links
    }
}

/// The partitions that stopping broker `me` would harm, grouped by the kind of harm. `unreplicated` are those
/// with acknowledged records that only `me` has. Also at risk is each partition whose ISR has `me`, but too
/// few of `others`, the brokers that respond, to meet `min.insync.replicas`.
fn at_risk(
    view: &ClusterView,
    me: BrokerId,
    others: &BTreeSet<BrokerId>,
    unreplicated: &BTreeSet<TopicPartition>,
) -> Vec<PartitionsAtRisk> {
    let mut by_risk: BTreeMap<StopRisk, Vec<TopicPartition>> = BTreeMap::new();
    for topic in view.topics.values().filter(|topic| !view.deletions.contains(&topic.name)) {
        let min_in_sync = view.min_in_sync(topic).max(1);
        for (id, partition) in &topic.partitions {
            let name = TopicPartition { topic: topic.name.clone(), partition: *id };
            if unreplicated.contains(&name) {
                by_risk.entry(StopRisk::LosesRecords).or_default().push(name);
                continue;
            }

            let needed = min_in_sync.min(partition.replication_factor()).max(1);
            let left = partition.isr.iter().filter(|broker| others.contains(broker)).count();
            if !partition.isr.contains(&me) || left >= needed {
                continue;
            }

            // Decide whether waiting could make the stop safe. Use the replicas that the partition will have
            // after any reassignment in progress, which may add a spare replica, or remove this broker's
            // replica.
            let target = partition.target();
            let has_none_to_spare = target.contains(&me) && target.len() <= min_in_sync;
            let are_others_in_sync = left + 1 >= target.len();

            let risk = if has_none_to_spare && are_others_in_sync {
                StopRisk::NoneToSpare
            } else {
                StopRisk::TooFewInSync
            };
            by_risk.entry(risk).or_default().push(name);
        }
    }

    let risks = by_risk.into_iter();
    risks
        .map(|(risk, names)| PartitionsAtRisk { count: names.len(), names: list(names.iter()), risk })
        .collect()
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::PartitionId;

    use super::*;
    use crate::health::tests::view;
    use crate::metadata::TopicView;

    fn require_two_in_sync(view: &mut ClusterView) {
        let mut topic = TopicView::clone(view.topics.values().next().unwrap());
        topic.configs.insert("min.insync.replicas".to_owned(), "2".to_owned());
        let name = topic.name.clone();
        view.set_topic(&name, Some(topic));
    }

    /// The risks that broker 1 reports while the brokers in `others` respond.
    fn risks(view: &ClusterView, others: &[i32]) -> Vec<String> {
        risks_with_unreplicated(view, others, &[])
    }

    fn risks_with_unreplicated(view: &ClusterView, others: &[i32], unreplicated: &[i32]) -> Vec<String> {
        let others = others.iter().copied().map(BrokerId::new).collect();
        let unreplicated = unreplicated.iter().map(|id| TopicPartition::new("pay", PartitionId::new(*id)));
        let found = at_risk(view, BrokerId::new(1), &others, &unreplicated.collect());
        found.into_iter().map(|one| format!("{:?}: {}", one.risk, one.names)).collect()
    }

    #[test]
    fn records_that_only_the_leader_has_are_no_outage_to_accept() {
        let both = &[1, 2];
        let mut view = view(both, &[(1, both, both), (1, both, both)]);
        assert_eq!(risks_with_unreplicated(&view, &[2], &[1]), ["LosesRecords: pay-1"]);

        require_two_in_sync(&mut view);
        assert_eq!(risks_with_unreplicated(&view, &[2], &[1]), ["LosesRecords: pay-1", "NoneToSpare: pay-0"]);
    }

    #[test]
    fn a_partition_needs_enough_other_replicas_that_are_in_sync_and_respond() {
        let all = &[1, 2, 3];
        let mut view = view(all, &[(1, all, all), (2, all, &[1, 2]), (2, all, &[2]), (1, &[1], &[1])]);
        require_two_in_sync(&mut view);

        assert_eq!(risks(&view, &[2, 3]), ["TooFewInSync: pay-1", "NoneToSpare: pay-3"]);
        assert_eq!(risks(&view, &[2]), ["TooFewInSync: pay-0, pay-1", "NoneToSpare: pay-3"]);
    }

    #[test]
    fn a_partition_without_a_replica_to_spare_still_waits_for_its_others() {
        let both = &[1, 2];
        let mut view = view(both, &[(1, both, both), (1, both, &[1])]);
        require_two_in_sync(&mut view);

        assert_eq!(risks(&view, &[2]), ["TooFewInSync: pay-1", "NoneToSpare: pay-0"]);
        assert_eq!(risks(&view, &[]), ["TooFewInSync: pay-0, pay-1"]);
    }
}

//! Whether every partition keeps its `min.insync.replicas` if this broker stops now.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, TopicPartition};
use tokio::time::Instant;

use crate::dialer::Dialer;
use crate::health::list;
use crate::metadata::{Metadata, View};

/// How long another broker may take to respond. `loggos health` waits for 2 s.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);

/// The partitions that would reject `acks=all`, or have no leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionsAtRisk {
    pub count: usize,
    /// The first few of them.
    pub names: String,
}

/// The check of one broker. Drop it before the shutdown: it keeps the view's watches running.
#[derive(Clone)]
pub struct StopCheck {
    pub(crate) me: BrokerId,
    pub(crate) metadata: Metadata,
    pub(crate) dialer: Dialer,
}

impl StopCheck {
    /// Connects to every other broker, because one that was just killed stays in the ISRs until its session
    /// expires.
    #[boxed]
    pub async fn partitions_at_risk(&self) -> Option<PartitionsAtRisk> {
        let deadline = Instant::now() + PROBE_TIMEOUT;
        let others: Vec<BrokerId> =
            self.metadata.view().brokers.keys().copied().filter(|id| *id != self.me).collect();
        let probes = others
            .into_iter()
            .map(|id| async move { self.dialer.connect(id, deadline).await.is_ok().then_some(id) });
        let responding = join_all(probes).await.into_iter().flatten().collect();

        let partitions = at_risk(&self.metadata.view(), self.me, &responding);
        (!partitions.is_empty())
            .then(|| PartitionsAtRisk { count: partitions.len(), names: list(partitions.iter()) })
    }
}

/// The partitions that have `me` in their ISR, and too few of the `others`.
fn at_risk(view: &View, me: BrokerId, others: &BTreeSet<BrokerId>) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for topic in view.topics.values().filter(|topic| !view.deletions.contains(&topic.name)) {
        let min_in_sync = view.min_in_sync(topic);
        for (id, partition) in &topic.partitions {
            let needed = min_in_sync.min(partition.replication_factor()).max(1);
            let left = partition.isr.iter().filter(|broker| others.contains(broker)).count();
            if partition.isr.contains(&me) && left < needed {
                partitions.push(TopicPartition { topic: topic.name.clone(), partition: *id });
            }
        }
    }
    partitions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::view;

    #[test]
    fn a_partition_needs_enough_other_replicas_that_are_in_sync_and_respond() {
        let all = &[1, 2, 3];
        let mut view = view(all, &[(1, all, all), (2, all, &[1, 2]), (2, all, &[2]), (1, &[1], &[1])]);
        view.static_min_in_sync = Some(2);
        let names = |others: &[i32]| {
            let others = others.iter().copied().map(BrokerId::new).collect();
            list(at_risk(&view, BrokerId::new(1), &others).iter())
        };

        assert_eq!(names(&[2, 3]), "pay-1, pay-3");
        assert_eq!(names(&[2]), "pay-0, pay-1, pay-3");
    }
}

//! The progress bar of `topic reassign` and `broker drain`: the bytes that new replicas still lack.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use indicatif::ProgressBar;
use loggos_client::admin::Reassignment;
use loggos_client::{Admin, Lane};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::DescribeLogDirsRequest;

/// A broker that takes longer counts as having nothing.
const DEADLINE: Duration = Duration::from_secs(1);

/// A bar that is as long as the most that was ever missing.
pub struct MoveProgress(ProgressBar);

impl MoveProgress {
    pub fn new() -> Self {
        Self(crate::progress::bytes(0))
    }

    /// Asks the brokers for their sizes, if the bar is visible.
    pub async fn update(&mut self, admin: &Admin, moving: &[(TopicPartition, Reassignment)]) {
        if self.0.is_hidden() {
            return;
        }
        let brokers: BTreeSet<_> = moving.iter().flat_map(|(_, change)| &change.replicas).collect();
        let mut sizes = BTreeMap::new();
        for broker in brokers {
            let answer = tokio::time::timeout(DEADLINE, replica_sizes(admin, *broker)).await;
            sizes.insert(broker, answer.ok().flatten().unwrap_or_default());
        }
        let missing = moving.iter().map(|(partition, change)| {
            let size =
                |broker| sizes.get(broker).and_then(|sizes| sizes.get(partition)).copied().unwrap_or(0);
            let full = change.replicas.iter().map(size).max().unwrap_or(0);
            change.adding.iter().map(|broker| full.saturating_sub(size(broker))).sum::<u64>()
        });
        let missing: u64 = missing.sum();
        let total = self.0.length().unwrap_or(0).max(missing);
        self.0.set_length(total);
        self.0.set_position(total - missing);
        self.0.set_message(format!("({} moving)", moving.len()));
    }
}

async fn replica_sizes(admin: &Admin, broker: BrokerId) -> Option<BTreeMap<TopicPartition, u64>> {
    let connection = admin.cluster().connection(broker, Lane::Control).await.ok()?;
    let answer =
        connection.call(&DescribeLogDirsRequest::default().with_topics(None), DEADLINE).await.ok()?;
    let mut sizes = BTreeMap::new();
    for topic in answer.results.iter().flat_map(|directory| &directory.topics) {
        for replica in &topic.partitions {
            let partition = TopicPartition::new(
                TopicName::new(topic.name.as_str()),
                PartitionId::new(replica.partition_index),
            );
            sizes.insert(partition, replica.partition_size.unsigned_abs());
        }
    }
    Some(sizes)
}

//! Collects the brokers' disks and replica sizes with DescribeLogDirs. No report is kept for a later round.

use std::time::Duration;

use futures::future::join_all;
use loggos_planner::Disk;
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState, HEALTH_TAG};
use loggos_protocol::kafka::messages::DescribeLogDirsResponse;
use loggos_protocol::kafka::messages::describe_log_dirs_response::DescribeLogDirsResult;
use serde::{Deserialize, Serialize};

use super::decision::{Report, Reports};
use crate::metadata::View;
use crate::transaction::Peers;

/// The first version with a directory's total and usable bytes.
const DESCRIBE_LOG_DIRS_VERSION: i16 = 4;

/// The value of [`HEALTH_TAG`] in a response. Clients read it as a plain [`DiskHealth`].
#[derive(Debug, Serialize, Deserialize)]
pub struct DiskCondition {
    #[serde(flatten)]
    pub health: DiskHealth,
    /// Whether writes fail for lack of space at this moment.
    #[serde(default)]
    pub refuses_writes: bool,
}

impl DiskCondition {
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    fn of(directory: &DescribeLogDirsResult) -> Self {
        let tagged = directory.unknown_tagged_fields.get(&HEALTH_TAG);
        let parsed = tagged.and_then(|bytes| serde_json::from_slice(bytes).ok());
        parsed.unwrap_or_else(|| Self { health: DiskHealth::of(directory), refuses_writes: false })
    }
}

/// The reports of the live brokers that respond within `timeout`.
pub async fn collect(peers: &Peers, view: &View, timeout: Duration) -> Reports {
    let request = &DiskHealth::request();
    let calls = view.brokers.keys().copied().map(|broker| async move {
        let call = peers.call(broker, request, DESCRIBE_LOG_DIRS_VERSION);
        let response = tokio::time::timeout(timeout, call).await.ok()??;
        Some((broker, report(&response)?))
    });
    join_all(calls).await.into_iter().flatten().collect()
}

fn report(response: &DescribeLogDirsResponse) -> Option<Report> {
    let directory = response.results.first()?;

    let condition = DiskCondition::of(directory);
    let mut report =
        Report { disk: disk(directory, &condition), is_full: condition.refuses_writes, ..Report::default() };
    for topic in &directory.topics {
        let sizes = topic.partitions.iter().filter_map(|partition| {
            let size = u64::try_from(partition.partition_size).ok()?;
            Some((PartitionId::new(partition.partition_index), size))
        });
        report.sizes.insert(TopicName::new(topic.name.as_str()), sizes.collect());
    }
    Some(report)
}

fn disk(directory: &DescribeLogDirsResult, condition: &DiskCondition) -> Option<Disk> {
    let total_bytes = u64::try_from(directory.total_bytes).ok().filter(|total| *total > 0)?;
    let available_bytes = u64::try_from(directory.usable_bytes).ok()?;

    let disk = Disk { total_bytes, available_bytes };

    match condition.health.state {
        DiskState::Healthy | DiskState::Slow => Some(disk),
        // A disk that works again is still reported as full for a while, and its broker fetches nothing.
        DiskState::Full if condition.refuses_writes => Some(disk),
        _ => None,
    }
}

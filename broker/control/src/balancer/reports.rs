//! Collects the brokers' disk space and replica sizes with DescribeLogDirs. Nothing is cached: the balancer
//! asks again each time that it plans.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use loggos_planner::{Disk, RoomPerDisk};
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState, HEALTH_TAG, by_file_system};
use loggos_protocol::kafka::messages::DescribeLogDirsResponse;
use loggos_protocol::kafka::messages::describe_log_dirs_response::DescribeLogDirsResult;
use serde::{Deserialize, Serialize};

use super::report::{BrokerDiskReport, BrokerDiskReports};
use crate::metadata::ClusterView;
use crate::transaction::BrokerConnectionPool;

/// The first version with a directory's total and usable bytes.
const DESCRIBE_LOG_DIRS_VERSION: i16 = 4;

/// The JSON in Loggos's tagged field [`HEALTH_TAG`] of a log directory in a DescribeLogDirs response. Clients
/// parse the same JSON as a [`DiskHealth`], and ignore the further fields.
#[derive(Debug, Serialize, Deserialize)]
pub struct DiskCondition {
    #[serde(flatten)]
    pub health: DiskHealth,
    /// Whether writes fail for lack of space at this moment.
    #[serde(default)]
    pub refuses_writes: bool,
    /// The id of the log directory's file system, unique within its broker. [`by_file_system`] groups
    /// directories by this id, so that a shared file system is counted once.
    pub device: Option<u64>,
}

impl DiskCondition {
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    fn of(directory: &DescribeLogDirsResult) -> Self {
        let tagged = directory.unknown_tagged_fields.get(&HEALTH_TAG);
        let parsed = tagged.and_then(|bytes| serde_json::from_slice(bytes).ok());
        parsed.unwrap_or_else(|| Self {
            health: DiskHealth::of(directory),
            refuses_writes: false,
            device: None,
        })
    }
}

/// Encodes the tagged field [`HEALTH_TAG`] of a partition in a DescribeLogDirs response. `bytes` is the disk
/// space that the replica has reserved in addition to its size.
pub fn reserved_field(bytes: u64) -> Bytes {
    Bytes::copy_from_slice(&bytes.to_be_bytes())
}

/// The reports of the live brokers that respond within `timeout`.
pub async fn collect(
    peers: &BrokerConnectionPool,
    view: &ClusterView,
    timeout: Duration,
) -> BrokerDiskReports {
    let request = &DiskHealth::request();
    let calls = view.brokers.keys().copied().map(|broker| async move {
        let call = peers.call(broker, request, DESCRIBE_LOG_DIRS_VERSION);
        let response = tokio::time::timeout(timeout, call).await.ok()??;
        Some((broker, report(&response)?))
    });
    join_all(calls).await.into_iter().flatten().collect()
}

fn report(response: &DescribeLogDirsResponse) -> Option<BrokerDiskReport> {
    if response.results.is_empty() {
        return None;
    }

    let mut report = capacity(&response.results);
    for topic in response.results.iter().flat_map(|directory| &directory.topics) {
        let name = TopicName::new(topic.name.as_str());
        let sizes = report.sizes.entry(name.clone()).or_default();
        let reserved = report.reserved.entry(name).or_default();

        for partition in topic.partitions.iter().filter(|partition| !partition.is_future_key) {
            let id = PartitionId::new(partition.partition_index);
            sizes.extend(u64::try_from(partition.partition_size).ok().map(|size| (id, size)));

            let field =
                partition.unknown_tagged_fields.get(&HEALTH_TAG).and_then(|field| field.first_chunk());
            reserved.extend(field.map(|field| (id, u64::from_be_bytes(*field))));
        }
    }
    Some(report)
}

/// Sums the space of a broker's log directories into a report, without replica sizes. A failed directory is
/// left out of the sum, and the broker's other directories still count.
fn capacity(directories: &[DescribeLogDirsResult]) -> BrokerDiskReport {
    let mut writable = Vec::new();
    let mut full = Vec::new();
    for sharing in by_file_system(directories) {
        let working = sharing.into_iter().filter_map(|directory| {
            let condition = DiskCondition::of(directory);
            Some((disk(directory, &condition)?, condition.refuses_writes))
        });
        match working.min_by_key(|(_, refuses_writes)| *refuses_writes) {
            Some((space, true)) => full.push(space),
            Some((space, false)) => writable.push(space),
            None => {}
        }
    }

    let add = |sum: Disk, one: Disk| Disk {
        total_bytes: sum.total_bytes.saturating_add(one.total_bytes),
        available_bytes: sum.available_bytes.saturating_add(one.available_bytes),
    };
    if writable.is_empty() {
        // No disk accepts writes. Report the available bytes as the file systems state them, and not as 0:
        // refused writes with much space available reveal a disk quota.
        return BrokerDiskReport {
            is_full: !full.is_empty(),
            disk: full.into_iter().reduce(add),
            ..BrokerDiskReport::default()
        };
    }

    let full = full.into_iter().map(|one| Disk { available_bytes: 0, ..one });
    BrokerDiskReport {
        disk: writable.iter().copied().chain(full).reduce(add),
        room_per_disk: room_per_disk(&writable),
        ..BrokerDiskReport::default()
    }
}

fn room_per_disk(writable: &[Disk]) -> Option<RoomPerDisk> {
    if writable.len() < 2 {
        return None;
    }

    // Take the least free space only among disks that are at most 90 % full, because a broker puts a new
    // replica on a fuller disk only as a last resort.
    let preferred = writable.iter().filter(|one| one.available_bytes >= one.total_bytes / 10);
    let least = preferred.map(|one| one.available_bytes).min().unwrap_or(0);
    let most = writable.iter().map(|one| one.available_bytes).max()?;
    Some(RoomPerDisk { least, most })
}

fn disk(directory: &DescribeLogDirsResult, condition: &DiskCondition) -> Option<Disk> {
    let total_bytes = u64::try_from(directory.total_bytes).ok().filter(|total| *total > 0)?;
    let available_bytes = u64::try_from(directory.usable_bytes).ok()?;

    let disk = Disk { total_bytes, available_bytes };

    match condition.health.state {
        DiskState::Healthy | DiskState::Slow => Some(disk),
        // A disk in the state `Full` is reported only while it really refuses writes. The state lingers for a
        // while after writes work again, and the broker fetches nothing in that time. So the disk's free
        // space is left out then, and attracts no replicas.
        DiskState::Full if condition.refuses_writes => Some(disk),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::kafka::messages::describe_log_dirs_response::{
        DescribeLogDirsPartition, DescribeLogDirsTopic,
    };

    use super::*;

    fn directory(device: u64, state: &str, available: i64) -> DescribeLogDirsResult {
        let tagged =
            serde_json::json!({ "state": state, "device": device, "refuses_writes": state == "full" });
        let mut directory =
            DescribeLogDirsResult::default().with_total_bytes(100).with_usable_bytes(available);
        directory.unknown_tagged_fields.insert(HEALTH_TAG, tagged.to_string().into());
        directory
    }

    fn report_of(results: Vec<DescribeLogDirsResult>) -> BrokerDiskReport {
        report(&DescribeLogDirsResponse::default().with_results(results)).expect("it has directories")
    }

    #[test]
    fn each_file_system_that_works_counts_once() {
        let all = [(1, "hung", 90), (2, "full", 20), (3, "healthy", 60), (3, "healthy", 60), (4, "slow", 30)];
        let several =
            report_of(all.map(|(device, state, available)| directory(device, state, available)).into());
        assert_eq!(several.disk, Some(Disk { total_bytes: 300, available_bytes: 90 }));
        assert_eq!(several.room_per_disk, Some(RoomPerDisk { least: 30, most: 60 }));
        assert!(!several.is_full);

        assert!(report_of(vec![directory(1, "full", 20)]).is_full);
        assert_eq!(report_of(vec![directory(1, "hung", 20)]).disk, None);
    }

    #[test]
    fn sizes_come_from_all_directories_without_future_logs() {
        let results = [(0, 10, false), (1, 20, false), (0, 3, true)].map(|(index, size, is_future)| {
            let log = DescribeLogDirsPartition::default()
                .with_partition_index(index)
                .with_partition_size(size)
                .with_is_future_key(is_future)
                .with_unknown_tagged_field(HEALTH_TAG, reserved_field(7));
            directory(1, "healthy", 50)
                .with_topics(vec![DescribeLogDirsTopic::default().with_partitions(vec![log])])
        });
        let report = report_of(results.into());
        assert_eq!(report.log_bytes(), 30);
        assert_eq!(report.reserved.values().flat_map(|topic| topic.values()).sum::<u64>(), 14);
    }
}

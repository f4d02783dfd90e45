//! Handles disk faults. A broker whose disk has failed, is full or hangs gives up its leaderships and leaves
//! the ISRs, and rejoins when the disk works again (decision 0029). Each log directory does this for its own
//! replicas.
//!
//! | File | Job |
//! |---|---|
//! | `mod` | Which partitions the broker leaves |
//! | `monitor` | The disk's state, and its duration (pure) |
//! | `watchdog` | The threads that sample and probe the disk |
//! | `blocked_threads` | stops the heartbeats while all network threads are blocked |
//! | `demotion` | Queries the other brokers' disk health, and writes to the registry |
//! | `log_starts` | Frees space on a full disk while the broker is not replicating |
//!
//! No decision here takes a lock that is held during I/O, so a hung disk can't block its own detection.

pub(crate) mod blocked_threads;
mod demotion;
mod log_starts;
mod monitor;
mod watchdog;

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::disk_health::DiskState;

use crate::config::{BrokerConfig, TopicConfig};
use crate::controller::TopicPartition;
use crate::controller::election::{self, LeaderAndIsr};
use crate::log_dirs::OnlineDirectory;
use crate::metadata::{ClusterView, PartitionView};
pub use crate::peer_disks::PeerDisks;
use crate::planted::Bug;
pub(crate) use demotion::DiskDemotionTask;
pub(crate) use log_starts::follow_log_starts;
pub use monitor::{DiskDiagnosis, DiskFaultBackoff, DiskHealthMonitor};
pub use watchdog::DISK_FAULT;
pub(crate) use watchdog::DiskWatchdog;

pub(crate) const UNKNOWN_DISK: (f64, u64) = (0.0, u64::MAX);

/// The used fraction of a log directory's disk, and the disk's size in bytes.
pub(crate) fn usage(dir: &OnlineDirectory) -> (f64, u64) {
    let Some(disk) = dir.space().filter(|disk| disk.total > 0) else {
        return UNKNOWN_DISK;
    };
    (disk.used as f64 / disk.used.saturating_add(disk.available).max(1) as f64, disk.total)
}

/// The new leader and ISR of each partition whose ISR broker `me` should leave, because its disk has `fault`,
/// as reported in [`DiskDiagnosis::fault`].
///
/// A replica on a failed or full disk leaves wherever another live replica is in sync. A replica on a hung
/// disk may still be useful, so it leaves only where `min.insync.replicas` replicas remain on brokers with
/// healthy disks.
pub fn departures(
    me: BrokerId,
    fault: DiskState,
    view: &ClusterView,
    configs: &BrokerConfig,
    has_healthy_disk: impl Fn(BrokerId) -> bool,
) -> Vec<(TopicPartition, LeaderAndIsr)> {
    let is_hung = fault == DiskState::Hung;
    let mut due = Vec::new();
    for topic in view.topics.values().filter(|topic| !view.deletions.contains(&topic.name)) {
        let mut min_isr = None;
        let mut needed = |partition: &PartitionView| {
            let read = || TopicConfig::new(&topic.configs, configs).min_insync_replicas;
            if is_hung { (*min_isr.get_or_insert_with(read)).min(partition.replication_factor()) } else { 1 }
        };

        for (id, partition) in topic.partitions.iter().filter(|(_, partition)| partition.isr.contains(&me)) {
            let can_take_over = |broker: BrokerId| {
                broker != me
                    && view.is_online(broker, topic.id, *id)
                    && (!is_hung || has_healthy_disk(broker))
                    && !Bug::StaysWithSickDisk.is_planted()
            };
            if partition.isr.iter().filter(|broker| can_take_over(**broker)).count() >= needed(partition) {
                let elected = election::leave(partition, me, can_take_over);
                due.extend(elected.map(|elected| ((topic.name.clone(), *id), elected)));
            }
        }
    }
    due
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Configs;
    use crate::health::tests::view;

    /// Applies `departures` to a partition with this `leader` and `isr`, when broker 1 has the disk `fault`.
    /// Returns the new leader and the size of the new ISR, or `None` if broker 1 stays in the ISR.
    fn after(
        fault: DiskState,
        live: &[i32],
        healthy: &[i32],
        (leader, isr): (i32, &[i32]),
    ) -> Option<(i32, usize)> {
        let start = Configs::from([("min.insync.replicas".to_owned(), "2".to_owned())]);
        let configs = BrokerConfig::from_startup(start).expect("valid configs");
        let view = view(live, &[(leader, &[1, 2, 3], isr)]);
        let due = departures(BrokerId::new(1), fault, &view, &configs, |id| healthy.contains(&id.raw()));
        due.first().map(|(_, elected)| (elected.leader.raw(), elected.isr.len()))
    }

    #[test]
    fn a_failed_or_full_replica_leaves_unless_it_is_the_last_live_one_in_sync() {
        for fault in [DiskState::Failed, DiskState::Full] {
            assert_eq!(after(fault, &[1, 2, 3], &[], (1, &[1, 2, 3])), Some((2, 2)));
            assert_eq!(after(fault, &[1, 2, 3], &[], (3, &[1, 3])), Some((3, 1)));
            assert_eq!(after(fault, &[1, 2, 3], &[], (1, &[1])), None);
            assert_eq!(after(fault, &[1, 2], &[], (3, &[1, 3])), None, "the leader is dead");
            assert_eq!(after(fault, &[1, 2, 3], &[], (2, &[2, 3])), None, "it has left");
        }
    }

    #[test]
    fn a_hung_replica_leaves_only_to_enough_healthy_ones() {
        let hung = |healthy, state| after(DiskState::Hung, &[1, 2, 3], healthy, state);
        assert_eq!(hung(&[2, 3], (1, &[1, 2, 3])), Some((2, 2)));
        assert_eq!(hung(&[2, 3], (3, &[1, 2, 3])), Some((3, 2)));
        assert_eq!(hung(&[2, 3], (1, &[1, 2])), None, "min.insync.replicas");
        assert_eq!(hung(&[3], (1, &[1, 2, 3])), None, "broker 2 is as slow");
    }
}

//! One broker's disk space and replica sizes, as input to a round of the balancer. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_planner::{Disk, RoomPerDisk};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};

/// The longest time between two of the balancer's observations of the cluster. After a longer gap, the
/// balancer forgets for how long replicas and reassignments have been stalled.
pub(super) const GAP_MAX: Duration = Duration::from_secs(120);

/// What a broker has reported of its disk and its replicas.
#[derive(Clone, Debug, Default)]
pub struct BrokerDiskReport {
    /// The total space of the broker's working file systems.
    pub disk: Option<Disk>,
    pub room_per_disk: Option<RoomPerDisk>,
    /// Whether all disks refuse writes for lack of space. A quota can cause that while the file system has
    /// space.
    pub is_full: bool,
    pub sizes: BTreeMap<TopicName, BTreeMap<PartitionId, u64>>,
    /// For each replica, the disk space that it has reserved in addition to its size in `sizes`.
    pub reserved: BTreeMap<TopicName, BTreeMap<PartitionId, u64>>,
}

impl BrokerDiskReport {
    /// The disk space that the broker can use: none is available while writes are refused.
    pub(super) fn usable_disk(&self) -> Option<Disk> {
        let disk = self.disk?;
        if self.is_full { Some(Disk { available_bytes: 0, ..disk }) } else { Some(disk) }
    }

    pub fn log_bytes(&self) -> u64 {
        self.sizes.values().flat_map(BTreeMap::values).copied().fold(0, u64::saturating_add)
    }

    pub fn size(&self, topic: &TopicName, partition: PartitionId) -> Option<u64> {
        self.sizes.get(topic)?.get(&partition).copied()
    }

    pub(super) fn reserved_bytes(&self, topic: &TopicName, partition: PartitionId) -> Option<u64> {
        self.reserved.get(topic)?.get(&partition).copied()
    }
}

/// The reports of the brokers that have responded.
pub type BrokerDiskReports = BTreeMap<BrokerId, BrokerDiskReport>;

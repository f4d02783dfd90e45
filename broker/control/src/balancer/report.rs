//! One broker's disk and replica sizes, as a round knows them. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_planner::{Disk, RoomPerDisk};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};

/// Reports that are further apart say nothing about the time between them.
pub(super) const GAP_MAX: Duration = Duration::from_secs(120);

/// What a broker has reported of its disk and its replicas.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The sum of the file systems that work.
    pub disk: Option<Disk>,
    pub room_per_disk: Option<RoomPerDisk>,
    /// Whether all refuse writes for lack of space, which a quota can do while the file system has some.
    pub is_full: bool,
    pub sizes: BTreeMap<TopicName, BTreeMap<PartitionId, u64>>,
    /// The disk space that replicas reserve beyond their sizes.
    pub reserved: BTreeMap<TopicName, BTreeMap<PartitionId, u64>>,
}

impl Report {
    /// The disk as far as the broker can use it.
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
pub type Reports = BTreeMap<BrokerId, Report>;

//! Offsets on their way from a consumer into a transaction.

use loggos_protocol::ids::{GroupId, LeaderEpoch, TopicPartition};

use super::requests::GroupCoordinator;
use crate::consumer::prefetch::{Offsets, Positions};

/// Offsets for [`TransactionalProducer::send_offsets`](crate::TransactionalProducer::send_offsets), with the
/// member that consumed them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffsets {
    /// The group.
    pub group: GroupId,
    /// For each partition, the next offset to read.
    pub offsets: Offsets,
    pub(crate) member: String,
    pub(crate) epoch: i32,
    pub(crate) instance: Option<String>,
    positions: Positions,
}

impl GroupOffsets {
    /// Offsets of a consumer that is no member of the group, such as a [`Reader`](crate::Reader). Only the
    /// transactional id fences it.
    pub fn new(group: impl Into<GroupId>, offsets: Offsets) -> Self {
        Self {
            group: group.into(),
            offsets,
            member: String::new(),
            epoch: -1,
            instance: None,
            positions: Positions::new(),
        }
    }

    /// The leader epoch that belongs to a partition's offset, unless the caller has changed that.
    pub(crate) fn leader_epoch(&self, partition: &TopicPartition) -> LeaderEpoch {
        let position =
            self.positions.get(partition).filter(|at| self.offsets.get(partition) == Some(&at.offset));
        position.map_or(LeaderEpoch::NONE, |at| at.epoch)
    }

    pub(super) fn of_member(broker: &GroupCoordinator, positions: Positions) -> Self {
        Self {
            group: broker.group.clone(),
            offsets: positions.iter().map(|(partition, at)| (partition.clone(), at.offset)).collect(),
            positions,
            member: broker.member.clone(),
            epoch: broker.epoch,
            instance: broker.instance.clone(),
        }
    }
}

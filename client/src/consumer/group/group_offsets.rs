//! Offsets on their way from a consumer into a transaction.

use std::collections::BTreeMap;

use loggos_protocol::ids::{GroupId, LeaderEpoch, TopicPartition};
use loggos_protocol::kafka::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};

use super::requests::{GroupCoordinator, topic_fields};
use crate::consumer::prefetch::{Offsets, Positions};
use crate::wire::{by_topic, wire_text};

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
    metadata: BTreeMap<TopicPartition, String>,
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
            metadata: BTreeMap::new(),
        }
    }

    /// The leader epoch that belongs to a partition's offset, unless the caller has changed that.
    pub(crate) fn leader_epoch(&self, partition: &TopicPartition) -> LeaderEpoch {
        let position =
            self.positions.get(partition).filter(|at| self.offsets.get(partition) == Some(&at.offset));
        position.map_or(LeaderEpoch::NONE, |at| at.epoch)
    }

    pub(crate) fn request_topics(&self) -> Vec<TxnOffsetCommitRequestTopic> {
        let entries = self.offsets.iter().map(|(id, offset)| {
            let entry = TxnOffsetCommitRequestPartition::default()
                .with_partition_index(id.partition.raw())
                .with_committed_offset(offset.raw())
                .with_committed_leader_epoch(self.leader_epoch(id).raw())
                .with_committed_metadata(Some(wire_text(self.metadata.get(id).map_or("", String::as_str))));
            (id, entry)
        });
        by_topic(entries, |name, partitions| {
            TxnOffsetCommitRequestTopic::default()
                .with_unknown_tagged_fields(topic_fields(&self.positions, &name))
                .with_name(name)
                .with_partitions(partitions)
        })
    }

    pub(super) fn of_member(broker: &GroupCoordinator, positions: Positions) -> Self {
        let metadata = positions
            .iter()
            .filter_map(|(id, at)| Some((id.clone(), broker.baseline.metadata(id, at.topic)?)));
        Self {
            group: broker.group.clone(),
            offsets: positions.iter().map(|(partition, at)| (partition.clone(), at.offset)).collect(),
            metadata: metadata.collect(),
            positions,
            member: broker.member.clone(),
            epoch: broker.epoch,
            instance: broker.instance.clone(),
        }
    }
}

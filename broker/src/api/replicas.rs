//! Finds the replica that a request names, or the error that sends the client to the right broker.

use std::sync::Arc;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;

use super::Context;
use crate::offsets_topic;
use crate::partition::Partition;

/// How a request names a topic.
#[derive(Clone, Copy)]
pub(super) enum Topic<'a> {
    Name(&'a TopicName),
    Id(TopicId),
}

/// The error for a partition that has no replica on this broker.
#[derive(Clone, Copy)]
pub(super) struct Absent {
    pub code: ErrorCode,
    /// The partition's leader, if that is another live broker (KIP-951).
    pub leader: Option<(BrokerId, LeaderEpoch)>,
}

/// The local replica of a partition, or the error to send if there is none.
pub(super) type Lookup = Result<Arc<Partition>, Absent>;

impl From<Absent> for ErrorCode {
    fn from(absent: Absent) -> Self {
        absent.code
    }
}

impl Context {
    pub(super) fn replica(&self, topic: Topic<'_>, id: PartitionId) -> Lookup {
        let found = match topic {
            Topic::Name(name) => self.table.get(name, id),
            Topic::Id(topic) => self.table.get_by_id(topic, id),
        };
        found.ok_or_else(|| self.absent(topic, id))
    }

    /// The error for a partition without a local replica. Clients treat an unknown partition as final, so a
    /// partition that exists gets `NOT_LEADER_OR_FOLLOWER`, which makes them refresh their metadata. That
    /// includes a local log whose recovery was deferred, which is now recovered before the others.
    pub(super) fn absent(&self, topic: Topic<'_>, id: PartitionId) -> Absent {
        let view = self.metadata.view();
        let known = match topic {
            Topic::Name(name) => {
                offsets_topic::listed(&view, name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            }
            Topic::Id(topic) => offsets_topic::listed_by_id(&view, topic).ok_or(ErrorCode::UNKNOWN_TOPIC_ID),
        };
        let known = known.as_ref().map_err(|code| *code);
        if let Ok(known) = known {
            self.table.dirs().open.iter().for_each(|dir| dir.request_recovery((known.id, id)));
        }

        match known.and_then(|known| known.partitions.get(&id).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) {
            Ok(partition) => {
                let is_elsewhere =
                    partition.leader != self.me && view.brokers.contains_key(&partition.leader);
                let leader = is_elsewhere.then_some((partition.leader, partition.leader_epoch));
                Absent { code: ErrorCode::NOT_LEADER_OR_FOLLOWER, leader }
            }
            Err(code) => Absent { code, leader: None },
        }
    }
}

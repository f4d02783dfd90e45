//! Finds the replica that a request names, or the error that sends the client to the right broker.

use std::sync::Arc;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;

use super::BrokerContext;
use crate::offsets_topic;
use crate::partition::Partition;

/// How a request names a topic.
#[derive(Clone, Copy)]
pub(super) enum RequestedTopicRef<'a> {
    Name(&'a TopicName),
    Id(TopicId),
}

/// The error for a partition that has no replica on this broker.
#[derive(Clone, Copy)]
pub(super) struct MissingReplica {
    pub code: ErrorCode,
    /// The partition's leader, if that is another live broker (KIP-951).
    pub leader: Option<(BrokerId, LeaderEpoch)>,
}

/// The local replica of a partition, or the error to send if there is none.
pub(super) type ReplicaLookup = Result<Arc<Partition>, MissingReplica>;

impl From<MissingReplica> for ErrorCode {
    fn from(absent: MissingReplica) -> Self {
        absent.code
    }
}

impl BrokerContext {
    pub(super) fn replica(&self, topic: RequestedTopicRef<'_>, id: PartitionId) -> ReplicaLookup {
        let found = match topic {
            RequestedTopicRef::Name(name) => self.table.get(name, id),
            RequestedTopicRef::Id(topic) => self.table.get_by_id(topic, id),
        };
        found.ok_or_else(|| self.absent(topic, id))
    }

    /// The error for a partition without a local replica. Clients treat an unknown partition as final, so a
    /// partition that exists gets `NOT_LEADER_OR_FOLLOWER`, which makes them refresh their metadata. The
    /// replica may also be missing because its log still awaits background recovery after the broker's start.
    /// This call then has that log recovered before the others.
    pub(super) fn absent(&self, topic: RequestedTopicRef<'_>, id: PartitionId) -> MissingReplica {
        let view = self.metadata.view();
        let known = match topic {
            RequestedTopicRef::Name(name) => {
                offsets_topic::listed(&view, name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            }
            RequestedTopicRef::Id(topic) => {
                offsets_topic::listed_by_id(&view, topic).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)
            }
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
                MissingReplica { code: ErrorCode::NOT_LEADER_OR_FOLLOWER, leader }
            }
            Err(code) => MissingReplica { code, leader: None },
        }
    }
}

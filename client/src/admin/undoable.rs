//! Changes that delete records, with the undo that Loggos' brokers name for a tiered topic.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::{BrokerId, Offset, PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::DeleteRecordsRequest;
use loggos_protocol::kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use loggos_protocol::tiering::{self, Tagged, Undo};

use super::{Admin, ConfigChange, ConfigOwner};
use crate::error::ClientError;
use crate::wire::{check, wire_name};

/// The offset before which each partition's records are deleted.
type Cutoffs = BTreeMap<PartitionId, Offset>;

/// How a deletion of records in several partitions has ended.
#[derive(Debug, Default)]
pub struct RecordDeletion {
    /// The number of partitions whose deletion is confirmed.
    pub done: usize,
    /// The undo of all deletions that a leader has reported; `None` unless the topic is tiered.
    pub undo: Option<Undo>,
    /// Why the other partitions are not done. Their records may be deleted all the same.
    pub error: Option<ClientError>,
}

impl RecordDeletion {
    /// Notes a leader's result for one partition.
    fn note(&mut self, undo: Option<Undo>, is_done: bool) {
        // In a tiered topic, a leader that is done and names no undo has not seen the topic as tiered. Its
        // deletion may precede every snapshot that the others name.
        self.undo = match (self.undo, undo) {
            (Some(known), Some(undo)) => Some(known.and(undo)),
            (Some(_), None) if is_done => Some(Undo::default()),
            (None, Some(_)) if self.done > 0 => Some(Undo::default()),
            (known, undo) => known.or(undo),
        };
        self.done += usize::from(is_done);
    }
}

pub(super) fn undo_in(tagged_fields: &BTreeMap<i32, Bytes>) -> Option<Undo> {
    Undo::from_bytes(tagged_fields.get(&tiering::TAG)?)
}

impl Admin {
    /// As [`Admin::alter_configs`]. Returns the undo of a change of a tiered topic's retention.
    #[doc(hidden)]
    #[boxed]
    pub async fn alter_configs_with_undo(
        &self,
        owner: &ConfigOwner,
        changes: &[ConfigChange],
    ) -> Result<Option<Undo>, ClientError> {
        let (kind, name) = owner.resource();
        let response = self.alter_resource(kind, name, changes, false).await?;
        Ok(response.responses.first().and_then(|result| undo_in(&result.unknown_tagged_fields)))
    }

    /// Deletes the records before each partition's offset. It asks all leaders at once, so that they share a
    /// snapshot, and retries after a change of leader. A retry is safe, since each offset is fixed.
    #[doc(hidden)]
    #[boxed]
    pub async fn delete_topic_records(
        &self,
        topic: &TopicName,
        cutoffs: BTreeMap<PartitionId, Offset>,
    ) -> RecordDeletion {
        let mut retry = self.cluster.retry("deleting records").refreshing(std::slice::from_ref(topic));
        let mut pending = cutoffs;
        let mut deletion = RecordDeletion::default();

        while !pending.is_empty() {
            // Not cancelled at the deadline, which would lose the responses of the leaders that are done.
            let Err(error) = self.ask_leaders(topic, &mut pending, &mut deletion).await else { continue };
            if let Err(error) = retry.failed(error).await {
                deletion.error = Some(error);
                break;
            }
        }
        deletion
    }

    /// One attempt, which removes the partitions that are done from `pending`. Of several errors it returns
    /// one that no retry mends.
    async fn ask_leaders(
        &self,
        topic: &TopicName,
        pending: &mut Cutoffs,
        deletion: &mut RecordDeletion,
    ) -> Result<(), ClientError> {
        // While one partition has no leader nothing is sent, so that all deletions share a snapshot.
        let mut by_leader = BTreeMap::<BrokerId, Cutoffs>::new();
        for (id, offset) in pending.iter() {
            let leader = self.cluster.leader(&TopicPartition::new(topic.clone(), *id)).await?;
            by_leader.entry(leader).or_default().insert(*id, *offset);
        }

        let calls = by_leader.iter().map(|(leader, cutoffs)| async move {
            self.broker(*leader).call(&self.deletion_request(topic, cutoffs)).await
        });
        let responses = join_all(Vec::from_iter(calls)).await;

        let mut errors = Vec::new();
        for response in responses {
            let topics = match response {
                Ok(response) => response.topics,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };

            for result in topics.iter().flat_map(|topic| &topic.partitions) {
                deletion.note(undo_in(&result.unknown_tagged_fields), result.error_code == 0);

                let id = PartitionId::new(result.partition_index);
                match check(result.error_code, format!("deleting records of {topic}-{id}")) {
                    Ok(()) => _ = pending.remove(&id),
                    Err(error) => {
                        errors.push(error.needing(Operation::Delete, Resource::topic(topic.as_str())))
                    }
                }
            }
        }

        match errors.into_iter().min_by_key(ClientError::retriable) {
            Some(error) => Err(error),
            None if pending.is_empty() => Ok(()),
            None => Err(ClientError::refused(
                format!("deleting records of {topic}"),
                ErrorCode::UNKNOWN_SERVER_ERROR,
            )),
        }
    }

    fn deletion_request(&self, topic: &TopicName, cutoffs: &Cutoffs) -> DeleteRecordsRequest {
        let partitions = cutoffs.iter().map(|(id, offset)| {
            DeleteRecordsPartition::default().with_partition_index(id.raw()).with_offset(offset.raw())
        });
        let topic =
            DeleteRecordsTopic::default().with_name(wire_name(topic)).with_partitions(partitions.collect());
        DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(self.timeout_ms())
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::tiering::SnapshotFacts;

    use super::*;

    fn undo(number: u64) -> Option<Undo> {
        let mut snapshot = SnapshotFacts::default();
        snapshot.number = number;
        Some(Undo { snapshot: Some(snapshot) })
    }

    #[test]
    fn the_undo_is_the_earliest_snapshot_and_only_if_every_deletion_has_one() {
        let lacking = Some(Undo::default());
        for (results, expected) in [
            ([(undo(8), true), (undo(7), true)], undo(7)),
            ([(undo(7), false), (undo(8), true)], undo(7)),
            ([(None, false), (undo(8), true)], undo(8)),
            ([(undo(7), true), (lacking, true)], lacking),
            ([(undo(7), true), (None, true)], lacking),
            ([(None, true), (undo(7), true)], lacking),
            ([(None, true), (None, true)], None),
        ] {
            let mut deletion = RecordDeletion::default();
            for (undo, is_done) in results {
                deletion.note(undo, is_done);
            }
            assert_eq!(deletion.undo, expected, "{results:?}");
        }
    }
}

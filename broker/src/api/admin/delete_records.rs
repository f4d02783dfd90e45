//! DeleteRecords: advances the log start offset (KIP-107). The response waits until every in-sync replica has
//! advanced its log start offset too, so that no later leader brings the records back.
//!
//! For a tiered partition, the start offset in its *head* also advances. The head is the registry's record of
//! which offsets are in tiered storage.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::acl::Operation::Delete;
use loggos_protocol::ids::{Offset, PartitionId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use loggos_protocol::kafka::messages::delete_records_response::DeleteRecordsTopicResult;
use loggos_protocol::kafka::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use loggos_protocol::tiering::{self, Tagged, Undo};
use loggos_tier::pins::REPARTITION;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::audit::{AuditedRequest, topic_failures};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::replicas::RequestedTopicRef;
use crate::api::results::WithPartitions;
use crate::api::{BrokerContext, RequestContext, admin_timeout, names};
use crate::offsets_topic;
use crate::partition::Partition;
use crate::tier_tasks::{PreDeletionSnapshot, log_undo};

/// The interval between checks of the followers' log start offsets.
const POLL: Duration = Duration::from_millis(10);

/// A deletion that the leader has applied to its own log, and that the followers have yet to apply.
struct LeaderDeletion {
    partition: Arc<Partition>,
    /// The leader's new log start.
    start: Offset,
    /// Names the backup snapshot in tiered storage from which the deleted records can be restored; `None`
    /// unless the partition is tiered.
    undo: Option<Undo>,
}

pub(crate) fn guard(
    request: &mut DeleteRecordsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DeleteRecordsResponse> {
    let denied = take_denied(&mut request.topics, |topic| {
        let denial = check.deny_topic(Delete, &topic.name)?;
        let indexes = topic.partitions.iter().map(|requested| &requested.partition_index);
        Some(DeleteRecordsTopicResult::denied(&topic.name, indexes, &denial))
    });
    AuthorizationResult::append(denied, |response| &mut response.topics)
}

impl AuditedRequest for DeleteRecordsRequest {
    fn actions(&self) -> Vec<String> {
        let mut actions = Vec::new();
        for topic in &self.topics {
            let name = topic.name.as_str();
            for DeleteRecordsPartition { partition_index, offset, .. } in &topic.partitions {
                actions.push(format!("delete records of {name:.249}-{partition_index} before {offset}"));
            }
        }
        actions
    }

    fn errors(response: &DeleteRecordsResponse) -> Vec<String> {
        topic_failures(&response.topics).collect()
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    mut request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let timeout = admin_timeout(request.timeout_ms);
    let deadline = Instant::now() + timeout;
    let mut tiered = Vec::new();
    for topic in request.topics.iter_mut().filter(|topic| needs_snapshot(context, topic)) {
        fix_offsets(context, topic);
        tiered.push(names::topic(&topic.name));
    }

    let snapshot = if tiered.is_empty() {
        PreDeletionSnapshot::default()
    } else {
        // Wait for a backup snapshot from which the records can be restored, but only for half the timeout.
        // If no snapshot arrives, the deletion still goes ahead, and needs the other half.
        context.tier.pin_snapshot(&tiered, timeout / 2).await
    };
    for topic in &tiered {
        log_undo(topic, snapshot.undo_of(topic), "a deletion of records");
    }

    // Run the deletions on a blocking thread, because each waits for the disk.
    let context = Arc::clone(&context.broker);
    let work = move || {
        let topics = request.topics.into_iter().map(|topic| {
            let undo = snapshot.undo_of(&names::topic(&topic.name));
            let deleted: Vec<_> =
                topic.partitions.iter().map(|requested| delete(&context, &topic, requested, undo)).collect();
            (topic, deleted)
        });
        topics.collect::<Vec<_>>()
    };

    let mut topics = Vec::new();
    for (topic, deleted) in tokio::task::spawn_blocking(work).await.unwrap_or_default() {
        let mut partitions = Vec::with_capacity(deleted.len());
        for (requested, deleted) in topic.partitions.iter().zip(deleted) {
            let undo = deleted.as_ref().ok().and_then(|deleted| deleted.undo);
            let low = replicated(deleted, deadline).await;
            let code = low.err().unwrap_or_default();
            let mut result = DeleteRecordsTopicResult::partition(requested.partition_index, code);
            result.unknown_tagged_fields.extend(undo.map(|undo| (tiering::TAG, undo.to_bytes())));
            partitions.push(result.with_low_watermark(low.map_or(-1, Offset::raw)));
        }
        topics.push(DeleteRecordsTopicResult::new(&topic.name, partitions));
    }
    DeleteRecordsResponse::default().with_topics(topics)
}

/// Whether the request deletes records of `topic` from a tiered partition. A backup snapshot is then taken
/// first, so that the deletion can be undone.
fn needs_snapshot(context: &BrokerContext, topic: &DeleteRecordsTopic) -> bool {
    let name = names::topic(&topic.name);
    let deletes_tiered = |requested: &DeleteRecordsPartition| {
        let id = PartitionId::new(requested.partition_index);
        let Ok(partition) = context.replica(RequestedTopicRef::Name(&name), id) else { return false };
        if !partition.remote.has_head() {
            return false;
        }

        let offset = partition.retention.deletion_point(Offset::new(requested.offset));
        offset.is_ok_and(|offset| offset > partition.log_start())
    };
    // Skip repartition topics, which Kafka Streams purges constantly.
    !name.as_str().ends_with(REPARTITION) && topic.partitions.iter().any(deletes_tiered)
}

/// Replaces each requested offset of -1 by the current high watermark, before the handler waits for a backup
/// snapshot. Records that arrive during that wait may be missing from the snapshot, and so must not be
/// deleted.
fn fix_offsets(context: &BrokerContext, topic: &mut DeleteRecordsTopic) {
    let name = names::topic(&topic.name);
    for requested in &mut topic.partitions {
        let id = PartitionId::new(requested.partition_index);
        if let Ok(partition) = context.replica(RequestedTopicRef::Name(&name), id)
            && let Ok(offset) = partition.retention.deletion_point(Offset::new(requested.offset))
        {
            requested.offset = offset.raw();
        }
    }
}

/// Deletes records on this broker and in tiered storage. This is safe because `deletion_point` fails unless
/// this broker is certain to still be the partition's leader, and rejects an offset beyond the high
/// watermark.
fn delete(
    context: &BrokerContext,
    topic: &DeleteRecordsTopic,
    requested: &DeleteRecordsPartition,
    undo: Undo,
) -> Result<LeaderDeletion, ErrorCode> {
    let name = names::topic(&topic.name);
    if name.as_str() == offsets_topic::TOPIC {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }

    let partition =
        context.replica(RequestedTopicRef::Name(&name), PartitionId::new(requested.partition_index))?;
    let offset = partition.retention.deletion_point(Offset::new(requested.offset))?;

    // Advance the start in tiered storage first. Otherwise a later leader could serve the deleted records
    // from there.
    let is_tiered = partition.retention.deletes_in_head();
    if is_tiered {
        Handle::current().block_on(context.tier.delete_records(&partition, offset, undo))?;
    }
    let start = partition.retention.delete_records(offset)?;
    context.table.log_starts.notify_one();

    // Tell the client which backup snapshot can undo this deletion. Take the snapshot from `head`, the
    // registry's record of the partition's tiered offsets, because that is also correct if the client is
    // retrying and an earlier attempt made the deletion.
    let head = partition.remote.head().filter(|head| head.deleted_end == Some(offset));
    let undo = is_tiered.then(|| Undo { snapshot: head.and_then(|head| head.deleted_after) });
    Ok(LeaderDeletion { partition, start, undo })
}

/// Waits until the followers have applied the deletion, that is, until the low watermark (the lowest log
/// start offset among the in-sync replicas) has reached the leader's new log start offset. Returns the low
/// watermark for the response.
async fn replicated(
    deleted: Result<LeaderDeletion, ErrorCode>,
    deadline: Instant,
) -> Result<Offset, ErrorCode> {
    let LeaderDeletion { partition, start, .. } = deleted?;
    loop {
        let low = partition.leader.low_watermark()?;
        if low >= start {
            // `low` covers only the replicas' local logs. Tiered storage may still have earlier records,
            // which `log_start` includes, so report the lower of the two.
            return Ok(low.min(partition.log_start()));
        }
        if Instant::now() >= deadline {
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }
        tokio::time::sleep(POLL).await;
    }
}

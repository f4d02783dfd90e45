//! DeleteRecords: advances the log start offset (KIP-107). The response waits until every in-sync replica has
//! advanced its own, so that no later leader brings the records back.
//!
//! A tiered partition also has a start in its *head*, the registry's record of which offsets the tier has.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::acl::Operation::Delete;
use loggos_protocol::ids::{Offset, PartitionId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use loggos_protocol::kafka::messages::delete_records_response::DeleteRecordsTopicResult;
use loggos_protocol::kafka::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use loggos_tier::catalog::Purpose;
use loggos_tier::round::REPARTITION;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::audit::{Audited, topic_failures};
use super::guard::{Check, Verdict, take_denied};
use super::replicas::Topic;
use super::results::WithPartitions;
use super::{Context, RequestContext, admin_timeout, names};
use crate::offsets_topic;
use crate::partition::Partition;

/// The interval between checks of the followers' log start offsets.
const POLL: Duration = Duration::from_millis(10);

/// A partition with its leader's new log start.
type Deleted = Result<(Arc<Partition>, Offset), ErrorCode>;

pub(super) fn guard(
    request: &mut DeleteRecordsRequest,
    check: &mut Check<'_>,
) -> Verdict<DeleteRecordsResponse> {
    let denied = take_denied(&mut request.topics, |topic| {
        let denial = check.deny_topic(Delete, &topic.name)?;
        let indexes = topic.partitions.iter().map(|requested| &requested.partition_index);
        Some(DeleteRecordsTopicResult::denied(&topic.name, indexes, &denial))
    });
    Verdict::append(denied, |response| &mut response.topics)
}

impl Audited for DeleteRecordsRequest {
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

pub(super) async fn handle(context: &RequestContext, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let timeout = admin_timeout(request.timeout_ms);
    let deadline = Instant::now() + timeout;
    if request.topics.iter().any(|topic| needs_snapshot(context, topic)) {
        // The deletion goes ahead without a snapshot too, and needs the rest of the time.
        let _ = tokio::time::timeout(timeout / 2, context.tier.snapshot_before(Purpose::Deletion)).await;
    }

    // Each deletion blocks on the disk.
    let context = Arc::clone(&context.broker);
    let work = move || {
        let topics = request.topics.into_iter().map(|topic| {
            let deleted: Vec<_> =
                topic.partitions.iter().map(|requested| delete(&context, &topic, requested)).collect();
            (topic, deleted)
        });
        topics.collect::<Vec<_>>()
    };

    let mut topics = Vec::new();
    for (topic, deleted) in tokio::task::spawn_blocking(work).await.unwrap_or_default() {
        let mut partitions = Vec::with_capacity(deleted.len());
        for (requested, deleted) in topic.partitions.iter().zip(deleted) {
            let low = replicated(deleted, deadline).await;
            let code = low.err().unwrap_or_default();
            let result = DeleteRecordsTopicResult::partition(requested.partition_index, code);
            partitions.push(result.with_low_watermark(low.map_or(-1, Offset::raw)));
        }
        topics.push(DeleteRecordsTopicResult::new(&topic.name, partitions));
    }
    DeleteRecordsResponse::default().with_topics(topics)
}

/// Whether the request deletes records of `topic` that the tier is to keep for an undelete.
fn needs_snapshot(context: &Context, topic: &DeleteRecordsTopic) -> bool {
    let name = names::topic(&topic.name);
    let deletes_tiered = |requested: &DeleteRecordsPartition| {
        let id = PartitionId::new(requested.partition_index);
        let Ok(partition) = context.replica(Topic::Name(&name), id) else { return false };
        if !partition.remote.has_head() {
            return false;
        }

        let offset = partition.retention.deletion_point(Offset::new(requested.offset));
        offset.is_ok_and(|offset| offset > partition.log_start())
    };
    // Kafka Streams purges its repartition topics all the time.
    !name.as_str().ends_with(REPARTITION) && topic.partitions.iter().any(deletes_tiered)
}

/// Deletes on this broker, and in the tier. `deletion_point` admits only a leader with a lease, and no offset
/// beyond the high watermark.
fn delete(context: &Context, topic: &DeleteRecordsTopic, requested: &DeleteRecordsPartition) -> Deleted {
    let name = names::topic(&topic.name);
    if name.as_str() == offsets_topic::TOPIC {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }

    let partition = context.replica(Topic::Name(&name), PartitionId::new(requested.partition_index))?;
    let offset = partition.retention.deletion_point(Offset::new(requested.offset))?;

    // The head moves first, or a later leader could serve the deleted records from the tier.
    if partition.retention.deletes_in_head() {
        Handle::current().block_on(context.tier.delete_records(&partition, offset))?;
    }
    let start = partition.retention.delete_records(offset)?;
    context.table.log_starts.notify_one();
    Ok((partition, start))
}

/// Waits until the low watermark has reached the leader's log start.
async fn replicated(deleted: Deleted, deadline: Instant) -> Result<Offset, ErrorCode> {
    let (partition, start) = deleted?;
    loop {
        let low = partition.leader.low_watermark()?;
        if low >= start {
            // The low watermark is of the local logs, and the tier may still have earlier records.
            return Ok(low.min(partition.log_start()));
        }
        if Instant::now() >= deadline {
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }
        tokio::time::sleep(POLL).await;
    }
}

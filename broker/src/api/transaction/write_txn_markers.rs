//! WriteTxnMarkers: ends transactions in the partitions that this broker leads. All markers are appended
//! before any is awaited, so that they share the flushes of the journal (the write-ahead log of a log
//! directory).

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use loggos_protocol::acl::Operation::{Alter, ClusterAction};
use loggos_protocol::acl::Resource;
use loggos_protocol::batch::Marker;
use loggos_protocol::ids::{PartitionId, ProducerEpoch, ProducerId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::write_txn_markers_request::WritableTxnMarker;
use loggos_protocol::kafka::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use loggos_protocol::kafka::messages::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use loggos_registry::clock;
use tokio::time::Instant;

use crate::api::admin::audit::{AuditedRequest, topic_failures};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::replicas::RequestedTopicRef;
use crate::api::results::WithPartitions;
use crate::api::{BrokerContext, names};
use crate::log::MarkerSource;
use crate::offsets_topic;

/// How long the response waits for a coordinator's marker to be replicated. The wait is short so that a slow
/// partition doesn't delay the others; the coordinator retries.
const COORDINATOR_WAIT: Duration = Duration::from_millis(50);
/// How long the response waits for a marker from an admin tool. The wait is long because tools don't retry.
const ADMINISTRATOR_WAIT: Duration = Duration::from_secs(10);

/// A marker that is appended; the future completes when the marker is replicated.
type PendingMarkerWrite = BoxFuture<'static, Result<(), ErrorCode>>;

pub(crate) fn guard(
    request: &WriteTxnMarkersRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<WriteTxnMarkersResponse> {
    // Either permission suffices: coordinators have ClusterAction, and Alter lets a tool abort a hanging
    // transaction.
    let operation =
        if check.access.is_granted(ClusterAction, Resource::CLUSTER) { ClusterAction } else { Alter };
    check.whole(operation, Resource::CLUSTER, |denial| {
        let markers = request.markers.iter().map(|marker| {
            let topics = marker.topics.iter().map(|topic| {
                WritableTxnMarkerTopicResult::denied(&topic.name, &topic.partition_indexes, &denial)
            });
            WritableTxnMarkerResult::default()
                .with_producer_id(marker.producer_id)
                .with_topics(topics.collect())
        });
        WriteTxnMarkersResponse::default().with_markers(markers.collect())
    })
}

impl AuditedRequest for WriteTxnMarkersRequest {
    fn actions(&self) -> Vec<String> {
        let mut actions = Vec::new();
        for marker in &self.markers {
            for topic in &marker.topics {
                let producer = marker.producer_id.0;
                let name = &topic.name.0;
                let partitions = &topic.partition_indexes;
                actions.push(format!("end the transaction of producer {producer} in {name} {partitions:?}"));
            }
        }
        actions
    }

    fn errors(response: &WriteTxnMarkersResponse) -> Vec<String> {
        response.markers.iter().flat_map(|marker| topic_failures(&marker.topics)).collect()
    }
}

pub(crate) async fn handle(
    context: &BrokerContext,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    if crate::transaction::is_for_groups(&request) {
        return context.transactions.write_group_markers(request).await;
    }

    let mut written = Vec::new();
    let mut results: Vec<_> =
        request.markers.iter().map(|entry| begin(context, entry, &mut written)).collect();

    let mut written = written.into_iter();
    for result in &mut results {
        for topic in &mut result.topics {
            for (partition, outcome) in topic.partitions.iter_mut().zip(&mut written) {
                partition.error_code = outcome.await.err().unwrap_or(ErrorCode::NONE).raw();
            }
        }
    }
    WriteTxnMarkersResponse::default().with_markers(results)
}

/// Appends one transaction's markers. The returned result has no error codes yet: a future for each
/// partition's outcome is pushed to `written`, in order.
fn begin(
    context: &BrokerContext,
    entry: &WritableTxnMarker,
    written: &mut Vec<PendingMarkerWrite>,
) -> WritableTxnMarkerResult {
    let marker = Marker {
        producer_id: ProducerId::new(entry.producer_id.0),
        producer_epoch: ProducerEpoch::new(entry.producer_epoch),
        committed: entry.transaction_result,
        coordinator_epoch: entry.coordinator_epoch,
    };
    // Coordinators always set the transaction version, and tools leave it at 0.
    let source = match entry.transaction_version {
        ..=0 => MarkerSource::Administrator,
        1 => MarkerSource::CoordinatorV1,
        2.. => MarkerSource::CoordinatorV2,
    };

    let topics = entry.topics.iter().map(|topic| {
        let name = names::topic(&topic.name);
        let partitions = topic.partition_indexes.iter().map(|index| {
            let begun = write(context, &marker, source, &name, PartitionId::new(*index));
            written.push(begun.unwrap_or_else(|code| std::future::ready(Err(code)).boxed()));
            WritableTxnMarkerPartitionResult::default().with_partition_index(*index)
        });
        WritableTxnMarkerTopicResult::new(&topic.name, partitions)
    });
    WritableTxnMarkerResult::default().with_producer_id(entry.producer_id).with_topics(topics.collect())
}

fn write(
    context: &BrokerContext,
    marker: &Marker,
    source: MarkerSource,
    topic: &TopicName,
    partition: PartitionId,
) -> Result<PendingMarkerWrite, ErrorCode> {
    if marker.producer_id.raw() < 0 || marker.producer_epoch.raw() < 0 {
        return Err(ErrorCode::INVALID_REQUEST);
    }

    let wait = if source == MarkerSource::Administrator { ADMINISTRATOR_WAIT } else { COORDINATOR_WAIT };
    let deadline = Instant::now() + wait;
    let partition = context.replica(RequestedTopicRef::Name(topic), partition).map_err(|absent| {
        // Loggos lists `__consumer_offsets` in Metadata even before that topic is created. The sender would
        // retry a retriable error for it forever, so return a fatal error.
        if topic.as_str() == offsets_topic::TOPIC && !context.metadata.view().topics.contains_key(topic) {
            ErrorCode::INVALID_TOPIC_EXCEPTION
        } else {
            absent.code
        }
    })?;

    let mut ticket = partition.appender.append_marker(marker, source, clock::now())?;
    Ok(async move { ticket.acknowledged(deadline).await }.boxed())
}

//! Delivers transaction markers by WriteTxnMarkers, and handles the markers that are addressed to this
//! broker's groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use loggos_boxed::boxed;
use loggos_protocol::ids::ProducerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use loggos_protocol::kafka::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use loggos_protocol::kafka::messages::{self, WriteTxnMarkersRequest, WriteTxnMarkersResponse};
use loggos_protocol::registry::group::TransactionKey;
use loggos_protocol::registry::transaction::{Outcome, Participant};
use loggos_registry::RegistryError;

use super::machine::{MarkerDelivery, MarkerDestination};
use super::peers::wire_topics;
use super::service::{TransactionCoordinator, is_valid_name};

const VERSION: i16 = 2;
/// The transaction version in markers. Partitions recognize a repeated marker by its transaction number, so
/// the epoch rule of version 1 serves both transaction protocols.
const TRANSACTION_VERSION: i8 = 1;
/// How long one group may delay the response for the others.
const GROUP_DEADLINE: Duration = Duration::from_secs(1);
/// The pause after the local marker handler has panicked, so that a panic at every retry doesn't flood the
/// log.
const PANIC_BACKOFF: Duration = Duration::from_secs(1);

/// This broker's own handler of WriteTxnMarkers.
pub type LocalMarkers =
    Arc<dyn Fn(WriteTxnMarkersRequest) -> BoxFuture<'static, WriteTxnMarkersResponse> + Send + Sync>;

/// Whether a request carries markers for groups. Coordinators never mix such markers with markers for
/// partitions.
pub fn is_for_groups(request: &WriteTxnMarkersRequest) -> bool {
    let first = request.markers.first().and_then(|marker| marker.topics.first());
    first.is_some_and(|topic| matches!(Participant::from_wire(&topic.name, 0), Participant::Group(_)))
}

impl TransactionCoordinator {
    /// Sends markers, and returns for each whether it needs no retry.
    /// The flags are in the order of `deliveries`, and a marker without a flag is retried.
    pub(super) async fn deliver(
        &self,
        to: MarkerDestination,
        deliveries: &[MarkerDelivery],
        local: &LocalMarkers,
    ) -> Vec<bool> {
        let (MarkerDestination::Leader(broker) | MarkerDestination::GroupCoordinator(broker)) = to else {
            return self.confirm_deleted(deliveries).await.unwrap_or_default();
        };

        let request = request(deliveries);
        let response = if broker == self.me {
            // As on another broker, a panic of the handler fails only this request.
            let Ok(response) = self.groups.quarantine.catch_async(local(request)).await else {
                tokio::time::sleep(PANIC_BACKOFF).await;
                return Vec::new();
            };
            response
        } else {
            self.peers.call(broker, &request, VERSION).await.unwrap_or_default()
        };

        let results =
            response.markers.iter().flat_map(|marker| &marker.topics).flat_map(|topic| &topic.partitions);
        // A fenced marker needs no retry: the partition has seen a later transaction, which began only after
        // this transaction was complete.
        let done =
            [ErrorCode::NONE, ErrorCode::INVALID_PRODUCER_EPOCH, ErrorCode::TRANSACTION_COORDINATOR_FENCED];
        results.map(|result| done.contains(&ErrorCode::new(result.error_code))).collect()
    }

    /// Returns for each marker whether its partition is deleted. The view may be older than a new partition,
    /// so only the registry can confirm a deletion.
    async fn confirm_deleted(&self, deliveries: &[MarkerDelivery]) -> Result<Vec<bool>, RegistryError> {
        let connection = self.registry.session().connection();
        self.registry.session().sync().await?;

        let mut existing = BTreeMap::new();
        let mut deleted = Vec::new();
        for delivery in deliveries {
            let Participant::Partition(topic, partition) = &delivery.participant else { break };
            if !existing.contains_key(topic) {
                let stored =
                    self.registry.topic(topic).await?.map(|stored| stored.partitions).unwrap_or_default();
                existing.insert(topic, stored.into_keys().collect::<BTreeSet<_>>());
            }
            deleted.push(!existing[topic].contains(partition));
        }

        // After a reconnection, the reads may have gone to a server that the sync didn't cover.
        if self.registry.session().connection() == connection {
            Ok(deleted)
        } else {
            Err(RegistryError::Lost)
        }
    }

    /// Commits or discards the pending offsets that a request's markers decide.
    #[boxed]
    pub async fn write_group_markers(&self, request: WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
        let markers = request.markers.iter().map(|marker| async move {
            let topics = marker.topics.iter().map(|topic| async move {
                let code = self.write_group_marker(marker, &topic.name).await.err().unwrap_or_default();
                let result = WritableTxnMarkerPartitionResult::default().with_error_code(code.raw());
                WritableTxnMarkerTopicResult::default()
                    .with_name(topic.name.clone())
                    .with_partitions(vec![result])
            });
            WritableTxnMarkerResult::default()
                .with_producer_id(marker.producer_id)
                .with_topics(join_all(topics).await)
        });
        WriteTxnMarkersResponse::default().with_markers(join_all(markers).await)
    }

    async fn write_group_marker(&self, marker: &WritableTxnMarker, topic: &str) -> Result<(), ErrorCode> {
        let group = match Participant::from_wire(topic, 0) {
            Participant::Group(group) if is_valid_name(group.as_str()) => group,
            _ => return Err(ErrorCode::INVALID_REQUEST),
        };

        let key = TransactionKey {
            producer: ProducerId::new(marker.producer_id.0),
            number: marker.coordinator_epoch,
        };
        let groups = Arc::clone(&self.groups);
        let outcome = Outcome::of(marker.transaction_result);

        // Spawn a task, so that the deadline doesn't interrupt the loading of a large group.
        let ending = tokio::spawn(async move { groups.end_transaction(&group, key, outcome).await });
        match tokio::time::timeout(GROUP_DEADLINE, ending).await {
            Ok(Ok(result)) => result,
            _ => Err(ErrorCode::REQUEST_TIMED_OUT),
        }
    }
}

fn request(deliveries: &[MarkerDelivery]) -> WriteTxnMarkersRequest {
    let markers = deliveries.chunk_by(|a, b| a.marker == b.marker).map(|run| {
        let marker = run[0].marker;
        let topics = wire_topics(run.iter().map(|one| &one.participant)).into_iter();
        let topics = topics
            .map(|(name, ids)| WritableTxnMarkerTopic::default().with_name(name).with_partition_indexes(ids));
        WritableTxnMarker::default()
            .with_producer_id(messages::ProducerId(marker.producer.id.raw()))
            .with_producer_epoch(marker.producer.epoch.raw())
            .with_transaction_result(marker.outcome == Outcome::Commit)
            .with_coordinator_epoch(marker.number)
            .with_topics(topics.collect())
            .with_transaction_version(TRANSACTION_VERSION)
    });
    WriteTxnMarkersRequest::default().with_markers(markers.collect())
}

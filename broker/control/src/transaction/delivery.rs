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
/// The transaction version that WriteTxnMarkers requests state. It is always 1, even for transactions of
/// version 2 (KIP-890), whose stricter epoch check isn't needed. Each marker carries its transaction's
/// sequence number, by which a partition recognizes a repeated marker.
const TRANSACTION_VERSION: i8 = 1;
/// How long a WriteTxnMarkers request waits for one group to apply its marker, so that a slow group doesn't
/// delay the results of the other groups.
const GROUP_DEADLINE: Duration = Duration::from_secs(1);
/// The backoff after this broker's own WriteTxnMarkers handler has panicked, so that a panic at every retry
/// doesn't flood the log.
const PANIC_BACKOFF: Duration = Duration::from_secs(1);

/// This broker's own handler of WriteTxnMarkers.
pub type LocalMarkers =
    Arc<dyn Fn(WriteTxnMarkersRequest) -> BoxFuture<'static, WriteTxnMarkersResponse> + Send + Sync>;

/// Whether a WriteTxnMarkers request is addressed to consumer groups, to end their transactional offsets.
/// Checking the first marker is enough: coordinators never mix markers for groups and for partitions.
pub fn is_for_groups(request: &WriteTxnMarkersRequest) -> bool {
    let first = request.markers.first().and_then(|marker| marker.topics.first());
    first.is_some_and(|topic| matches!(Participant::from_wire(&topic.name, 0), Participant::Group(_)))
}

impl TransactionCoordinator {
    /// Sends transaction markers to one destination; `local` handles them if that is this broker. Returns a
    /// flag for each of `deliveries`, in order: true if the marker needs no retry. The result may be shorter,
    /// and the remaining markers must then be retried.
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
            // Call this broker's own handler directly. Catch a panic, so that it fails only this request, as
            // it would on a remote broker.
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

    /// Returns for each marker whether its partition is deleted, and so needs no marker. This broker's cached
    /// metadata may not have a new partition yet, so the topics are read from the registry.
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

        // Trust the result only if the ZooKeeper connection is still the same. After a reconnection, the
        // reads may have gone to a lagging server that the `sync` above didn't cover.
        if self.registry.session().connection() == connection {
            Ok(deleted)
        } else {
            Err(RegistryError::Lost)
        }
    }

    /// Serves a WriteTxnMarkers request for this broker's groups: commits or discards the offsets that each
    /// transaction has sent with TxnOffsetCommit.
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

        // Apply the marker in a task of its own, which continues after the timeout below. It may first have
        // to load a large group, and the timeout must not cancel that.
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

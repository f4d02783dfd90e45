//! The request of WriteTxnMarkers. Version 2 adds each marker's transaction version (KIP-1228).

use kafka_protocol::messages::{ProducerId, TopicName};

super::message! {
    versions 1..=2, flexible 1..;

    /// Ends transactions in the partitions of one broker.
    struct WriteTxnMarkersRequest {
        markers / with_markers: Vec<WritableTxnMarker>, 1..;
    }

    /// The marker of one transaction. `transaction_result` is true for a commit.
    struct WritableTxnMarker {
        producer_id / with_producer_id: ProducerId, 1..;
        producer_epoch / with_producer_epoch: i16, 1..;
        transaction_result / with_transaction_result: bool, 1..;
        topics / with_topics: Vec<WritableTxnMarkerTopic>, 1..;
        coordinator_epoch / with_coordinator_epoch: i32, 1..;
        transaction_version / with_transaction_version: i8, 2.., ignorable: true;
    }

    /// The partitions of one topic that get the marker.
    struct WritableTxnMarkerTopic {
        name / with_name: TopicName, 1..;
        partition_indexes / with_partition_indexes: Vec<i32>, 1..;
    }
}

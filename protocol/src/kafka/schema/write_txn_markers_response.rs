//! The response of WriteTxnMarkers, which is the same in versions 1 and 2.

use kafka_protocol::messages::{ProducerId, TopicName};

super::message! {
    versions 1..=2, flexible 1..;

    /// The results of all markers of a request.
    struct WriteTxnMarkersResponse {
        markers / with_markers: Vec<WritableTxnMarkerResult>, 1..;
    }

    /// The results of one marker.
    struct WritableTxnMarkerResult {
        producer_id / with_producer_id: ProducerId, 1..;
        topics / with_topics: Vec<WritableTxnMarkerTopicResult>, 1..;
    }

    /// The results of one marker in one topic.
    struct WritableTxnMarkerTopicResult {
        name / with_name: TopicName, 1..;
        partitions / with_partitions: Vec<WritableTxnMarkerPartitionResult>, 1..;
    }

    /// The result of one marker in one partition.
    struct WritableTxnMarkerPartitionResult {
        partition_index / with_partition_index: i32, 1..;
        error_code / with_error_code: i16, 1..;
    }
}

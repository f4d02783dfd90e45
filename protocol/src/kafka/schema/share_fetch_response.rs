//! The response of ShareFetch.

use bytes::Bytes;
use kafka_protocol::messages::BrokerId;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

super::message! {
    versions 1..=2, flexible 0..;

    /// The acquired records, and the results of the acknowledgements.
    struct ShareFetchResponse {
        throttle_time_ms / with_throttle_time_ms: i32, 0..;
        error_code / with_error_code: i16, 0..;
        error_message / with_error_message: Option<StrBytes>, 0..;
        acquisition_lock_timeout_ms / with_acquisition_lock_timeout_ms: i32, 1..;
        responses / with_responses: Vec<ShareFetchableTopicResponse>, 0..;
        node_endpoints / with_node_endpoints: Vec<NodeEndpoint>, 0..;
    }

    /// The partitions of one topic.
    struct ShareFetchableTopicResponse {
        topic_id / with_topic_id: Uuid, 0..;
        partitions / with_partitions: Vec<PartitionData>, 0..;
    }

    /// One partition. Its batches may hold more records than were acquired, and must not be null.
    struct PartitionData {
        partition_index / with_partition_index: i32, 0..;
        error_code / with_error_code: i16, 0..;
        error_message / with_error_message: Option<StrBytes>, 0..;
        acknowledge_error_code / with_acknowledge_error_code: i16, 0..;
        acknowledge_error_message / with_acknowledge_error_message: Option<StrBytes>, 0..;
        current_leader / with_current_leader: LeaderIdAndEpoch, 0..;
        records / with_records: Option<Bytes> = Some(Bytes::new()), 0..;
        acquired_records / with_acquired_records: Vec<AcquiredRecords>, 0..;
    }

    /// A range of offsets that the member now holds.
    struct AcquiredRecords {
        first_offset / with_first_offset: i64, 0..;
        last_offset / with_last_offset: i64, 0..;
        delivery_count / with_delivery_count: i16, 0..;
    }

    /// The current leader, after an error that says that it has changed.
    struct LeaderIdAndEpoch {
        leader_id / with_leader_id: i32, 0..;
        leader_epoch / with_leader_epoch: i32, 0..;
    }

    /// The address of such a leader.
    struct NodeEndpoint {
        node_id / with_node_id: BrokerId, 0..;
        host / with_host: StrBytes, 0..;
        port / with_port: i32, 0..;
        rack / with_rack: Option<StrBytes>, 0..;
    }
}

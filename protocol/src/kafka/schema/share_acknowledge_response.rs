//! The response of ShareAcknowledge. Version 2 adds the lock's duration (KIP-1222).

use kafka_protocol::messages::BrokerId;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

super::message! {
    versions 1..=2, flexible 0..;

    /// The results of the acknowledgements.
    struct ShareAcknowledgeResponse {
        throttle_time_ms / with_throttle_time_ms: i32, 0..;
        error_code / with_error_code: i16, 0..;
        error_message / with_error_message: Option<StrBytes>, 0..;
        acquisition_lock_timeout_ms / with_acquisition_lock_timeout_ms: i32, 2.., ignorable: true;
        responses / with_responses: Vec<ShareAcknowledgeTopicResponse>, 0..;
        node_endpoints / with_node_endpoints: Vec<NodeEndpoint>, 0..;
    }

    /// The partitions of one topic.
    struct ShareAcknowledgeTopicResponse {
        topic_id / with_topic_id: Uuid, 0..;
        partitions / with_partitions: Vec<PartitionData>, 0..;
    }

    /// The result in one partition.
    struct PartitionData {
        partition_index / with_partition_index: i32, 0..;
        error_code / with_error_code: i16, 0..;
        error_message / with_error_message: Option<StrBytes>, 0..;
        current_leader / with_current_leader: LeaderIdAndEpoch, 0..;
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

//! The response of DescribeShareGroupOffsets. Version 1 adds the lag (KIP-1226).

use kafka_protocol::messages::{GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

super::message! {
    versions 0..=1, flexible 0..;

    /// The start offsets of share groups.
    struct DescribeShareGroupOffsetsResponse {
        throttle_time_ms / with_throttle_time_ms: i32, 0..;
        groups / with_groups: Vec<DescribeShareGroupOffsetsResponseGroup>, 0..;
    }

    /// One group.
    struct DescribeShareGroupOffsetsResponseGroup {
        group_id / with_group_id: GroupId, 0..;
        topics / with_topics: Vec<DescribeShareGroupOffsetsResponseTopic>, 0..;
        error_code / with_error_code: i16, 0..;
        error_message / with_error_message: Option<StrBytes>, 0..;
    }

    /// The partitions of one topic.
    struct DescribeShareGroupOffsetsResponseTopic {
        topic_name / with_topic_name: TopicName, 0..;
        topic_id / with_topic_id: Uuid, 0..;
        partitions / with_partitions: Vec<DescribeShareGroupOffsetsResponsePartition>, 0..;
    }

    /// One partition. A start offset or lag of -1 is unknown.
    struct DescribeShareGroupOffsetsResponsePartition {
        partition_index / with_partition_index: i32, 0..;
        start_offset / with_start_offset: i64, 0..;
        leader_epoch / with_leader_epoch: i32, 0..;
        lag / with_lag: i64 = -1, 1.., ignorable: true;
        error_code / with_error_code: i16, 0..;
        error_message / with_error_message: Option<StrBytes>, 0..;
    }
}

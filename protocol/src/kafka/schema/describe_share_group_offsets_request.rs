//! The request of DescribeShareGroupOffsets.

use kafka_protocol::messages::{GroupId, TopicName};

super::message! {
    versions 0..=1, flexible 0..;

    /// Requests the start offsets of share groups.
    struct DescribeShareGroupOffsetsRequest {
        groups / with_groups: Vec<DescribeShareGroupOffsetsRequestGroup>, 0..;
    }

    /// One group. Null topics stand for all of its topics.
    struct DescribeShareGroupOffsetsRequestGroup {
        group_id / with_group_id: GroupId, 0..;
        topics / with_topics: Option<Vec<DescribeShareGroupOffsetsRequestTopic>> = Some(Vec::new()), 0..;
    }

    /// The partitions of one topic.
    struct DescribeShareGroupOffsetsRequestTopic {
        topic_name / with_topic_name: TopicName, 0..;
        partitions / with_partitions: Vec<i32>, 0..;
    }
}

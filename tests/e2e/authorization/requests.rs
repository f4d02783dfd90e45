//! Requests about partition 0 of a topic.

use loggos_harness::wire::{name, text};
use loggos_protocol::ids::TopicId;
use loggos_protocol::kafka::messages::*;

pub fn fetch(topic: &str) -> FetchRequest {
    let partition = fetch_request::FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = fetch_request::FetchTopic::default().with_topic(name(topic)).with_partitions(vec![partition]);
    FetchRequest::default().with_topics(vec![topic])
}

pub fn metadata(topic: &str) -> MetadataRequest {
    let topic = metadata_request::MetadataRequestTopic::default().with_name(Some(name(topic)));
    MetadataRequest::default().with_topics(Some(vec![topic]))
}

pub fn create(topic: &str, partitions: i32) -> CreateTopicsRequest {
    let topic = create_topics_request::CreatableTopic::default()
        .with_name(name(topic))
        .with_num_partitions(partitions)
        .with_replication_factor(1);
    CreateTopicsRequest::default().with_topics(vec![topic])
}

pub fn commit(group: &str, topic: &str) -> OffsetCommitRequest {
    let topic = offset_commit_request::OffsetCommitRequestTopic::default()
        .with_name(name(topic))
        .with_partitions(vec![Default::default()]);
    OffsetCommitRequest::default().with_group_id(GroupId(text(group))).with_topics(vec![topic])
}

/// The fetch that opens a share session.
pub fn share_fetch(group: &str, member: &str, id: TopicId) -> ShareFetchRequest {
    let topic = share_fetch_request::FetchTopic::default()
        .with_topic_id(id.raw())
        .with_partitions(vec![Default::default()]);
    ShareFetchRequest::default()
        .with_group_id(Some(GroupId(text(group))))
        .with_member_id(Some(text(member)))
        .with_max_records(1)
        .with_batch_size(1)
        .with_topics(vec![topic])
}

/// The second request of a share session, which acknowledges offset 0.
pub fn share_acknowledge(group: &str, member: &str, id: TopicId, kind: i8) -> ShareAcknowledgeRequest {
    use share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch};
    let batch = AcknowledgementBatch::default().with_acknowledge_types(vec![kind]);
    let partition = AcknowledgePartition::default().with_acknowledgement_batches(vec![batch]);
    ShareAcknowledgeRequest::default()
        .with_group_id(Some(GroupId(text(group))))
        .with_member_id(Some(text(member)))
        .with_share_session_epoch(1)
        .with_topics(vec![
            AcknowledgeTopic::default().with_topic_id(id.raw()).with_partitions(vec![partition]),
        ])
}

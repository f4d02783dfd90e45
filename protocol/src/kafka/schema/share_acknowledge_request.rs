//! The request of ShareAcknowledge. Version 2 adds renewal (KIP-1222).

use kafka_protocol::messages::GroupId;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

super::message! {
    versions 1..=2, flexible 0..;

    /// Acknowledges records of a share group.
    struct ShareAcknowledgeRequest {
        group_id / with_group_id: Option<GroupId>, 0..;
        member_id / with_member_id: Option<StrBytes> = Some(StrBytes::default()), 0..;
        share_session_epoch / with_share_session_epoch: i32, 0..;
        is_renew_ack / with_is_renew_ack: bool, 2..;
        topics / with_topics: Vec<AcknowledgeTopic>, 0..;
    }

    /// The partitions of one topic.
    struct AcknowledgeTopic {
        topic_id / with_topic_id: Uuid, 0..;
        partitions / with_partitions: Vec<AcknowledgePartition>, 0..;
    }

    /// A partition and its acknowledgements.
    struct AcknowledgePartition {
        partition_index / with_partition_index: i32, 0..;
        acknowledgement_batches / with_acknowledgement_batches: Vec<AcknowledgementBatch>, 0..;
    }

    /// A range of offsets, with one acknowledge type for all or one for each.
    struct AcknowledgementBatch {
        first_offset / with_first_offset: i64, 0..;
        last_offset / with_last_offset: i64, 0..;
        acknowledge_types / with_acknowledge_types: Vec<i8>, 0..;
    }
}

//! The request of ShareFetch. Version 2 adds the acquire mode (KIP-1206) and renewal (KIP-1222).

use kafka_protocol::messages::GroupId;
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

super::message! {
    versions 1..=2, flexible 0..;

    /// Acknowledges records of a share group, and acquires more.
    struct ShareFetchRequest {
        group_id / with_group_id: Option<GroupId>, 0..;
        member_id / with_member_id: Option<StrBytes> = Some(StrBytes::default()), 0..;
        share_session_epoch / with_share_session_epoch: i32, 0..;
        max_wait_ms / with_max_wait_ms: i32, 0..;
        min_bytes / with_min_bytes: i32, 0..;
        max_bytes / with_max_bytes: i32 = i32::MAX, 0..;
        max_records / with_max_records: i32, 1..;
        batch_size / with_batch_size: i32, 1..;
        share_acquire_mode / with_share_acquire_mode: i8, 2.., ignorable: true;
        is_renew_ack / with_is_renew_ack: bool, 2..;
        topics / with_topics: Vec<FetchTopic>, 0..;
        forgotten_topics_data / with_forgotten_topics_data: Vec<ForgottenTopic>, 0..;
    }

    /// The partitions of one topic that join the session or have acknowledgements.
    struct FetchTopic {
        topic_id / with_topic_id: Uuid, 0..;
        partitions / with_partitions: Vec<FetchPartition>, 0..;
    }

    /// A partition and its acknowledgements.
    struct FetchPartition {
        partition_index / with_partition_index: i32, 0..;
        partition_max_bytes / with_partition_max_bytes: i32, 0..=0;
        acknowledgement_batches / with_acknowledgement_batches: Vec<AcknowledgementBatch>, 0..;
    }

    /// A range of offsets, with one acknowledge type for all or one for each.
    struct AcknowledgementBatch {
        first_offset / with_first_offset: i64, 0..;
        last_offset / with_last_offset: i64, 0..;
        acknowledge_types / with_acknowledge_types: Vec<i8>, 0..;
    }

    /// The partitions of one topic that leave the session.
    struct ForgottenTopic {
        topic_id / with_topic_id: Uuid, 0..;
        partitions / with_partitions: Vec<i32>, 0..;
    }
}

//! Corrupt replicas on the wire: tagged fields of Fetch and DescribeLogDirs, which Apache Kafka ignores.

use serde::{Deserialize, Serialize};

use super::PrivateTag;
use crate::ids::{Offset, PartitionId, TopicName};

/// In a Fetch with replica id -2: a broker repairs its log, and reads all flushed batches of any replica.
pub const REPAIR_TAG: i32 = PrivateTag::Repair as i32;
/// In a DescribeLogDirs request, and in each directory of its response: the [`MissingOffsets`] as JSON.
pub const MISSING_TAG: i32 = PrivateTag::MissingOffsets as i32;

/// Offsets whose records are corrupt or missing in one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MissingOffsets {
    /// The topic.
    pub topic: TopicName,
    /// The partition.
    pub partition: PartitionId,
    /// The first missing offset.
    pub first: Offset,
    /// The offset after the last missing one.
    pub next: Offset,
}

impl MissingOffsets {
    /// The missing `offsets` of one topic partition.
    pub const fn new(topic: TopicName, partition: PartitionId, offsets: std::ops::Range<Offset>) -> Self {
        Self { topic, partition, first: offsets.start, next: offsets.end }
    }

    /// The tagged field's value.
    pub fn encode(all: &[Self]) -> Vec<u8> {
        serde_json::to_vec(all).unwrap_or_default()
    }

    /// Reads the tagged field's value.
    pub fn decode(bytes: &[u8]) -> Option<Vec<Self>> {
        serde_json::from_slice(bytes).ok()
    }
}

//! A replica's compaction status. It travels as JSON in a tagged field of DescribeLogDirs, and only to
//! clients that put the same tag into their request. Apache Kafka ignores the tag.

use serde::{Deserialize, Serialize};

use super::PrivateTag;
use crate::ids::{Offset, Timestamp};

/// The tag, in the request and in each partition of the response.
pub const STATUS_TAG: i32 = PrivateTag::CompactionStatus as i32;

/// How far one replica is compacted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CompactionStatus {
    /// Each key occurs at most once before this offset.
    pub first_dirty: Offset,
    /// The size of the log.
    pub bytes: u64,
    /// The size of the segments that are not compacted yet, the active one included.
    pub dirty_bytes: u64,
    /// The time of the oldest record that is not compacted yet.
    pub dirty_since: Option<Timestamp>,
    /// When the last completed pass began.
    pub last_cleaned: Option<Timestamp>,
    /// What the cleaner is doing or waiting for.
    pub state: String,
    /// Why the last pass failed, if it did.
    pub failure: Option<String>,
}

impl CompactionStatus {
    /// The tagged field's value.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Reads the tagged field's value.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

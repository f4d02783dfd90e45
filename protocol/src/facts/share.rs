//! The delivery to share groups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{Offset, Timestamp, TopicName, TopicPartition};

/// The delivery of a partition to a share group, as its leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ShareFacts {
    /// The first unfinished offset.
    pub start_offset: Offset,
    /// The first offset that was never delivered, nor read ahead for its key.
    pub delivery_end: Offset,
    /// The unfinished records, up to the high watermark.
    pub lag: u64,
    /// The records that members hold.
    pub acquired: u64,
    /// The records that wait for another attempt. With order by key, also those that wait only for a member.
    pub waiting: u64,
    /// The records that wait for another record of their key. `None` in a group without order.
    pub blocked: Option<u64>,
    /// The records that further members could get, with those whose keys may still be read. `None` in a group
    /// without order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub free: Option<u64>,
    /// The records whose dead letter is not written yet.
    pub archiving: u64,
    /// The first record that was delivered and is not finished.
    pub oldest: Option<OpenRecord>,
    /// Whether members hold as many records as `share.partition.max.record.locks` allows.
    pub is_window_full: bool,
    /// Whether so many records wait that no new ones are delivered.
    pub is_waiting_full: bool,
    /// Why the last write to the dead-letter topic failed, until one succeeds.
    pub dead_letter_error: Option<String>,
    /// Whether `is_waiting_full` is due to the group's part of `loggos.share.state.max.bytes`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_over_budget: bool,
    /// The time since a member last fetched or acknowledged.
    pub idle_ms: i64,
}

/// A share group's configs and recent losses, as one broker sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct QueueFacts {
    /// The records that were lately deleted before the group had finished them.
    pub expired: Vec<(TopicPartition, u64)>,
    /// How much longer these topics keep the group's unfinished records.
    pub hold_ms: BTreeMap<TopicName, i64>,
    /// The group's dead-letter topic.
    pub dead_letter_topic: Option<TopicName>,
    /// Whether another group has the same dead-letter topic.
    pub shares_dead_letter_topic: bool,
    /// Whether it gets only committed transactions.
    pub read_committed: bool,
    /// Whether it keeps each key's order.
    pub is_ordered: bool,
    /// The locks that have lately expired although it keeps each key's order.
    pub expired_locks: Vec<(TopicPartition, u64)>,
}

/// A record of a share group that was delivered and is not finished.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct OpenRecord {
    /// The record's offset.
    pub offset: Offset,
    /// The id of the member that holds it; `None` while it waits.
    pub holder: Option<String>,
    /// How often it was delivered.
    pub delivery_count: u16,
    /// When this leader first delivered it, or claimed the partition.
    pub timestamp: Option<Timestamp>,
}

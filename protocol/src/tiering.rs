//! What brokers report of tiered storage, and how a fork is requested.
//!
//! A [`TierQuery`] and its [`TierFacts`] travel as JSON in a tagged field of DescribeCluster, like
//! [`facts`](crate::facts). A fork is a CreateTopics request with the config [`FORK_OF`].

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::batch::{self, Compression};
use crate::ids::{Offset, PartitionId, Timestamp, TopicName};
use crate::kafka::PrivateTag;

/// The tagged field of a query and its facts, and of a [`ForkReport`] in a created topic's result. It also
/// has the undo in the results of DeleteRecords and IncrementalAlterConfigs.
pub const TAG: i32 = PrivateTag::Tiering as i32;
/// A config of a new topic, which is not stored: the tiered topic whose records it begins with.
pub const FORK_OF: &str = "loggos.fork.of";
/// A config of a new fork, which is not stored: the fork takes the last snapshot up to this time, in
/// milliseconds since 1970.
pub const FORK_AT: &str = "loggos.fork.at";
/// The value of [`FORK_AT`] that takes the last snapshot of the last deleted topic of that name.
pub const AT_DELETION: &str = "deletion";
/// A config of a new fork, which is not stored: the snapshot must be of the very time in [`FORK_AT`].
pub const FORK_EXACT: &str = "loggos.fork.exact";
/// The most that a value may expand to.
const JSON_BYTES_MAX: usize = 64 << 20;

/// The value of the tagged field.
pub trait Tagged: Serialize + DeserializeOwned {
    /// A list of partitions is compressed, since a tagged field holds at most a million bytes.
    const CODEC: Compression = Compression::Zstd;

    /// Encodes it. Panics without the Cargo feature of its codec.
    fn to_bytes(&self) -> Bytes {
        batch::compress(Self::CODEC, None, serde_json::to_vec(self).unwrap_or_default()).into()
    }

    /// Decodes it; `None` if it is malformed.
    fn from_bytes(bytes: &Bytes) -> Option<Self> {
        serde_json::from_slice(&batch::decompress(Self::CODEC, bytes, JSON_BYTES_MAX).ok()?).ok()
    }
}

impl Tagged for TierQuery {
    const CODEC: Compression = Compression::None;
}
impl Tagged for TierFacts {}
impl Tagged for ForkReport {}
impl Tagged for Undo {
    const CODEC: Compression = Compression::None;
}

/// What a client requests. By default that is the store, and the partitions that have an obstacle.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TierQuery {
    /// Whether to include all tiered partitions that the broker leads.
    pub partitions: bool,
    /// Limits the partitions to those of this topic.
    pub topic: Option<TopicName>,
    /// Makes the stable records of these partitions due for upload. It needs CLUSTER_ACTION.
    pub upload: bool,
    /// Requests a snapshot, and waits so many milliseconds for it. It needs ALTER on the cluster.
    pub snapshot_timeout_ms: Option<i32>,
    /// The ids of tiered topics that are about to be deleted. Their replicas refuse appends for a while, and
    /// the response has only [`TierFacts::fenced_ends`]. It needs CLUSTER_ACTION.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fence: Vec<String>,
}

impl TierQuery {
    /// A query for the partitions of one topic, or of all.
    pub fn partitions_of(topic: Option<TopicName>) -> Self {
        Self { partitions: true, topic, ..Self::default() }
    }
}

/// One broker's response to a [`TierQuery`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TierFacts {
    /// `None` if tiered storage is unused, or the client may not describe the cluster.
    pub store: Option<StoreFacts>,
    /// The requested partitions that the client may describe.
    pub topics: BTreeMap<TopicName, BTreeMap<PartitionId, PartitionTier>>,
    /// By topic id, the log ends of the fenced partitions that the broker leads and has committed in full.
    /// `None` only if the query has no [`TierQuery::fence`]: a broker of 0.9.0 stops waiting for a leader
    /// that leaves the field out, and its last snapshot could then lack records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fenced_ends: Option<BTreeMap<String, BTreeMap<PartitionId, Offset>>>,
}

/// The object store, as one broker sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StoreFacts {
    /// The store's URL or directory.
    pub url: String,
    /// Whether it lies in the broker's data directory, and so is no backup.
    pub is_in_data_dir: bool,
    /// Whether the broker has found that its cluster owns it.
    pub is_owner: bool,
    /// Why the broker uploads and evicts nothing.
    pub refusal: Option<String>,
    /// Why the broker has not reached the store since its start. It then uploads and evicts nothing either.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<String>,
    /// The bytes that are due for upload, in the partitions that it leads.
    pub backlog_bytes: u64,
    /// The missing or corrupt objects that it has met.
    pub lost_objects: Vec<String>,
    /// The kept snapshots, oldest first.
    pub snapshots: Vec<SnapshotFacts>,
    /// When the last exact snapshot was last known to have everything. An idle cluster takes no new ones.
    pub exact_until: Option<Timestamp>,
    /// The pause between two snapshots.
    pub interval_ms: i64,
    /// Why the last snapshot failed, or is inexact.
    pub snapshot_problems: Vec<String>,
    /// The topics whose records the backup lacks, because they are not tiered and haven't opted out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub untiered_topics: Vec<TopicName>,
    /// How many more such topics there are, which the client may not describe.
    pub hidden_untiered_topics: usize,
}

/// A kept snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SnapshotFacts {
    /// The snapshot's number.
    pub number: u64,
    /// When it was taken.
    pub time: Timestamp,
    /// Whether it has everything that was committed then.
    pub is_exact: bool,
}

/// How a deletion of a tiered topic's records can be undone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Undo {
    /// The pinned snapshot that precedes the deletion, whose `is_exact` is about this topic alone. `None` if
    /// the deletion went ahead without one.
    pub snapshot: Option<SnapshotFacts>,
}

impl Undo {
    /// The undo of two deletions in one topic. Only the earlier snapshot precedes both.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let both = self.snapshot.zip(other.snapshot);
        Self { snapshot: both.map(|(a, b)| if a.number <= b.number { a } else { b }) }
    }
}

/// The command that forks `topic` as it was in this very `snapshot`.
pub fn undo_command(topic: &TopicName, snapshot: SnapshotFacts) -> String {
    format!("{} --at @{} --exact", fork_command(topic), snapshot.time)
}

/// The command that tiers an existing `topic`, and so adds it to the backup.
pub fn enable_command(topic: &TopicName) -> String {
    format!("loggos topic alter {topic} --config remote.storage.enable=true")
}

/// The start of a command that forks `topic` under another name.
pub fn fork_command(topic: &TopicName) -> String {
    // The longest name has 249 characters.
    format!("loggos topic fork {topic} {:.240}-restored", topic.as_str())
}

/// A tiered partition, as its leader sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PartitionTier {
    /// Whether the leader has compared its log with the tier, and serves.
    pub is_serving: bool,
    /// The log start offset.
    pub log_start: Offset,
    /// The first offset on the brokers' disks.
    pub local_start: Offset,
    /// The offset after the last one in the store.
    pub tiered_end: Offset,
    /// How far it can be uploaded now: the last stable offset, as far as that is flushed.
    pub stable_end: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
    /// The bytes of its records in the store.
    pub tiered_bytes: u64,
    /// The bytes on the leader's disk.
    pub local_bytes: u64,
    /// The local bytes that lie behind the tiered end.
    pub untiered_bytes: u64,
    /// The untiered bytes that are due for upload.
    pub backlog_bytes: u64,
    /// Why uploads, eviction or the leader make no progress.
    pub obstacle: Option<String>,
}

/// How far a fork reaches.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ForkReport {
    /// The snapshot that it was made from.
    pub snapshot: Option<SnapshotFacts>,
    /// With [`AT_DELETION`], the last snapshot of a topic that had the source's name before it.
    pub predecessor: Option<SnapshotFacts>,
    /// The id of the topic that the fork was made from.
    pub source_id: String,
    /// Whether the snapshot has records that the source has deleted since, and that the client may not get.
    pub omits_deleted: bool,
    /// The fork's partitions, in order.
    pub partitions: Vec<ForkedPartition>,
    /// `None` unless the fork has the name of its deleted source. Brokers up to 0.9.0 restore no group.
    pub groups: Option<RestoredGroups>,
}

/// The groups that had offsets or share partitions in a topic that is undeleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoredGroups {
    /// The groups that have their positions again.
    pub restored: usize,
    /// The groups that no longer exist, and have got nothing.
    pub gone: usize,
}

/// What a partition of a fork begins with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ForkedPartition {
    /// The first offset.
    pub start: Offset,
    /// The offset after the last one.
    pub end: Offset,
    /// The bytes that it shares with its source.
    pub bytes: u64,
    /// The source's end at that time, if it is known.
    pub source_end: Option<Offset>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_facts_of_30_000_partitions_fit_a_tagged_field() {
        let partition = |id: i32| {
            let bytes = u64::from(crc_fast::crc32_iscsi(&id.to_be_bytes()));
            let end = Offset::new(bytes as i64 / 1000);
            let tier = PartitionTier {
                tiered_end: end,
                high_watermark: end,
                tiered_bytes: bytes,
                ..PartitionTier::default()
            };
            (PartitionId::new(id), tier)
        };
        let topic = TopicName::new("orders");
        let topics = BTreeMap::from([(topic.clone(), (0..30_000).map(partition).collect())]);
        let bytes = TierFacts { topics, ..TierFacts::default() }.to_bytes();
        assert!(bytes.len() < 1_000_000, "{} bytes", bytes.len());
        assert_eq!(TierFacts::from_bytes(&bytes).expect("facts").topics[&topic].len(), 30_000);
    }
}

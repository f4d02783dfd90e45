//! Strays on the wire: records that a broker has set aside, and keeps until an operator drops them. Apache
//! Kafka and older brokers ignore the tagged field, and don't repeat it in their response.
//!
//! | message | the request's field | the response's field |
//! |---|---|---|
//! | DescribeLogDirs | the directory after which the page begins; empty for the first page | [`StrayPage`] |
//! | AlterReplicaLogDirs | [`DropRequest`] | [`DropResponse`] |

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::PrivateTag;
use crate::batch::Compression;
use crate::ids::{Timestamp, TopicName, TopicPartition};
use crate::tiering::Tagged;

/// The tagged field of both requests and both responses.
pub const TAG: i32 = PrivateTag::Strays as i32;

/// The topics that a summary names.
const TOPICS_MAX: usize = 5;

/// Why a broker can't delete a stray by itself.
// Serde needs `Other` last. The numbers keep what a program gets from a cast when a cause is added before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StrayCause {
    /// It was set aside while the registry was older than the logs.
    RegistryBehind = 0,
    /// The registry has neither its topic id and partition, nor their deletion.
    UnknownPartition = 1,
    /// Its `replica.json` can't be read.
    Unidentified = 2,
    /// Its partition exists, but the leader is not shown to hold the same batches.
    Unverified = 3,
    /// Its records may have been acknowledged, and were truncated for a new leader that lacks them.
    Truncated = 5,
    /// A cause of a later version.
    #[default]
    #[serde(other)]
    Other = 4,
}

/// One directory of records that are set aside.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StrayFacts {
    /// The absolute path on the broker's machine.
    pub directory: String,
    /// The topic partition, unless it can't be read.
    pub partition: Option<TopicPartition>,
    /// Why it is kept.
    pub cause: StrayCause,
    /// The size of its segments.
    pub bytes: u64,
    /// When it was set aside.
    pub since: Timestamp,
}

/// All strays of a broker that have one cause. Its size doesn't depend on their number.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StraySummary {
    /// Why they are kept.
    pub cause: StrayCause,
    /// The number of their directories.
    pub directory_count: usize,
    /// The directory with the most bytes.
    pub largest_directory: String,
    /// The number of their topics.
    pub topic_count: usize,
    /// The first few of their topics.
    pub topics: Vec<TopicName>,
    /// The size of all their segments.
    pub bytes: u64,
    /// When the oldest was set aside.
    pub since: Timestamp,
}

impl StraySummary {
    /// One summary for each cause among `strays`.
    pub fn by_cause<'a>(strays: impl IntoIterator<Item = &'a StrayFacts>) -> Vec<Self> {
        let mut alike: BTreeMap<StrayCause, Vec<&StrayFacts>> = BTreeMap::new();
        for stray in strays {
            alike.entry(stray.cause).or_default().push(stray);
        }
        alike.values().filter_map(|strays| Self::of(strays)).collect()
    }

    fn of(strays: &[&StrayFacts]) -> Option<Self> {
        let largest = strays.iter().max_by_key(|stray| stray.bytes)?;
        let partitions = strays.iter().filter_map(|stray| stray.partition.as_ref());
        let topics: BTreeSet<&TopicName> = partitions.map(|partition| &partition.topic).collect();

        Some(Self {
            cause: largest.cause,
            directory_count: strays.len(),
            largest_directory: largest.directory.clone(),
            topic_count: topics.len(),
            topics: topics.into_iter().take(TOPICS_MAX).cloned().collect(),
            bytes: strays.iter().map(|stray| stray.bytes).fold(0, u64::saturating_add),
            since: strays.iter().map(|stray| stray.since).min()?,
        })
    }
}

/// The next strays of a broker, in the order of their directories. An empty page ends the list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StrayPage(pub Vec<StrayFacts>);

/// The strays to delete, as a [`StrayPage`] had them. The broker keeps any that has changed since.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DropRequest(pub Vec<StrayFacts>);

/// The outcome of a [`DropRequest`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DropResponse {
    /// The number of strays that were deleted.
    pub dropped: usize,
    /// Why the others were not.
    pub errors: Vec<String>,
}

impl Tagged for StrayPage {}
impl Tagged for DropRequest {
    // The audit log decodes it before it is authorized, so it must not expand.
    const CODEC: Compression = Compression::None;
}
impl Tagged for DropResponse {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::ExtraFacts;

    #[test]
    fn facts_of_earlier_and_later_versions_are_read() {
        assert!(ExtraFacts::from_bytes(br#"{"lacks_quorum":false}"#).unwrap().strays.is_empty());

        let later = ExtraFacts::from_bytes(br#"{"strays":[{"cause":"new","bytes":7,"new":1}]}"#).unwrap();
        assert_eq!((later.strays[0].cause, later.strays[0].bytes), (StrayCause::Other, 7));
    }
}

//! What a mirror has achieved for each topic, and what it has not. Pure.

use std::collections::BTreeMap;

use loggos_protocol::ids::{Offset, PartitionId, TopicName};

/// The state of one source's mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The selected topics, by their names in the source.
    pub topics: BTreeMap<TopicName, TopicReport>,
    /// Why a group's offsets are not mirrored, by group.
    pub groups: BTreeMap<String, String>,
    /// What holds up all topics, such as a cluster that can't be reached.
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicReport {
    /// The topic's name in the target.
    pub target: TopicName,
    pub state: TopicState,
    pub partitions: BTreeMap<PartitionId, PartitionReport>,
    /// Why the copy is not, or not yet, a whole one. Each is a sentence that names the topic or partition.
    pub problems: Vec<String>,
    /// Those problems that are only records which the source deleted before they were mirrored.
    pub losses: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicState {
    Mirroring,
    /// The copy was opened for producers, and the mirror has let go of it.
    Opened,
    /// The topic is a copy of the target's, so mirroring it would loop.
    CameFromTarget,
    /// `problems` says why.
    Paused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionReport {
    /// The end of the copy.
    pub mirrored_to: Offset,
    /// The source's high watermark.
    pub source_end: Offset,
}

impl PartitionReport {
    pub fn lag(self) -> i64 {
        (self.source_end.raw() - self.mirrored_to.raw()).max(0)
    }
}

impl Report {
    /// The problems of all topics and groups. A run with `once` was a success only if there are none.
    pub fn problems(&self) -> impl Iterator<Item = &String> {
        let of_topics = self.topics.values().flat_map(|topic| &topic.problems);
        self.error.iter().chain(of_topics).chain(self.groups.values())
    }
}

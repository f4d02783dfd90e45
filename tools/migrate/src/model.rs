//! A cluster's topics and groups at one moment, and the phase of each topic. Pure.
//!
//! A *closed* topic takes a batch only at an offset that its writer gives, so a mirror can write it and
//! ordinary producers can't. A *promotion* opens the new cluster's copy for producers. A topic *returns* when
//! its later records are copied back to the old cluster, and it is closed again. Both are *cutovers*.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::admin::ConfigValue;
use loggos_client::group_admin::CommittedOffsets;
use loggos_mirror::Origin;
pub use loggos_mirror::{APPEND_OFFSETS, ASSIGNED as OPEN, GIVEN as CLOSED};
use loggos_protocol::ids::{GroupId, Offset, TopicId, TopicName, TopicPartition};
use loggos_runtime::described_configs::DescribedConfigs;
pub use loggos_schema_registry::{TOPIC as SCHEMAS, WRITABLE as SCHEMAS_WRITABLE};
use serde::{Deserialize, Serialize};

pub type Names = BTreeSet<TopicName>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offsets {
    pub start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    /// The high watermark.
    pub end: Offset,
}

#[derive(Clone, Debug, Default)]
pub struct Topic {
    pub id: TopicId,
    pub replicas: usize,
    pub partitions: BTreeMap<TopicPartition, Offsets>,
    pub configs: Vec<ConfigValue>,
}

impl Topic {
    pub fn config(&self, name: &str) -> Option<&str> {
        self.configs.value(name)
    }

    pub fn is_closed(&self) -> bool {
        self.config(APPEND_OFFSETS) == Some(CLOSED) && !self.is_adopted()
    }

    /// Whether the cluster's own schema registry writes it, which gives offsets as a mirror does.
    pub fn is_adopted(&self) -> bool {
        self.configs.is_enabled(SCHEMAS_WRITABLE)
    }

    /// Whether it has never had a record.
    pub fn is_unwritten(&self) -> bool {
        self.partitions.values().all(|offsets| offsets.end == Offset::ZERO)
    }

    pub fn is_compacted(&self) -> bool {
        self.configs.compacts()
    }

    pub fn ends(&self) -> BTreeMap<TopicPartition, Offset> {
        self.partitions.iter().map(|(partition, offsets)| (partition.clone(), offsets.end)).collect()
    }

    /// The offsets that `copy` has yet to receive.
    pub fn lag(&self, copy: Option<&Self>) -> i64 {
        let lag = |(partition, offsets): (&TopicPartition, &Offsets)| {
            let copied = copy.and_then(|copy| copy.partitions.get(partition)).map(|copied| copied.end);
            (offsets.end.raw() - copied.unwrap_or(offsets.start).max(offsets.start).raw()).max(0)
        };
        self.partitions.iter().map(lag).sum()
    }
}

/// A group, as far as it concerns the topics of its snapshot.
#[derive(Clone, Debug, Default)]
pub struct Group {
    pub offsets: CommittedOffsets,
    pub has_members: bool,
    /// Whether an open transaction commits offsets for it.
    pub has_pending_offsets: bool,
}

pub type Groups = BTreeMap<GroupId, Group>;

#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub brokers: usize,
    pub topics: BTreeMap<TopicName, Topic>,
    /// Topics that exist but can't be described, each with its error.
    pub unreadable: BTreeMap<TopicName, String>,
    pub groups: Groups,
    /// All topics in the cluster's metadata, also those that were not chosen, by the id that an origin has.
    pub names_by_id: BTreeMap<String, TopicName>,
}

impl Snapshot {
    /// Whether the original of `copy` is here under another name, as after `loggos mirror --prefix`.
    pub fn has_renamed_original(&self, copy: &TopicName, origin: &Origin) -> bool {
        let original = origin.ids.source.as_ref().and_then(|id| self.names_by_id.get(id));
        original.is_some_and(|original| original != copy)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    Promoted,
    Returning,
    Returned,
}

/// The last cutover of a topic, as the new cluster stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cutover {
    pub stage: Stage,
    /// The topic's id in the new cluster.
    pub topic_id: String,
    /// The ends in the old cluster at that time.
    pub ends: BTreeMap<TopicPartition, Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    NotStarted,
    Copying,
    Promoted,
    Returning,
    Returned,
    /// It has records and accepts writes in the new cluster, without a stored promotion.
    Open,
}

impl Phase {
    /// The phase of a topic that is `copy` in the new cluster. A promotion is stored before the topic is
    /// opened, so the config decides whether it has happened.
    pub fn of(copy: Option<&Topic>, cutover: Option<&Cutover>) -> Self {
        let Some(copy) = copy else { return Self::NotStarted };
        let cutover = cutover.filter(|cutover| cutover.topic_id == copy.id.to_string());
        match (cutover.map(|cutover| (cutover.stage, &cutover.ends)), copy.is_closed()) {
            (Some((Stage::Returning, _)), _) => Self::Returning,
            // A returned topic that has grown since is being copied again.
            (Some((Stage::Returned, ends)), true) if *ends == copy.ends() => Self::Returned,
            (_, true) => Self::Copying,
            (Some((Stage::Promoted, _)), false) => Self::Promoted,
            _ if copy.is_unwritten() => Self::NotStarted,
            _ => Self::Open,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::NotStarted => "not started",
            Self::Copying => "copying",
            Self::Promoted => "promoted",
            Self::Returning => "returning",
            Self::Returned => "returned",
            Self::Open => "conflict",
        }
    }

    /// Whether the applications use the old cluster, and the new one may follow it.
    pub const fn awaits_promotion(self) -> bool {
        matches!(self, Self::NotStarted | Self::Copying | Self::Returned)
    }
}

/// The selected topics in both clusters.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub old: Snapshot,
    pub new: Snapshot,
    pub cutovers: BTreeMap<TopicName, Cutover>,
    /// The origins of the closed copies that have come from the old cluster.
    pub origins: BTreeMap<TopicName, Origin>,
}

impl Survey {
    /// The closed copies whose originals were deleted.
    pub fn orphans(&self) -> impl Iterator<Item = &TopicName> {
        let has_original = |copy: &TopicName| {
            self.old.topics.contains_key(copy)
                || self.old.unreadable.contains_key(copy)
                || self.old.has_renamed_original(copy, &self.origins[copy])
        };
        self.origins.keys().filter(move |copy| !has_original(copy))
    }

    /// Whether the copy is of an earlier topic by that name.
    pub fn is_recreated(&self, name: &TopicName) -> bool {
        let copied = self.origins.get(name).and_then(|origin| origin.ids.source.as_ref());
        copied.zip(self.old.topics.get(name)).is_some_and(|(copied, now)| *copied != now.id.to_string())
    }

    pub fn phase(&self, topic: &TopicName) -> Phase {
        Phase::of(self.new.topics.get(topic), self.cutovers.get(topic))
    }

    /// The old cluster's topics whose phase passes `test`.
    pub fn old_topics(&self, test: impl Fn(Phase) -> bool) -> Names {
        self.old.topics.keys().filter(|topic| test(self.phase(topic))).cloned().collect()
    }
}

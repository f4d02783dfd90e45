//! The names of parts: `parts/<topic id>/<partition>/<generation>-<leader epoch>-<sequence>-<random>`. Pure.

use std::fmt;

use loggos_protocol::ids::{LeaderEpoch, PartitionId, TopicId};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The directory of all parts.
pub const PARTS: &str = "parts";

/// Orders the parts of a partition. One that is not after its head's stamp can't be committed any more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "(u32, LeaderEpoch, u64)", into = "(u32, LeaderEpoch, u64)")]
pub struct Stamp {
    /// Counts the bucket's owners: each restore begins a new one.
    pub generation: u32,
    pub leader_epoch: LeaderEpoch,
    pub sequence: u64,
}

impl From<(u32, LeaderEpoch, u64)> for Stamp {
    fn from((generation, leader_epoch, sequence): (u32, LeaderEpoch, u64)) -> Self {
        Self { generation, leader_epoch, sequence }
    }
}

impl From<Stamp> for (u32, LeaderEpoch, u64) {
    fn from(stamp: Stamp) -> Self {
        (stamp.generation, stamp.leader_epoch, stamp.sequence)
    }
}

/// A part's name. The topic is the one that wrote it; a fork's manifest has parts of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartName {
    pub topic_id: TopicId,
    pub partition: PartitionId,
    pub stamp: Stamp,
    /// Keeps a late upload from replacing the content of its retry.
    pub random: u64,
}

impl PartName {
    /// The directory of its partition's parts.
    pub fn directory(&self) -> String {
        format!("{PARTS}/{}/{}", self.topic_id, self.partition)
    }

    /// Parts of a partition that agree in this were made from the same log.
    pub const fn lineage(&self) -> (TopicId, u32) {
        (self.topic_id, self.stamp.generation)
    }

    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut path = text.strip_prefix(PARTS)?.strip_prefix('/')?.splitn(3, '/');
        let topic_id = TopicId::parse(path.next()?)?;
        let partition = PartitionId::new(path.next()?.parse().ok()?);

        let mut fields = path.next()?.splitn(4, '-');
        let stamp = Stamp {
            generation: fields.next()?.parse().ok()?,
            leader_epoch: LeaderEpoch::new(fields.next()?.parse().ok()?),
            sequence: fields.next()?.parse().ok()?,
        };

        let name = Self { topic_id, partition, stamp, random: u64::from_str_radix(fields.next()?, 16).ok()? };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for PartName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic_id, partition, stamp: Stamp { generation, leader_epoch, sequence }, random } = self;
        write!(f, "{PARTS}/{topic_id}/{partition}/{generation}-{leader_epoch}-{sequence}-{random:016x}")
    }
}

impl Serialize for PartName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PartName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).ok_or_else(|| de::Error::custom("not a part's name"))
    }
}

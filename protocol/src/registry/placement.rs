//! What Loggos notes in a topic's node beside its replica lists. One write changes both, so a note never
//! outlives the reassignment that it describes.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ids::PartitionId;

/// Why a topic's replicas are where they are. Apache Kafka and older brokers skip it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PlacementNotes {
    /// The partitions whose replicas a user has chosen.
    #[serde(skip_serializing_if = "PartitionBitmap::is_empty")]
    pub pinned: PartitionBitmap,
    /// The reason for each reassignment in progress that the balancer has begun.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub reasons: BTreeMap<PartitionId, String>,
    /// The bytes per second that a broker may copy while reassignments of this topic are in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub throttle: Option<u64>,
}

impl PlacementNotes {
    /// Whether nothing is noted.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A set of partition numbers. It is stored as a bitmap in Base64, which takes 17 kB for the widest topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionBitmap {
    /// Partition `n` is bit `n % 8` of byte `n / 8`. The last byte is never 0.
    bitmap: Vec<u8>,
}

impl PartitionBitmap {
    /// Whether the set has no partition.
    pub const fn is_empty(&self) -> bool {
        self.bitmap.is_empty()
    }

    /// Whether `partition` is in the set.
    pub fn contains(&self, partition: PartitionId) -> bool {
        let Some((index, bit)) = position(partition) else { return false };
        self.bitmap.get(index).is_some_and(|byte| byte & bit != 0)
    }

    /// Adds `partition` to the set, or removes it.
    pub fn set(&mut self, partition: PartitionId, is_member: bool) {
        let Some((index, bit)) = position(partition) else { return };
        if self.bitmap.len() <= index {
            self.bitmap.resize(index + 1, 0);
        }

        if is_member {
            self.bitmap[index] |= bit;
        } else {
            self.bitmap[index] &= !bit;
        }
        self.trim();
    }

    fn trim(&mut self) {
        while self.bitmap.last() == Some(&0) {
            self.bitmap.pop();
        }
    }
}

/// The index of a partition's byte, and its bit there; `None` for a negative number.
fn position(partition: PartitionId) -> Option<(usize, u8)> {
    let number = usize::try_from(partition.raw()).ok()?;
    Some((number / 8, 1 << (number % 8)))
}

impl Serialize for PartitionBitmap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.bitmap))
    }
}

impl<'de> Deserialize<'de> for PartitionBitmap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let bitmap = BASE64_STANDARD.decode(text).map_err(serde::de::Error::custom)?;

        let mut set = Self { bitmap };
        set.trim();
        Ok(set)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_partition_set_has_what_was_put_in_also_after_json(
            changes in proptest::collection::vec((0..40i32, any::<bool>()), 0..60),
        ) {
            let mut set = PartitionBitmap::default();
            let mut model = BTreeSet::new();
            for (number, is_member) in changes {
                set.set(PartitionId::new(number), is_member);
                if is_member {
                    model.insert(number);
                } else {
                    model.remove(&number);
                }
            }

            let read: PartitionBitmap = serde_json::from_str(&serde_json::to_string(&set)?)?;
            prop_assert_eq!(&read, &set);
            prop_assert_eq!(read.is_empty(), model.is_empty());
            for number in -1..50 {
                prop_assert_eq!(read.contains(PartitionId::new(number)), model.contains(&number));
            }
        }
    }
}

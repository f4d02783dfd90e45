//! A static split of partitions among several processes (`--share`). Pure.

use loggos_protocol::ids::{PartitionId, TopicName};

/// One of several processes that divide the partitions among them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// Which of them, from 1.
    pub mine: u32,
    /// How many there are.
    pub of: u32,
}

impl Share {
    /// Reads `2/3`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let parts = text.split_once('/').and_then(|(mine, of)| Some((mine.parse().ok()?, of.parse().ok()?)));
        match parts {
            Some((mine, of)) if mine >= 1 && mine <= of => Ok(Self { mine, of }),
            _ => Err(format!("'{text}' is no share: it must be like 2/3, the second of three")),
        }
    }

    /// Whether a partition is in this share.
    pub fn has(self, topic: &TopicName, partition: PartitionId) -> bool {
        let sum =
            topic.as_str().bytes().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        sum.wrapping_add(partition.raw().unsigned_abs()) % self.of == self.mine - 1
    }
}

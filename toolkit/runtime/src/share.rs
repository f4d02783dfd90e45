//! A static split of partitions among several processes (`--share`). Pure.

use loggos_protocol::ids::{PartitionId, TopicName};

/// One of several processes that divide the partitions among them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// This process's number, from 1.
    pub index: u32,
    pub count: u32,
}

impl Share {
    /// Parses `2/3`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let parts =
            text.split_once('/').and_then(|(index, count)| Some((index.parse().ok()?, count.parse().ok()?)));
        match parts {
            Some((index, count)) if index >= 1 && index <= count => Ok(Self { index, count }),
            _ => Err(format!("'{text}' is no share: it must be like 2/3, the second of three")),
        }
    }

    pub fn has(self, topic: &TopicName, partition: PartitionId) -> bool {
        // The processes don't coordinate, so every version must compute this hash alike.
        let sum =
            topic.as_str().bytes().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        sum.wrapping_add(partition.raw().unsigned_abs()) % self.count == self.index - 1
    }
}

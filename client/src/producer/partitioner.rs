//! Chooses a record's partition when the caller doesn't. Pure.
//!
//! With a key it is Java's murmur2 hash, so that all clients agree. Without one it sticks to a partition for
//! a batch's worth of bytes (KIP-794), which makes full batches.

use loggos_protocol::ids::PartitionId;

const SEED: u32 = 0x9747_b28c;
const MIX: u32 = 0x5bd1_e995;

/// Murmur2 as `org.apache.kafka.common.utils.Utils.murmur2` computes it.
pub fn murmur2(key: &[u8]) -> u32 {
    let mut hash = SEED ^ (key.len() as u32);
    let (words, tail) = key.as_chunks::<4>();
    for word in words {
        let mut word = u32::from_le_bytes(*word).wrapping_mul(MIX);
        word ^= word >> 24;
        hash = hash.wrapping_mul(MIX) ^ word.wrapping_mul(MIX);
    }

    for (index, byte) in tail.iter().enumerate() {
        hash ^= u32::from(*byte) << (8 * index);
    }
    if !tail.is_empty() {
        hash = hash.wrapping_mul(MIX);
    }

    hash ^= hash >> 13;
    hash = hash.wrapping_mul(MIX);
    hash ^ (hash >> 15)
}

/// The partition of a key among `count`, as Java's default partitioner chooses it.
///
/// # Panics
/// When `count` is not positive.
pub fn of_key(key: &[u8], count: i32) -> PartitionId {
    PartitionId::new((murmur2(key) & 0x7fff_ffff) as i32 % count)
}

/// Remembers where a topic's records without a key go.
#[derive(Clone, Copy, Debug)]
pub struct Sticky {
    partition: PartitionId,
    /// Where `partition` was last found among the available ones, which saves a search for each record.
    index: usize,
    bytes: usize,
}

impl Sticky {
    pub const fn new(first: PartitionId) -> Self {
        Self { partition: first, index: 0, bytes: 0 }
    }

    /// A partition of `available` (ascending, not empty) for a record of `bytes`. Goes on to the next one
    /// after `switch_after` bytes.
    pub fn choose(&mut self, available: &[PartitionId], bytes: usize, switch_after: usize) -> PartitionId {
        if available.get(self.index) != Some(&self.partition) {
            self.index = available.partition_point(|partition| *partition < self.partition) % available.len();
        }

        if available[self.index] != self.partition {
            self.bytes = 0;
        } else if self.bytes >= switch_after {
            self.index = (self.index + 1) % available.len();
            self.bytes = 0;
        }

        self.partition = available[self.index];
        self.bytes += bytes;
        self.partition
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_hash_as_in_java() {
        // From UtilsTest.testMurmur2 of Kafka.
        let cases: [(&str, i32); 6] = [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ];
        for (key, expected) in cases {
            assert_eq!(murmur2(key.as_bytes()) as i32, expected, "{key}");
        }
    }

    #[test]
    fn keyless_records_stick_to_each_partition_in_turn() {
        let mut sticky = Sticky::new(PartitionId::new(1));
        let all: Vec<PartitionId> = (0..3).map(PartitionId::new).collect();
        let mut chosen = |available: &[PartitionId]| sticky.choose(available, 5, 10).raw();
        let seen: Vec<i32> = (0..8).map(|_| chosen(&all)).collect();
        assert_eq!(seen, [1, 1, 2, 2, 0, 0, 1, 1]);
        assert_eq!(chosen(&all[..1]), 0, "a partition without a leader is left at once");
    }
}

//! Tracks which log directory holds each replica, and chooses the directory for a new replica. No I/O.
//!
//! A replica keeps its directory until it has moved or its deletion is durable, even if its creation fails.
//! So within one run of the broker, two directories never hold different copies of a partition.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use loggos_protocol::ids::{PartitionId, TopicId, TopicName};
use loggos_storage::space::DiskSpace;

use super::ReplicaKey;

/// The limit on remembered AlterReplicaLogDirs requests for replicas that don't exist on this broker yet.
const PREFERENCES_MAX: usize = 100_000;

/// A directory that may get a new replica.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogDirCandidate {
    pub is_sick: bool,
    pub is_cordoned: bool,
    pub space: Option<DiskSpace>,
}

/// The log directory of each replica on this broker. Directories are identified by their index.
#[derive(Debug, Default)]
pub struct LogDirAssignments {
    homes: BTreeMap<ReplicaKey, usize>,
    /// The number of replicas per directory. `topic_counts` has the number per directory and topic.
    counts: BTreeMap<usize, u64>,
    topic_counts: BTreeMap<(usize, TopicId), u64>,
    preferences: BTreeMap<(TopicName, PartitionId), usize>,
}

impl LogDirAssignments {
    pub fn home(&self, key: ReplicaKey) -> Option<usize> {
        self.homes.get(&key).copied()
    }

    pub fn insert(&mut self, key: ReplicaKey, dir: usize) {
        self.remove(key);
        self.homes.insert(key, dir);
        *self.counts.entry(dir).or_default() += 1;
        *self.topic_counts.entry((dir, key.0)).or_default() += 1;
    }

    pub fn remove(&mut self, key: ReplicaKey) {
        let Some(dir) = self.homes.remove(&key) else { return };
        *self.counts.entry(dir).or_default() -= 1;

        let of_topic = self.topic_counts.entry((dir, key.0)).or_default();
        *of_topic -= 1;
        if *of_topic == 0 {
            self.topic_counts.remove(&(dir, key.0));
        }
    }

    /// Remembers the directory in which a replica should be created, as AlterReplicaLogDirs has requested.
    pub fn prefer(&mut self, topic: TopicName, partition: PartitionId, dir: usize) {
        if self.preferences.len() >= PREFERENCES_MAX {
            self.preferences.pop_first();
        }
        self.preferences.insert((topic, partition), dir);
    }

    /// Assigns a directory to a replica that has none. A faulty, cordoned or nearly full directory is the
    /// last resort.
    pub fn place(&mut self, key: ReplicaKey, topic: &TopicName, candidates: &[LogDirCandidate]) {
        if self.homes.contains_key(&key) {
            return;
        }

        let preferred = self.preferences.remove(&(topic.clone(), key.1));
        let rank = |dir: &usize| {
            let LogDirCandidate { is_sick, is_cordoned, space } = candidates[*dir];
            let is_nearly_full = space.is_some_and(|space| space.available < space.used / 9);
            let of_topic = self.topic_counts.get(&(*dir, key.0)).copied().unwrap_or(0);
            let replicas = self.counts.get(dir).copied().unwrap_or(0);
            // Compare free bytes per replica. New replicas are empty, so by free bytes alone the same disk
            // would get every single-partition topic.
            let room = space.map_or(0, |space| space.available) / (replicas + 1);
            (is_sick, is_cordoned, preferred != Some(*dir), is_nearly_full, of_topic, Reverse(room), replicas)
        };
        let best = (0..candidates.len()).min_by_key(rank).expect("a broker has a log directory");
        self.insert(key, best);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn free(available: u64) -> LogDirCandidate {
        let space = DiskSpace { total: 1000, used: 1000 - available, available, device: 0 };
        LogDirCandidate { space: Some(space), ..LogDirCandidate::default() }
    }

    fn counts(topics: u8, partitions: i32, candidates: [LogDirCandidate; 3]) -> [u64; 3] {
        let mut placement = LogDirAssignments::default();
        for topic in 0..topics {
            for partition in 0..partitions {
                let key = (TopicId::from_bytes([topic; 16]), PartitionId::new(partition));
                placement.place(key, &TopicName::new("t"), &candidates);
            }
        }
        [0, 1, 2].map(|dir| placement.counts.get(&dir).copied().unwrap_or(0))
    }

    #[test]
    fn a_topic_is_spread_evenly_and_small_topics_by_free_space() {
        assert_eq!(counts(1, 12, [800, 400, 400].map(free)), [4, 4, 4]);
        assert_eq!(counts(12, 1, [800, 400, 400].map(free)), [6, 3, 3]);
    }

    #[test]
    fn an_unfit_directory_is_the_last_resort() {
        let sick = LogDirCandidate { is_sick: true, ..free(900) };
        let cordoned = LogDirCandidate { is_cordoned: true, ..free(900) };
        assert_eq!(counts(1, 4, [free(90), cordoned, free(200)]), [0, 0, 4]);
        assert_eq!(counts(1, 4, [sick, cordoned, sick]), [0, 4, 0]);
    }
}

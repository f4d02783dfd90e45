//! Chooses a replica to move from a nearly full disk to another disk of the same broker. No I/O.
//!
//! The moves converge: each takes bytes off a disk that is above the balancer's upper threshold, and leaves
//! its target below the lower threshold. So unless the logs grow, no target becomes a source, and no replica
//! moves twice.

use std::cmp::Reverse;

use loggos_planner::Disk;

/// If the movable logs take less than the disk's size divided by this, something else has filled the disk,
/// and moving them would not help.
const NEGLIGIBLE_DIVISOR: u64 = 100;

/// The space and the movable replicas of a readable log directory.
pub(crate) struct LogDirUsage<K> {
    pub index: usize,
    /// The size and free space of the directory's file system. Two directories on one file system are always
    /// equally full, so no replica is moved between them.
    pub disk: Disk,
    pub may_receive: bool,
    /// The replicas that may move, and their bytes.
    pub replicas: Vec<(K, u64)>,
}

/// The replica to move next, and the index of its target directory.
pub(crate) fn next_move<K: Copy>(dirs: &[LogDirUsage<K>]) -> Option<(K, usize)> {
    let mut sources = Vec::from_iter(dirs.iter().filter(|dir| dir.needs_relief()));
    sources.sort_by_key(|dir| dir.disk.available_bytes);
    sources.into_iter().find_map(|source| move_off(source, dirs))
}

/// Chooses a replica to move off `source`, among those that fit elsewhere: the smallest that frees enough
/// space, or else the largest.
fn move_off<K: Copy>(source: &LogDirUsage<K>, dirs: &[LogDirUsage<K>]) -> Option<(K, usize)> {
    let mut replicas = source.replicas.clone();
    replicas.retain(|(_, bytes)| *bytes > 0);
    replicas.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let enough = replicas.partition_point(|(_, bytes)| source.is_relieved_by(*bytes));
    replicas[..enough].reverse();

    replicas.into_iter().find_map(|(key, bytes)| {
        let targets = dirs.iter().filter(|dir| dir.can_take(bytes));
        targets.max_by_key(|dir| dir.disk.available_bytes).map(|target| (key, target.index))
    })
}

impl<K> LogDirUsage<K> {
    fn needs_relief(&self) -> bool {
        let log_bytes: u64 = self.replicas.iter().map(|(_, bytes)| bytes).sum();
        self.disk.is_nearly_full() && log_bytes >= self.disk.total_bytes / NEGLIGIBLE_DIVISOR
    }

    fn is_relieved_by(&self, bytes: u64) -> bool {
        let available_bytes = self.disk.available_bytes.saturating_add(bytes);
        Disk { available_bytes, ..self.disk }.has_ample_room()
    }

    fn can_take(&self, bytes: u64) -> bool {
        let Some(available_bytes) = self.disk.available_bytes.checked_sub(bytes) else { return false };
        self.may_receive && Disk { available_bytes, ..self.disk }.has_ample_room()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn dir(index: usize, may_receive: bool, sizes: &[u64]) -> LogDirUsage<(usize, usize)> {
        let disk = Disk { total_bytes: 1000, available_bytes: 1000 - sizes.iter().sum::<u64>() };
        let replicas = sizes.iter().enumerate().map(|(at, bytes)| ((index, at), *bytes)).collect();
        LogDirUsage { index, disk, may_receive, replicas }
    }

    #[test]
    fn the_smallest_sufficient_replica_moves_or_else_the_largest_that_fits() {
        let beside = |used| next_move(&[dir(0, true, &[600, 200, 40, 10]), dir(1, true, &[used])]);
        assert_eq!(beside(0), Some(((0, 1), 1)));
        assert_eq!(beside(700), Some(((0, 2), 1)));
        assert_eq!(beside(745), None);
    }

    proptest! {
        #[test]
        fn relief_moves_no_replica_twice_and_fills_no_target(
            drawn in vec((any::<bool>(), vec(50..=125u64, 0..=8)), 2..12),
        ) {
            let mut dirs = Vec::from_iter(drawn.iter().enumerate().map(|(at, one)| dir(at, one.0, &one.1)));
            dirs.push(dir(dirs.len(), true, &[50; 20]));

            let mut moved = BTreeSet::new();
            while let Some((key, target)) = next_move(&dirs) {
                prop_assert!(moved.insert(key));
                let source = &mut dirs[key.0];
                prop_assert!(source.disk.is_nearly_full());
                let at = source.replicas.iter().position(|one| one.0 == key).expect("its first directory");
                let (_, bytes) = source.replicas.remove(at);
                source.disk.available_bytes += bytes;

                let target = &mut dirs[target];
                target.replicas.push((key, bytes));
                target.disk.available_bytes -= bytes;
                prop_assert!(target.may_receive && target.disk.has_ample_room());
            }

            let is_relieved = !dirs[drawn.len()].disk.is_nearly_full();
            prop_assert!(is_relieved || !dirs.iter().any(|dir| dir.can_take(50)));
        }
    }
}

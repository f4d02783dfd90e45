//! Divides the partitions of one leader among its replica fetchers, and the memory among all fetchers. Pure.

use crate::log_dirs::ReplicaKey;

/// The default and the minimum size of a replica fetcher's window: the fetched bytes that may be waiting for
/// their flush.
const WINDOW_BYTES: usize = 4 << 20;
const WINDOW_BYTES_MIN: usize = 256 << 10;
/// By default a broker has one fetcher per this many cores, up to a maximum, and divides the fetchers among
/// the other brokers.
const CORES_PER_FETCHER: usize = 4;
const DEFAULT_FETCHERS_MAX: usize = 8;
/// The most replica fetchers per leader. Each is a connection, so a mistyped `num.replica.fetchers` must not
/// create thousands.
const FETCHERS_MAX: usize = 64;

/// The resources that a broker divides among all its replica fetchers.
#[derive(Clone, Copy, Debug)]
pub(super) struct FetcherResources {
    pub dirs: usize,
    pub cores: usize,
    /// The memory for fetched records that wait for their flush, summed over all fetchers.
    pub memory_bytes: usize,
    /// The number of other brokers, at least 1.
    pub peers: usize,
}

/// The subset of a leader's partitions that one replica fetcher copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FetcherAssignment {
    /// The index of the fetcher's log directory; `None` for all directories.
    dir: Option<usize>,
    number: usize,
    count: usize,
    /// The most fetched bytes of this fetcher that may be waiting for their flush.
    pub window_bytes: usize,
}

impl FetcherAssignment {
    pub const ALL: Self = Self { dir: None, number: 0, count: 1, window_bytes: WINDOW_BYTES };

    /// Divides one leader's partitions among fetchers. Each log directory gets its own fetchers, so that the
    /// slowest disk doesn't slow the others.
    pub fn divide(resources: FetcherResources, configured: Option<usize>) -> Vec<Self> {
        let FetcherResources { dirs, cores, peers, .. } = resources;
        let memory_bytes = resources.memory_bytes / peers;

        let by_cores = (cores / CORES_PER_FETCHER).min(DEFAULT_FETCHERS_MAX) / peers;
        let by_default = by_cores.min(memory_bytes / WINDOW_BYTES).div_ceil(dirs);
        let affordable = FETCHERS_MAX.min(memory_bytes / WINDOW_BYTES_MIN) / dirs;
        let count = configured.unwrap_or(by_default).min(affordable).max(1);
        let window_bytes = (memory_bytes / (dirs * count)).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES);

        let of_dir = |dir| (0..count).map(move |number| Self { dir: Some(dir), number, count, window_bytes });
        (0..dirs).flat_map(of_dir).collect()
    }

    pub fn contains(self, dir: usize, (topic, partition): ReplicaKey) -> bool {
        // Hash, because a leader has every n-th partition of a topic, and a plain remainder could assign them
        // all to one fetcher.
        let sum = (u128::from_be_bytes(topic.to_bytes()) as u32).wrapping_add_signed(partition.raw());
        let hash = u64::from(sum.wrapping_mul(0x9e37_79b9));
        self.dir.is_none_or(|own| own == dir) && (hash * self.count as u64) >> 32 == self.number as u64
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{PartitionId, TopicId};

    use super::*;

    const SMALL: FetcherResources =
        FetcherResources { dirs: 1, cores: 2, memory_bytes: usize::MAX, peers: 1 };

    #[test]
    fn each_partition_has_one_fetcher_and_each_fetcher_has_partitions() {
        let shares = FetcherAssignment::divide(FetcherResources { dirs: 2, ..SMALL }, Some(3));
        let keys = || (0..12).map(|at| (TopicId::from_bytes([7; 16]), PartitionId::new(3 * at)));
        assert!(keys().all(|key| shares.iter().filter(|share| share.contains(1, key)).count() == 1));
        assert!(shares[..3].iter().all(|share| keys().any(|key| share.contains(0, key))));
    }

    #[test]
    fn the_default_follows_the_cores_and_the_windows_the_memory() {
        let windows = |configured, cores, mib: usize| {
            let shares = FetcherAssignment::divide(
                FetcherResources { cores, memory_bytes: mib << 20, ..SMALL },
                configured,
            );
            Vec::from_iter(shares.iter().map(|share| share.window_bytes >> 20))
        };
        assert_eq!(windows(None, 2, 1000), [4]);
        assert_eq!(windows(None, 16, 1000), [4; 4]);
        assert_eq!(windows(None, 16, 4), [4]);
        assert_eq!(windows(Some(4), 2, 4), [1; 4]);
    }

    #[test]
    fn the_peers_share_the_default_fetchers_and_the_memory_but_each_gets_the_configured_ones() {
        let divide = |peers, configured| {
            let resources = FetcherResources { dirs: 1, cores: 128, memory_bytes: 32 << 20, peers };
            FetcherAssignment::divide(resources, configured)
        };
        assert_eq!([1, 2, 4, 5, 8, 99].map(|peers| divide(peers, None).len()), [8, 4, 2, 1, 1, 1]);

        let windows = Vec::from_iter(divide(8, Some(4)).iter().map(|share| share.window_bytes));
        assert_eq!(windows, [1 << 20; 4]);
    }

    #[test]
    fn many_directories_multiply_neither_the_memory_nor_the_most_connections() {
        let shares =
            FetcherAssignment::divide(FetcherResources { dirs: 12, memory_bytes: 4 << 20, ..SMALL }, Some(8));
        assert_eq!(shares.len(), 12);
        assert!(shares.iter().map(|share| share.window_bytes).sum::<usize>() <= 4 << 20);
        assert_eq!(FetcherAssignment::divide(FetcherResources { dirs: 12, ..SMALL }, Some(64)).len(), 60);
    }
}

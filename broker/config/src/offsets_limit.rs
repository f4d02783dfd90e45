//! How many committed offsets and share partitions each broker may hold under `loggos.group.offsets.max`.

use crate::BrokerConfig;
use crate::keys::broker::loggos_group_offsets_max;

/// The default for share partitions, and for offsets however little memory the coordinator has.
pub const LEAST_DEFAULT: usize = 200_000;
/// What an offset takes in the memory of every coordination server, as measured.
pub const BYTES_PER_OFFSET: u64 = 500;

/// By default the offsets get one part in so many of a coordination server's memory.
const MEMORY_DIVISOR: u64 = 4;
/// The most brokers that divide the limit. A group lies whole on one broker, so a share that shrank with
/// every new broker would refuse large groups in a cluster that is far below its limit.
const DIVISOR_MAX: usize = 3;

/// What a broker knows of the memory of the smallest coordination server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CoordinatorMemory {
    /// The broker has just started. It must not refuse what it accepted before its restart.
    #[default]
    NotYetQueried,
    /// No server reports its memory, as on an external ZooKeeper.
    Unreported,
    /// The least that a server has reported.
    Bytes(u64),
}

/// One broker's shares of the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerLimits {
    /// The committed offsets of the groups that the broker coordinates.
    pub offsets: usize,
    /// The partitions of its share groups.
    pub share_partitions: usize,
}

impl BrokerLimits {
    /// The shares of each of so many `brokers`.
    ///
    /// Memory lowers only the built-in default. The brokers' agreement holds that default back while one of
    /// them has a lower limit.
    pub fn new(configs: &BrokerConfig, brokers: usize, memory: CoordinatorMemory) -> Self {
        let limit = configs.loggos_group_offsets_max;
        let share = limit / divisor(brokers);
        if !configs.sources().is_built_in(loggos_group_offsets_max, limit) {
            return Self { offsets: share, share_partitions: share };
        }

        let least = LEAST_DEFAULT / divisor(brokers);
        let affordable = match memory {
            CoordinatorMemory::NotYetQueried => share,
            CoordinatorMemory::Unreported => least,
            CoordinatorMemory::Bytes(bytes) => {
                let of_cluster = bytes / MEMORY_DIVISOR / BYTES_PER_OFFSET;
                usize::try_from(of_cluster).unwrap_or(usize::MAX) / brokers.max(1)
            }
        };
        Self { offsets: affordable.min(share).max(least), share_partitions: least }
    }
}

/// By how much the limit exceeds the share of each of so many `brokers`.
pub fn divisor(brokers: usize) -> usize {
    brokers.clamp(1, DIVISOR_MAX)
}

/// The warning of a restore or an import that brings more `offsets` than `limit`.
pub fn excess_warning(offsets: usize, limit: usize) -> Option<String> {
    (offsets > limit).then(|| {
        format!(
            "Warning: the groups have {offsets} committed offsets, and all are kept. But at a limit of \
             {limit}, new groups can't commit: loggos.group.offsets.max must allow more than {offsets}. Run \
             `loggos doctor` afterwards."
        )
    })
}

#[cfg(test)]
mod tests {
    use super::CoordinatorMemory::{Bytes, NotYetQueried, Unreported};
    use super::*;
    use crate::{ConfigSources, Configs};

    const GIB: u64 = 1 << 30;

    fn limit_of(value: &str) -> Configs {
        [(loggos_group_offsets_max.name.to_owned(), value.to_owned())].into()
    }

    fn limits(sources: ConfigSources, brokers: usize, memory: CoordinatorMemory) -> (usize, usize) {
        let limits = BrokerLimits::new(&BrokerConfig::new(sources), brokers, memory);
        (limits.offsets, limits.share_partitions)
    }

    #[test]
    fn the_default_is_a_million_offsets_as_far_as_they_fit_a_quarter_of_the_memory() {
        let offsets = |brokers, memory| limits(ConfigSources::default(), brokers, memory).0;
        assert_eq!(offsets(1, Bytes(2 * GIB)), 1_000_000);
        assert_eq!(offsets(1, Bytes(GIB)), 536_870);
        assert_eq!(offsets(1, Bytes(GIB / 4)), 200_000);
        assert_eq!([offsets(1, NotYetQueried), offsets(1, Unreported)], [1_000_000, 200_000]);

        assert_eq!([3, 9, 27].map(|brokers| offsets(brokers, Bytes(2 * GIB))), [333_333, 119_304, 66_666]);
        assert_eq!(limits(ConfigSources::default(), 1, Bytes(64 * GIB)), (1_000_000, 200_000));
    }

    #[test]
    fn a_limit_that_is_set_holds_whatever_the_memory() {
        let set = ConfigSources { startup: limit_of("1000000"), ..ConfigSources::default() };
        assert_eq!(limits(set, 1, Unreported), (1_000_000, 1_000_000));
    }

    #[test]
    fn an_agreement_on_a_lower_limit_holds_the_default_back() {
        let agreed = ConfigSources { agreed: limit_of("200000"), ..ConfigSources::default() };
        assert_eq!(limits(agreed, 1, Bytes(64 * GIB)), (200_000, 200_000));
    }

    #[test]
    fn growing_beyond_three_brokers_lowers_no_share_of_a_set_limit() {
        let set = ConfigSources { startup: limit_of("600"), ..ConfigSources::default() };
        let shares = [0, 1, 2, 3, 4, 100].map(|brokers| limits(set.clone(), brokers, Unreported).0);
        assert_eq!(shares, [600, 600, 300, 200, 200, 200]);
    }

    #[test]
    fn only_an_excess_is_warned_of() {
        assert_eq!(excess_warning(5, 5), None);

        let warning = excess_warning(9, 5).expect("an excess");
        assert!(warning.contains("a limit of 5") && warning.contains("more than 9"), "{warning}");
    }
}

//! How many committed offsets and share partitions each broker may hold under `loggos.group.offsets.max`, and
//! how much memory they may take.

use crate::BrokerConfig;
use crate::keys::broker::loggos_group_offsets_max;
use crate::offset_usage::OffsetUsage;

/// The default count of share partitions, and of offsets where no coordination server reports its memory.
const LOW_DEFAULT: usize = 200_000;
/// The memory that an external ZooKeeper is assumed to have: about its default heap.
const ASSUMED_MEMORY: u64 = 1 << 30;
/// The least memory that the sizing guide allows a busy server.
const SMALL_SERVER_MEMORY: usize = 256 << 20;

/// What a busy server needs however few offsets it has, for its Paxos log and its queue of commits.
const BASE_MEMORY: usize = 128 << 20;
/// By default the offsets get one part in so many of the rest of a coordination server's memory. Snapshots,
/// the Paxos log and a restart need about twice as much again.
const MEMORY_DIVISOR: usize = 4;
/// A broker's own share gets one part in so many of that broker's memory. A broker without a coordination
/// server holds less than half of what an offset counts.
const BROKER_MEMORY_DIVISOR: usize = 2;
/// Share partitions get so many percent of the offsets' bytes, in addition.
const SHARE_PARTITIONS_PERCENT: usize = 25;
/// The most brokers that divide the count. A group lies whole on one broker, so a share that shrank with
/// every new broker would refuse large groups in a cluster that is far below its limit.
const DIVISOR_MAX: usize = 3;

/// A limit that every cluster with enough memory for a busy server has by default.
pub const LEAST_DEFAULT: OffsetUsage =
    OffsetUsage { count: LOW_DEFAULT, bytes: (SMALL_SERVER_MEMORY - BASE_MEMORY) / MEMORY_DIVISOR };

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

/// The memory of the processes that hold a broker's offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AvailableMemory {
    /// Each coordination server holds the offsets of all brokers.
    pub coordinator: CoordinatorMemory,
    /// The broker's own memory, if known.
    pub broker: Option<u64>,
}

/// One broker's shares of the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerLimits {
    /// The committed offsets of the groups that the broker coordinates.
    pub offsets: OffsetUsage,
    /// The partitions of its share groups.
    pub share_partitions: OffsetUsage,
    /// Whether the shares may still fall, because the coordinator's memory is not known yet.
    pub is_provisional: bool,
}

impl BrokerLimits {
    /// The shares of each of so many `brokers`.
    ///
    /// Only the built-in default limits bytes. The brokers' agreement holds that default back while one of
    /// them has a lower limit.
    pub fn new(configs: &BrokerConfig, brokers: usize, memory: AvailableMemory) -> Self {
        let limit = configs.loggos_group_offsets_max;
        let share = limit / divisor(brokers);
        if !configs.sources().is_built_in(loggos_group_offsets_max, limit) {
            let share = OffsetUsage::count_limit(share);
            return Self { offsets: share, share_partitions: share, is_provisional: false };
        }

        let low_share = LOW_DEFAULT / divisor(brokers);
        let part = |bytes: u64, parts: usize| usize::try_from(bytes).unwrap_or(usize::MAX) / parts;
        let (count, in_coordinator) = match memory.coordinator {
            CoordinatorMemory::NotYetQueried => (share, usize::MAX),
            CoordinatorMemory::Unreported => {
                (low_share, part(ASSUMED_MEMORY, MEMORY_DIVISOR * divisor(brokers)))
            }
            CoordinatorMemory::Bytes(bytes) => {
                // A tiny server still gets some offsets.
                let rest = bytes.saturating_sub(BASE_MEMORY as u64).max(bytes / 4);
                (share, part(rest, MEMORY_DIVISOR * brokers.max(1)))
            }
        };
        let in_broker = memory.broker.map_or(usize::MAX, |bytes| part(bytes, BROKER_MEMORY_DIVISOR));

        let offsets = OffsetUsage { count, bytes: in_coordinator.min(in_broker) };
        Self {
            offsets,
            share_partitions: OffsetUsage { count: low_share, ..offsets.percent(SHARE_PARTITIONS_PERCENT) },
            is_provisional: memory.coordinator == CoordinatorMemory::NotYetQueried,
        }
    }
}

/// By how much the limit exceeds the share of each of so many `brokers`.
pub fn divisor(brokers: usize) -> usize {
    brokers.clamp(1, DIVISOR_MAX)
}

/// The warning of a restore or an import that brings more `offsets` than fit into `limit`.
pub fn excess_warning(offsets: OffsetUsage, limit: OffsetUsage) -> Option<String> {
    let count = offsets.count;
    let obstacle = if offsets.bytes > limit.bytes {
        let needed_mib = (offsets.bytes * MEMORY_DIVISOR + BASE_MEMORY).div_ceil(1 << 20);
        format!("new groups can commit only if each coordination server has over {needed_mib} MiB of memory")
    } else if count > limit.count {
        format!(
            "at a limit of {}, new groups can't commit: loggos.group.offsets.max must allow more than {count}",
            limit.count
        )
    } else {
        return None;
    };

    Some(format!(
        "Warning: the groups have {count} committed offsets, and all are kept. But {obstacle}. Run `loggos \
         doctor` afterwards."
    ))
}

#[cfg(test)]
mod tests {
    use super::CoordinatorMemory::{Bytes, NotYetQueried, Unreported};
    use super::*;
    use crate::{ConfigSources, Configs};

    const GIB: u64 = 1 << 30;
    const MIB: usize = 1 << 20;

    fn limit_of(value: &str) -> Configs {
        [(loggos_group_offsets_max.name.to_owned(), value.to_owned())].into()
    }

    fn limits(sources: ConfigSources, brokers: usize, coordinator: CoordinatorMemory) -> BrokerLimits {
        let memory = AvailableMemory { coordinator, broker: Some(64 * GIB) };
        BrokerLimits::new(&BrokerConfig::new(sources), brokers, memory)
    }

    #[test]
    fn the_default_is_a_million_offsets_as_far_as_they_fit_a_quarter_of_the_memory() {
        let usual = |brokers, memory| {
            OffsetUsage::default().capacity(limits(ConfigSources::default(), brokers, memory).offsets)
        };
        assert_eq!(usual(1, Bytes(2 * GIB)), 1_000_000);
        assert_eq!(usual(1, Bytes(GIB)), 469_762);
        assert_eq!(usual(1, Bytes(GIB / 4)), 67_108);
        assert_eq!([usual(1, NotYetQueried), usual(1, Unreported)], [1_000_000, 200_000]);
        assert_eq!([3, 9, 27].map(|brokers| usual(brokers, Bytes(2 * GIB))), [333_333, 111_848, 37_282]);

        let shares = limits(ConfigSources::default(), 1, Bytes(2 * GIB)).share_partitions;
        assert_eq!(shares, OffsetUsage { count: 200_000, bytes: 120 * MIB });
    }

    #[test]
    fn a_small_broker_of_a_large_coordinator_takes_what_fits_itself() {
        let memory = AvailableMemory { coordinator: Bytes(64 * GIB), broker: Some(GIB / 4) };
        let limits = BrokerLimits::new(&BrokerConfig::new(ConfigSources::default()), 3, memory);
        assert_eq!(limits.offsets.bytes, 128 * MIB);
    }

    #[test]
    fn a_limit_that_is_set_holds_whatever_the_memory() {
        let set = ConfigSources { startup: limit_of("1000000"), ..ConfigSources::default() };
        let any = OffsetUsage::count_limit(1_000_000);
        let expected = BrokerLimits { offsets: any, share_partitions: any, is_provisional: false };
        assert_eq!([NotYetQueried, Bytes(1)].map(|memory| limits(set.clone(), 1, memory)), [expected; 2]);
    }

    #[test]
    fn an_agreement_on_a_lower_limit_holds_the_default_back() {
        let agreed = ConfigSources { agreed: limit_of("200000"), ..ConfigSources::default() };
        assert_eq!(limits(agreed, 1, Bytes(64 * GIB)).offsets, OffsetUsage::count_limit(200_000));
    }

    #[test]
    fn growing_beyond_three_brokers_lowers_no_share_of_a_set_limit() {
        let set = ConfigSources { startup: limit_of("600"), ..ConfigSources::default() };
        let shares =
            [0, 1, 2, 3, 4, 100].map(|brokers| limits(set.clone(), brokers, Unreported).offsets.count);
        assert_eq!(shares, [600, 600, 300, 200, 200, 200]);
    }

    #[test]
    fn only_an_excess_is_warned_of() {
        let limit = OffsetUsage { count: 5, bytes: MIB };
        assert_eq!(excess_warning(limit, limit), None);

        let warning = excess_warning(OffsetUsage { count: 9, ..limit }, limit).expect("an excess");
        assert!(warning.contains("a limit of 5") && warning.contains("more than 9"), "{warning}");

        let warning = excess_warning(OffsetUsage { bytes: 2 * MIB, ..limit }, limit).expect("an excess");
        assert!(warning.contains("over 136 MiB"), "{warning}");
    }
}

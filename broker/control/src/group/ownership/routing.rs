//! Chooses the broker that coordinates a group. The choice depends only on the group id and on which brokers
//! are eligible, so all brokers with the same metadata agree. With rendezvous hashing (Thaler and Ravishankar
//! 1998), only a lost broker's groups move, evenly to the other brokers, and only those groups move back when
//! it returns. Pure.

use loggos_protocol::ids::BrokerId;

/// The group's coordinator, by rendezvous hashing: the broker with the highest hash of its id and the group
/// id. `None` if `brokers` is empty.
pub fn coordinator_of(brokers: impl Iterator<Item = BrokerId>, group: &str) -> Option<BrokerId> {
    let seed = fnv(group);
    brokers.max_by_key(|id| (mix(seed ^ mix(u64::from(id.raw().cast_unsigned()) + 1)), *id))
}

/// The FNV-1a hash, which is the same on every machine and in every release.
fn fnv(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// The finalizer of SplitMix64, which spreads FNV hashes that lie close together.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn ids(range: std::ops::Range<i32>) -> impl Iterator<Item = BrokerId> + Clone {
        range.map(BrokerId::new)
    }

    #[test]
    fn groups_are_spread_evenly() {
        let mut counts: BTreeMap<BrokerId, usize> = BTreeMap::new();
        for n in 0..10_000 {
            *counts
                .entry(coordinator_of(ids(1001..1006), &format!("group-{n}")).expect("live"))
                .or_default() += 1;
        }
        assert_eq!(counts.len(), 5);
        assert!(counts.values().all(|count| (1_800..2_200).contains(count)), "{counts:?}");
    }

    #[test]
    fn only_the_lost_brokers_groups_move_and_they_spread() {
        let lost = BrokerId::new(3);
        let mut successors: BTreeMap<BrokerId, usize> = BTreeMap::new();
        for n in 0..3_000 {
            let group = format!("g{n}");
            let before = coordinator_of(ids(1..6), &group).expect("live");
            let after = coordinator_of(ids(1..6).filter(|id| *id != lost), &group).expect("live");
            if before == lost {
                *successors.entry(after).or_default() += 1;
            } else {
                assert_eq!(before, after, "{group} moved without need");
            }
        }
        assert_eq!(successors.len(), 4, "{successors:?}");
    }

    #[test]
    fn the_coordinator_is_the_same_in_every_release_and_in_any_order() {
        let names: Vec<i32> = ["orders", "a", "ü", ""]
            .iter()
            .map(|group| coordinator_of(ids(1001..1004), group).expect("live").raw())
            .collect();
        assert_eq!(names, GOLDEN);
        for group in ["orders", "a"] {
            let back: Vec<BrokerId> = ids(1001..1004).collect();
            assert_eq!(coordinator_of(back.into_iter().rev(), group), coordinator_of(ids(1001..1004), group));
        }
        assert_eq!(coordinator_of(ids(0..0), "orders"), None);
    }

    const GOLDEN: [i32; 4] = [1002, 1001, 1001, 1002];
}

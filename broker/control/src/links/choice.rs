//! Chooses which brokers to demote, so that no bad network link remains between the other brokers. A demoted
//! broker keeps running, but gives up its partition leaderships and coordinator roles. Pure.

use std::collections::BTreeSet;

use loggos_protocol::ids::BrokerId;

use crate::metadata::BrokerLink;

/// The brokers to demote (relieve of leaderships and coordinator roles): at least one end of each `bad`
/// network link. `None` if that would be half of the live `brokers` or more. The fault is then in the network
/// and not in a broker, and the few remaining brokers could not do the work of all.
///
/// The brokers that are `demoted` already are kept if they cover all bad links, because each change makes
/// clients reconnect. Otherwise the broker with the most bad links is chosen first. Ties go to a broker that
/// is demoted already, and then to the highest `rank`.
pub(super) fn choose<Rank: Ord>(
    bad: &BTreeSet<BrokerLink>,
    brokers: usize,
    demoted: &BTreeSet<BrokerId>,
    rank: impl Fn(BrokerId) -> Rank,
) -> Option<BTreeSet<BrokerId>> {
    debug_assert!(bad.iter().all(|link| link.is_between_two()), "a broker has a link to itself");
    let is_minority = |chosen: &BTreeSet<BrokerId>| chosen.is_empty() || 2 * chosen.len() < brokers;

    let kept = without_needless(bad, demoted.clone());
    if remaining(bad, &kept).is_empty() && is_minority(&kept) {
        return Some(kept);
    }

    let mut chosen = BTreeSet::new();
    loop {
        let links = remaining(bad, &chosen);
        let links_at = |broker: BrokerId| links.iter().filter(|link| link.ends().contains(&broker)).count();
        let ends = BTreeSet::from_iter(links.iter().flat_map(|link| link.ends()));
        let next = ends.into_iter().max_by_key(|end| (links_at(*end), demoted.contains(end), rank(*end)));
        let Some(next) = next else { break };
        let is_new = chosen.insert(next);
        assert!(is_new, "a link remains although one of its ends is demoted");
    }

    let needed = without_needless(bad, chosen);
    debug_assert!(remaining(bad, &needed).is_empty(), "a bad link stays in use");
    Some(needed).filter(is_minority)
}

/// The `bad` network links that are not dealt with yet: neither of their two brokers is in `demoted`.
fn remaining(bad: &BTreeSet<BrokerLink>, demoted: &BTreeSet<BrokerId>) -> Vec<BrokerLink> {
    bad.iter().copied().filter(|link| !link.ends().iter().any(|end| demoted.contains(end))).collect()
}

/// Removes from `demoted` each broker that has no bad link, or has bad links only to other demoted brokers.
fn without_needless(bad: &BTreeSet<BrokerLink>, mut demoted: BTreeSet<BrokerId>) -> BTreeSet<BrokerId> {
    for broker in demoted.clone() {
        let mut peers = bad.iter().filter_map(|link| link.other_end(broker));
        if peers.all(|peer| demoted.contains(&peer)) {
            demoted.remove(&broker);
        }
    }
    demoted
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn links(pairs: impl IntoIterator<Item = (i32, i32)>) -> BTreeSet<BrokerLink> {
        let pairs = pairs.into_iter().filter(|(one, other)| one != other);
        pairs.map(|(one, other)| BrokerLink::between(BrokerId::new(one), BrokerId::new(other))).collect()
    }

    proptest! {
        #[test]
        fn a_choice_is_a_needed_minority_that_ends_each_bad_link_and_is_kept(
            brokers in 2..9i32,
            pairs in vec((0..8i32, 0..8i32), 0..10),
            demoted in btree_set(0..8i32, 0..4),
        ) {
            let bad = links(pairs.into_iter().map(|(one, other)| (one % brokers, other % brokers)));
            let demoted = BTreeSet::from_iter(demoted.into_iter().map(BrokerId::new));
            let brokers = brokers as usize;

            let chosen = choose(&bad, brokers, &demoted, |id| id.raw());
            prop_assert!(chosen.is_some() || brokers < 3 || bad.len() > 1, "one link is always dealt with");
            if let Some(chosen) = chosen {
                prop_assert!(remaining(&bad, &chosen).is_empty());
                prop_assert!(2 * chosen.len() < brokers);
                for broker in &chosen {
                    let others = &chosen - &BTreeSet::from([*broker]);
                    prop_assert!(!remaining(&bad, &others).is_empty(), "a broker is demoted for nothing");
                }

                let again = choose(&bad, brokers, &chosen, |id| -id.raw());
                prop_assert_eq!(again, Some(chosen));
            }
        }

        #[test]
        fn a_broker_with_all_links_bad_is_the_only_one_demoted(
            brokers in 3..51i32,
            faulty in 0..51i32,
            mistaken in 0..51i32,
        ) {
            let faulty = faulty % brokers;
            let bad = links((0..brokers).map(|other| (faulty, other)));
            let demoted = BTreeSet::from([BrokerId::new(mistaken % brokers)]);

            let chosen = choose(&bad, brokers as usize, &demoted, |id| id.raw());
            prop_assert_eq!(chosen, Some(BTreeSet::from([BrokerId::new(faulty)])));
        }

        #[test]
        fn nobody_is_demoted_when_all_links_are_bad(brokers in 2..12i32, demoted in btree_set(0..12i32, 0..4)) {
            let bad = links((0..brokers).flat_map(|one| (0..brokers).map(move |other| (one, other))));
            let demoted = BTreeSet::from_iter(demoted.into_iter().map(BrokerId::new));

            let chosen = choose(&bad, brokers as usize, &demoted, |id| id.raw());
            prop_assert_eq!(chosen, None);
        }
    }
}

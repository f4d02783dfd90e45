//! Groups of both protocols under churn, in virtual time: members that join, leave, die, rejoin under their
//! instance ids, lose responses, linger as zombies, and commit revoked partitions; classic members alone, and
//! among KIP-848's, so that groups are upgraded and downgraded; topics that grow; brokers that are lost, with
//! or without their last write. One seed is one run; a failing one is replayed by `LOGGOS_GROUP_SEED=<seed>
//! cargo test -p loggos-broker --test group_sim`.

mod client;
mod share;
mod torn;
mod world;

use world::{Protocols, run};

const SEEDS: u64 = 300;

fn seeds(run: fn(u64)) {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = match number("LOGGOS_GROUP_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("LOGGOS_GROUP_SEEDS").unwrap_or(SEEDS),
    };
    for seed in seeds {
        let outcome = std::panic::catch_unwind(|| run(seed));
        assert!(
            outcome.is_ok(),
            "replay: LOGGOS_GROUP_SEED={seed} cargo test -p loggos-broker --test group_sim"
        );
    }
}

#[test]
fn every_partition_has_exactly_one_owner_in_a_classic_generation() {
    seeds(|seed| run(seed, Protocols::Classic));
}

#[test]
fn no_partition_has_two_readers_and_every_group_stabilizes_with_mixed_protocols() {
    seeds(|seed| run(seed, Protocols::Mixed));
}

#[test]
fn no_member_of_a_share_group_misses_an_assignment_and_all_partitions_are_shared() {
    seeds(share::run);
}

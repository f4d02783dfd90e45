//! Assigns the replicas of new partitions.
//!
//! A partition's leader is a broker that leads the fewest of its topic, and among those the fewest overall,
//! which is round robin across topics in a balanced cluster. The followers are Kafka's, at a shift that moves
//! with each partition that a broker leads, so that a lost broker's load spreads over all others. Racks are
//! interleaved, and no rack gets a second replica while another has none.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, PartitionId};

use crate::cluster::{Broker, BrokerState, Disk, Presence, are_distinct};
use crate::plan::Load;

/// The default replication factor, which survives the loss of one broker. Topics that are marked as short of
/// replicas grow to it, and with fewer, brokers imply no `min.insync.replicas`.
pub const REPLICAS: usize = 3;

/// A tier is used only if those before it have too few brokers for the replication factor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    Preferred,
    FullDisk,
    /// Drained or in maintenance.
    Resting,
}

#[derive(Clone, Copy)]
struct Candidate<'a> {
    id: BrokerId,
    rack: Option<&'a str>,
    tier: Tier,
}

/// Assigns `count` more partitions to a topic whose preferred leaders are `had`, and adds them to `loads`.
/// `None` if fewer than `factor` brokers are live and not retiring.
pub fn place(
    brokers: &BTreeMap<BrokerId, Broker>,
    loads: &mut BTreeMap<BrokerId, Load>,
    had: &[BrokerId],
    count: i32,
    factor: usize,
) -> Option<BTreeMap<PartitionId, Vec<BrokerId>>> {
    let ring = interleaved(candidates(brokers, factor)?);
    let led_by = |candidate: &Candidate<'_>| had.iter().filter(|leader| **leader == candidate.id).count();
    let mut led_of_topic: Vec<usize> = ring.iter().map(led_by).collect();

    let first = i32::try_from(had.len()).ok()?;
    let mut assignment = BTreeMap::new();
    for number in first..first.checked_add(count)? {
        let led_in_all = |at: usize| loads.get(&ring[at].id).map_or(0, |load| load.leaders);
        let leader = (0..ring.len())
            .min_by_key(|at| (ring[*at].tier == Tier::Resting, led_of_topic[*at], led_in_all(*at)))?;
        let replicas = replicas(&ring, leader, led_in_all(leader), factor);
        assert_eq!(replicas.len(), factor, "a new partition lacks its replication factor");
        debug_assert!(are_distinct(&replicas), "a broker gets two replicas of a new partition");

        led_of_topic[leader] += 1;
        loads.entry(ring[leader].id).or_default().leaders += 1;
        for broker in &replicas {
            loads.entry(*broker).or_default().replicas += 1;
        }
        assignment.insert(PartitionId::new(number), replicas);
    }
    Some(assignment)
}

/// The brokers of the tiers that `factor` replicas need.
fn candidates(brokers: &BTreeMap<BrokerId, Broker>, factor: usize) -> Option<Vec<Candidate<'_>>> {
    let mut candidates = Vec::new();
    for (id, broker) in brokers.iter().filter(|(_, broker)| broker.presence == Presence::Live) {
        let tier = match broker.state {
            BrokerState::Retiring => continue,
            BrokerState::Maintenance | BrokerState::Drained => Tier::Resting,
            BrokerState::Active if broker.disk.is_some_and(Disk::is_nearly_full) => Tier::FullDisk,
            BrokerState::Active => Tier::Preferred,
        };
        candidates.push(Candidate { id: *id, rack: broker.rack.as_deref(), tier });
    }

    let mut tiers: Vec<Tier> = candidates.iter().map(|candidate| candidate.tier).collect();
    tiers.sort_unstable();
    let last_needed = *tiers.get(factor.checked_sub(1)?)?;
    candidates.retain(|candidate| candidate.tier <= last_needed);
    Some(candidates)
}

/// Brokers of different racks side by side.
fn interleaved(candidates: Vec<Candidate<'_>>) -> Vec<Candidate<'_>> {
    let mut racks: BTreeMap<Option<&str>, Vec<Candidate<'_>>> = BTreeMap::new();
    for candidate in candidates {
        racks.entry(candidate.rack).or_default().push(candidate);
    }

    let longest = racks.values().map(Vec::len).max().unwrap_or(0);
    (0..longest).flat_map(|at| racks.values().filter_map(move |rack| rack.get(at).copied())).collect()
}

/// The broker at `leader` in the ring, and followers from `shift` places after it.
fn replicas(ring: &[Candidate<'_>], leader: usize, shift: usize, factor: usize) -> Vec<BrokerId> {
    let others = ring.len() - 1;
    let mut followers: Vec<Candidate<'_>> =
        (0..others).map(|step| ring[(leader + 1 + (shift + step) % others) % ring.len()]).collect();

    let mut chosen = vec![ring[leader]];
    while chosen.len() < factor {
        let is_used = |rack: Option<&str>| rack.is_some() && chosen.iter().any(|other| other.rack == rack);
        let next = (0..followers.len()).min_by_key(|at| (followers[*at].tier, is_used(followers[*at].rack)));
        chosen.push(followers.remove(next.expect("the ring has a broker for each replica")));
    }
    chosen.iter().map(|candidate| candidate.id).collect()
}

//! The rules for electing a partition's leader: after a broker has left, returned or restarted, or to replace
//! a working leader. Pure.

use loggos_protocol::ids::{BrokerId, LeaderEpoch};
use loggos_protocol::registry::record::{Elr, PartitionState};

use crate::metadata::PartitionView;

/// The result of a leader election: a partition's next leader, leader epoch, ISR and ELR.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderAndIsr {
    pub leader: BrokerId,
    pub leader_epoch: LeaderEpoch,
    pub isr: Vec<BrokerId>,
    /// The eligible leader replicas (ELR, KIP-966): replicas outside the ISR that have every committed
    /// record. They are stored only while the ISR is smaller than `min.insync.replicas`.
    pub elr: Elr,
}

impl LeaderAndIsr {
    /// The state of the next leader epoch, in which the replicas that leave the ISR join the ELR.
    fn next(partition: &PartitionView, leader: BrokerId, isr: Vec<BrokerId>) -> Self {
        let elr = partition.elr.joined_by(partition.isr.iter().copied(), |broker| !isr.contains(broker));

        let was_complete = |broker| partition.isr.contains(broker) || partition.elr.replicas.contains(broker);
        assert!(isr.iter().all(was_complete), "a clean election admits a replica that may lack records");
        assert!(
            elr.replicas.iter().all(was_complete),
            "a replica becomes eligible without having been in sync"
        );
        assert!(
            elr.replicas.iter().all(|broker| !isr.contains(broker)),
            "a replica is in the ISR and the ELR"
        );
        // A stored state may already have a leader outside its ISR. An election may keep such a leader, but
        // never choose one.
        debug_assert!(
            leader == BrokerId::NONE || leader == partition.leader || isr.contains(&leader),
            "a new leader is not in sync"
        );

        Self { leader, leader_epoch: partition.leader_epoch.next(), isr, elr }
    }
}

/// Elects a leader if the current leader is dead, missing or has restarted; `None` if the partition's state
/// stays as it is.
///
/// The first live replica of the ISR leads, or else of the ELR. Without such a replica, the partition is
/// offline and keeps its last ISR. A leader that `has_restarted` gets a new epoch, because it may have lost
/// unflushed offsets (decision 0005).
///
/// A clean election picks a replica that has received every committed record: a record is committed only when
/// the whole ISR has it, and nothing was committed since a member of the ELR left the ISR. Each election
/// raises the leader epoch, which fences the old leader.
pub fn elect(
    partition: &PartitionView,
    is_alive: impl Fn(BrokerId) -> bool,
    has_restarted: bool,
) -> Option<LeaderAndIsr> {
    let alive_in_sync: Vec<BrokerId> =
        partition.isr.iter().copied().filter(|broker| is_alive(*broker)).collect();
    let leader_stays = partition.leader != BrokerId::NONE && is_alive(partition.leader) && !has_restarted;
    if leader_stays {
        return None;
    }

    let first_in_sync = partition.replicas.iter().copied().find(|replica| alive_in_sync.contains(replica));
    let first_eligible = || {
        let is_eligible = |replica: &BrokerId| partition.elr.replicas.contains(replica) && is_alive(*replica);
        partition.replicas.iter().copied().find(is_eligible)
    };

    if let Some(leader) = first_in_sync {
        Some(LeaderAndIsr::next(partition, leader, alive_in_sync))
    } else if let Some(leader) = first_eligible() {
        Some(LeaderAndIsr::next(partition, leader, vec![leader]))
    } else if partition.leader != BrokerId::NONE {
        Some(LeaderAndIsr::next(partition, BrokerId::NONE, partition.isr.clone()))
    } else {
        // The partition is offline already.
        None
    }
}

/// The partition's state after `broker` has restarted on a different data directory, such as an empty one.
/// The broker leaves the ISR and the ELR; `None` if it was in neither.
///
/// If no other live broker leads, the old directory still has all acknowledged records. The state then notes
/// in `awaited` that the broker may lead if it returns with that directory, which is identified by
/// `incarnation`, the id of the broker's last run there.
pub fn disown(
    state: &PartitionState,
    broker: BrokerId,
    incarnation: &str,
    is_alive: impl Fn(BrokerId) -> bool,
) -> Option<PartitionState> {
    let mut next = without(state, broker)?;
    if next.leader != BrokerId::NONE && is_alive(next.leader) {
        next.awaited.clear();
    } else {
        next.leader = BrokerId::NONE;
        next.awaited.insert(broker, incarnation.to_owned());
    }
    Some(next)
}

/// The partition's state once the replica on `broker` may lack acknowledged records, and so must not be
/// elected cleanly. Removes the broker from the ISR, the ELR and `awaited` (brokers that may lead if they
/// return with their former data directory). `None` if the broker is in none of the three, or is the only
/// broker in them.
pub fn distrust(
    state: &PartitionState,
    broker: BrokerId,
    is_alive: impl Fn(BrokerId) -> bool,
) -> Option<PartitionState> {
    let mut next = match without(state, broker) {
        Some(next) => next,
        None if state.awaited.contains_key(&broker) => {
            let mut next = state.clone();
            next.leader_epoch = state.leader_epoch.next();
            next
        }
        None => return None,
    };
    next.awaited.remove(&broker);
    if next.isr.is_empty() && next.elr.is_empty() && next.awaited.is_empty() {
        return None;
    }

    if state.leader == broker {
        next.leader = next.isr.iter().copied().find(|other| is_alive(*other)).unwrap_or(BrokerId::NONE);
    }
    Some(next)
}

/// The state with `broker` in neither the ISR nor the ELR; `None` if that is so already.
fn without(state: &PartitionState, broker: BrokerId) -> Option<PartitionState> {
    if !state.isr.contains(&broker) && !state.elr.replicas.contains(&broker) {
        return None;
    }

    let mut next = state.clone();
    next.isr.retain(|other| *other != broker);
    next.elr = state.elr.filtered(|other| *other != broker);
    next.successor = None;
    if state.leader == broker {
        next.leader = BrokerId::NONE;
    }
    // Always bump the leader epoch. If the leader has restarted meanwhile, it would take this newer state for
    // its re-election, and must not reuse an epoch from before its restart (decision 0005).
    next.leader_epoch = state.leader_epoch.next();

    debug_assert!(
        next.leader != broker || broker == BrokerId::NONE,
        "a replica outside the ISR goes on leading"
    );
    Some(next)
}

/// For a partition without a leader: the brokers that had restarted on another data directory, and now run
/// again on the directory that has all the records. `is_back` checks whether a broker's current directory
/// holds the data of an incarnation (one run of that broker).
pub fn returned(partition: &PartitionView, is_back: impl Fn(BrokerId, &str) -> bool) -> Vec<BrokerId> {
    if partition.leader != BrokerId::NONE {
        return Vec::new();
    }

    let back = partition.awaited.iter().filter(|(broker, incarnation)| is_back(**broker, incarnation));
    back.map(|(broker, _)| *broker).filter(|broker| partition.replicas.contains(broker)).collect()
}

/// A copy of the partition with the `returned` brokers added to its ISR, as input to an election. These
/// brokers are back on the data directories that have all the records.
pub fn rejoined(partition: &PartitionView, returned: &[BrokerId]) -> PartitionView {
    let isr = [&partition.isr[..], returned].concat();
    PartitionView { isr, ..partition.clone() }
}

/// Why a requested election can't be held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionError {
    /// The partition has the requested leader already.
    NotNeeded,
    /// The preferred replica is dead or not in sync.
    PreferredNotAvailable,
    /// No replica that may lead is alive.
    NoneEligible,
}

/// Elects the preferred replica, which is the first in the replica list. The replica must be in the ISR, so
/// it has every committed record.
///
/// # Errors
///
/// The preferred replica leads already, or is dead or out of sync.
pub fn prefer(
    partition: &PartitionView,
    is_alive: impl Fn(BrokerId) -> bool,
) -> Result<LeaderAndIsr, ElectionError> {
    let preferred = partition.replicas.first().copied().unwrap_or(BrokerId::NONE);
    if partition.leader == preferred {
        return Err(ElectionError::NotNeeded);
    }
    if !is_alive(preferred) || !partition.isr.contains(&preferred) {
        return Err(ElectionError::PreferredNotAvailable);
    }
    Ok(LeaderAndIsr::next(partition, preferred, partition.isr.clone()))
}

/// Elects the first ISR member other than the current leader for which `may_lead` holds. The current leader
/// stays in the ISR. Like every member of the ISR, the new leader has every committed record. `None` if there
/// is no such replica.
pub fn hand_over(partition: &PartitionView, may_lead: impl Fn(BrokerId) -> bool) -> Option<LeaderAndIsr> {
    let is_successor = |replica: &BrokerId| {
        *replica != partition.leader && partition.isr.contains(replica) && may_lead(*replica)
    };
    let successor = partition.replicas.iter().copied().find(is_successor)?;
    Some(LeaderAndIsr::next(partition, successor, partition.isr.clone()))
}

/// Forces the end of a planned leadership transfer that the leader has not carried out. The designated
/// `successor` becomes leader if it is alive: it is in the ISR, and so has every committed record. Otherwise
/// the current leader stays.
pub fn end_handover(partition: &PartitionView, is_alive: impl Fn(BrokerId) -> bool) -> LeaderAndIsr {
    let successor = partition.successor.filter(|successor| is_alive(*successor));
    LeaderAndIsr::next(partition, successor.unwrap_or(partition.leader), partition.isr.clone())
}

/// Removes `broker` from the ISR, for a shutdown or a failing disk. `None` if the broker is not in the ISR,
/// or is its only member. If the broker leads, its successor comes from the rest of the ISR, and so has every
/// committed record.
pub fn leave(
    partition: &PartitionView,
    broker: BrokerId,
    is_alive: impl Fn(BrokerId) -> bool,
) -> Option<LeaderAndIsr> {
    let isr: Vec<BrokerId> = partition.isr.iter().copied().filter(|other| *other != broker).collect();
    if isr.is_empty() || isr.len() == partition.isr.len() {
        return None;
    }

    let may_lead = |replica: &BrokerId| isr.contains(replica) && is_alive(*replica);
    let leader = if partition.leader == broker {
        partition.replicas.iter().copied().find(may_lead).unwrap_or(BrokerId::NONE)
    } else {
        partition.leader
    };

    // Bump the leader epoch even if the leader stays. If the leader has restarted meanwhile, it would take
    // this newer state for its re-election, and must not reuse an epoch from before its restart (decision
    // 0005).
    Some(LeaderAndIsr::next(partition, leader, isr))
}

/// Restricts the ISR, the ELR and the leader to `kept`, for a reassignment. `None` if nothing changes.
///
/// # Errors
///
/// None of `kept` is in sync.
pub fn keep_only(
    partition: &PartitionView,
    kept: &[BrokerId],
    is_alive: impl Fn(BrokerId) -> bool,
) -> Result<Option<LeaderAndIsr>, ElectionError> {
    let isr: Vec<BrokerId> = partition.isr.iter().copied().filter(|broker| kept.contains(broker)).collect();
    if isr.is_empty() {
        return Err(ElectionError::NoneEligible);
    }

    let may_lead = |broker: &BrokerId| isr.contains(broker) && is_alive(*broker);
    // Write a new state even if the dropped replica is outside the ISR. The leader may be about to add that
    // replica to the ISR, and the new state's version makes the leader's conditional write fail.
    let keeps_all =
        partition.replicas.iter().chain(&partition.elr.replicas).all(|broker| kept.contains(broker));
    if kept.contains(&partition.leader) && isr.len() == partition.isr.len() && keeps_all {
        return Ok(None);
    }

    let leader = if kept.contains(&partition.leader) && may_lead(&partition.leader) {
        partition.leader
    } else {
        kept.iter().copied().find(|broker| may_lead(broker)).unwrap_or(BrokerId::NONE)
    };

    // Drop the removed replicas from the ELR too, and bump the leader epoch even if the leader stays, as
    // Kafka does. So a removed replica no longer counts as in sync or as electable.
    let elr = partition.elr.filtered(|broker| kept.contains(broker));
    Ok(Some(LeaderAndIsr { elr, ..LeaderAndIsr::next(partition, leader, isr) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_protocol::ids::Zxid;

    fn partition(leader: i32, isr: &[i32]) -> PartitionView {
        PartitionView {
            replicas: [1, 2, 3].map(BrokerId::new).to_vec(),
            leader: BrokerId::new(leader),
            leader_epoch: LeaderEpoch::new(5),
            isr: isr.iter().copied().map(BrokerId::new).collect(),
            state_version: Some(0),
            state_written: Zxid::new(1),
            ..PartitionView::default()
        }
    }

    fn elected(partition: &PartitionView, alive: &[i32], restarted: bool) -> Option<(i32, i32, Vec<i32>)> {
        let is_alive = |broker: BrokerId| alive.contains(&broker.raw());
        let elected = elect(partition, is_alive, restarted)?;
        let isr = elected.isr.iter().map(|broker| broker.raw()).collect();
        Some((elected.leader.raw(), elected.leader_epoch.raw(), isr))
    }

    #[test]
    fn only_a_replica_in_sync_leads() {
        assert_eq!(elected(&partition(1, &[1, 2]), &[1, 2, 3], false), None);
        assert_eq!(elected(&partition(1, &[1, 2]), &[2, 3], false), Some((2, 6, vec![2])));
        assert_eq!(elected(&partition(1, &[1]), &[2, 3], false), Some((-1, 6, vec![1])));
        assert_eq!(elected(&partition(-1, &[1]), &[2, 3], false), None);
        assert_eq!(elected(&partition(-1, &[1]), &[1, 2], false), Some((1, 6, vec![1])));
    }

    fn elr(replicas: &[i32]) -> Elr {
        Elr::NONE.joined_by(replicas.iter().copied().map(BrokerId::new), |_| true)
    }

    #[test]
    fn an_eligible_replica_leads_when_none_in_sync_is_alive() {
        let alone = PartitionView { elr: elr(&[3]), ..partition(1, &[1]) };
        assert_eq!(elected(&alone, &[2], false), Some((-1, 6, vec![1])));
        assert_eq!(elected(&alone, &[1, 3], true), Some((1, 6, vec![1])), "the ISR comes first");
        let eligible = |alive: &[i32]| {
            let elected = elect(&alone, |broker| alive.contains(&broker.raw()), false).expect("due");
            (elected.leader.raw(), elected.elr)
        };
        assert_eq!(eligible(&[2, 3]), (3, elr(&[1])));
    }

    #[test]
    fn a_replica_that_may_lack_records_is_not_eligible() {
        let [one, two, three] = [1, 2, 3].map(BrokerId::new);
        let state = PartitionState::new(one, LeaderEpoch::new(5), 0, vec![one]).with_elr(elr(&[2, 3]));
        assert_eq!(disown(&state, two, "last", |_| true).map(|next| next.elr), Some(elr(&[3])));
        let next = distrust(&state, one, |_| true).expect("others are eligible");
        assert_eq!((next.leader, next.isr.len()), (BrokerId::NONE, 0));
        let last = distrust(&next, two, |_| true).expect("one is left");
        assert_eq!(distrust(&last, three, |_| true), None, "the last candidate stays");
        let moved =
            keep_only(&PartitionView { elr: elr(&[2, 3]), ..partition(1, &[1]) }, &[one, two], |_| true);
        assert_eq!(moved.expect("in sync").map(|elected| elected.elr), Some(elr(&[2])));
    }

    #[test]
    fn a_leader_that_restarted_gets_a_new_epoch_even_alone() {
        assert_eq!(elected(&partition(1, &[1]), &[1], true), Some((1, 6, vec![1])));
    }

    /// The leader, ISR and `awaited` brokers after broker 1 has restarted on another data directory, for a
    /// partition with this `leader` and `isr`; `None` if the state is unchanged.
    fn disowned(leader: i32, isr: &[i32], alive: &[i32]) -> Option<(i32, Vec<i32>, Vec<i32>)> {
        let isr = isr.iter().copied().map(BrokerId::new).collect();
        let state = PartitionState::new(BrokerId::new(leader), LeaderEpoch::new(5), 0, isr);
        let state = disown(&state, BrokerId::new(1), "last", |broker| alive.contains(&broker.raw()))?;
        assert_eq!(state.leader_epoch.raw(), 6);
        let raw = |broker: &BrokerId| broker.raw();
        Some((
            state.leader.raw(),
            state.isr.iter().map(raw).collect(),
            state.awaited.keys().map(raw).collect(),
        ))
    }

    #[test]
    fn a_broker_on_another_directory_is_awaited_unless_a_leader_continues() {
        assert_eq!(disowned(2, &[2, 3], &[2, 3]), None);
        assert_eq!(disowned(2, &[1, 2], &[2]), Some((2, vec![2], vec![])));
        assert_eq!(disowned(2, &[1, 2], &[]), Some((-1, vec![2], vec![1])), "the first to return has all");
        assert_eq!(disowned(1, &[1, 2], &[2]), Some((-1, vec![2], vec![1])));
        assert_eq!(disowned(1, &[1], &[2]), Some((-1, vec![], vec![1])));
    }

    #[test]
    fn an_awaited_replica_returns_only_on_its_own_directory() {
        let mut lost = partition(-1, &[]);
        lost.awaited.insert(BrokerId::new(1), "last".to_owned());
        assert_eq!(elected(&lost, &[1, 2, 3], false), None);
        let back = |incarnation: &'static str| returned(&lost, move |_, awaited| awaited == incarnation);
        assert_eq!((back("last"), back("older")), (vec![BrokerId::new(1)], vec![]));
    }

    fn shown(elected: LeaderAndIsr) -> (i32, i32, Vec<i32>) {
        let isr = elected.isr.iter().map(|broker| broker.raw()).collect();
        (elected.leader.raw(), elected.leader_epoch.raw(), isr)
    }

    #[test]
    fn the_preferred_replica_leads_again_only_when_in_sync() {
        let alive = |_| true;
        assert_eq!(prefer(&partition(2, &[1, 2]), alive).map(shown), Ok((1, 6, vec![1, 2])));
        assert_eq!(prefer(&partition(1, &[1, 2]), alive), Err(ElectionError::NotNeeded));
        assert_eq!(prefer(&partition(2, &[2]), alive), Err(ElectionError::PreferredNotAvailable));
        let dead = |broker: BrokerId| broker.raw() != 1;
        assert_eq!(prefer(&partition(2, &[1, 2]), dead), Err(ElectionError::PreferredNotAvailable));
    }

    #[test]
    fn a_departure_elects_from_the_isr_and_never_empties_it() {
        let one = BrokerId::new(1);
        assert_eq!(leave(&partition(1, &[1, 2]), one, |_| true).map(shown), Some((2, 6, vec![2])));
        assert_eq!(leave(&partition(1, &[1, 2]), one, |_| false).map(shown), Some((-1, 6, vec![2])));
        assert_eq!(leave(&partition(2, &[1, 2]), one, |_| true).map(shown), Some((2, 6, vec![2])));
        assert_eq!(leave(&partition(1, &[1]), one, |_| true), None);
        assert_eq!(leave(&partition(2, &[2]), one, |_| true), None);
    }

    #[test]
    fn an_unconfirmed_replica_yields_to_every_other_candidate_and_stays_as_the_last() {
        let [me, other] = [1, 2].map(BrokerId::new);
        let state = |isr: &[BrokerId], awaited: &[BrokerId]| {
            let mut state = PartitionState::new(BrokerId::NONE, LeaderEpoch::new(5), 1, isr.to_vec());
            state.awaited = awaited.iter().map(|broker| (*broker, "last".to_owned())).collect();
            state
        };

        for before in [state(&[other], &[me]), state(&[me], &[other]), state(&[], &[me, other])] {
            let after = distrust(&before, me, |_| false).expect("it yields");
            assert!(!after.isr.contains(&me) && !after.awaited.contains_key(&me), "{after:?}");
            assert!(after.leader_epoch > before.leader_epoch);
        }
        for last in [state(&[me], &[]), state(&[], &[me])] {
            assert_eq!(distrust(&last, me, |_| false), None);
        }
    }
}

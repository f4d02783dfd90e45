//! Turns elections into the partition states that are written to the registry. Pure.

use loggos_config::planted::Bug;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicId};
use loggos_protocol::registry::record::{Elr, PartitionState};
use loggos_registry::{NewState, Op, Registry};

use super::election::{self, LeaderAndIsr};
use super::reassignment::{self, ReassignmentStep};
use crate::metadata::{BrokerLink, ClusterView, PartitionView, TopicView};

/// A partition state that an election has produced, ready to be written to the registry.
#[derive(Clone, Debug)]
pub struct ElectionWrite {
    pub state: NewState,
    /// Further ZooKeeper `check` operations that must hold for the state to be written, such as that the
    /// elected broker has not restarted.
    pub checks: Vec<Op>,
}

/// The registry write for an election; `None` if the partition has no state node. The write requires the
/// version that `topic` shows, so it fails if the ISR has changed since the election read it.
///
/// An election that replaces a working leader and leaves it in the ISR is a planned handover. That leader may
/// be the only replica with records that it acknowledged with `acks=1`, so the state only announces the
/// successor. The leader elects the successor once the successor has those records (decision 0013).
pub fn new_state(
    view: &ClusterView,
    topic: &TopicView,
    id: PartitionId,
    elected: LeaderAndIsr,
    controller_epoch: i32,
) -> Option<NewState> {
    let partition = topic.partitions.get(&id)?;
    let is_planned = elected.leader != partition.leader
        && elected.isr.contains(&partition.leader)
        && has_working_leader(view, topic.id, id, partition);
    if !is_planned {
        return state_of(view, topic, id, elected, controller_epoch);
    }

    let successor = elected.leader;
    let leader_stays = LeaderAndIsr { leader: partition.leader, ..elected };
    let mut announcement = state_of(view, topic, id, leader_stays, controller_epoch)?;
    announcement.state.successor = Some(successor);
    debug_assert!(
        announcement.state.isr.contains(&successor),
        "a leader waits for a successor outside the ISR"
    );
    Some(announcement)
}

/// The write with which the controller forces a planned leadership transfer, because the leader is registered
/// but has not handed over to its successor in time. Records that only the leader has (`acks=1`) may be lost,
/// as in a failover.
pub fn overdue_handover(
    view: &ClusterView,
    topic: &TopicView,
    id: PartitionId,
    controller_epoch: i32,
) -> Option<NewState> {
    let partition = topic.partitions.get(&id)?;
    if !has_working_leader(view, topic.id, id, partition) {
        // The leader is gone, so an ordinary election is due anyway.
        return None;
    }

    let elected = election::end_handover(partition, |broker| view.is_online(broker, topic.id, id));
    state_of(view, topic, id, elected, controller_epoch)
}

/// The registry write that makes `elected` the partition's state at once, without waiting for the old leader
/// to hand over. `None` if the partition has no state node.
fn state_of(
    view: &ClusterView,
    topic: &TopicView,
    id: PartitionId,
    elected: LeaderAndIsr,
    controller_epoch: i32,
) -> Option<NewState> {
    let partition = topic.partitions.get(&id)?;
    let LeaderAndIsr { leader, leader_epoch, isr, elr } = elected;
    debug_assert!(leader_epoch > partition.leader_epoch, "an election doesn't fence the last leader epoch");
    debug_assert!(
        leader == BrokerId::NONE || leader == partition.leader || view.is_online(leader, topic.id, id),
        "an offline replica is elected"
    );

    // Clear the ELR (eligible leader replicas) once the ISR has `min.insync.replicas` members. New records
    // are then committed, which the ELR's members would lack.
    let is_enough = isr.len() >= view.min_in_sync(topic).min(partition.replication_factor());
    let elr = if is_enough || Bug::ForgetsEligibleReplicas.is_planted() { Elr::NONE } else { elr };

    let state = PartitionState::new(leader, leader_epoch, controller_epoch, isr)
        .with_elr(elr)
        .with_unclean_epoch(partition.unclean_epoch);
    let version = partition.state_version?;
    Some(NewState { topic: topic.name.clone(), topic_id: topic.id, partition: id, state, version })
}

/// The topics that may need an election or have a reassignment in progress. `settled` is an earlier view in
/// which no partition needed anything. Where possible, each returned topic has only the partitions that have
/// changed since then.
pub fn unsettled(view: &ClusterView, settled: Option<&ClusterView>) -> Vec<TopicView> {
    // Skip unchanged partitions only if the brokers, their states, network links and configs are also
    // unchanged since `settled`. A change of those can affect any partition.
    let settled = settled.filter(|settled| {
        settled.brokers == view.brokers
            && settled.offline == view.offline
            && settled.broker_states == view.broker_states
            && settled.links.verdict == view.links.verdict
            && settled.broker_configs == view.broker_configs
            && settled.topic_defaults.has_effect_of(&view.topic_defaults)
    });

    let empty = ClusterView::default();
    let unsettled = view.unmarked_topic_changes(settled.unwrap_or(&empty)).filter_map(|change| {
        let topic = change.after?;
        match change.before {
            Some(known) if known.id == topic.id && known.configs == topic.configs => {
                let changed = topic.partitions_unlike(known).into_iter();
                let changed = changed.filter(|(id, one)| {
                    one.is_reassigning()
                        || one.successor.is_some()
                        || needs_election(view, topic.id, **id, one)
                });
                let partitions = changed.map(|(id, partition)| (*id, partition.clone())).collect();
                Some(TopicView { partitions, ..TopicView::clone(topic) })
            }
            _ => Some(TopicView::clone(topic)),
        }
    });
    unsettled.collect()
}

/// The clean elections that a topic's partitions need.
pub fn due_elections(view: &ClusterView, topic: &TopicView, controller_epoch: i32) -> Vec<ElectionWrite> {
    let due =
        topic.partitions.iter().filter(|(id, partition)| needs_election(view, topic.id, **id, partition));
    let elected = due.filter_map(|(id, partition)| {
        let (elected, checks) = elect(view, topic, *id, partition)?;
        Some(ElectionWrite { state: new_state(view, topic, *id, elected, controller_epoch)?, checks })
    });
    elected.collect()
}

/// A clean election for a partition whose leader is not online, with the checks that its write requires.
/// `None` if no live replica is known to have every committed record.
pub(super) fn clean_successor(
    view: &ClusterView,
    topic: &TopicView,
    id: PartitionId,
    partition: &PartitionView,
) -> Option<(LeaderAndIsr, Vec<Op>)> {
    elect(view, topic, id, partition).filter(|(elected, _)| elected.leader != BrokerId::NONE)
}

/// The partition's leader and ISR once the stopping broker `me` has left the ISR. `None` if the broker is not
/// in the ISR, or must stay because no other broker could lead.
pub fn departure(
    view: &ClusterView,
    topic: &TopicView,
    id: PartitionId,
    me: BrokerId,
) -> Option<LeaderAndIsr> {
    let is_alive = |broker: BrokerId| broker != me && view.is_online(broker, topic.id, id);
    let elected = election::leave(topic.partitions.get(&id)?, me, is_alive)?;
    // Stay in the ISR if leaving would take the partition offline.
    (elected.leader != BrokerId::NONE).then_some(elected)
}

/// The final steps for the topic's reassignments that are ready to complete.
pub fn due_completions(view: &ClusterView, topic: &TopicView) -> Vec<(PartitionId, ReassignmentStep)> {
    let reassigning = topic.partitions.iter().filter(|(_, partition)| partition.is_reassigning());
    let steps = reassigning.filter_map(|(id, partition)| {
        let is_alive = |broker: BrokerId| view.is_online(broker, topic.id, *id);
        Some((*id, reassignment::complete(partition, view.min_in_sync(topic), is_alive)?))
    });
    steps.collect()
}

/// Whether the partition's leader is online, and may still lead in the current leader epoch. A leader that
/// has restarted since its election may not, unless its registration shows that the restart lost no offset.
fn has_working_leader(
    view: &ClusterView,
    topic: TopicId,
    id: PartitionId,
    partition: &PartitionView,
) -> bool {
    view.is_online(partition.leader, topic, id) && !has_restarted_leader(view, partition)
}

fn has_restarted_leader(view: &ClusterView, partition: &PartitionView) -> bool {
    view.brokers.get(&partition.leader).is_some_and(|leader| partition.is_older_than(leader.leads_since()))
}

fn needs_election(view: &ClusterView, topic: TopicId, id: PartitionId, partition: &PartitionView) -> bool {
    !view.may_lead(partition.leader, topic, id)
        || has_restarted_leader(view, partition)
        || partition.removing.contains(&partition.leader)
}

/// Replaces a leader that has bad network links to all its followers, as if it were dead. A planned handover
/// is impossible, since no successor could catch up. So the old leader later truncates the records that only
/// it has (`acks=1`), and saves them in `aside/`, as after a failover. The election is clean: a replica in
/// the ISR or the ELR has every committed record.
///
/// The leader stays unless at least two other replicas, and at least `min.insync.replicas`, can take over. It
/// also stays if one of those links passes its probes again, even though it still counts as bad: probes fail
/// now and then on a link that is merely saturated, and followers can still copy over such a link.
fn cut_off_election(
    view: &ClusterView,
    topic: &TopicView,
    id: PartitionId,
    partition: &PartitionView,
) -> Option<LeaderAndIsr> {
    if !view.is_demoted(partition.leader) {
        return None;
    }

    let can_take_over = |broker: BrokerId| view.is_online(broker, topic.id, id) && !view.is_demoted(broker);
    let others = Vec::from_iter(partition.replicas.iter().copied().filter(|broker| can_take_over(*broker)));
    let needed = view.min_in_sync(topic).min(partition.replication_factor()).max(2);
    let is_unreachable = |other: &BrokerId| {
        view.is_cut(partition.leader, *other)
            && view.links.is_reported(BrokerLink::between(partition.leader, *other))
    };
    if others.len() < needed || !others.iter().all(is_unreachable) {
        return None;
    }

    election::elect(partition, can_take_over, false).filter(|elected| elected.leader != BrokerId::NONE)
}

/// Chooses a successor for a working leader that should stop leading: its broker is in maintenance or is
/// demoted for a bad network link, or a reassignment is ready to remove its replica.
fn planned_election(
    view: &ClusterView,
    topic: &TopicView,
    id: PartitionId,
    partition: &PartitionView,
) -> Option<LeaderAndIsr> {
    // Don't choose a successor that has a bad network link to the leader. The leader hands over only once the
    // successor has caught up, which it can't do over such a link.
    let is_reached = |broker: BrokerId| !view.is_cut(partition.leader, broker);
    if partition.successor.is_some_and(is_reached) {
        // The partition's state already names a successor that the leader can reach, so wait for that
        // handover.
        return None;
    }

    let is_online = |broker: BrokerId| view.is_online(broker, topic.id, id);
    let is_ready = reassignment::is_ready(partition, view.min_in_sync(topic), is_online);
    let stays = |broker: BrokerId| !(is_ready && partition.removing.contains(&broker));
    let is_fit = |broker: BrokerId| stays(broker) && view.may_lead(broker, topic.id, id);
    if is_fit(partition.leader) {
        return None;
    }

    let elected = election::hand_over(partition, |broker| is_fit(broker) && is_reached(broker));
    if elected.is_some() || stays(partition.leader) {
        return elected;
    }

    // A reassignment must remove the leader, but no remaining replica is fit to lead. Accept a replica whose
    // broker is in maintenance or demoted, so that the reassignment doesn't wait for that to end.
    election::hand_over(partition, |broker| stays(broker) && is_online(broker) && is_reached(broker))
}

fn elect(
    view: &ClusterView,
    topic: &TopicView,
    id: PartitionId,
    partition: &PartitionView,
) -> Option<(LeaderAndIsr, Vec<Op>)> {
    if has_working_leader(view, topic.id, id, partition) {
        let elected = cut_off_election(view, topic, id, partition)
            .or_else(|| planned_election(view, topic, id, partition));
        return Some((elected?, Vec::new()));
    }

    // An offline replica neither appends nor fetches, so it is treated exactly like one on a dead broker.
    let is_alive = |broker: BrokerId| view.is_online(broker, topic.id, id);
    let has_restarted = has_restarted_leader(view, partition);

    let holds = |broker: BrokerId, incarnation: &str| {
        view.brokers.get(&broker).is_some_and(|known| {
            known.incarnations.iter().any(|held| held == incarnation)
                || Bug::ElectsOnAnyDirectory.is_planted()
        })
    };
    let returned = election::returned(partition, holds);
    // The brokers in `returned` are electable only because they are back on the data directory that has the
    // records. Such a broker may since have restarted on another directory. So make the write fail if one of
    // them has registered again.
    let incarnations =
        returned.iter().filter_map(|broker| Some((*broker, view.brokers.get(broker)?.incarnation_count)));
    let checks = incarnations.map(|(broker, count)| Registry::check_life(broker, count)).collect();

    let mut elected = election::elect(&election::rejoined(partition, &returned), is_alive, has_restarted)?;
    // If the chosen leader is demoted for a bad network link, prefer another member of the new ISR. That is
    // safe, because every member has all committed records.
    if view.is_demoted(elected.leader) {
        let other = elected.isr.iter().copied().find(|broker| !view.is_demoted(*broker));
        elected.leader = other.unwrap_or(elected.leader);
    }
    Some((elected, checks))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use loggos_planner::BrokerState;
    use loggos_protocol::ids::{BrokerEpoch, LeaderEpoch, TopicName, Zxid};

    use super::*;
    use crate::metadata::links::tests::{A, B, C, cluster, demote, report};
    use crate::registry_races::broker_with;

    const OLD: BrokerId = BrokerId::new(1);
    const NEW: BrokerId = BrokerId::new(2);
    const ONLY: PartitionId = PartitionId::new(0);

    /// Two brokers, and a partition whose one replica is ready to move between them.
    fn ready_move() -> (ClusterView, TopicView) {
        let partition = PartitionView {
            replicas: vec![NEW, OLD],
            adding: vec![NEW],
            removing: vec![OLD],
            leader: OLD,
            leader_epoch: LeaderEpoch::new(5),
            isr: vec![NEW, OLD],
            state_version: Some(0),
            state_written: Zxid::new(9),
            ..PartitionView::default()
        };
        let topic = TopicView {
            name: TopicName::new("t"),
            id: TopicId::NONE,
            configs: Default::default(),
            partitions: [(ONLY, partition)].into_iter().collect(),
            placement: Default::default(),
            version: 0,
        };
        let brokers = [OLD, NEW].into_iter().map(|id| (id, broker_with(&[]))).collect();
        (ClusterView { brokers, ..ClusterView::default() }, topic)
    }

    /// The leader and its named successor in the state that the controller would write next; `None` if no
    /// election is needed.
    fn due(view: &ClusterView, topic: &TopicView) -> Option<(BrokerId, Option<BrokerId>)> {
        let state = due_elections(view, topic, 1).pop()?.state.state;
        Some((state.leader, state.successor))
    }

    #[test]
    fn a_move_announces_the_successor_once_and_completes_after_the_handover() {
        let (mut view, mut topic) = ready_move();
        view.broker_states.set(NEW, BrokerState::Maintenance);
        assert_eq!(due(&view, &topic), Some((OLD, Some(NEW))));

        topic.partitions[&ONLY].successor = Some(NEW);
        assert_eq!(due(&view, &topic), None);
        assert!(due_completions(&view, &topic).is_empty());
        let forced = overdue_handover(&view, &topic, ONLY, 1).expect("a state").state;
        assert_eq!((forced.leader, forced.successor), (NEW, None));

        topic.partitions[&ONLY].successor = None;
        topic.partitions[&ONLY].leader = NEW;
        assert_eq!(due(&view, &topic), None, "the maintenance doesn't hand it back");
        assert_eq!(due_completions(&view, &topic).len(), 1);
    }

    #[test]
    fn a_dead_leader_is_replaced_at_once() {
        let (mut view, mut topic) = ready_move();
        topic.partitions[&ONLY].successor = Some(NEW);
        view.brokers.remove(&OLD);
        assert_eq!(due(&view, &topic), Some((NEW, None)));
    }

    /// A partition that B leads, with `min.insync.replicas=2`.
    fn led_by_b(replicas: &[BrokerId], isr: &[BrokerId]) -> TopicView {
        let (_, mut topic) = ready_move();
        topic.configs.insert("min.insync.replicas".to_owned(), "2".to_owned());
        topic.partitions[&ONLY] = PartitionView {
            replicas: replicas.to_vec(),
            leader: B,
            isr: isr.to_vec(),
            state_version: Some(0),
            state_written: Zxid::new(9),
            ..PartitionView::default()
        };
        topic
    }

    #[test]
    fn a_restarted_leader_keeps_only_the_states_since_the_broker_epoch_that_it_continues() {
        let topic = led_by_b(&[B], &[B]);
        for (continues, elected) in [(None, Some((B, None))), (Some(10), Some((B, None))), (Some(8), None)] {
            let mut view = cluster(3);
            let leader = view.brokers.get_mut(&B).expect("a broker");
            leader.epoch = BrokerEpoch::new(20);
            leader.continues = continues.map(BrokerEpoch::new);
            assert_eq!(due(&view, &topic), elected, "{continues:?}");
        }
    }

    #[test]
    fn a_demoted_leader_hands_over_to_a_follower_that_it_reaches() {
        let mut view = cluster(3);
        demote(&mut view, &[C]);
        let mut topic = led_by_b(&[B, C, A], &[B, C, A]);
        assert_eq!(due(&view, &topic), Some((B, Some(A))));

        topic.partitions[&ONLY].successor = Some(C);
        assert_eq!(due(&view, &topic), Some((B, Some(A))), "C would never catch up");
        assert_eq!(due(&view, &led_by_b(&[B, C, A], &[B, C])), None, "A is about to catch up");
    }

    #[test]
    fn a_leader_that_reaches_no_follower_is_replaced_only_by_enough_complete_ones() {
        let mut view = cluster(3);
        demote(&mut view, &[A, C]);
        report(&mut view, A, B, true);
        assert_eq!(due(&view, &led_by_b(&[B, C, A], &[B, A])), None, "its link to C passes probes again");

        report(&mut view, C, B, true);
        assert_eq!(due(&view, &led_by_b(&[B, C, A], &[B, A])), Some((A, None)));
        assert_eq!(due(&view, &led_by_b(&[B, C], &[B, C])), None, "C would be as alone");

        let mut alone = led_by_b(&[B, C, A], &[B]);
        assert_eq!(due(&view, &alone), None, "it has the only complete replica");
        alone.partitions[&ONLY].elr = Elr::NONE.joined_by([A], |_| true);
        assert_eq!(due(&view, &alone), Some((A, None)));
    }

    #[test]
    fn a_demoted_follower_is_elected_last_and_shunned_only_where_it_can_be_spared() {
        let mut view = cluster(3);
        demote(&mut view, &[C]);
        let mut topic = led_by_b(&[A, B, C], &[A, B, C]);
        for (leader, is_shunned) in [(C, true), (A, false)] {
            topic.partitions[&ONLY].leader = leader;
            assert_eq!(view.shuns(&topic, ONLY, B), is_shunned);
        }

        view.brokers.remove(&A);
        assert_eq!(due(&view, &topic), Some((C, None)));
        topic.partitions[&ONLY].leader = C;
        assert!(!view.shuns(&topic, ONLY, B), "min.insync.replicas");
    }

    #[test]
    fn only_what_has_changed_since_a_settled_view_is_examined() {
        let name = TopicName::new("t");
        let topic = TopicView {
            name: name.clone(),
            id: TopicId::NONE,
            configs: Default::default(),
            partitions: (0..100).map(|id| (PartitionId::new(id), PartitionView::default())).collect(),
            placement: Default::default(),
            version: 0,
        };
        let settled =
            ClusterView { topics: vec![(name.clone(), Arc::new(topic))].into(), ..ClusterView::default() };
        let examined = |change: &dyn Fn(&mut ClusterView)| {
            let mut view = settled.clone();
            change(&mut view);
            unsettled(&view, Some(&settled)).iter().map(|topic| topic.partitions.len()).sum::<usize>()
        };
        let edit = |view: &mut ClusterView, change: fn(&mut TopicView)| {
            change(Arc::make_mut(view.topics.get_mut(&name).expect("the topic")));
        };
        assert_eq!(examined(&|_| {}), 0);
        assert_eq!(
            examined(&|view| edit(view, |one| one.partitions[&PartitionId::new(7)].controller_epoch = 1)),
            1
        );
        assert_eq!(examined(&|view| edit(view, |one| drop(one.configs.insert("a".into(), "b".into())))), 100);
        assert_eq!(examined(&|view| drop(view.broker_configs.insert(None, Default::default()))), 100);
    }
}

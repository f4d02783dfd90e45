//! Runs the stages in the order of their priorities, for one round or until nothing is left to move.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, TopicPartition};

use crate::cluster::{BrokerState, Cluster, Partition, Presence, Replicas};
use crate::draft::{Change, Draft, Mode, Node};
use crate::plan::{Cause, Load, Move, Obstacle, Plan, Reason, Scope};
use crate::{even, full_disks, racks, repair};

/// A forecast needs about one round for each stage. This bounds its time whatever the input.
const FORECAST_ROUNDS_MAX: usize = 32;

/// The few moves to begin now, given those in flight.
pub fn next_moves(cluster: &Cluster, scope: Scope) -> Plan {
    let (changes, obstacles) = round(cluster, scope, Mode::Round);
    let mut moves = moves(cluster, changes, Partition::origin);
    moves.sort_by_key(|planned| planned.reason);
    Plan { moves, obstacles }
}

/// All moves that repeated rounds would make after those in flight, one for each partition, and the load
/// after them.
pub fn whole_plan(cluster: &Cluster, scope: Scope) -> (Plan, BTreeMap<BrokerId, Load>) {
    let mut future = Cluster { is_requested: true, is_request_old: false, ..cluster.clone() };
    // A request to balance begins without the memory of earlier moves.
    for partition in future.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.left.clear();
    }

    let mut reasons: Vec<Option<Reason>> = vec![None; cluster.partitions().count()];
    let mut obstacles = Vec::new();
    for _ in 0..FORECAST_ROUNDS_MAX {
        let (changes, remaining_obstacles) = round(&future, scope, Mode::Forecast);
        obstacles = remaining_obstacles;
        if changes.is_empty() && !future.partitions().any(Partition::is_reassigning) {
            break;
        }

        for Change { slot, reason, .. } in &changes {
            reasons[*slot] = Some(reasons[*slot].map_or(*reason, |earlier| earlier.min(*reason)));
        }
        complete(&mut future, changes);
    }

    let mut changes = Vec::new();
    for (slot, (before, after)) in cluster.partitions().zip(future.partitions()).enumerate() {
        if let Some(reason) = reasons[slot]
            && after.replicas != before.target()
        {
            changes.push(Change { slot, target: after.replicas.clone(), reason });
        }
    }
    let load_after = loads(&future);
    drop(future);

    changes.sort_by_key(|change| change.reason);
    (Plan { moves: moves(cluster, changes, Partition::target), obstacles }, load_after)
}

/// What each broker holds now, with the replicas that are being added and removed.
pub fn loads(cluster: &Cluster) -> BTreeMap<BrokerId, Load> {
    let mut loads: BTreeMap<BrokerId, Load> =
        cluster.brokers.keys().map(|id| (*id, Load::default())).collect();
    for partition in cluster.partitions() {
        for (position, broker) in partition.replicas.iter().enumerate() {
            let load = loads.entry(*broker).or_default();
            load.replicas += 1;
            load.leaders += usize::from(position == 0);
            load.bytes = load.bytes.saturating_add(partition.bytes.unwrap_or(0));
        }
    }
    loads
}

fn round(cluster: &Cluster, scope: Scope, mode: Mode) -> (Vec<Change>, Vec<Obstacle>) {
    let mut draft = Draft::new(cluster, mode);

    repair::withdraw_from_gone_targets(&mut draft);
    if scope >= Scope::Repair {
        repair::vacate(&mut draft, Reason::LostReplica, |slot, node| slot.has_lost(node));
    }
    repair::grow(&mut draft);
    repair::vacate(&mut draft, Reason::Retirement, |slot, node| {
        let is_vacated_as_lost = scope >= Scope::Repair && slot.has_lost(node);
        repair::is_retiring(node) && !is_vacated_as_lost
    });
    if scope >= Scope::Repair {
        full_disks::relieve(&mut draft);
    }

    // The controller may be the one that is cut off. The draft only tells what is held up.
    if let Some(brokers) = absent_half(&draft) {
        let blocked = std::mem::take(&mut draft.obstacles).into_vec();
        let held_up = draft.due.into_iter().chain(blocked.iter().map(|obstacle| obstacle.reason));
        let reason = held_up.fold(Reason::EvenReplicas, Reason::min);
        return (Vec::new(), vec![waiting_for(cluster, brokers, reason, Cause::HalfAbsent)]);
    }

    if scope == Scope::Balance {
        balance(&mut draft);
    }

    let changes = draft.changes();
    debug_assert!(
        scope == Scope::Balance
            || changes.iter().all(|change| !(Reason::Racks..=Reason::EvenLeaders).contains(&change.reason)),
        "replicas are evened out although the balancer is to repair at most"
    );
    (changes, draft.obstacles.into_vec())
}

/// The absent brokers, if they are half of all or more. One that is retiring or empty is not missed.
fn absent_half(draft: &Draft<'_>) -> Option<Vec<BrokerId>> {
    let is_missed = |node: &&Node| !node.is_live() && !repair::is_retiring(node) && node.held.replicas > 0;
    let absent: Vec<BrokerId> = draft.nodes.iter().filter(is_missed).map(|node| node.id).collect();
    let live = draft.nodes.iter().filter(|node| node.is_live()).count();
    (!absent.is_empty() && absent.len() >= live).then_some(absent)
}

/// The stages below repair. Each waits until those above it have nothing left to do.
fn balance(draft: &mut Draft<'_>) {
    let is_away = |node: &&Node| {
        let is_out_of_service = !node.is_live() || node.state == BrokerState::Maintenance;
        is_out_of_service && node.load.replicas + node.held.replicas > 0
    };
    let away: Vec<BrokerId> = draft.nodes.iter().filter(is_away).map(|node| node.id).collect();
    if !away.is_empty() {
        draft.obstacles.insert(waiting_for(draft.cluster, away, Reason::EvenReplicas, Cause::BrokersAway));
        return;
    }

    let has_turn = |draft: &Draft<'_>, reason| draft.due.is_none_or(|due| due >= reason);
    if has_turn(draft, Reason::Racks) {
        racks::spread(draft);
    }
    if has_turn(draft, Reason::EvenReplicas) {
        even::replicas::even_out(draft);
    }
    if has_turn(draft, Reason::EvenBytes) {
        even::bytes::even_out(draft);
    }
    if has_turn(draft, Reason::EvenLeaders) {
        even::leaders::even_out(draft);
    }
}

fn waiting_for(cluster: &Cluster, brokers: Vec<BrokerId>, reason: Reason, cause: Cause) -> Obstacle {
    let is_affected = |partition: &&Partition| partition.replicas.iter().any(|id| brokers.contains(id));
    let partitions = cluster.partitions().filter(is_affected).count();
    Obstacle { reason, cause, partitions, example: None, brokers }
}

/// The changes as moves, each `from` what that function gives for its partition.
pub(crate) fn moves(cluster: &Cluster, changes: Vec<Change>, from: fn(&Partition) -> Replicas) -> Vec<Move> {
    let partitions: Vec<_> = cluster
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |partition| (&topic.name, partition)))
        .collect();

    let to_move = |Change { slot, target, reason }| {
        let (topic, partition) = partitions[slot];
        let from = from(partition).to_vec();
        let copies = target.iter().filter(|broker| !from.contains(broker)).count();
        Move {
            partition: TopicPartition::new(topic.clone(), partition.id),
            from,
            to: target.to_vec(),
            reason,
            bytes: partition.bytes.unwrap_or(0).saturating_mul(copies as u64),
        }
    };
    changes.into_iter().map(to_move).collect()
}

/// Changes `cluster` to its state after `changes`, which are in the order of their partitions, and after the
/// reassignments in progress.
pub(crate) fn complete(cluster: &mut Cluster, changes: Vec<Change>) {
    assert!(changes.is_sorted_by(|a, b| a.slot < b.slot), "a change would be skipped");

    let Cluster { brokers, topics, .. } = cluster;
    let mut changes = changes.into_iter().peekable();
    for (slot, partition) in topics.iter_mut().flat_map(|topic| &mut topic.partitions).enumerate() {
        let target = match changes.next_if(|change| change.slot == slot) {
            Some(change) => change.target,
            None if partition.is_reassigning() => partition.target(),
            None => continue,
        };

        let bytes = partition.disk_bytes();
        let origin = partition.origin();
        for id in origin.iter().filter(|id| !target.contains(id)) {
            partition.left.push(*id);
            if let Some(disk) = brokers.get_mut(id).and_then(|broker| broker.disk.as_mut()) {
                disk.available_bytes = disk.available_bytes.saturating_add(bytes);
            }
        }
        for id in target.iter().filter(|id| !origin.contains(id)) {
            if let Some(disk) = brokers.get_mut(id).and_then(|broker| broker.disk.as_mut()) {
                disk.available_bytes = disk.available_bytes.saturating_sub(bytes);
            }
        }

        if partition.leader.is_some() {
            let is_live = |id: &BrokerId| brokers.get(id).is_some_and(|it| it.presence == Presence::Live);
            let is_in_sync = |id: &BrokerId| is_live(id) && !partition.stalled.contains(id);
            partition.isr = target.iter().copied().filter(is_in_sync).collect();
            partition.leader = partition.isr.first().copied();
        }
        partition.stalled.retain(|id| target.contains(id));
        partition.replicas = target;
        partition.adding.clear();
        partition.removing.clear();
        partition.reason = None;
    }
}

//! The plans of users' commands. They start from the state after the reassignments in progress, so a command
//! that is repeated changes nothing more.

use loggos_protocol::ids::{BrokerId, TopicName};

use crate::cluster::{BrokerState, Cluster, Partition};
use crate::draft::{Draft, Mode, Node};
use crate::obstacles::Obstacles;
use crate::plan::{Cause, Move, Obstacle, Reason};
use crate::rounds::{complete, loads, moves};
use crate::{even, racks, repair};

/// Checks that `broker` could be emptied completely, beside the brokers that are lost or retiring already.
///
/// # Errors
///
/// One of its replicas has no successor, or can't be copied.
pub fn check_retirement(cluster: &Cluster, broker: BrokerId) -> Result<(), Obstacle> {
    let cluster = with_retiring(cluster, &[broker]);
    let mut draft = Draft::new(&cluster, Mode::Command);

    // The others need successors and space too, but their obstacles are not this broker's.
    repair::vacate(&mut draft, Reason::Retirement, |slot, node| {
        node.id != broker && (slot.has_lost(node) || repair::is_retiring(node))
    });
    draft.obstacles = Obstacles::default();

    for slot in 0..draft.slots.len() {
        let partition = draft.slots[slot].partition;
        // With a live replica in sync, an election is under way.
        if partition.replicas.contains(&broker) && partition.leader.is_none() && partition.isr.is_empty() {
            draft.block(slot, Reason::Retirement, Cause::NoLeader, Some(draft.node_of(broker)));
        }
    }
    repair::vacate(&mut draft, Reason::Retirement, |_, node| node.id == broker);
    check_unblocked(&mut draft)
}

/// All moves that empty `brokers`. It needs no reports of sizes or disks.
///
/// # Errors
///
/// One of their replicas has no successor.
pub fn drain_replicas(cluster: &Cluster, brokers: &[BrokerId]) -> Result<Vec<Move>, Obstacle> {
    let cluster = with_retiring(cluster, brokers);
    let mut draft = Draft::new(&cluster, Mode::Command);

    repair::vacate(&mut draft, Reason::Requested, |_, node| brokers.contains(&node.id));
    check_unblocked(&mut draft)?;
    Ok(requested_moves(&draft))
}

/// Moves `broker` to the end of each replica list that it heads, and puts the least busy replica in sync
/// first.
pub fn drain_leaders(cluster: &Cluster, broker: BrokerId) -> Vec<Move> {
    let cluster = with_retiring(cluster, &[]);
    let mut draft = Draft::new(&cluster, Mode::Command);

    for slot in 0..draft.slots.len() {
        let known = &draft.slots[slot];
        let Some((&leader, followers)) = known.target.split_first() else { continue };
        if draft.nodes[leader].id != broker {
            continue;
        }

        let is_in_sync = |node: &usize| known.partition.isr.contains(&draft.nodes[*node].id);
        let next = followers.iter().copied().filter(is_in_sync).min_by_key(|index| {
            let node = &draft.nodes[*index];
            (node.state != BrokerState::Active, node.load.leaders, draft.share(known.topic, *index).leaders)
        });
        let Some(next) = next else { continue };

        draft.change(slot, Reason::Requested, |target| {
            target.retain(|node| *node != leader && *node != next);
            target.insert(0, next);
            target.push(leader);
        });
    }
    requested_moves(&draft)
}

/// Spreads one topic's replicas and leaders over `brokers`, or over all that are live and not retiring if
/// none is named. It copies little, and among equal choices prefers the brokers with less of other topics.
///
/// # Errors
///
/// Those brokers are too few for the replication factor, or lack the disk space.
pub fn spread_topic(
    cluster: &Cluster,
    topic: &TopicName,
    brokers: &[BrokerId],
    factor: Option<usize>,
) -> Result<Vec<Move>, Obstacle> {
    let is_excluded = |id: &BrokerId| !brokers.is_empty() && !brokers.contains(id);
    let excluded: Vec<BrokerId> = cluster.brokers.keys().copied().filter(is_excluded).collect();
    let mut others = with_retiring(cluster, &excluded);
    let topics = others.topics.extract_if(.., |other| other.name == *topic).collect();
    let mut alone = Cluster { brokers: others.brokers.clone(), topics, ..Cluster::default() };
    for topic in &mut alone.topics {
        // The user chooses the factor here, and knows best which listeners the named brokers need.
        topic.grows_to = None;
        topic.unfit.retain(|unfit| !brokers.contains(unfit));
    }

    let mut draft = Draft::new(&alone, Mode::Command);
    let background = loads(&others);
    for node in &mut draft.nodes {
        node.background = background.get(&node.id).copied().unwrap_or_default();
    }

    // A stopped broker keeps its replicas if it is named.
    let is_unwanted =
        |node: &Node| repair::is_retiring(node) || (!node.is_live() && !brokers.contains(&node.id));
    let available = draft.nodes.iter().filter(|node| !is_unwanted(node)).count();
    let factor_of = |partition: &Partition| factor.unwrap_or(partition.replicas.len());
    for slot in 0..draft.slots.len() {
        let factor = factor_of(draft.slots[slot].partition);
        if (1..=available).contains(&factor) {
            narrow(&mut draft, slot, factor);
        } else {
            draft.block(slot, Reason::Requested, Cause::TooFewBrokers, None);
        }
    }
    check_unblocked(&mut draft)?;

    repair::vacate(&mut draft, Reason::Requested, |_, node| is_unwanted(node));
    for slot in 0..draft.slots.len() {
        let factor = factor_of(draft.slots[slot].partition);
        repair::widen(&mut draft, slot, factor, Reason::Requested);
    }
    check_unblocked(&mut draft)?;

    racks::spread(&mut draft);
    while even::replicas::even_out(&mut draft) {}
    even::leaders::even_out(&mut draft);
    Ok(requested_moves(&draft))
}

/// Drops the partition's most dispensable replicas until it has `factor`.
fn narrow(draft: &mut Draft<'_>, slot: usize, factor: usize) {
    while draft.slots[slot].target.len() > factor {
        let known = &draft.slots[slot];
        let dispensability = |index: &usize| {
            let node = &draft.nodes[*index];
            let is_doubled = draft.has_rack_mate(slot, *index, Some(*index));
            let is_behind = !known.partition.isr.contains(&node.id);
            (
                repair::is_retiring(node),
                !draft.is_available(*index),
                is_doubled,
                is_behind,
                node.load.replicas,
                node.background.replicas,
            )
        };
        let Some(dropped) = known.target.iter().copied().max_by_key(dispensability) else { return };

        draft.change(slot, Reason::Requested, |target| target.retain(|node| *node != dropped));
    }
}

/// The cluster after the reassignments in progress, with `brokers` closed to new replicas.
fn with_retiring(cluster: &Cluster, brokers: &[BrokerId]) -> Cluster {
    let mut future = cluster.clone();
    complete(&mut future, Vec::new());

    for id in brokers {
        if let Some(broker) = future.brokers.get_mut(id) {
            broker.state = BrokerState::Retiring;
        }
    }
    future
}

fn check_unblocked(draft: &mut Draft<'_>) -> Result<(), Obstacle> {
    let obstacles = std::mem::take(&mut draft.obstacles).into_vec();
    obstacles.into_iter().next().map_or(Ok(()), Err)
}

fn requested_moves(draft: &Draft<'_>) -> Vec<Move> {
    let mut changes = draft.changes();
    for change in &mut changes {
        change.reason = Reason::Requested;
    }
    moves(draft.cluster, changes, Partition::target)
}

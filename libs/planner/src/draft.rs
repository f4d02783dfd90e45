//! The replica lists as planned so far, and the load that they put on each broker.
//!
//! Brokers and partitions are numbered from 0, so that a large cluster needs no lookups.
//!
//! A [`Reason`] sorts before those of lower priority, so the most urgent of several is their minimum.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, TopicPartition};
use smallvec::SmallVec;

use crate::cluster::{
    Broker, BrokerState, Cluster, Disk, Partition, Presence, Replicas, RoomPerDisk, are_distinct,
};
use crate::obstacles::Obstacles;
use crate::plan::{Cause, Load, Reason};
use crate::traffic::Traffic;

/// A larger reported size is nonsense, and is cut so that sums don't overflow.
const PARTITION_BYTES_MAX: u64 = 1 << 48;

/// Indexes into [`Draft::nodes`].
pub type Members = SmallVec<usize, 4>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The balancer's next round, within the limits on moves in flight.
    Round,
    /// A round without those limits.
    Forecast,
    /// A user's command. It needs no reports, ignores pins, and may use any live broker that isn't retiring.
    Command,
}

/// A broker in the draft.
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub id: BrokerId,
    /// Equal for the brokers of one rack.
    pub rack: usize,
    pub presence: Presence,
    pub state: BrokerState,
    pub disk: Option<Disk>,
    pub quota_bytes: Option<u64>,
    pub room_per_disk: Option<RoomPerDisk>,
    pub is_sick: bool,
    pub has_failed_copy: bool,
    /// The broker's load once all moves have completed.
    pub load: Load,
    /// What the broker holds now, without the replicas that are being added.
    pub held: Load,
    /// The whole size of the replicas that are being added to it.
    pub incoming_bytes: u64,
    /// The size of the replicas that it holds and will drop.
    pub leaving_bytes: u64,
    pub traffic: Traffic,
    /// The broker's load from topics outside the draft, which breaks ties.
    pub background: Load,
}

/// A partition in the draft.
#[derive(Clone, Debug)]
pub struct Slot<'a> {
    pub partition: &'a Partition,
    /// An index into the cluster's topics.
    pub topic: usize,
    /// The partition's replicas once all moves have completed, with the preferred leader first.
    pub target: Members,
    /// The disk space of one replica; 0 if it is unknown.
    pub bytes: u64,
    /// The most urgent reason for which this round has changed `target`.
    pub reason: Option<Reason>,
}

/// A broker's part of one topic. The counts only rank candidates, so they may wrap.
#[derive(Clone, Copy, Debug, Default)]
pub struct Share {
    pub replicas: u16,
    pub leaders: u16,
}

/// A partition's new target.
pub struct Change {
    /// The partition's position among all partitions of the cluster.
    pub slot: usize,
    pub target: Replicas,
    pub reason: Reason,
}

pub struct Draft<'a> {
    pub cluster: &'a Cluster,
    pub mode: Mode,
    /// Sorted by id.
    pub nodes: Vec<Node>,
    pub slots: Vec<Slot<'a>>,
    /// Whether any broker names its rack.
    pub has_racks: bool,
    /// The copies in flight to all brokers.
    pub traffic: Traffic,
    /// The most urgent reason with a move that is planned, in flight, or expected to be possible soon.
    pub due: Option<Reason>,
    pub obstacles: Obstacles,
    /// One row of brokers for each topic.
    shares: Vec<Share>,
}

impl Node {
    pub fn is_live(&self) -> bool {
        self.presence == Presence::Live
    }
}

impl Slot<'_> {
    /// Whether `broker` had a replica before the reassignment in progress.
    pub fn is_held_by(&self, broker: BrokerId) -> bool {
        self.partition.replicas.contains(&broker) && !self.partition.adding.contains(&broker)
    }

    /// Whether the reassignment in progress has added `broker`, and it has caught up.
    pub fn has_arrived_at(&self, broker: BrokerId) -> bool {
        self.partition.adding.contains(&broker) && self.partition.isr.contains(&broker)
    }

    /// Whether the replica on `node` has timed out, alone or with its broker.
    pub fn has_lost(&self, node: &Node) -> bool {
        node.presence == Presence::Lost || self.partition.stalled.contains(&node.id)
    }

    pub fn position_of(&self, node: usize) -> Option<usize> {
        self.target.iter().position(|member| *member == node)
    }
}

impl<'a> Draft<'a> {
    pub fn new(cluster: &'a Cluster, mode: Mode) -> Self {
        let nodes = nodes(cluster);
        let mut draft = Self {
            cluster,
            mode,
            shares: vec![Share::default(); cluster.topics.len() * nodes.len()],
            nodes,
            slots: Vec::with_capacity(cluster.partitions().count()),
            has_racks: cluster.brokers.values().any(|broker| broker.rack.is_some()),
            traffic: Traffic::default(),
            due: None,
            obstacles: Obstacles::default(),
        };

        for (topic, known) in cluster.topics.iter().enumerate() {
            for partition in &known.partitions {
                draft.add_slot(topic, partition);
            }
        }
        draft
    }

    fn add_slot(&mut self, topic: usize, partition: &'a Partition) {
        let bytes = partition.disk_bytes().min(PARTITION_BYTES_MAX);
        // Without a target, a malformed partition gives no stage anything to move.
        let is_well_formed = partition.is_well_formed();
        let mut target = Members::new();
        for broker in &partition.replicas {
            let node = self.node_of(*broker);
            if is_well_formed && !partition.removing.contains(broker) {
                target.push(node);
            }
            if !partition.adding.contains(broker) {
                let held = &mut self.nodes[node].held;
                held.replicas += 1;
                held.bytes = held.bytes.saturating_add(bytes);
            }
        }

        self.slots.push(Slot { partition, topic, target, bytes, reason: None });
        self.tally(self.slots.len() - 1, 1);
        if let Some(reason) = partition.reason
            && partition.is_reassigning()
            && is_well_formed
        {
            self.mark_due(reason);
        }
    }

    pub fn node_of(&self, broker: BrokerId) -> usize {
        self.nodes.binary_search_by_key(&broker, |node| node.id).expect("every replica's broker has a node")
    }

    pub fn share(&self, topic: usize, node: usize) -> Share {
        self.shares[topic * self.nodes.len() + node]
    }

    pub fn name_of(&self, slot: usize) -> TopicPartition {
        let slot = &self.slots[slot];
        TopicPartition::new(self.cluster.topics[slot.topic].name.clone(), slot.partition.id)
    }

    /// Whether `node` takes replicas and leaders without reservation.
    pub fn is_available(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        let is_willing = match self.mode {
            Mode::Round | Mode::Forecast => node.state == BrokerState::Active,
            Mode::Command => node.state != BrokerState::Retiring,
        };
        let is_able = !node.is_sick && (!node.has_failed_copy || !self.is_automatic());
        node.is_live() && is_able && is_willing
    }

    /// Whether `node` has all that a replica of the partition needs.
    pub fn is_fit(&self, slot: usize, node: usize) -> bool {
        let node = &self.nodes[node];
        !node.is_sick && !self.cluster.topics[self.slots[slot].topic].unfit.contains(&node.id)
    }

    /// Whether the cluster moves by itself, without a command.
    pub fn is_automatic(&self) -> bool {
        self.mode != Mode::Command && !self.cluster.is_requested
    }

    /// Why the partition must stay as it is, if it is to move for `reason`.
    pub fn hindrance(&self, slot: usize, reason: Reason) -> Option<Cause> {
        let partition = self.slots[slot].partition;
        if self.mode == Mode::Command {
            None
        } else if partition.is_pinned && reason > Reason::FullDisk {
            // A user's placement by hand gives way only to a full disk, and to what is more urgent.
            Some(Cause::Pinned)
        } else if partition.leader.is_none() {
            Some(Cause::NoLeader)
        } else if partition.bytes.is_none() {
            Some(Cause::NoReport)
        } else {
            None
        }
    }

    /// Whether a copy of the partition to `node` would undo a move. A user's command may do that.
    pub fn would_undo(&self, slot: usize, node: usize) -> bool {
        self.mode != Mode::Command && self.slots[slot].partition.left.contains(&self.nodes[node].id)
    }

    /// Whether a replica of the partition, other than the one on `except`, is in the rack of `node`.
    pub fn has_rack_mate(&self, slot: usize, node: usize, except: Option<usize>) -> bool {
        let rack = self.nodes[node].rack;
        let is_mate = |member: &usize| Some(*member) != except && self.nodes[*member].rack == rack;
        self.slots[slot].target.iter().any(is_mate)
    }

    /// Whether the partition would span fewer racks with `to` in place of `from`.
    pub fn loses_rack(&self, slot: usize, from: usize, to: usize) -> bool {
        self.has_rack_mate(slot, to, Some(from)) && !self.has_rack_mate(slot, from, Some(from))
    }

    /// Puts `to` in the place of `from` in the partition's target.
    pub fn replace(&mut self, slot: usize, from: usize, to: usize, reason: Reason) {
        assert!(!self.slots[slot].target.contains(&to), "a broker holds one replica of a partition");
        let position = self.slots[slot].position_of(from).expect("the source is in the target");
        self.change(slot, reason, |target| target[position] = to);
    }

    pub fn change(&mut self, slot: usize, reason: Reason, edit: impl FnOnce(&mut Members)) {
        self.tally(slot, -1);
        let changed = &mut self.slots[slot];
        edit(&mut changed.target);
        changed.reason = Some(changed.reason.map_or(reason, |earlier| earlier.min(reason)));
        self.tally(slot, 1);

        self.mark_due(reason);
    }

    /// Makes a `change` of the partition, and takes it back unless `check` accepts the result.
    pub fn attempt(
        &mut self,
        slot: usize,
        change: impl FnOnce(&mut Self),
        check: impl FnOnce(&Self) -> Result<(), Cause>,
    ) -> Result<(), Cause> {
        let before = self.slots[slot].clone();
        let due = self.due;
        change(self);
        if self.slots[slot].target == before.target {
            return Ok(());
        }

        let checked = check(self);
        if checked.is_err() {
            self.tally(slot, -1);
            self.slots[slot] = before;
            self.tally(slot, 1);
            self.due = due;
        }
        checked
    }

    pub fn mark_due(&mut self, reason: Reason) {
        self.due = Some(self.due.map_or(reason, |earlier| earlier.min(reason)));
    }

    /// Notes that a partition should move for `reason` and can't. `node` is the broker that this concerns.
    pub fn block(&mut self, slot: usize, reason: Reason, cause: Cause, node: Option<usize>) {
        // Lower priorities wait for a leader or a report, or they would make moves that this one overturns.
        if cause.passes_soon() {
            self.mark_due(reason);
        }
        let example = self.name_of(slot);
        self.obstacles.note(reason, cause, example, node.map(|node| self.nodes[node].id));
    }

    /// The partitions whose target differs from the cluster's. One with malformed lists is left as it is.
    pub fn changes(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (index, slot) in self.slots.iter().enumerate() {
            let Some(reason) = slot.reason else { continue };
            let target: Replicas = slot.target.iter().map(|node| self.nodes[*node].id).collect();
            if target != slot.partition.target() && slot.partition.is_well_formed() {
                self.assert_safe(index);
                changes.push(Change { slot: index, target, reason });
            }
        }
        changes
    }

    /// Asserts what every stage owes a partition whose target it has changed.
    fn assert_safe(&self, index: usize) {
        let slot = &self.slots[index];
        debug_assert!(!slot.target.is_empty(), "a partition loses all its replicas");
        debug_assert!(are_distinct(&slot.target), "a broker gets two replicas of a partition");

        let is_new = |node: &&usize| !slot.partition.replicas.contains(&self.nodes[**node].id);
        for &node in slot.target.iter().filter(is_new) {
            debug_assert!(self.nodes[node].is_live(), "a replica is copied to an absent broker");
            debug_assert_ne!(
                self.nodes[node].state,
                BrokerState::Retiring,
                "a retiring broker gets a replica"
            );
            debug_assert!(self.is_fit(index, node), "a replica is copied to a broker that can't serve it");
            debug_assert!(
                self.mode == Mode::Command || slot.partition.leader.is_some(),
                "a replica is copied from a partition without a leader"
            );
        }
    }

    /// Adds a partition to the brokers' sums if `sign` is 1, and takes it out again if `sign` is -1.
    fn tally(&mut self, slot: usize, sign: isize) {
        let slot = &self.slots[slot];
        let bytes = slot.bytes as i64 * sign as i64;
        let is_urgent = [slot.reason, slot.partition.reason].contains(&Some(Reason::LostReplica));
        let row = slot.topic * self.nodes.len();

        for (position, member) in slot.target.iter().enumerate() {
            let node = &mut self.nodes[*member];
            let share = &mut self.shares[row + member];
            debug_assert!(
                sign > 0 || node.load.replicas > 0,
                "a replica is taken out that was never counted"
            );
            node.load.replicas = node.load.replicas.wrapping_add_signed(sign);
            node.load.bytes = node.load.bytes.wrapping_add_signed(bytes);
            share.replicas = share.replicas.wrapping_add_signed(sign as i16);
            if position == 0 {
                node.load.leaders = node.load.leaders.wrapping_add_signed(sign);
                share.leaders = share.leaders.wrapping_add_signed(sign as i16);
            }

            if slot.is_held_by(node.id) {
                continue;
            }
            node.incoming_bytes = node.incoming_bytes.wrapping_add_signed(bytes);

            // A move that only waits for an absent broker copies nothing.
            if node.is_live() && slot.partition.leader.is_some() && !slot.has_arrived_at(node.id) {
                node.traffic.tally(sign, bytes, is_urgent);
                self.traffic.tally(sign, bytes, is_urgent);
            }
        }

        if slot.reason.is_none() && !slot.partition.is_reassigning() {
            return;
        }
        for broker in slot.partition.origin() {
            let node = self.node_of(broker);
            if !slot.target.contains(&node) {
                self.nodes[node].leaving_bytes = self.nodes[node].leaving_bytes.wrapping_add_signed(bytes);
            }
        }
    }
}

/// The cluster's brokers. One that only a replica list names counts as absent.
fn nodes(cluster: &Cluster) -> Vec<Node> {
    let unknown = Broker { presence: Presence::Absent, ..Broker::default() };
    let mut brokers: BTreeMap<BrokerId, &Broker> =
        cluster.brokers.iter().map(|(id, broker)| (*id, broker)).collect();
    for partition in cluster.partitions() {
        for id in partition.replicas.iter().chain(&partition.adding).chain(&partition.removing) {
            brokers.entry(*id).or_insert(&unknown);
        }
    }

    // A rack has the index of its first broker.
    let mut racks: BTreeMap<&str, usize> = BTreeMap::new();
    let mut nodes = Vec::new();
    for (index, (id, broker)) in brokers.into_iter().enumerate() {
        let rack = broker.rack.as_deref().map_or(index, |name| *racks.entry(name).or_insert(index));
        let Broker { presence, state, disk, quota_bytes, room_per_disk, is_sick, has_failed_copy, .. } =
            *broker;
        nodes.push(Node {
            id,
            rack,
            presence,
            state,
            disk,
            quota_bytes,
            room_per_disk,
            is_sick,
            has_failed_copy,
            ..Node::default()
        });
    }
    nodes
}

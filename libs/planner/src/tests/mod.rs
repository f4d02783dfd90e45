//! Builds small clusters, and completes their moves.

mod commands;
mod examples;
mod malformed;
mod place;
mod properties;
mod safety;

use std::collections::BTreeSet;

use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};

use crate::space::GIB;
use crate::*;

const MIB: u64 = 1 << 20;
const DISK_BYTES: u64 = 1000 * GIB;

fn id(raw: i32) -> BrokerId {
    BrokerId::new(raw)
}

fn ids(raw: &[i32]) -> Vec<BrokerId> {
    raw.iter().copied().map(id).collect()
}

fn disk(used_percent: u64) -> Option<Disk> {
    Some(Disk { total_bytes: DISK_BYTES, available_bytes: DISK_BYTES / 100 * (100 - used_percent) })
}

/// Brokers from 1 on with empty disks, one for each letter, which names its rack; `-` is none.
fn cluster(racks: &str) -> Cluster {
    let broker = |rack: char| Broker {
        rack: (rack != '-').then(|| rack.to_string()),
        disk: disk(0),
        ..Broker::default()
    };
    Cluster { brokers: (1..).map(id).zip(racks.chars().map(broker)).collect(), ..Cluster::default() }
}

impl Cluster {
    fn broker(&mut self, raw: i32) -> &mut Broker {
        self.brokers.get_mut(&id(raw)).unwrap()
    }

    /// A partition of the first topic.
    fn partition(&mut self, number: usize) -> &mut Partition {
        &mut self.topics[0].partitions[number]
    }

    /// Adds a topic whose partitions have `bytes` each and are in sync.
    fn add_topic(&mut self, lists: impl IntoIterator<Item = Vec<BrokerId>>, bytes: u64) {
        let partition = |(number, list): (i32, Vec<BrokerId>)| Partition {
            id: PartitionId::new(number),
            replicas: Replicas::from(list.as_slice()),
            isr: Replicas::from(list.as_slice()),
            leader: Some(list[0]),
            bytes: Some(bytes),
            ..Partition::default()
        };
        let name = TopicName::new(format!("t{}", self.topics.len()));
        self.topics.push(Topic::new(name, (0..).zip(lists).map(partition).collect()));
    }

    fn with(mut self, lists: &[&[i32]], bytes: u64) -> Self {
        self.add_topic(lists.iter().map(|list| ids(list)), bytes);
        self
    }

    /// As during `loggos balance --execute`.
    fn requested(self) -> Self {
        Self { is_requested: true, ..self }
    }

    fn create_topic(&mut self, count: i32, factor: usize, bytes: u64) {
        let placed = crate::place(&self.brokers, &mut loads(self), &[], count, factor).unwrap();
        self.add_topic(placed.into_values(), bytes);
    }

    fn stop(&mut self, raw: i32, presence: Presence) {
        self.broker(raw).presence = presence;
        self.broker(raw).disk = None;
        for partition in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.isr.retain(|broker| *broker != id(raw));
            partition.leader = partition.isr.first().copied();
        }
    }

    fn moved_by(&mut self, planned: &Move) -> &mut Partition {
        let topic = self.topics.iter_mut().find(|topic| topic.name == planned.partition.topic).unwrap();
        &mut topic.partitions[planned.partition.partition.raw() as usize]
    }

    /// Begins or redirects a reassignment as the controller does.
    fn begin(&mut self, planned: &Move) {
        let partition = self.moved_by(planned);
        let origin = partition.origin();
        partition.adding = planned.to.iter().copied().filter(|broker| !origin.contains(broker)).collect();
        partition.removing = origin.iter().copied().filter(|broker| !planned.to.contains(broker)).collect();
        partition.left.extend(partition.removing.clone());
        partition.replicas = planned.to.iter().chain(&partition.removing).copied().collect();
        partition.isr.retain(|broker| partition.replicas.contains(broker));
        partition.reason = partition.is_reassigning().then_some(planned.reason);
    }

    /// The controller does this when the cluster changes.
    fn forget_moves(&mut self) {
        for partition in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            partition.left.clear();
        }
    }

    fn begin_all(&mut self, moves: &[Move]) {
        for planned in moves {
            self.begin(planned);
        }
    }

    /// Runs rounds whose moves complete at once, until none is left, and returns the moves.
    fn settle(&mut self, scope: Scope) -> Vec<Move> {
        let mut all = Vec::new();
        for _ in 0..1000 {
            let moves = next_moves(self, scope).moves;
            if moves.is_empty() {
                self.forget_moves();
                return all;
            }
            self.begin_all(&moves);
            rounds::complete(self, Vec::new());
            all.extend(moves);
        }
        panic!("the planner doesn't end");
    }

    fn rack_count(&self, brokers: &[BrokerId]) -> usize {
        let rack = |broker: &BrokerId| self.brokers[broker].rack.clone().unwrap_or(broker.to_string());
        brokers.iter().map(rack).collect::<BTreeSet<_>>().len()
    }

    fn counts(&self, of: fn(&Load) -> usize) -> Vec<usize> {
        loads(self).values().map(of).collect()
    }
}

/// By how much the largest count exceeds the least.
fn spread(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

/// Whether each count is within 10 % of the mean, or within one.
fn is_even(counts: &[usize]) -> bool {
    let mean = counts.iter().sum::<usize>() as f64 / counts.len() as f64;
    counts.iter().all(|count| (*count as f64 - mean).abs() <= (mean / 10.0).max(1.0) + 1e-9)
}

fn targets(moves: &[Move]) -> Vec<Vec<i32>> {
    moves.iter().map(|planned| planned.to.iter().map(|broker| broker.raw()).collect()).collect()
}

fn copies(moves: &[Move]) -> usize {
    moves.iter().map(|planned| planned.to.iter().filter(|to| !planned.from.contains(to)).count()).sum()
}

fn causes(plan: &Plan) -> Vec<(Reason, Cause)> {
    plan.obstacles.iter().map(|obstacle| (obstacle.reason, obstacle.cause)).collect()
}

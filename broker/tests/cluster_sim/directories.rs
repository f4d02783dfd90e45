//! Brokers that come back with another data directory: an empty one, a backup, another broker's, or an
//! earlier one of their own; and the operator who brings back a directory that is awaited.

use std::sync::Arc;

use loggos_broker::controller::reassignment;
use loggos_broker::lifecycle::clean_stop::CleanStop;
use loggos_broker::lifecycle::incarnations::Incarnations;
use loggos_broker::log::LogError;
use loggos_config::planted;
use loggos_disk_sim::{Faults, SimDisk};
use loggos_protocol::ids::{BrokerId, PartitionId};
use rand::RngExt;

use crate::faults::Scenario;
use crate::process::reassignment_write;
use crate::world::{Event, PARTITIONS, World};

/// A data directory, with what its identity file says.
pub struct Directory {
    pub disk: SimDisk,
    pub incarnations: Incarnations,
    /// A lone broker's last clean stop on it, and the process that stopped. Neither counts in a copy.
    pub clean_stop: Option<(CleanStop, u64)>,
    /// Whether it has been copied since it was last used.
    is_copy: bool,
}

impl Directory {
    pub fn of_new_broker(seed: u64) -> Self {
        Self { incarnations: Incarnations::of_new_id(), ..Self::empty(seed) }
    }

    fn empty(seed: u64) -> Self {
        Self {
            disk: SimDisk::new(seed, Faults::default()),
            incarnations: Incarnations::none(),
            clean_stop: None,
            is_copy: false,
        }
    }

    fn copy(&self) -> Self {
        Self {
            disk: self.disk.copy(),
            incarnations: self.incarnations.clone(),
            clean_stop: None,
            is_copy: true,
        }
    }

    pub fn begin_incarnation(&mut self, name: u64) {
        if std::mem::take(&mut self.is_copy) {
            self.incarnations = self.incarnations.clone().in_copy();
        }
        self.incarnations.begin(name.to_string());
    }

    fn holds(&self, incarnation: &str) -> bool {
        if self.is_copy {
            // The operator doesn't share a broker's bug.
            planted::with(None, || self.incarnations.clone().in_copy().contains(incarnation))
        } else {
            self.incarnations.contains(incarnation)
        }
    }
}

impl World {
    pub fn back_up(&mut self, broker: BrokerId) {
        self.spare_directories.push((broker, self.directories[&broker].copy()));
    }

    /// Takes a block-level snapshot of a directory in use, which is indistinguishable from the original.
    pub fn take_snapshot(&mut self, broker: BrokerId) {
        let keeps_older = self.plan.keeps_first_snapshot && !self.spare_directories.is_empty();
        if self.running.contains_key(&broker) && !keeps_older {
            self.spare_directories =
                vec![(broker, Directory { is_copy: false, ..self.directories[&broker].copy() })];
        }
    }

    /// Puts a broker that is down back on its snapshot.
    pub fn restore_snapshot(&mut self) {
        if let Some((broker, snapshot)) = self.spare_directories.pop() {
            self.trace(format_args!("broker {broker} is restored from a snapshot"));
            self.count("snapshot restored");
            self.faults.corrupted = Some(broker);
            self.directories.insert(broker, snapshot);
        }
    }

    /// Restarts a broker on another directory. The one that it had is kept, as it may have the only copy of a
    /// record.
    pub fn replace_directory(&mut self, broker: BrokerId) {
        let other = self.any(&self.brokers());
        let next = match (
            self.rng.random_range(0..5),
            self.spare_directories.iter().rposition(|(owner, _)| *owner == broker),
        ) {
            (0, _) => Directory::empty(self.rng.random()),
            (1, _) => Directory { incarnations: Incarnations::none(), ..self.directories[&other].copy() },
            (_, Some(at)) => self.spare_directories.remove(at).1,
            (_, None) => return self.back_up(broker),
        };
        self.count("directory replaced");
        self.exchange(broker, next);
    }

    fn exchange(&mut self, broker: BrokerId, next: Directory) {
        let (is_power_cut, downtime) = (self.rng.random(), self.rng.random_range(20..400));
        self.crash(broker, is_power_cut, downtime);
        self.trace(format_args!("broker {broker} gets the directory of {:?}", next.incarnations));
        let before = self.directories.insert(broker, next).unwrap();
        self.spare_directories.insert(0, (broker, before));
        self.apply_disk_fault(broker);
    }

    /// A start may fail only on a sick disk, and is then tried again.
    pub fn start_failed(&mut self, broker: BrokerId, error: &LogError) {
        assert!(self.faults.disk_faults.contains_key(&broker), "broker {broker} does not start: {error}");
        self.crash(broker, false, 0);
        self.after(200, Event::Start(broker));
    }

    /// Plays the operator, who reads why a partition has no leader and brings back the directory that it
    /// waits for.
    pub fn operate(&mut self) {
        let delay = if self.is_healing { 600 } else { self.rng.random_range(300..1_200) };
        self.after(delay, Event::Operate);
        self.brokers().into_iter().for_each(|broker| self.recover(broker));
        if self.plan.scenario == Scenario::Corruption {
            self.take_snapshot(self.faults.victim);
        }
        let mut states = self.registry.states.values();
        let Some(state) = states.find(|state| state.isr.is_empty() && state.elr.is_empty()) else { return };
        if state.awaited.iter().any(|(broker, incarnation)| self.directories[broker].holds(incarnation)) {
            return;
        }
        let is_awaited = |(owner, directory): &(BrokerId, Directory)| {
            state.awaited.get(owner).is_some_and(|incarnation| directory.holds(incarnation))
        };
        if let Some(at) = self.spare_directories.iter().position(is_awaited) {
            if self.copy_lone_replica(self.spare_directories[at].0) {
                return;
            }
            let (broker, directory) = self.spare_directories.remove(at);
            self.count("directory returned");
            self.exchange(broker, directory);
        }
    }

    /// Adds a replica to a partition whose only one is in the directory that the operator is about to take
    /// away.
    fn copy_lone_replica(&mut self, broker: BrokerId) -> bool {
        let view = Arc::clone(&self.registry.view);
        let is_lone = |id: &PartitionId| {
            let partition = self.registry.partition(*id);
            partition.leader == broker && partition.replicas == [broker]
        };
        let other = view.brokers.keys().find(|other| **other != broker);
        let Some((id, other)) = PARTITIONS.into_iter().find(is_lone).zip(other) else { return false };
        let step = reassignment::begin(self.registry.partition(id), &[broker, *other], |_| true).unwrap();
        self.write(&reassignment_write(&view, id, step));
        true
    }
}

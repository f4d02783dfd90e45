//! The scenarios, and the faults of processes, links and disks that they consist of.

use std::collections::{BTreeMap, BTreeSet};

use loggos_broker::controller::{election, reassignment};
use loggos_broker::lifecycle::clean_stop::{CleanStop, is_flushed};
use loggos_protocol::ids::{BrokerId, Offset};
use rand::RngExt;

use crate::process::{election_write, reassignment_write};
use crate::registry::topic;
use crate::world::{Event, PARTITIONS, World};

/// The kind of run. In all but a storm, three brokers have three replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Any faults but corruption on any number of brokers, with reassignments and replaced directories.
    Storm,
    /// The faulty broker dies, pauses or can't be reached; or the coordinator has no quorum.
    Network,
    /// Its disk hangs, is slow, is full or fails.
    SickDisk,
    /// Its files are corrupted or rolled back while it is down, also after a power cut of all brokers.
    Corruption,
    /// A tiered topic gets any replica as its leader, or loses all disks.
    Unclean,
    /// Tiering and compaction are enabled and disabled while brokers fail.
    Reconfiguration,
}

impl Scenario {
    pub const fn of(seed: u64, is_tiered: bool) -> Self {
        let all = [
            Self::Storm,
            Self::Network,
            Self::SickDisk,
            Self::Corruption,
            Self::Unclean,
            Self::Reconfiguration,
        ];
        all[(seed % if is_tiered { 6 } else { 4 }) as usize]
    }

    /// Whether only one broker is ever faulty.
    pub const fn has_one_victim(self) -> bool {
        matches!(self, Self::Network | Self::SickDisk | Self::Corruption)
    }

    /// How long it runs before the first fault.
    pub const fn calm_ms(self) -> i64 {
        if matches!(self, Self::Corruption) { 1_200 } else { 400 }
    }

    /// When its faults end.
    pub const fn duration_ms(self) -> i64 {
        match self {
            Self::Storm | Self::Unclean | Self::Reconfiguration => 5_000,
            Self::Network | Self::SickDisk => 7_000,
            Self::Corruption => 3_000,
        }
    }

    /// `replica.lag.time.max.ms`. A broker with a sick disk must leave long before that.
    pub const fn lag_ms(self) -> i64 {
        if matches!(self, Self::SickDisk) { 30_000 } else { 400 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    Hung,
    Slow,
    Full,
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StormFault {
    Crash,
    PowerCutOfAll,
    Pause,
    BrokenLink,
    Isolation,
    LostQuorum,
    Healing,
    Stop,
    IdleProducers,
    DeleteRecords,
    Backup,
    ReplacedDirectory,
    SickDisk,
    Administration,
}

/// The faults of a storm, with their weights.
const STORM: [(StormFault, usize); 14] = [
    (StormFault::Crash, 5),
    (StormFault::PowerCutOfAll, 1),
    (StormFault::Pause, 2),
    (StormFault::BrokenLink, 3),
    (StormFault::Isolation, 2),
    (StormFault::LostQuorum, 1),
    (StormFault::Healing, 5),
    (StormFault::Stop, 1),
    (StormFault::IdleProducers, 1),
    (StormFault::DeleteRecords, 1),
    (StormFault::Backup, 2),
    (StormFault::ReplacedDirectory, 5),
    (StormFault::SickDisk, 1),
    (StormFault::Administration, 3),
];

/// The faults in force.
#[derive(Debug)]
pub struct Faults {
    /// The one faulty broker, outside a storm.
    pub victim: BrokerId,
    pub changed_at: i64,
    pub is_lossy: bool,
    pub has_quorum: bool,
    /// The first broker of each pair can't connect to the second.
    pub broken_links: BTreeSet<(BrokerId, BrokerId)>,
    /// Whether those links pass all but the responses with records, as with a wrong MTU.
    pub passes_small_packets: bool,
    /// Brokers that can't reach the coordinator.
    pub isolated: BTreeSet<BrokerId>,
    pub disk_faults: BTreeMap<BrokerId, DiskFault>,
    pub has_had_sick_disk: bool,
    /// The broker whose files have been corrupted.
    pub corrupted: Option<BrokerId>,
    /// Nothing is produced until then.
    pub idle_until: i64,
}

impl Faults {
    pub const fn new(victim: BrokerId, is_lossy: bool) -> Self {
        Self {
            victim,
            changed_at: 0,
            is_lossy,
            has_quorum: true,
            broken_links: BTreeSet::new(),
            passes_small_packets: false,
            isolated: BTreeSet::new(),
            disk_faults: BTreeMap::new(),
            has_had_sick_disk: false,
            corrupted: None,
            idle_until: 0,
        }
    }

    /// The longest that a partition may take no write.
    pub fn gap_max_ms(&self) -> i64 {
        match self.disk_faults.get(&self.victim) {
            Some(DiskFault::Full | DiskFault::Failed) => 1_000,
            Some(DiskFault::Hung | DiskFault::Slow) => 5_000,
            None => 2_000,
        }
    }
}

impl World {
    pub fn inject_fault(&mut self) {
        self.faults.changed_at = self.now;
        let victim = self.faults.victim;
        let pause = match self.plan.scenario {
            _ if self.plan.is_lone => self.lone_fault(victim),
            Scenario::Storm => self.storm(),
            Scenario::Network => self.network_fault(victim),
            Scenario::SickDisk => self.next_disk_fault(victim),
            Scenario::Corruption => self.corruption_fault(victim),
            Scenario::Unclean | Scenario::Reconfiguration => self.tier_fault(),
        };
        self.trace(format_args!("{:?}", self.faults));
        self.after(pause, Event::Fault);
    }

    fn draw_storm_fault(&mut self) -> StormFault {
        let planned = STORM
            .into_iter()
            .filter(|(fault, _)| *fault == StormFault::Healing || self.plan.has_fault(fault));
        let weighted: Vec<_> =
            planned.flat_map(|(fault, weight)| std::iter::repeat_n(fault, weight)).collect();

        let fault = self.any(&weighted);
        loggos_seeds::reached(format_args!("storm: {fault:?}"), 1);
        fault
    }

    /// Injects one fault; returns the time until the next.
    fn storm(&mut self) -> i64 {
        let (broker, other) = (self.any(&self.brokers()), self.any(&self.brokers()));
        let (downtime, is_power_cut) = (self.rng.random_range(20..600), self.rng.random());
        match self.draw_storm_fault() {
            StormFault::Crash => self.crash(broker, is_power_cut, downtime),
            StormFault::PowerCutOfAll => self.cut_all_power(),
            StormFault::Pause => self.pause(broker, downtime),
            StormFault::BrokenLink => self
                .faults
                .broken_links
                .extend([(broker, other), if is_power_cut { (other, broker) } else { (broker, other) }]),
            StormFault::Isolation => self.faults.isolated.extend([broker]),
            StormFault::LostQuorum => self.faults.has_quorum = false,
            StormFault::Healing => self.heal(),
            StormFault::Stop => self.stop(broker, downtime),
            StormFault::IdleProducers => self.faults.idle_until = self.now + downtime,
            StormFault::DeleteRecords => self.delete_records(broker),
            StormFault::Backup => self.back_up(broker),
            StormFault::ReplacedDirectory => self.replace_directory(broker),
            StormFault::SickDisk => self.break_disk(broker),
            StormFault::Administration => self.administer(broker),
        }
        self.rng.random_range(20..260)
    }

    /// Mostly stops the only broker cleanly. A short time until the next fault interrupts its start.
    fn lone_fault(&mut self, broker: BrokerId) -> i64 {
        let downtime = self.rng.random_range(20..100);
        match self.rng.random_range(0..10) {
            0 => self.crash(broker, false, downtime),
            1 => self.crash(broker, true, downtime),
            2 => self.pause(broker, 6 * downtime),
            3 => self.replace_directory(broker),
            _ => self.stop(broker, downtime),
        }
        self.rng.random_range(20..400)
    }

    fn network_fault(&mut self, victim: BrokerId) -> i64 {
        let others = self.brokers().into_iter().filter(|other| *other != victim);
        let is_long = self.rng.random_bool(0.4);
        let pause = self.rng.random_range(if is_long { 2_100..2_600 } else { 100..1_000 });
        let is_calm = self.is_calm();
        self.faults.passes_small_packets = self.plan.judges_by_progress() && self.rng.random();
        match self.rng.random_range(0..10) {
            _ if !self.faults.has_quorum => self.heal(),
            0..4 if is_calm => self.faults.has_quorum = false,
            0 | 1 => self.heal(),
            2..=4 => self.faults.broken_links.extend(others.map(|other| (other, victim))),
            5 => self.faults.broken_links.extend(others.map(|other| (victim, other))),
            6 => self.faults.isolated.extend([victim]),
            7 => self.pause(victim, pause),
            _ => self.crash(victim, is_long, pause),
        }
        pause
    }

    fn next_disk_fault(&mut self, victim: BrokerId) -> i64 {
        if self.faults.disk_faults.is_empty() {
            self.break_disk(victim);
        } else if self.rng.random_bool(0.2) {
            self.crash(victim, true, 100);
        } else {
            self.heal();
        }
        self.rng.random_range(100..self.faults.gap_max_ms() * 3 / 2)
    }

    fn corruption_fault(&mut self, victim: BrokerId) -> i64 {
        let (downtime, is_power_cut) = (self.rng.random_range(1..300), self.rng.random());
        match self.rng.random_range(0..6) {
            0..3 => self.cut_all_power(),
            3 => self.stop(victim, downtime),
            _ => self.crash(victim, is_power_cut, downtime),
        }
        let corrupts_files = self.plan.has_fault("corrupt files");
        if self.rng.random_bool(if corrupts_files { 0.2 } else { 0.8 }) && !self.running.contains_key(&victim)
        {
            self.restore_snapshot();
        }
        // A second restart must not lose what the first one found.
        if corrupts_files && (self.faults.corrupted.is_none() || self.rng.random()) {
            self.corrupt(victim);
        }
        self.rng.random_range(100..1_500)
    }

    /// Whether no fault is in force, and every broker has known for a while that all replicas are in sync.
    fn is_calm(&self) -> bool {
        let is_well = |broker| {
            self.running
                .get(&broker)
                .is_some_and(|process| process.paused_until + 500 < self.now || process.paused_until == 0)
        };
        self.faults.broken_links.is_empty()
            && self.faults.isolated.is_empty()
            && self.brokers().into_iter().all(|broker| {
                is_well(broker) && self.registry.owner(broker) == Some(self.running[&broker].session)
            })
            && self.registry.states.values().all(|state| state.isr.len() == 3)
            && self.registry.changed_at + 200 < self.now
    }

    /// Ends the faults of links and disks.
    pub fn heal(&mut self) {
        if !std::mem::replace(&mut self.faults.has_quorum, true) {
            self.registry.touch_all(self.now);
        }
        self.faults.broken_links.clear();
        self.faults.isolated.clear();
        self.faults.idle_until = 0;
        for broker in std::mem::take(&mut self.faults.disk_faults).into_keys() {
            self.apply_disk_fault(broker);
        }
    }

    fn break_disk(&mut self, broker: BrokerId) {
        let disk_fault = self.any(&[DiskFault::Hung, DiskFault::Slow, DiskFault::Full, DiskFault::Failed]);
        self.faults.disk_faults.entry(broker).or_insert(disk_fault);
        self.faults.has_had_sick_disk = true;
        self.apply_disk_fault(broker);
    }

    pub fn apply_disk_fault(&self, broker: BrokerId) {
        let disk_fault = self.faults.disk_faults.get(&broker).copied();
        self.directories[&broker].disk.set_faults(loggos_disk_sim::Faults {
            is_failed: disk_fault == Some(DiskFault::Failed),
            capacity: (disk_fault == Some(DiskFault::Full)).then_some(0),
            ..loggos_disk_sim::Faults::default()
        });
    }

    pub fn pause(&mut self, broker: BrokerId, duration: i64) {
        if let Some(process) = self.running.get_mut(&broker) {
            process.paused_until = self.now + duration;
        }
    }

    /// Kills a broker, and starts it again after `downtime`.
    pub fn crash(&mut self, broker: BrokerId, is_power_cut: bool, downtime: i64) {
        self.trace(format_args!("broker {broker} is killed; power cut: {is_power_cut}"));
        let disk = &mut self.directories.get_mut(&broker).unwrap().disk;
        *disk = if is_power_cut {
            disk.after_crash(self.rng.random(), loggos_disk_sim::Faults::default())
        } else {
            disk.after_kill()
        };
        self.apply_disk_fault(broker);
        if self.running.remove(&broker).is_some() {
            self.count(if is_power_cut { "power cut" } else { "kill" });
            self.after(downtime, Event::Start(broker));
        }
    }

    fn cut_all_power(&mut self) {
        for broker in self.brokers() {
            let downtime = self.rng.random_range(1..700);
            self.crash(broker, true, downtime);
        }
    }

    fn stop(&mut self, broker: BrokerId, downtime: i64) {
        if !self.faults.disk_faults.contains_key(&broker) {
            self.shut_down(broker, downtime);
        }
    }

    /// A clean stop: hands over the leaderships, ends the session, and closes the logs.
    pub fn shut_down(&mut self, broker: BrokerId, downtime: i64) {
        let Some(process) = self.running.get(&broker) else { return };
        let (session, led) = (process.session, process.partitions());
        if self.reaches_coordinator(broker) && self.registry.is_live(session) {
            for partition in led.into_iter().filter(|partition| partition.leads()) {
                if let Some(write) = self.departure(broker, partition.id()) {
                    self.write(&write);
                }
            }
            self.registry.close(session);
        }
        let process = &self.running[&broker];
        let table = &process.table;
        table.dir().close();
        if self.plan.is_lone && is_flushed(table.dir()) {
            let stop = CleanStop::of(&table.view(), broker, table.epoch());
            self.directories.get_mut(&broker).unwrap().clean_stop = Some((stop, process.address.incarnation));
        }
        if table.dir().failure().is_none() {
            self.directories.get_mut(&broker).unwrap().incarnations.complete();
        }
        self.crash(broker, false, downtime);
        if self.plan.scenario == Scenario::Storm && self.rng.random() {
            self.back_up(broker);
        }
    }

    pub fn delete_records(&mut self, broker: BrokerId) {
        let id = self.any(&PARTITIONS);
        let Some(partition) = self.running.get(&broker).and_then(|process| process.partition(id)) else {
            return;
        };
        let history = self.histories.get_mut(&id).unwrap();
        let offset = Offset::new(self.rng.random_range(0..=history.never_retried_end.raw()));
        if partition.remote.has_head() {
            self.delete_tiered_records(broker, &partition, offset);
        } else if partition.leads() && !self.is_compacted {
            // It may take effect although it fails.
            history.deleted_end = history.deleted_end.max(offset);
            let _ = partition.retention.delete_records(offset);
        }
    }

    /// Begins or cancels a reassignment, or elects the preferred replica.
    pub fn administer(&mut self, broker: BrokerId) {
        let Some(view) = self.running.get(&broker).and_then(|process| process.view.clone()) else { return };
        let (id, mut target) = (self.any(&PARTITIONS), self.brokers());
        target.rotate_left(self.rng.random_range(0..3));
        target.truncate(self.rng.random_range(1..=3));
        let (partition, is_alive) =
            (&topic(&view).partitions[&id], |other| view.brokers.contains_key(&other));
        let write = match self.rng.random_range(0..4) {
            0..2 if target.iter().copied().all(is_alive) => reassignment::begin(partition, &target, is_alive)
                .map(|step| reassignment_write(&view, id, step)),
            2 => reassignment::cancel(partition, is_alive).map(|step| reassignment_write(&view, id, step)),
            _ => election::prefer(partition, is_alive).map(|elected| election_write(&view, id, elected)),
        };
        if let Ok(write) = write {
            self.request(broker, Some(write));
        }
    }
}

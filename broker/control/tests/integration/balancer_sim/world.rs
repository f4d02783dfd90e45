//! The registry as one view, and brokers whose replicas are counts of records. Each write checks the
//! invariants.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_config::{Configs, keys};
use loggos_control::balancer::history::BalancerHistory;
use loggos_control::balancer::report::BrokerDiskReport;
use loggos_control::controller::election::LeaderAndIsr;
use loggos_control::controller::reassignment::ReassignmentStep;
use loggos_control::metadata::{BrokerView, ClusterView, PartitionView, TopicView};
use loggos_planner::Disk;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName, Zxid};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const GIB: u64 = 1 << 30;
pub const DISK_BYTES: u64 = 1000 * GIB;

pub type Key = (TopicName, PartitionId);

/// What a partition's replicas really hold.
struct Log {
    bytes: u64,
    /// The replication factor that its topic was created with.
    factor: usize,
    acknowledged: u64,
    /// The records on each broker that has finished its first copy.
    records: BTreeMap<BrokerId, u64>,
}

struct Machine {
    rack: Option<String>,
    /// The bytes of other files on its disk.
    other_bytes: u64,
    is_stuck: bool,
    history: BalancerHistory,
}

pub struct World {
    pub random: StdRng,
    pub now: Instant,
    pub view: ClusterView,
    /// Counts the events that make a round's knowledge of the disks wrong.
    pub surprises: u64,
    zxid: i64,
    machines: BTreeMap<BrokerId, Machine>,
    logs: BTreeMap<Key, Log>,
}

impl World {
    /// Five or six machines, of which three have started and hold all topics.
    pub fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let now = Instant::now();
        let racks = *[0, 0, 2, 3].choose(&mut random).unwrap();
        let machine = |id: i32| {
            let rack = id.checked_rem(racks).map(|rack| rack.to_string());
            (
                BrokerId::new(id),
                Machine { rack, other_bytes: 0, is_stuck: false, history: BalancerHistory::new(now) },
            )
        };
        let machines = (1..=random.random_range(5..=6)).map(machine).collect();

        let view = ClusterView::default();
        let mut world = Self { random, now, view, surprises: 0, zxid: 0, machines, logs: BTreeMap::new() };
        for id in 1..=3 {
            world.start(BrokerId::new(id));
        }
        for number in 1..=world.random.random_range(1..=4) {
            world.create_topic(number);
        }
        world
    }

    fn create_topic(&mut self, number: u8) {
        let name = TopicName::new(format!("t{number}"));
        let factor = *[1, 2, 3, 3].choose(&mut self.random).unwrap();
        let bytes_max = *[1 << 20, 20 * GIB].choose(&mut self.random).unwrap();
        let mut configs = Configs::new();
        if self.random.random_bool(0.3) {
            configs.insert(keys::topic::loggos_replicas_grow.name.to_owned(), "true".to_owned());
        }

        let brokers = self.view.live_brokers_for_planner();
        let count = self.random.random_range(1..=6);
        let mut partitions = Vec::new();
        for (id, replicas) in
            loggos_planner::place(&brokers, &mut BTreeMap::new(), &[], count, factor).unwrap()
        {
            let bytes = self.random.random_range(0..bytes_max);
            let records = replicas.iter().map(|broker| (*broker, 0)).collect();
            self.logs.insert((name.clone(), id), Log { bytes, factor, acknowledged: 0, records });

            let partition = PartitionView {
                leader: replicas[0],
                leader_epoch: LeaderEpoch::new(0),
                isr: replicas.clone(),
                replicas,
                state_version: Some(0),
                state_written: Zxid::new(self.next_zxid()),
                ..PartitionView::default()
            };
            partitions.push((id, partition));
        }

        let topic = TopicView {
            name: name.clone(),
            id: TopicId::from_bytes([number; 16]),
            configs,
            partitions: partitions.into_iter().collect(),
            placement: Default::default(),
            version: 0,
        };
        self.view.set_topic(&name, Some(topic));
    }

    fn next_zxid(&mut self) -> i64 {
        self.zxid += 1;
        self.zxid
    }

    pub fn broker_ids(&self) -> Vec<BrokerId> {
        self.machines.keys().copied().collect()
    }

    pub fn is_live(&self, broker: BrokerId) -> bool {
        self.view.brokers.contains_key(&broker)
    }

    fn is_stuck(&self, broker: BrokerId) -> bool {
        self.machines[&broker].is_stuck
    }

    fn fetches(&self, broker: BrokerId) -> bool {
        self.is_live(broker) && !self.is_stuck(broker)
    }

    /// A stuck broker stays registered, and fetches nothing.
    pub fn set_stuck(&mut self, broker: BrokerId, is_stuck: bool) {
        self.machines.get_mut(&broker).unwrap().is_stuck = is_stuck;
    }

    pub fn history(&self, broker: BrokerId) -> &BalancerHistory {
        &self.machines[&broker].history
    }

    pub fn partition(&self, (topic, id): &Key) -> &PartitionView {
        &self.view.topics[topic].partitions[id]
    }

    pub fn partitions(&self) -> impl Iterator<Item = (Key, &PartitionView)> {
        self.logs.keys().map(|key| (key.clone(), self.partition(key)))
    }

    pub fn final_factor(&self, key: &Key) -> usize {
        let grows = keys::topic::loggos_replicas_grow.is_enabled(&self.view.topics[&key.0].configs);
        if grows { 3 } else { self.logs[key].factor }
    }

    pub fn is_in_sync(&self) -> bool {
        self.partitions().all(|(_, it)| !it.is_reassigning() && it.isr.len() == it.replicas.len())
    }

    /// Whether every acknowledged record is on another broker too.
    pub fn can_spare(&self, broker: BrokerId) -> bool {
        self.partitions().all(|(_, partition)| partition.isr != [broker])
    }

    pub fn start(&mut self, broker: BrokerId) {
        if self.is_live(broker) {
            return;
        }

        let registration = BrokerView {
            host: String::new(),
            port: 1,
            replication: String::new(),
            endpoints: Default::default(),
            rack: self.machines[&broker].rack.clone(),
            features: Default::default(),
            epoch: BrokerEpoch::new(self.next_zxid()),
            continues: None,
            incarnation_count: 1,
            incarnations: Vec::new(),
        };
        self.view.brokers.insert(broker, registration);
        self.machines.get_mut(&broker).unwrap().history = BalancerHistory::new(self.now);
        self.observe();
    }

    pub fn stop(&mut self, broker: BrokerId) {
        self.view.brokers.remove(&broker);
        self.view.controller.take_if(|controller| *controller == broker);
        self.observe();
    }

    pub fn observe(&mut self) {
        let view = Arc::new(self.view.clone());
        for id in self.view.brokers.keys() {
            self.machines.get_mut(id).unwrap().history.observe(&view, self.now);
        }
    }

    /// Other files fill the disk up to `used_bytes`, counting the copies in flight.
    pub fn fill(&mut self, broker: BrokerId, used_bytes: u64) {
        let other_bytes = used_bytes.saturating_sub(self.assigned_bytes(broker));
        self.machines.get_mut(&broker).unwrap().other_bytes = other_bytes;
        self.surprises += 1;
    }

    fn assigned_bytes(&self, broker: BrokerId) -> u64 {
        let assigned = self.logs.iter().filter(|(key, _)| self.partition(key).replicas.contains(&broker));
        assigned.map(|(_, log)| log.bytes).sum()
    }

    pub fn is_overfilled(&self, broker: BrokerId) -> bool {
        self.machines[&broker].other_bytes + self.assigned_bytes(broker) >= DISK_BYTES
    }

    /// A first copy that has not finished has half of its bytes. A replica that is catching up advances.
    pub fn report(&self, broker: BrokerId) -> BrokerDiskReport {
        let mut report = BrokerDiskReport::default();
        let mut used_bytes = self.machines[&broker].other_bytes;
        for (key, log) in self.logs.iter().filter(|(key, _)| self.partition(key).replicas.contains(&broker)) {
            let bytes = if log.records.contains_key(&broker) { log.bytes } else { log.bytes / 2 };
            let is_catching_up = !self.partition(key).isr.contains(&broker) && !self.is_stuck(broker);
            let fetched = if is_catching_up { log.acknowledged } else { 0 };
            report.sizes.entry(key.0.clone()).or_default().insert(key.1, bytes + fetched);
            used_bytes += bytes;
        }

        let available_bytes = DISK_BYTES.saturating_sub(used_bytes);
        BrokerDiskReport { disk: Some(Disk { total_bytes: DISK_BYTES, available_bytes }), ..report }
    }

    /// One second, in which the leaders acknowledge a record or change their ISRs.
    pub fn tick(&mut self) {
        self.now += Duration::from_secs(1);
        self.observe();

        let keys: Vec<Key> = self.logs.keys().cloned().collect();
        for key in keys {
            self.lead(&key);
        }
    }

    fn lead(&mut self, key: &Key) {
        let partition = self.partition(key).clone();
        let Some(leader) = self.view.brokers.get(&partition.leader) else { return };
        if partition.is_older_than(leader.epoch) {
            return;
        }

        let mut isr: Vec<BrokerId> =
            partition.isr.iter().copied().filter(|it| *it == partition.leader || self.fetches(*it)).collect();
        let follower = partition.replicas.iter().find(|it| self.fetches(**it) && !isr.contains(it));
        let log = self.logs.get_mut(key).unwrap();
        if let Some(follower) = follower
            && self.random.random_bool(0.25)
        {
            log.records.insert(*follower, log.acknowledged);
            isr.push(*follower);
        }

        if isr == partition.isr {
            log.acknowledged += 1;
            log.records.extend(isr.iter().map(|broker| (*broker, log.acknowledged)));
        } else {
            let PartitionView { leader, leader_epoch, elr, .. } = partition;
            self.write_state(key, LeaderAndIsr { leader, leader_epoch, isr, elr });
        }
    }

    pub fn write_state(&mut self, key: &Key, state: LeaderAndIsr) {
        let log = &self.logs[key];
        assert!(state.leader == BrokerId::NONE || state.isr.contains(&state.leader), "{key:?}: {state:?}");
        for broker in &state.isr {
            assert_eq!(log.records.get(broker), Some(&log.acknowledged), "{key:?} is unclean: {state:?}");
        }

        let zxid = Zxid::new(self.next_zxid());
        self.edit_topic(&key.0, |topic| {
            let partition = topic.partitions.get_mut(&key.1).unwrap();
            partition.leader = state.leader;
            partition.leader_epoch = state.leader_epoch;
            partition.isr = state.isr;
            partition.state_version = partition.state_version.map(|version| version + 1);
            partition.state_written = zxid;
        });
    }

    /// Writes a step of a reassignment, and deletes the replicas that it drops.
    pub fn write_step(&mut self, key: &Key, ReassignmentStep { assignment, state }: ReassignmentStep) {
        let before = self.partition(key).clone();
        let log = self.logs.get_mut(key).unwrap();
        log.records.retain(|broker, _| assignment.replicas.contains(broker));

        let origin: Vec<&BrokerId> =
            before.replicas.iter().filter(|it| !before.adding.contains(it)).collect();
        if origin.iter().any(|broker| !assignment.replicas.contains(broker)) {
            let is_complete = |broker| log.records.get(broker) == Some(&log.acknowledged);
            assert!(before.adding.iter().all(is_complete), "{key:?} drops a replica early: {before:?}");
            let is_in_sync =
                |broker: &BrokerId| before.isr.contains(broker) && self.view.brokers.contains_key(broker);
            let kept = assignment.replicas.iter().filter(|broker| is_in_sync(broker)).count();
            let had = origin.iter().filter(|broker| is_in_sync(broker)).count();
            assert!(kept >= had.min(assignment.replicas.len()), "{key:?} loses a copy in sync: {before:?}");
            let may_shrink = keys::topic::loggos_replicas_grow.is_enabled(&self.view.topics[&key.0].configs);
            assert!(
                may_shrink || assignment.replicas.len() >= origin.len(),
                "{key:?} has shrunk: {before:?}"
            );
        }

        self.edit_topic(&key.0, |topic| {
            let partition = topic.partitions.get_mut(&key.1).unwrap();
            partition.replicas = assignment.replicas;
            partition.adding = assignment.adding;
            partition.removing = assignment.removing;
            if !partition.is_reassigning() {
                topic.placement.reasons.remove(&key.1);
            }
            topic.version += 1;
        });
        if let Some(state) = state {
            self.write_state(key, state);
        }

        let after = self.partition(key);
        assert!(after.isr.iter().all(|broker| after.replicas.contains(broker)), "{key:?}: {after:?}");
    }

    pub fn edit_topic(&mut self, name: &TopicName, edit: impl FnOnce(&mut TopicView)) {
        let mut topic = TopicView::clone(&self.view.topics[name]);
        edit(&mut topic);
        self.view.set_topic(name, Some(topic));
    }
}

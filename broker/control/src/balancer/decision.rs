//! One round of the balancer, from a view and the brokers' reports to the registry writes. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_config::{BalanceMode, BrokerConfig, keys};
use loggos_planner::messages::Wait;
use loggos_planner::{
    Broker, BrokerState, Cluster, Disk, Move, Partition, Plan, Presence, Reason, Replicas, RoomPerDisk,
    Scope, Topic,
};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};

use super::history::History;
use crate::controller::reassignment::{self, TopicSteps};
use crate::controller::{REPLICAS, election};
use crate::features::TIER_STORE;
use crate::metadata::{PartitionView, TopicView, View};

/// The balancer's configs.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub mode: Scope,
    pub delay: Duration,
    pub broker_timeout: Duration,
}

impl From<&BrokerConfig> for Settings {
    fn from(configs: &BrokerConfig) -> Self {
        let mode = match configs.loggos_balance_mode {
            BalanceMode::Off => Scope::Requested,
            BalanceMode::Repair => Scope::Repair,
            BalanceMode::Balance => Scope::Balance,
        };
        Self {
            mode,
            delay: configs.loggos_balance_delay,
            broker_timeout: configs.loggos_balance_broker_timeout,
        }
    }
}

/// What a broker has reported of its disk and its replicas.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The sum of the file systems that work.
    pub disk: Option<Disk>,
    pub room_per_disk: Option<RoomPerDisk>,
    /// Whether all refuse writes for lack of space, which a quota can do while the file system has some.
    pub is_full: bool,
    pub sizes: BTreeMap<TopicName, BTreeMap<PartitionId, u64>>,
}

impl Report {
    /// The disk as far as the broker can use it.
    fn usable_disk(&self) -> Option<Disk> {
        let disk = self.disk?;
        if self.is_full { Some(Disk { available_bytes: 0, ..disk }) } else { Some(disk) }
    }

    pub fn log_bytes(&self) -> u64 {
        self.sizes.values().flat_map(BTreeMap::values).copied().fold(0, u64::saturating_add)
    }

    pub fn size(&self, topic: &TopicName, partition: PartitionId) -> Option<u64> {
        self.sizes.get(topic)?.get(&partition).copied()
    }
}

/// The reports of the brokers that have responded.
pub type Reports = BTreeMap<BrokerId, Report>;

/// All that a round knows.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    pub view: &'a View,
    /// The reports must be newer than the view. Then the bytes of a move count as in flight, as on its
    /// target's disk, or as both, and never as neither.
    pub reports: &'a Reports,
    pub history: &'a History,
    pub settings: Settings,
    /// A broker whose version has no balancer.
    pub older_broker: Option<BrokerId>,
    pub now: Instant,
}

pub struct Decision {
    pub cluster: Cluster,
    /// The moves to begin now.
    pub plan: Plan,
    pub waits: Vec<Wait>,
}

pub fn decide(inputs: Inputs<'_>) -> Decision {
    let cluster = cluster(inputs);

    if let Some(wait) = wait_for_all(inputs) {
        return Decision { cluster, plan: Plan::default(), waits: vec![wait] };
    }

    let mut waits = Vec::new();
    let mut scope = inputs.settings.mode;
    let delay_left = inputs.history.absences.delay_left(inputs.settings.delay, inputs.now);
    if inputs.view.broker_states.is_balance_requested {
        scope = Scope::Balance;
    } else if scope == Scope::Balance && !delay_left.is_zero() && cluster.brokers.len() > 1 {
        scope = Scope::Repair;
        waits.push(Wait::Delay { left_ms: milliseconds(delay_left) });
    }

    if scope >= Scope::Repair {
        waits.extend(timeouts(inputs, &cluster));
    }
    let plan = loggos_planner::next_moves(&cluster, scope);
    Decision { cluster, plan, waits }
}

/// What keeps anything from moving.
fn wait_for_all(Inputs { view, older_broker, .. }: Inputs<'_>) -> Option<Wait> {
    // An older broker would drop the pins, and ignore the brokers' states.
    if let Some(broker) = older_broker {
        return Some(Wait::Upgrade { broker });
    }

    // A tiered partition's history doesn't move with its replicas, so both ends of a move need the shared
    // store.
    let broker = view.brokers.keys().copied().find(|id| view.lacks(*id, TIER_STORE))?;
    let is_any_tiered =
        view.topics.values().any(|topic| keys::topic::remote_storage_enable.is_enabled(&topic.configs));
    (is_any_tiered && view.brokers.len() > 1).then_some(Wait::TierStore { broker })
}

/// The absent brokers whose replicas will be rebuilt unless they return.
fn timeouts(inputs: Inputs<'_>, cluster: &Cluster) -> Vec<Wait> {
    let mut waits = Vec::new();
    for (&broker, known) in &cluster.brokers {
        let has_replicas = inputs.view.replica_counts.contains_key(&broker);
        if known.presence != Presence::Absent || known.state == BrokerState::Retiring || !has_replicas {
            continue;
        }
        if let Some(left) = timeout_left(inputs, broker) {
            waits.push(Wait::Timeout { broker, left_ms: milliseconds(left) });
        }
    }
    waits
}

fn timeout_left(inputs: Inputs<'_>, broker: BrokerId) -> Option<Duration> {
    let Settings { broker_timeout, delay, .. } = inputs.settings;
    inputs.history.absences.timeout_left(broker, broker_timeout, delay, inputs.now)
}

pub(super) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

/// The cluster as the planner sees it.
fn cluster(inputs: Inputs<'_>) -> Cluster {
    let Inputs { view, reports, .. } = inputs;

    let mut brokers = view.live_brokers_for_planner();
    for (id, broker) in &mut brokers {
        broker.disk = reports.get(id).and_then(Report::usable_disk);
        broker.room_per_disk = reports.get(id).and_then(|report| report.room_per_disk);
        broker.quota_bytes = inputs.history.quotas.of(*id);
    }
    for id in view.absent_brokers() {
        let is_lost = timeout_left(inputs, id) == Some(Duration::ZERO);
        let presence = if is_lost { Presence::Lost } else { Presence::Absent };
        brokers.insert(id, Broker { presence, state: view.broker_states.of(id), ..Broker::default() });
    }

    let kept = view.topics.values().filter(|topic| !view.deletions.contains(&topic.name));
    let topics = kept.map(|topic| Topic {
        name: topic.name.clone(),
        grows_to: is_growing(topic).then_some(REPLICAS),
        partitions: topic.partitions.iter().map(|(id, known)| partition(inputs, topic, *id, known)).collect(),
    });
    Cluster { brokers, topics: topics.collect() }
}

pub(super) fn is_growing(topic: &TopicView) -> bool {
    keys::topic::loggos_replicas_grow.is_enabled(&topic.configs)
}

fn partition(inputs: Inputs<'_>, topic: &TopicView, id: PartitionId, known: &PartitionView) -> Partition {
    let is_online = |broker: &BrokerId| inputs.view.is_online(*broker, topic.id, id);
    let size_on = |broker: &BrokerId| inputs.reports.get(broker)?.size(&topic.name, id);

    // A replica that is not in sync may be nearly empty, so its size alone proves nothing.
    let isr: Replicas = known.isr.iter().copied().filter(is_online).collect();
    let is_reported = isr.iter().any(|broker| size_on(broker).is_some());
    let bytes = if is_reported { known.replicas.iter().filter_map(size_on).max() } else { None };

    Partition {
        id,
        replicas: Replicas::from_slice(&known.replicas),
        adding: Replicas::from_slice(&known.adding),
        removing: Replicas::from_slice(&known.removing),
        isr,
        leader: Some(known.leader).filter(is_online),
        bytes,
        is_pinned: topic.placement.pinned.contains(id),
        left: inputs.history.departures.of(topic.id, id, inputs.now),
        reason: topic.placement.reasons.get(&id).and_then(|name| Reason::from_name(name)),
    }
}

/// The registry writes that begin `moves`, one for each topic.
///
/// None of them drops one of a partition's original replicas: `reassignment::complete` does that once all
/// successors are in sync. A write fails if its topic has changed since `view`, so a move never overrides a
/// user's reassignment or another controller's.
pub fn steps(view: &View, moves: &[Move]) -> BTreeMap<TopicName, TopicSteps> {
    let mut writes = BTreeMap::<TopicName, TopicSteps>::new();
    for planned in moves {
        let id = planned.partition.partition;
        let Some(topic) = view.topics.get(&planned.partition.topic) else { continue };
        let Some(partition) = topic.partitions.get(&id) else { continue };
        let is_online = |broker: BrokerId| view.is_online(broker, topic.id, id);
        debug_assert!(is_online(partition.leader), "{} moves without a leader", planned.partition);

        let Ok(mut step) = reassignment::begin(partition, &planned.to, is_online) else { continue };
        if planned.reason == Reason::EvenLeaders && step.state.is_none() {
            // `prefer` elects only a live replica in sync, which has every acknowledged record.
            let reordered = PartitionView { replicas: step.assignment.replicas.clone(), ..partition.clone() };
            step.state = election::prefer(&reordered, |broker| view.may_lead(broker, topic.id, id)).ok();
        }

        let write = writes.entry(topic.name.clone()).or_insert_with(|| TopicSteps::new(topic));
        write.notes.reasons.insert(id, planned.reason.name().to_owned());
        write.steps.insert(id, step);
    }
    writes
}

/// Whether a request to balance once has nothing left to do, or nothing that it can do.
pub fn is_finished(decision: &Decision) -> bool {
    let mut partitions = decision.cluster.topics.iter().flat_map(|topic| &topic.partitions);
    let has_own_move = partitions.any(|partition| partition.is_reassigning() && partition.reason.is_some());
    decision.plan.moves.is_empty() && !has_own_move
}

/// The brokers that were emptied and have been gone for the whole timeout. Their states can be forgotten.
pub fn departed(view: &View, cluster: &Cluster) -> Vec<BrokerId> {
    let has_departed = |id: &BrokerId| {
        let is_lost = cluster.brokers.get(id).is_some_and(|broker| broker.presence == Presence::Lost);
        is_lost && !view.replica_counts.contains_key(id)
    };
    view.broker_states.brokers().filter(has_departed).collect()
}

/// The disks that new partitions are to avoid.
pub fn nearly_full_disks(cluster: &Cluster) -> BTreeMap<BrokerId, Disk> {
    let disks = cluster.brokers.iter().filter_map(|(id, broker)| Some((*id, broker.disk?)));

    // A disk that is barely below the mark is no better a place.
    if !disks.clone().any(|(_, disk)| disk.has_ample_room()) {
        return BTreeMap::new();
    }
    disks.filter(|(_, disk)| disk.is_nearly_full()).collect()
}

/// Whether the changes from `before` to `view` call for a round before the next regular one.
pub fn is_round_due(before: &View, view: &View) -> bool {
    if view.brokers != before.brokers
        || view.controller != before.controller
        || view.broker_states != before.broker_states
        || view.broker_configs != before.broker_configs
    {
        return true;
    }

    view.topic_changes(before).any(|change| {
        let Some(after) = change.after else { return false };
        let is_reassigned = change.before.is_some_and(|known| known.version != after.version);
        is_reassigned || (is_growing(after) && view.brokers.len() >= REPLICAS)
    })
}

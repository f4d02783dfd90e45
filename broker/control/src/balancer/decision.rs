//! Decides one round of the balancer: derives the reassignments to begin from a metadata view and the
//! brokers' disk reports. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_config::{BalanceMode, BrokerConfig, keys};
use loggos_planner::messages::{Lack, Unfit, Wait};
use loggos_planner::{
    Broker, BrokerState, Cluster, Disk, Move, Partition, Plan, Presence, REPLICAS, Reason, Replicas, Scope,
    Topic,
};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};

use super::history::BalancerHistory;
use super::report::{BrokerDiskReport, BrokerDiskReports};
use super::stalls::ReplicaStalls;
use crate::controller::election;
use crate::controller::reassignment::{self, TopicSteps};
use crate::metadata::{ClusterView, PartitionView, PlacementEligibility, TopicView};

/// Replicas fall behind all the time. So the balancer's status mentions a replica that makes no progress only
/// after 1/N of `broker_timeout`, the time after which the replica is rebuilt elsewhere.
const NOTABLE_STALL_FRACTION: u32 = 10;

/// The balancer's configs.
#[derive(Clone, Copy, Debug)]
pub struct BalancerSettings {
    pub mode: Scope,
    pub delay: Duration,
    pub broker_timeout: Duration,
}

impl From<&BrokerConfig> for BalancerSettings {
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

/// Everything that a round of the balancer bases its decision on.
#[derive(Clone, Copy)]
pub struct BalancerInputs<'a> {
    pub view: &'a ClusterView,
    /// The brokers' disk usage and replica sizes, which must be collected after `view` was read. If the
    /// reports were older, a reassignment could finish in between, and its bytes would show neither as still
    /// to be copied nor as used on the target's disk. In this order, they are at worst counted twice.
    pub reports: &'a BrokerDiskReports,
    pub history: &'a BalancerHistory,
    /// The stalled replicas, already updated from `view` and `reports`.
    pub stalls: &'a ReplicaStalls,
    pub settings: BalancerSettings,
    pub now: Instant,
}

/// The result of one planning pass of the balancer: the reassignments to begin now, and the timers (`waits`)
/// that hold back further reassignments.
pub struct BalancerDecision {
    pub cluster: Cluster,
    /// The moves to begin now.
    pub plan: Plan,
    pub waits: Vec<Wait>,
}

pub fn decide(inputs: BalancerInputs<'_>) -> BalancerDecision {
    let cluster = cluster(inputs);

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
    BalancerDecision { cluster, plan, waits }
}

/// The running timeouts of brokers that are absent or have stalled replicas, each with its time left. When a
/// timeout ends, the affected replicas are rebuilt on other brokers.
fn timeouts(inputs: BalancerInputs<'_>, cluster: &Cluster) -> Vec<Wait> {
    let mut waits = Vec::new();
    for (&broker, known) in &cluster.brokers {
        let has_replicas = inputs.view.replica_counts.contains_key(&broker);
        if known.state == BrokerState::Retiring || !has_replicas {
            continue;
        }

        let stall = inputs.stalls.of_broker(broker, inputs.now);
        let notable = stall.filter(|stall| *stall >= inputs.settings.broker_timeout / NOTABLE_STALL_FRACTION);
        let ends = [notable.map(|stall| left_after(inputs, stall)), timeout_left(inputs, broker)];
        if let Some(left) = ends.into_iter().flatten().min()
            && !left.is_zero()
        {
            let is_irreplaceable = !can_rebuild(cluster, broker);
            waits.push(Wait::Timeout { broker, left_ms: milliseconds(left), is_irreplaceable });
        }
    }
    waits
}

/// Whether each replica of `broker` has a leader to copy from, and a live broker to go to.
fn can_rebuild(cluster: &Cluster, broker: BrokerId) -> bool {
    let takes_replicas = |known: &Broker| {
        known.presence == Presence::Live
            && !known.is_sick
            && !matches!(known.state, BrokerState::Retiring | BrokerState::Maintenance)
    };
    let targets: Vec<BrokerId> =
        cluster.brokers.iter().filter(|(_, known)| takes_replicas(known)).map(|(id, _)| *id).collect();

    cluster.topics.iter().all(|topic| {
        let mut held = topic.partitions.iter().filter(|partition| partition.replicas.contains(&broker));
        held.all(|partition| {
            let staying = partition.origin();
            let is_successor = |target: &BrokerId| !staying.contains(target) && !topic.unfit.contains(target);
            partition.leader.is_some() && targets.iter().any(is_successor)
        })
    })
}

fn timeout_left(inputs: BalancerInputs<'_>, broker: BrokerId) -> Option<Duration> {
    let BalancerSettings { broker_timeout, delay, .. } = inputs.settings;
    inputs.history.absences.timeout_left(broker, broker_timeout, delay, inputs.now)
}

fn left_after(inputs: BalancerInputs<'_>, elapsed: Duration) -> Duration {
    let BalancerSettings { broker_timeout, delay, .. } = inputs.settings;
    inputs.history.absences.left_after(elapsed, broker_timeout, delay, inputs.now)
}

/// Whether a fault (a stalled replica, or a broker without a working disk) has lasted for the broker timeout.
/// `elapsed` is the fault's duration, or `None` without a fault. A duration of zero means that the fault was
/// observed only once, which never counts as timed out.
fn has_timed_out(inputs: BalancerInputs<'_>, elapsed: Option<Duration>) -> bool {
    elapsed.is_some_and(|elapsed| !elapsed.is_zero() && left_after(inputs, elapsed).is_zero())
}

pub(super) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

/// The cluster as the planner sees it.
fn cluster(inputs: BalancerInputs<'_>) -> Cluster {
    let BalancerInputs { view, reports, .. } = inputs;

    let mut brokers = view.live_brokers_for_planner();
    for (id, broker) in &mut brokers {
        broker.disk = reports.get(id).and_then(BrokerDiskReport::usable_disk);
        broker.room_per_disk = reports.get(id).and_then(|report| report.room_per_disk);
        broker.quota_bytes = inputs.history.quotas.of(*id);
        broker.is_sick = has_timed_out(inputs, inputs.stalls.without_disk(*id, inputs.now));
        broker.has_failed_copy = has_timed_out(inputs, inputs.stalls.as_target(*id));
    }
    for id in view.absent_brokers() {
        let is_lost = timeout_left(inputs, id) == Some(Duration::ZERO);
        // Hide from the planner a broker that has been absent beyond the timeout and has no replicas left.
        // The state that an operator has set for it (such as retiring) stays in the registry, in case it
        // returns.
        if is_lost && !view.replica_counts.contains_key(&id) {
            continue;
        }

        let presence = if is_lost { Presence::Lost } else { Presence::Absent };
        brokers.insert(id, Broker { presence, state: view.broker_states.of(id), ..Broker::default() });
    }

    let fitness = PlacementEligibility::new(view);
    let kept = view.topics.values().filter(|topic| !view.deletions.contains(&topic.name));
    let topics = kept.map(|topic| Topic {
        name: topic.name.clone(),
        grows_to: is_growing(topic).then_some(REPLICAS),
        min_in_sync: view.min_in_sync(topic),
        unfit: fitness.unfit_for(topic).into_iter().collect(),
        partitions: topic.partitions.iter().map(|(id, known)| partition(inputs, topic, *id, known)).collect(),
    });

    let request_age = inputs.history.absences.request_age(inputs.now);
    Cluster {
        brokers,
        topics: topics.collect(),
        is_requested: view.broker_states.is_balance_requested,
        is_request_old: request_age.is_some_and(|age| age >= inputs.settings.broker_timeout),
    }
}

/// The brokers that can't take some replicas: what each broker lacks, and the first topic that needs it.
pub(super) fn unfit_brokers(view: &ClusterView, cluster: &Cluster) -> Vec<Unfit> {
    let mut examples = BTreeMap::new();
    for (id, broker) in &cluster.brokers {
        if broker.is_sick {
            examples.insert((*id, Lack::Disk), None);
        } else if broker.has_failed_copy {
            examples.insert((*id, Lack::Progress), None);
        }
    }

    let fitness = PlacementEligibility::new(view);
    for topic in view.topics.values() {
        for lack in fitness.lacks_for(topic) {
            examples.entry(lack).or_insert_with(|| Some(topic.name.clone()));
        }
    }

    // Don't report a broker that is being decommissioned, since it takes no replicas anyway. The exception is
    // such a broker that lacks tiered storage and still has replicas: that lack can block moving them away.
    let matters = |unfit: &Unfit| {
        let is_held_up = unfit.lack == Lack::Tier && view.replica_counts.contains_key(&unfit.broker);
        !view.is_retiring(unfit.broker) || is_held_up
    };
    let all = examples.into_iter().map(|((broker, lack), example)| Unfit { broker, lack, example });
    all.filter(matters).collect()
}

pub(super) fn is_growing(topic: &TopicView) -> bool {
    keys::topic::loggos_replicas_grow.is_enabled(&topic.configs)
}

fn partition(
    inputs: BalancerInputs<'_>,
    topic: &TopicView,
    id: PartitionId,
    known: &PartitionView,
) -> Partition {
    let is_online = |broker: &BrokerId| inputs.view.is_online(*broker, topic.id, id);
    let size_on = |broker: &BrokerId| inputs.reports.get(broker)?.size(&topic.name, id);

    // Trust the sizes only if an in-sync replica has reported: a replica outside the ISR may be nearly empty.
    let isr: Replicas = known.isr.iter().copied().filter(is_online).collect();
    let is_reported = isr.iter().any(|broker| size_on(broker).is_some());
    let bytes = if is_reported { known.replicas.iter().filter_map(size_on).max() } else { None };
    let reserved_on = |broker: &BrokerId| inputs.reports.get(broker)?.reserved_bytes(&topic.name, id);

    let is_stalled = |broker: &BrokerId| {
        has_timed_out(inputs, inputs.stalls.of_replica(*broker, (topic.id, id), inputs.now))
    };

    Partition {
        id,
        replicas: Replicas::from(known.replicas.as_slice()),
        adding: Replicas::from(known.adding.as_slice()),
        removing: Replicas::from(known.removing.as_slice()),
        isr,
        leader: Some(known.leader).filter(is_online),
        bytes,
        reserved_bytes: known.replicas.iter().filter_map(reserved_on).max().unwrap_or(0),
        stalled: known.replicas.iter().copied().filter(is_stalled).collect(),
        is_pinned: topic.placement.pinned.contains(id),
        left: inputs.history.departures.of(topic.id, id, inputs.now),
        reason: topic.placement.reasons.get(&id).and_then(|name| Reason::from_name(name)),
    }
}

/// The registry writes that begin `moves`, one for each topic.
///
/// No write drops any of a partition's original replicas: `reassignment::complete` does that once all new
/// replicas are in sync. A write fails if its topic has changed since `view`, so a move never overrides a
/// user's reassignment or another controller's.
pub fn steps(view: &ClusterView, moves: &[Move]) -> BTreeMap<TopicName, TopicSteps> {
    let mut writes = BTreeMap::<TopicName, TopicSteps>::new();
    for planned in moves {
        let id = planned.partition.partition;
        let Some(topic) = view.topics.get(&planned.partition.topic) else { continue };
        let Some(partition) = topic.partitions.get(&id) else { continue };
        let is_online = |broker: BrokerId| view.is_online(broker, topic.id, id);
        debug_assert!(is_online(partition.leader), "{} moves without a leader", planned.partition);

        let Ok(mut step) = reassignment::begin(partition, &planned.to, is_online) else { continue };
        if planned.reason == Reason::EvenLeaders && step.state.is_none() {
            // This move only reorders the replicas to even out leaders, so also elect the new preferred
            // replica. The write merely names that replica as successor, and the current leader hands over
            // once the successor has caught up.
            let reordered = PartitionView { replicas: step.assignment.replicas.clone(), ..partition.clone() };
            step.state = election::prefer(&reordered, |broker| view.may_lead(broker, topic.id, id)).ok();
        }

        let write = writes.entry(topic.name.clone()).or_insert_with(|| TopicSteps::new(topic));
        write.notes.reasons.insert(id, planned.reason.name().to_owned());
        write.steps.insert(id, step);
    }
    writes
}

/// Whether `loggos balance --execute` is finished: no move of the balancer is in progress, and none can
/// begin.
pub fn is_finished(decision: &BalancerDecision) -> bool {
    let mut partitions = decision.cluster.topics.iter().flat_map(|topic| &topic.partitions);
    let has_own_move = partitions.any(|partition| partition.is_reassigning() && partition.reason.is_some());
    decision.plan.moves.is_empty() && !has_own_move
}

/// The nearly full disks, which new partitions should avoid.
pub fn nearly_full_disks(cluster: &Cluster) -> BTreeMap<BrokerId, Disk> {
    let disks = cluster.brokers.iter().filter_map(|(id, broker)| Some((*id, broker.disk?)));

    // Unless some disk has ample room, report no disk as nearly full. Otherwise new partitions would all go
    // to disks that are only slightly less full.
    if !disks.clone().any(|(_, disk)| disk.has_ample_room()) {
        return BTreeMap::new();
    }
    disks.filter(|(_, disk)| disk.is_nearly_full()).collect()
}

/// Whether the metadata has changed from `before` to `view` in a way that makes the balancer plan again now,
/// without waiting for its regular interval.
pub fn is_round_due(before: &ClusterView, view: &ClusterView) -> bool {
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
        let factor = view.brokers.len().min(REPLICAS);
        let is_short = |partition: &PartitionView| partition.replicas.len() < factor;
        let may_grow = || factor == REPLICAS || after.partitions.values().take(1).any(is_short);
        is_reassigned || (is_growing(after) && may_grow())
    })
}

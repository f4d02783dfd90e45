//! Builds the balancer's status from its latest plan, for `loggos balance`, `loggos doctor` and the web
//! console. Pure.

use std::collections::BTreeMap;

use loggos_config::{keys, layers};
use loggos_planner::messages::{BrokerStatus, LISTED_MOVES_MAX, Status, TopicTerms, WholePlan};
use loggos_planner::{BrokerState, Cluster, Scope};
use loggos_protocol::ids::{BrokerId, TopicName};

use super::decision::{self, BalancerDecision, BalancerInputs, milliseconds};
use super::progress::{self, ReassignmentTracker};
use crate::metadata::ClusterView;

/// Builds the balancer's status, except for the optional list of all moves up to a balanced cluster. Also
/// updates `tracker` with the reassignments in progress.
pub fn describe(
    inputs: BalancerInputs<'_>,
    decision: &BalancerDecision,
    tracker: &mut ReassignmentTracker,
) -> Status {
    let BalancerDecision { cluster, plan, waits } = decision;

    let mut moving = progress::moving(cluster, inputs.reports);
    tracker.observe(&mut moving, &plan.obstacles, inputs.now);
    let moving_count = moving.len();
    let missing_bytes = moving.iter().map(progress::missing_bytes).fold(0, u64::saturating_add);
    moving.truncate(LISTED_MOVES_MAX);

    let repairs = inputs.settings.mode >= Scope::Repair;
    let unabsorbed = if repairs { loggos_planner::unabsorbed_brokers(cluster) } else { Vec::new() };

    let partitions = cluster.topics.iter().flat_map(|topic| &topic.partitions);
    Status {
        mode: inputs.settings.mode,
        is_requested: inputs.view.broker_states.is_balance_requested,
        brokers: brokers(cluster),
        moving,
        moving_count,
        missing_bytes,
        due_count: plan.moves.len(),
        pinned_count: partitions.filter(|partition| partition.is_pinned).count(),
        waits: waits.clone(),
        obstacles: plan.obstacles.clone(),
        stalled_ms: milliseconds(tracker.stalled_for(inputs.now)),
        unfit: decision::unfit_brokers(inputs.view, cluster),
        unabsorbed,
        ..Status::default()
    }
}

pub fn topic_terms(view: &ClusterView, cluster: &Cluster) -> BTreeMap<TopicName, TopicTerms> {
    let mut all = BTreeMap::new();
    for topic in &cluster.topics {
        let configs = &view.topics[&topic.name].configs;
        let terms = TopicTerms {
            grows_to: topic.grows_to,
            unfit: topic.unfit.to_vec(),
            has_implied_min_in_sync: layers::is_implied(configs, keys::topic::min_insync_replicas.name),
        };
        if terms != TopicTerms::default() {
            all.insert(topic.name.clone(), terms);
        }
    }
    all
}

fn brokers(cluster: &Cluster) -> BTreeMap<BrokerId, BrokerStatus> {
    let loads = loggos_planner::loads(cluster);
    let mut brokers = BTreeMap::new();
    for (id, broker) in &cluster.brokers {
        let load = loads.get(id).copied().unwrap_or_default();
        brokers.insert(*id, BrokerStatus { broker: broker.clone(), load, ..BrokerStatus::default() });
    }

    let may_lead =
        |id: &BrokerId| cluster.brokers.get(id).is_some_and(|other| other.state != BrokerState::Maintenance);
    for partition in cluster.topics.iter().flat_map(|topic| &topic.partitions) {
        let Some(leader) = partition.leader else { continue };
        let Some(status) = brokers.get_mut(&leader) else { continue };

        status.leads += 1;
        if partition.isr.iter().any(|other| *other != leader && may_lead(other)) {
            status.transferable_leads += 1;
        }
    }
    brokers
}

pub fn whole_plan(cluster: &Cluster) -> WholePlan {
    let (mut plan, load_after) = loggos_planner::whole_plan(cluster, Scope::Balance);
    let move_count = plan.moves.len();
    let bytes = plan.moves.iter().map(|planned| planned.bytes).fold(0, u64::saturating_add);

    plan.moves.truncate(LISTED_MOVES_MAX);
    WholePlan { moves: plan.moves, move_count, bytes, obstacles: plan.obstacles, load_after }
}

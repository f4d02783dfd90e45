//! Shrinks and expands the ISR of the partitions that this broker leads, by compare-and-set in the registry
//! (KIP-497). A write whose response is lost is retried, because its outcome is unknown. A leader hands its
//! leadership over by the same kind of write.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_protocol::registry::record::{Elr, PartitionState};
use loggos_registry::{Fate, NewState, Op, Registry};
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::changes::{self, ReplicaMap};
use super::failure_detector::FailingFollowers;
use super::replication::IsrChange;
use super::{Partition, ReplicaManager, follower_monitor};
use crate::controller::MANY_PARTITIONS;
use crate::metadata::{ClusterView, Metadata};
use crate::planted::Bug;

loggos_metrics::declare! {
    ISR_CHANGES_TOTAL: Counter(Count) = "loggos_isr_changes_total",
        "Replicas that this leader removed from an ISR (shrink) or added to one (expand)";
}

/// The interval between checks of partitions that wait for a follower to catch up, or for the outcome of an
/// ISR change.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// With many waiting partitions, the interval between checks is this multiple of a check's duration, so that
/// checking tens of thousands of partitions leaves CPU time for serving their followers.
const REST_FACTOR: u32 = 8;
const REST_MAX: Duration = Duration::from_secs(1);
/// How many times per `replica.lag.time.max.ms` the ISRs of all led partitions are checked. Such a sweep also
/// runs when a follower is found to make no progress, and when a broker joins or leaves.
const SWEEPS_PER_LAG: u32 = 10;
/// With [`MANY_PARTITIONS`] or more, the interval between sweeps (checks of all ISRs) is this multiple of a
/// sweep's duration. The interval never exceeds Kafka's, which is half of `replica.lag.time.max.ms`.
const SWEEP_REST_FACTOR: u32 = 100;
const SWEEPS_PER_LAG_MIN: u32 = 2;
/// The most partition states in one registry write.
const STATES_MAX: usize = 250;
/// The most registry writes of ISR changes that are in flight at once.
const CHANGES_MAX: usize = 4;

/// Maintains the ISRs until the task is aborted.
pub async fn run(
    registry: Registry,
    metadata: Metadata,
    table: Arc<ReplicaManager>,
    session_timeout: Duration,
) {
    // Follower failure detection runs beside the ISR writes, so that a slow registry doesn't delay it.
    let (publish, surveys) = watch::channel(FailingFollowers::default());
    tokio::select! {
        biased;
        () = follower_monitor::run(&metadata, &table, session_timeout, publish) => {}
        () = maintain(&registry, &metadata, &table, surveys) => {}
    }
}

async fn maintain(
    registry: &Registry,
    metadata: &Metadata,
    table: &ReplicaManager,
    mut surveys: watch::Receiver<FailingFollowers>,
) {
    let mut applied = table.applied();
    let subscription = table.subscribe();
    let mut pending = ReplicaMap::new();
    let mut brokers = metadata.view().brokers.clone();
    let mut links = metadata.view().links.verdict.clone();
    let mut next_check = Instant::now();
    let mut swept = Instant::now();
    let mut sweep_rest = Duration::ZERO;
    let mut idle = DeferredIsrChanges::default();
    let mut followed = ReplicaMap::new();
    let mut pause = Duration::ZERO;

    loop {
        tokio::select! {
            () = tokio::time::sleep(pause.max(next_check.duration_since(Instant::now()))) => {}
            changed = applied.changed() => if changed.is_err() { return },
            Ok(()) = surveys.changed() => surveys.mark_changed(),
        }
        let has_new_verdicts = surveys.has_changed().unwrap_or(false);
        let verdicts = surveys.borrow_and_update().clone();

        // Keep track of the partitions that this broker leads and that have followers.
        let lag = table.configs().replica_lag_time_max;
        let mut candidates = subscription.take();
        let view = metadata.view();
        for (key, partition) in &candidates {
            if partition.leader.has_followers() {
                followed.insert(*key, Arc::clone(partition));
            } else {
                followed.remove(key);
            }
        }

        let began = Instant::now();
        let is_check_due = began >= next_check;
        if is_check_due {
            // Also check the `pending` partitions, which earlier checks left waiting. For a partition in both
            // maps, keep the entry from `candidates`, which is the newer replica object.
            pending.append(&mut candidates);
            candidates = std::mem::take(&mut pending);
        }

        // A sweep checks the ISR of every led partition that has followers, changed or not, because no event
        // announces that a follower lags.
        let sweep_interval = sweep_rest.clamp(lag / SWEEPS_PER_LAG, lag / SWEEPS_PER_LAG_MIN);
        let is_sweep = has_new_verdicts
            || view.brokers != brokers
            || view.links.verdict != links
            || swept.elapsed() >= sweep_interval;
        let mut candidates: Vec<_> = if is_sweep {
            // Forget the partitions whose ISR change was put off: they all have followers, so this sweep of
            // all partitions with followers includes them.
            idle.partitions.clear();
            brokers = view.brokers.clone();
            links = view.links.verdict.clone();
            swept = Instant::now();
            candidates.retain(|key, _| !followed.contains_key(key));
            candidates.into_values().chain(followed.values().cloned()).collect()
        } else {
            candidates.into_values().collect()
        };

        let are_many = candidates.len() >= MANY_PARTITIONS;
        if is_sweep || !idle.partitions.is_empty() {
            idle.sort_out(&mut candidates, table.is_failing_over(&view), is_check_due);
        }

        let due = check(&view, candidates, lag, &verdicts, &mut pending).await;

        // Scale the pause before the next check by how long this check took, to bound the CPU time with many
        // partitions.
        if is_sweep {
            sweep_rest = if are_many { began.elapsed() * SWEEP_REST_FACTOR } else { Duration::ZERO };
        }
        if is_check_due {
            let rest = if pending.len() + idle.partitions.len() < STATES_MAX {
                Duration::ZERO
            } else {
                began.elapsed() * REST_FACTOR
            };
            next_check = began + rest.clamp(CHECK_INTERVAL, REST_MAX);
        }

        let is_settled = pending.is_empty() && idle.partitions.is_empty();
        pause = if is_settled { sweep_interval.saturating_sub(swept.elapsed()) } else { Duration::ZERO };

        let writes = futures::stream::iter(due.rchunks(STATES_MAX));
        writes.for_each_concurrent(CHANGES_MAX, |chunk| write(registry, table, chunk)).await;
    }
}

/// Partitions whose ISR change is deferred during a large failover, because they have no uncommitted record
/// that waits for the change. Elections share the registry with ISR changes and are more urgent, since a
/// leaderless partition serves nobody.
#[derive(Default)]
struct DeferredIsrChanges {
    partitions: Vec<Arc<Partition>>,
}

impl DeferredIsrChanges {
    /// If `must_wait` (a large failover is under way), moves the partitions without uncommitted records from
    /// `candidates` to the deferred list. A deferred partition returns to `candidates` when the failover is
    /// over, or when `is_check_due` and the partition has uncommitted records.
    fn sort_out(&mut self, candidates: &mut Vec<Arc<Partition>>, must_wait: bool, is_check_due: bool) {
        let is_idle = |partition: &Partition| partition.high_watermark() >= partition.log().log_end();
        if !must_wait && self.partitions.is_empty() {
            return;
        }

        if !must_wait {
            // Deduplicate, so that no ISR change is written twice at once.
            let mut all = ReplicaMap::new();
            changes::add(
                &mut all,
                std::mem::take(&mut self.partitions).into_iter().chain(candidates.drain(..)),
            );
            candidates.extend(all.into_values());
            return;
        }

        let mut busy = ReplicaMap::new();
        if is_check_due {
            changes::add(&mut busy, self.partitions.extract_if(.., |partition| !is_idle(partition)));
        }
        for partition in candidates.drain(..).filter(|partition| partition.leads()) {
            if is_idle(&partition) && partition.leader.has_followers() {
                self.partitions.push(partition);
            } else {
                changes::add(&mut busy, [partition]);
            }
        }
        candidates.extend(busy.into_values());
    }
}

/// Returns the ISR changes that are due. Adds the partitions that must be checked again soon to `pending`.
async fn check(
    view: &ClusterView,
    partitions: Vec<Arc<Partition>>,
    lag: Duration,
    verdicts: &FailingFollowers,
    pending: &mut ReplicaMap,
) -> Vec<IsrWrite> {
    let lag_ms = i64::try_from(lag.as_millis()).unwrap_or(i64::MAX);
    let mut found = Vec::new();
    for partition in partitions {
        let change = due(view, &partition, lag_ms, verdicts);
        if change.is_some() || partition.leader.awaits_follower(|broker| view.brokers.contains_key(broker)) {
            changes::add(pending, [partition]);
        }
        found.extend(change);
        consume_budget().await;
    }
    found
}

/// An ISR change that is ready to be written to the registry.
pub struct IsrWrite {
    pub state: NewState,
    /// The partition's current state. If one of `checks` fails, this state is written again, which raises its
    /// version and so cancels the change for good.
    pub unchanged: NewState,
    /// Checks that joining replicas still have the broker epoch in which they caught up (KIP-903).
    pub checks: Vec<Op>,
}

/// The ISR change that is due for a partition, if this broker is its leader.
///
/// The write is conditional on the version of the state that the change is based on. So a deposed leader
/// changes nothing, and a retry can't apply twice.
pub fn due(
    view: &ClusterView,
    partition: &Partition,
    lag_ms: i64,
    verdicts: &FailingFollowers,
) -> Option<IsrWrite> {
    let broker_epoch_of = |broker: BrokerId| {
        // The broker's epoch, or `None` if its replica can't be in the ISR: the broker is dead, the replica
        // is offline, or the broker is kept out because of a bad network link.
        let live = view.brokers.get(&broker)?;
        let topic_of = || view.topic_by_id(partition.topic_id());
        if view.is_demoted(broker)
            && topic_of().is_some_and(|topic| view.shuns(topic, partition.id(), broker))
        {
            return None;
        }
        view.is_online(broker, partition.topic_id(), partition.id()).then_some(live.epoch)
    };
    // A leader that must give up its partitions because of a bad network link hands them over without delay,
    // since producers may be waiting for the new leader.
    let is_urgent = view.is_demoted(partition.replica.replication().role().leader);
    let mut change = partition.leader.isr_change(lag_ms, verdicts, is_urgent, broker_epoch_of)?;
    if Bug::ForgetsEligibleReplicas.is_planted() {
        change.elr = Elr::NONE;
    }

    let role = partition.replica.role();
    let topic = view.topic_by_id(partition.topic_id());
    // The partition of a deleted topic needs no change.
    let known = topic.and_then(|topic| topic.partitions.get(&partition.id()))?;

    let incarnations = |(broker, broker_epoch): &(BrokerId, BrokerEpoch)| {
        view.brokers
            .get(broker)
            .filter(|known| known.epoch == *broker_epoch)
            .map(|known| (*broker, known.incarnation_count))
    };
    // Cancel the change if a replica that is to join the ISR has a new broker epoch since it caught up. That
    // broker has restarted, and may have lost records.
    let joining: Option<Vec<_>> = change.joining.iter().map(incarnations).collect();
    let is_cancelled = joining.is_none();
    let checks = joining.unwrap_or_default().into_iter();
    let checks = checks.map(|(broker, incarnations)| Registry::check_life(broker, incarnations)).collect();

    let state = |change: &IsrChange| {
        let isr = role.replicas.iter().copied().filter(|replica| change.isr.contains(replica)).collect();
        let epoch = if change.leader == role.leader { role.leader_epoch } else { role.leader_epoch.next() };
        // Keep the announced `successor` (the replica that is to take over the leadership) in the new state
        // only while the leader is unchanged, and the successor is still in the ISR.
        let is_awaited =
            |successor: &BrokerId| change.leader == role.leader && change.isr.contains(successor);
        let state = PartitionState::new(change.leader, epoch, known.controller_epoch, isr)
            .with_successor(role.successor.filter(is_awaited))
            .with_unclean_epoch(role.unclean_epoch);
        NewState {
            topic: partition.topic().clone(),
            topic_id: partition.topic_id(),
            partition: partition.id(),
            state: state.with_elr(change.elr.clone()),
            version: change.version,
        }
    };

    let no_change =
        IsrChange { leader: role.leader, isr: role.isr.clone(), elr: role.elr.clone(), ..change.clone() };
    let new_state = state(if is_cancelled { &no_change } else { &change });
    Some(IsrWrite { checks, state: new_state, unchanged: state(&no_change) })
}

/// Writes a batch of ISR changes, and applies the successful changes to this broker's partitions.
async fn write(registry: &Registry, table: &ReplicaManager, due: &[IsrWrite]) {
    let states: Vec<NewState> = due.iter().map(|one| one.state.clone()).collect();
    let checks: Vec<Vec<Op>> = due.iter().map(|one| one.checks.clone()).collect();
    let fates = match registry.set_states_apart(&states, &checks, &[]).await {
        Ok(fates) => fates,
        // The outcome is unknown, so each change stays pending and is retried.
        Err(error) => {
            tracing::debug!(%error, "changes of the replicas in sync are put off");
            return;
        }
    };

    // Version conflicts need no handling. The next metadata update brings the partition's newer state, even
    // if that state is from this broker's own earlier write whose response was lost.
    let with = |fate| due.iter().zip(&fates).filter(move |(_, other)| **other == fate).map(|(one, _)| one);
    let written: Vec<NewState> = with(Fate::Written).map(|one| one.state.clone()).collect();
    if !written.is_empty() {
        // Apply the new states now, so that producers need not wait for the next metadata update.
        table.learn(&written);
        tracing::info!(partitions = written.len(), "ISR changed");
    }

    for one in with(Fate::Written) {
        let topic = &one.state.topic;
        let partition = one.state.partition;
        let leader = one.state.state.leader;
        let is_planned = one.unchanged.state.successor == Some(leader);
        if leader != one.unchanged.state.leader && !is_planned {
            tracing::warn!(%topic, %partition, %leader, "handed a partition over to a follower with a longer log");
        }

        let before = &one.unchanged.state.isr;
        let after = &one.state.state.isr;
        for (change, has, lacks) in [("shrink", before, after), ("expand", after, before)] {
            let replicas = has.iter().filter(|replica| !lacks.contains(replica)).count();
            ISR_CHANGES_TOTAL.with([("change", change)]).increment(replicas as u64);
        }
    }
    for one in &written {
        tracing::debug!(topic = %one.topic, partition = %one.partition, isr = ?one.state.isr, "ISR changed");
    }

    for one in with(Fate::Unfit) {
        // A replica that was to join the ISR has a new broker epoch, so the change is void. Write the current
        // state again: its new version makes any earlier attempt that is still in flight fail.
        let ended = registry.set_states(std::slice::from_ref(&one.unchanged), &[]).await;
        tracing::debug!(topic = %one.state.topic, partition = %one.state.partition, ?ended, "not taken");
    }
}

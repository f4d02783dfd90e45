//! The balancer's loop on the controller. Each round inspects the cluster, begins the next few moves, and
//! waits for a reason to look again. A round's only lasting state is in the registry, so a new controller
//! simply starts with a fresh round.

use std::sync::Arc;
use std::time::Duration;

use loggos_planner::messages::{Status, Wait};
use loggos_planner::{Cause, Move, REPLICAS};
use loggos_protocol::ids::BrokerId;
use loggos_registry::RegistryError;
use tokio::time::Instant;

use super::{Balancer, BalancerSnapshot, REPORT_TIMEOUT, decision};
use crate::controller::{AdminError, FailoverProgress};
use crate::metadata::ClusterView;

loggos_metrics::declare! {
    MOVES_TOTAL: Counter(Count) = "loggos_balance_moves_total",
        "Reassignments that this controller's balancer has begun, by their reason";
    MOVES_IN_FLIGHT: Gauge(Count) = "loggos_balance_moves_in_flight",
        "Reassignments in progress; 0 unless this broker is the controller";
    MISSING_BYTES: Gauge(Bytes) = "loggos_balance_missing_bytes",
        "Bytes that the reassignments in progress have yet to copy; 0 unless this broker is the controller";
    STALLED_SECONDS: Gauge(Seconds) = "loggos_balance_stalled_seconds",
        "For how long a repair or reassignment has been due without progress; 0 unless this broker is the controller";
}

/// The shortest pause before the balancer plans again. A change that wakes the balancer, such as a broker's
/// failure, often also needs leader elections, which should run first.
const PAUSE_MIN: Duration = Duration::from_millis(300);
/// The balancer pauses for at least this multiple of the time that its last planning took, which bounds its
/// share of a core.
const PAUSE_PER_PLANNING: u32 = 4;
/// How often the balancer plans while reassignments are in progress or due, or are blocked by a missing
/// leader or disk report.
const BUSY_INTERVAL: Duration = Duration::from_secs(2);
/// How often the balancer plans while nothing moves. Most changes wake the balancer at once. Only filling
/// disks and new topics wait this long to be noticed.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

impl Balancer {
    /// Plans and begins moves repeatedly, whenever this broker is the controller. Returns when the metadata
    /// watcher has stopped.
    pub(super) async fn run_rounds(&self) {
        let mut views = self.metadata.changes();
        let mut pause = PAUSE_MIN;
        let mut failover = FailoverProgress::default();
        loop {
            if !self.is_in_charge(&self.metadata.view()) {
                publish(&Status::default());
                if views.wait_for(|view| self.is_in_charge(view)).await.is_err() {
                    return;
                }
            }
            tokio::time::sleep(pause).await;

            // Wait until the leader elections after a broker's failure are over. Planning would slow them
            // down, since it makes every broker describe all its logs, and a partition without a leader can't
            // move anyway.
            while is_failing_over(&self.metadata.view(), &mut failover) {
                tokio::time::sleep(FailoverProgress::POLL_INTERVAL).await;
            }

            let before = self.metadata.view();
            if !self.is_in_charge(&before) {
                continue;
            }
            let interval = match self.round().await {
                Ok(round) => {
                    pause = PAUSE_MIN.max(round.planning_time * PAUSE_PER_PLANNING);
                    round.interval
                }
                Err(error) => {
                    tracing::warn!(%error, "a round of the balancer failed; retrying");
                    BUSY_INTERVAL
                }
            };
            self.wait_for_cause(before, interval).await;
        }
    }

    /// Whether this broker should run the balancer's loop: it must be the controller. In a cluster of one
    /// broker nothing can move, so the loop runs there only during `loggos balance --execute`.
    fn is_in_charge(&self, view: &ClusterView) -> bool {
        let has_others = view.brokers.len() > 1 || view.replica_counts.keys().any(|id| *id != self.me);
        view.controller == Some(self.me) && (has_others || view.broker_states.is_balance_requested)
    }

    /// Waits until the metadata has changed since `before` in a way that needs new planning, but at most for
    /// `interval`.
    async fn wait_for_cause(&self, mut before: Arc<ClusterView>, interval: Duration) {
        let deadline = Instant::now() + interval;
        let mut views = self.metadata.changes();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            if decision::is_round_due(&before, &view) {
                return;
            }

            before = view;
            if !matches!(tokio::time::timeout_at(deadline, views.changed()).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    async fn round(&self) -> Result<Round, AdminError> {
        let survey = self.survey(REPORT_TIMEOUT).await?;
        publish(&survey.status);

        // Act on the plan only if the controller, the brokers, and their states and configs are unchanged
        // since planning began. Collecting the disk reports took time. An outdated plan is dropped, and the
        // balancer plans again.
        let newest = self.metadata.view();
        let is_current = newest.controller == Some(self.me)
            && newest.brokers == survey.view.brokers
            && newest.broker_states == survey.view.broker_states
            && newest.broker_configs == survey.view.broker_configs;
        if is_current {
            self.begin_moves(&survey.view, &survey.decision.plan.moves).await?;
            self.finish_growth(&survey.view).await?;
            self.tidy_states(&survey).await?;
        }

        let delay = self.settings(&survey.view).delay;
        Ok(Round { planning_time: survey.planning_time, interval: interval_after(&survey.status, delay) })
    }

    async fn begin_moves(&self, view: &ClusterView, moves: &[Move]) -> Result<(), RegistryError> {
        for (name, write) in decision::steps(view, moves) {
            // Stop beginning moves if this broker is no longer the controller. The new controller plans
            // without knowing the remaining moves, and could assign the same free disk space to other moves.
            if self.metadata.view().controller != Some(self.me) {
                break;
            }

            match self.admin.write_steps(view, &view.topics[&name], &write).await {
                Ok(()) => {}
                // The topic has changed in the registry since the plan was made. Skip its moves: the balancer
                // will plan them again.
                Err(RegistryError::Refused { .. } | RegistryError::Conflict | RegistryError::Absent) => {
                    continue;
                }
                Err(error) => return Err(error),
            }

            let is_begun = |one: &&Move| {
                one.partition.topic == name && write.steps.contains_key(&one.partition.partition)
            };
            for Move { partition, from, to, reason, bytes } in moves.iter().filter(is_begun) {
                let from: Vec<i32> = from.iter().map(|id| id.raw()).collect();
                let to: Vec<i32> = to.iter().map(|id| id.raw()).collect();
                tracing::info!(%partition, ?from, ?to, bytes, reason = reason.name(), "the balancer moves a partition");
                MOVES_TOTAL.with([("reason", reason.name())]).increment(1);
            }
        }
        Ok(())
    }

    /// Updates the registry node with the brokers' states: clears the flag of `loggos balance --execute` if
    /// nothing is left to move, and stores which disks are nearly full.
    async fn tidy_states(&self, survey: &BalancerSnapshot) -> Result<(), RegistryError> {
        let mut states = survey.view.broker_states.clone();
        if decision::is_finished(&survey.decision) {
            states.is_balance_requested = false;
        }

        // Sizes change all the time, so write only when the set of nearly full disks changes.
        let nearly_full = decision::nearly_full_disks(&survey.decision.cluster);
        if nearly_full.keys().ne(states.nearly_full_disks.keys()) {
            states.nearly_full_disks = nearly_full;
        }

        if states != survey.view.broker_states {
            // The write fails if the node has changed since the balancer read it for planning, so it can't
            // undo an operator's newer request.
            self.write_states(&states).await?;
        }
        Ok(())
    }

    /// Handles the topics that were created with fewer than three replicas for lack of brokers, and gain
    /// replicas as brokers join (`loggos.replicas.grow`). Once all partitions of such a topic have three
    /// replicas in sync, raises its `min.insync.replicas` to the value for a new topic. Raising the config
    /// earlier would block producers while the new replicas catch up.
    async fn finish_growth(&self, view: &ClusterView) -> Result<(), AdminError> {
        for topic in view.topics.values().filter(|topic| decision::is_growing(topic)) {
            let has_grown = topic
                .partitions
                .values()
                .all(|partition| partition.isr.len() >= REPLICAS && !partition.is_reassigning());
            if has_grown && !view.deletions.contains(&topic.name) {
                self.admin.finish_growth(&topic.name).await?;
            }
        }
        Ok(())
    }
}

struct Round {
    planning_time: Duration,
    /// The longest time until the next round.
    interval: Duration,
}

fn is_failing_over(view: &ClusterView, failover: &mut FailoverProgress) -> bool {
    let is_lost = |broker: &BrokerId| *broker != BrokerId::NONE && !view.brokers.contains_key(broker);
    let unelected = if view.replica_counts.keys().any(is_lost) {
        let partitions = view.topics.values().flat_map(|topic| topic.partitions.values());
        partitions.filter(|partition| is_lost(&partition.leader)).count()
    } else {
        0
    };

    let partitions = view.replica_counts.values().map(|counts| counts.preferred).sum();
    failover.observe(unelected, partitions, Instant::now().into_std())
}

fn interval_after(status: &Status, delay: Duration) -> Duration {
    let passes_soon = |cause: Cause| matches!(cause, Cause::NoLeader | Cause::NoReport);
    let is_busy = status.moving_count + status.due_count > 0
        || status.obstacles.iter().any(|obstacle| passes_soon(obstacle.cause));
    if is_busy {
        return BUSY_INTERVAL;
    }

    let ends_of_waits = status.waits.iter().map(|wait| match wait {
        Wait::Delay { left_ms } | Wait::Timeout { left_ms, .. } => Duration::from_millis(*left_ms),
    });
    ends_of_waits.fold(delay.clamp(BUSY_INTERVAL, IDLE_INTERVAL), Duration::min)
}

fn publish(status: &Status) {
    MOVES_IN_FLIGHT.set(status.moving_count as f64);
    MISSING_BYTES.set(status.missing_bytes as f64);
    STALLED_SECONDS.set(status.stalled_ms as f64 / 1000.0);
}

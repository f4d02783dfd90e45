//! Leader elections, reassignments and controlled shutdown on request. The broker that gets the request
//! writes the change to the registry itself, as a compare-and-set that also checks the controller epoch. The
//! controller completes what takes longer, such as a reassignment. The submodule `elections` serves
//! ElectLeaders, and `shutdown` moves the leaderships of a broker that stops.

mod elections;
mod shutdown;

use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_planner::messages::Pin;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::{Assignment, Fate, NewState, RegistryError};
use tokio::time::Instant;

use super::active::STATES_MAX;
use super::election::{ElectionError, LeaderAndIsr};
use super::reassignment::{self, ReassignmentStep, TopicSteps};
use super::states::new_state;
use super::tiering::check_tier_store;
use super::{Admin, AdminError, RETRY_PAUSE, check_assignment_size, check_not_retiring};
use crate::metadata::{ClusterView, PartitionView, TopicView};

pub type TopicPartition = (TopicName, PartitionId);

/// A reassignment's target replicas; `None` cancels the one in progress.
pub type ReassignmentTarget = Option<Vec<BrokerId>>;

/// Loggos's own options of a reassignment request. Kafka's tools send none of them.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReassignmentOptions {
    /// Whether to pin the partitions, so that the balancer doesn't move them again. With `None`, a partition
    /// is pinned if the request changes its replicas.
    pub pin: Option<Pin>,
    /// The replication throttle, in bytes per second and broker. It lasts until the topic's last reassignment
    /// ends.
    pub throttle: Option<u64>,
    /// Whether the user has given the replication factor explicitly, even if the factor is unchanged.
    pub sets_factor: bool,
}

impl ReassignmentOptions {
    /// Whether the topic's metadata already reflects these options for partition `id`: the partition's pin
    /// (which keeps the balancer from moving it) and the throttle are as requested, and the reassignment
    /// isn't marked as one that the balancer began.
    fn are_stored_for(self, topic: &TopicView, id: PartitionId) -> bool {
        let notes = &topic.placement;
        let pin = self.pin.unwrap_or(Pin::Set);
        let has_pin = pin == Pin::Keep || notes.pinned.contains(id) == (pin == Pin::Set);
        let has_throttle = self.throttle.is_none() || notes.throttle == self.throttle;
        has_pin && has_throttle && !notes.reasons.contains_key(&id)
    }
}

impl Admin {
    /// Starts, changes or cancels reassignments of one topic, and returns each partition's result. It retries
    /// until `deadline` while the registry or the controller fails over.
    #[boxed]
    pub async fn reassign(
        &self,
        name: &TopicName,
        targets: &BTreeMap<PartitionId, ReassignmentTarget>,
        terms: ReassignmentOptions,
        deadline: Instant,
    ) -> BTreeMap<PartitionId, Result<(), AdminError>> {
        let mut attempted: BTreeMap<PartitionId, ReassignmentStep> = BTreeMap::new();
        let mut final_error: Option<AdminError> = None;
        loop {
            let view = self.metadata.view();
            let (mut steps, mut results) = steps_of(&view, name, targets);
            let Some(topic) = view.topics.get(name) else { return results };

            // Report success for each partition whose change an earlier attempt has already written. An
            // attempt that failed midway, or whose response was lost, may have written some partitions.
            for (id, step) in &attempted {
                let is_applied =
                    topic.partitions.get(id).is_some_and(|partition| step.is_applied_to(partition));
                let is_cancellation = targets[id].is_none();

                // The partition is done only if the request's pin and throttle are stored too. Otherwise
                // another writer has begun the same reassignment with other options, and this request must
                // still write its own.
                if is_applied && (is_cancellation || terms.are_stored_for(topic, *id)) {
                    steps.remove(id);
                    results.insert(*id, Ok(()));
                }
            }

            // Separate the partitions whose request would remove the current leader (`handovers`). For those,
            // first transfer the leadership to a replica that stays, and then try again.
            let (steps, handovers): (BTreeMap<_, _>, BTreeMap<_, _>) =
                steps.into_iter().partition(|(id, step)| step.fulfils(targets[id].as_deref()));
            if !handovers.is_empty() && Instant::now() < deadline {
                self.hand_over(&view, name, handovers, deadline).await;
                continue;
            }
            results.extend(handovers.into_keys().map(|id| (id, Err(not_handed_over()))));

            if steps.is_empty() {
                return results;
            }

            if let Some(error) = final_error.take().or_else(|| check_size_after(topic, &steps).err()) {
                results.extend(steps.keys().map(|id| (*id, Err(error.clone()))));
                return results;
            }

            // If the request lowers the replication factor, drop the configs that Loggos added for three
            // replicas. Skip that for a request with `Pin::Keep`, as `loggos broker drain` sends: a drained
            // broker's topics should regain their replicas when a broker joins.
            if terms.pin != Some(Pin::Keep)
                && let Err(error) = self.fit_to_steps(topic, &steps, terms.sets_factor).await
            {
                results.extend(steps.keys().map(|id| (*id, Err(error.clone()))));
                return results;
            }

            let write = with_notes(topic, steps, targets, terms);
            let Err(error) = self.write_steps(&view, topic, &write).await else {
                results.extend(write.steps.keys().map(|id| (*id, Ok(()))));
                return results;
            };

            // Remember the changes of this failed write, so that the next attempt can recognize those that
            // were applied. Leave out a change that the metadata showed even before the write: in stale
            // metadata, it would pass for applied.
            let changes =
                write.steps.into_iter().filter(|(id, step)| !step.is_applied_to(&topic.partitions[id]));
            attempted.extend(changes);
            final_error = self.wait_to_retry(error, &view, deadline).await.err();
        }
    }

    /// Asks the leaders of the partitions in `steps` to hand over, by writing states that name their
    /// successors. Then waits for newer metadata. A failed write is only logged, since the caller retries.
    async fn hand_over(
        &self,
        view: &ClusterView,
        name: &TopicName,
        steps: BTreeMap<PartitionId, ReassignmentStep>,
        deadline: Instant,
    ) {
        let elections: Vec<(TopicPartition, LeaderAndIsr)> =
            steps.into_iter().filter_map(|(id, step)| Some(((name.clone(), id), step.state?))).collect();
        if !elections.is_empty()
            && let Err(error) = self.write_elections(view, elections).await
        {
            tracing::debug!(%error, "can't announce a handover; retrying");
        }

        let patience = super::VIEW_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
        let newer = self.metadata.wait_for(patience, |newer| newer.version > view.version).await;
        if newer.is_none() {
            // Pause, or the caller's retry loop could spin: `wait_for` returns `None` at once if the metadata
            // watcher has stopped.
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until a reassignment that failed with `error` can be retried.
    ///
    /// # Errors
    /// The error for the client, if it is not retriable or the deadline has passed.
    async fn wait_to_retry(
        &self,
        error: RegistryError,
        used: &ClusterView,
        deadline: Instant,
    ) -> Result<(), AdminError> {
        let error = match error {
            RegistryError::Refused { .. } | RegistryError::Conflict => {
                // The conditional write was based on stale metadata, so wait for newer metadata before the
                // retry.
                self.metadata.wait_for(super::VIEW_TIMEOUT, |view| view.version > used.version).await;
                AdminError::new(ErrorCode::REQUEST_TIMED_OUT, "others kept changing this topic; try again")
            }
            // The write is idempotent, so an unknown outcome is safe to retry.
            error if error.retriable() => {
                tokio::time::sleep(RETRY_PAUSE).await;
                error.into()
            }
            error => return Err(error.into()),
        };

        if Instant::now() < deadline { Ok(()) } else { Err(error) }
    }

    /// Writes reassignment steps of a topic, unless the topic has changed since `view`.
    pub(crate) async fn write_steps(
        &self,
        view: &ClusterView,
        topic: &TopicView,
        TopicSteps { steps, notes }: &TopicSteps,
    ) -> Result<(), RegistryError> {
        let fence = self.registry.current_fence().await?;
        let changed: BTreeMap<PartitionId, Assignment> =
            steps.iter().map(|(id, step)| (*id, step.assignment.clone())).collect();
        let states: Vec<NewState> = steps
            .iter()
            .filter_map(|(id, step)| new_state(view, topic, *id, step.state.clone()?, fence.epoch))
            .collect();

        let unchanged = (&topic.name, topic.id, topic.version);
        self.registry.reassign_with_notes(unchanged, &changed, Some(notes), &states, &fence).await
    }

    /// Writes the new states of partitions that haven't changed since `view`; returns those that were
    /// written.
    #[boxed]
    pub async fn write_elections(
        &self,
        view: &ClusterView,
        elections: Vec<(TopicPartition, LeaderAndIsr)>,
    ) -> Result<Vec<NewState>, AdminError> {
        let fence = self.registry.current_fence().await?;
        let state = |((name, id), elected): (TopicPartition, LeaderAndIsr)| {
            new_state(view, view.topics.get(&name)?, id, elected, fence.epoch)
        };
        let due: Vec<NewState> = elections.into_iter().filter_map(state).collect();

        let mut written = Vec::new();
        for chunk in due.chunks(STATES_MAX) {
            match self.registry.set_states_apart(chunk, &[], &[fence.check()]).await {
                Ok(fates) => {
                    let taken = chunk.iter().zip(fates).filter(|(_, fate)| *fate == Fate::Written);
                    written.extend(taken.map(|(state, _)| state.clone()));
                }
                // The controller changed: nothing was written, and the caller retries.
                Err(RegistryError::Refused { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(written)
    }
}

fn steps_of(
    view: &ClusterView,
    name: &TopicName,
    targets: &BTreeMap<PartitionId, ReassignmentTarget>,
) -> (BTreeMap<PartitionId, ReassignmentStep>, BTreeMap<PartitionId, Result<(), AdminError>>) {
    let topic = if view.deletions.contains(name) { None } else { view.topics.get(name) };
    let mut steps = BTreeMap::new();
    let mut rejected = BTreeMap::new();
    for (id, target) in targets {
        let is_alive = |broker: BrokerId| topic.is_some_and(|topic| view.is_online(broker, topic.id, *id));
        let step = match topic.and_then(|topic| topic.partitions.get(id)) {
            None => Err(unknown()),
            Some(partition) => match target {
                None => reassignment::cancel(partition, is_alive).map_err(|reason| match reason {
                    ElectionError::NotNeeded => AdminError::new(
                        ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
                        "No partition reassignment is in progress.",
                    ),
                    other => not_elected(other, partition),
                }),
                Some(target) => check_target(view, partition, target).and_then(|()| {
                    let added = target.iter().filter(|broker| !partition.replicas.contains(broker));
                    topic.map_or(Ok(()), |topic| check_tier_store(view, &topic.configs, added))?;
                    reassignment::begin(partition, target, is_alive)
                        .map_err(|reason| not_elected(reason, partition))
                }),
            },
        };

        match step {
            Ok(step) => {
                steps.insert(*id, step);
            }
            Err(error) => {
                rejected.insert(*id, Err(error));
            }
        }
    }
    (steps, rejected)
}

/// Updates the topic's `PlacementNotes` for a user's reassignment, to be written together with the `steps`:
/// stores the throttle, and which partitions are pinned, so that the balancer doesn't move them again.
fn with_notes(
    topic: &TopicView,
    steps: BTreeMap<PartitionId, ReassignmentStep>,
    targets: &BTreeMap<PartitionId, ReassignmentTarget>,
    terms: ReassignmentOptions,
) -> TopicSteps {
    let mut notes = topic.placement.clone();
    notes.throttle = terms.throttle.or(notes.throttle);

    for (id, step) in &steps {
        let was_balancers = notes.reasons.remove(id).is_some();
        let is_cancelled = targets.get(id).is_some_and(Option::is_none);
        let partition = &topic.partitions[id];
        let changes_nothing = step.is_applied_to(partition) && !partition.is_reassigning();
        let pin = match (is_cancelled, was_balancers) {
            // If the request repeats the present replicas, don't pin the partition (exempt it from the
            // balancer) unless asked to. Kafka's tool sends such a request before each move between log
            // directories.
            (false, _) if changes_nothing => terms.pin.unwrap_or(Pin::Keep),
            (false, _) => terms.pin.unwrap_or(Pin::Set),
            // The user cancels a move that the balancer began. Pin the partition (exempt it from the
            // balancer), or the balancer would begin the move again.
            (true, true) => Pin::Set,
            (true, false) => Pin::Keep,
        };
        if pin != Pin::Keep {
            notes.pinned.set(*id, pin == Pin::Set);
        }
    }
    TopicSteps { steps, notes }
}

fn check_size_after(
    topic: &TopicView,
    steps: &BTreeMap<PartitionId, ReassignmentStep>,
) -> Result<(), AdminError> {
    let lists = topic.partitions.iter().flat_map(|(id, known)| {
        let lists = match steps.get(id).map(|step| &step.assignment) {
            Some(next) => [&next.replicas, &next.adding, &next.removing],
            None => [&known.replicas, &known.adding, &known.removing],
        };
        lists.map(|list| (id, list))
    });
    check_assignment_size(lists, ErrorCode::INVALID_REPLICA_ASSIGNMENT)
}

fn check_target(
    view: &ClusterView,
    partition: &PartitionView,
    target: &[BrokerId],
) -> Result<(), AdminError> {
    let invalid = |message: String| AdminError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message);
    let distinct: std::collections::BTreeSet<_> = target.iter().collect();
    if target.is_empty() || distinct.len() != target.len() {
        return Err(invalid("There are no replicas in the list, or one twice.".to_owned()));
    }

    // Only the brokers that the reassignment adds must be live. A stopped broker that already has a replica
    // may stay in the target.
    let is_absent =
        |broker: &&BrokerId| !partition.replicas.contains(broker) && !view.brokers.contains_key(broker);
    if let Some(unknown) = target.iter().find(is_absent) {
        return Err(invalid(format!("The list names broker {unknown}, which is not there.")));
    }
    check_not_retiring(view, target.iter().filter(|broker| !partition.replicas.contains(broker)))
}

fn unknown() -> AdminError {
    AdminError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic-partition.")
}

fn not_handed_over() -> AdminError {
    AdminError::new(ErrorCode::REQUEST_TIMED_OUT, "The leader has not handed the partition over yet.")
}

fn not_elected(reason: ElectionError, partition: &PartitionView) -> AdminError {
    match reason {
        ElectionError::NotNeeded => AdminError::new(
            ErrorCode::ELECTION_NOT_NEEDED,
            format!("Leader election not needed: broker {} leads.", partition.leader),
        ),
        ElectionError::PreferredNotAvailable => AdminError::new(
            ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
            "The preferred leader is not alive, not in sync, or in maintenance.",
        ),
        ElectionError::NoneEligible => AdminError::new(
            ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
            "No replica that could lead is alive and in sync.",
        ),
    }
}

#[cfg(test)]
mod tests;

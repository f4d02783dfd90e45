//! Requested elections, reassignments and controlled shutdown. Any broker writes them as one compare-and-set,
//! fenced by the controller epoch, and the controller completes what takes longer.

use std::collections::BTreeMap;

use futures::{FutureExt, StreamExt};
use loggos_boxed::boxed;
use loggos_planner::messages::Pin;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::{Assignment, Fate, Fence, NewState, Registry, RegistryError};
use tokio::time::Instant;

use super::active::{CHANGES_MAX, STATES_MAX, shows};
use super::election::{self, Elected, NotElected};
use super::reassignment::{self, Step, TopicSteps};
use super::states::{departure, new_state};
use super::{ATTEMPTS, Admin, AdminError, RETRY_PAUSE, check_assignment_size, check_not_retiring};
use crate::metadata::{PartitionView, TopicView, View};

pub type TopicPartition = (TopicName, PartitionId);

/// A reassignment's target replicas; `None` cancels the one in progress.
pub type Target = Option<Vec<BrokerId>>;

/// What a request says about its reassignments besides their targets.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    pub pin: Pin,
    /// In bytes per second and broker, until the topic's last reassignment has ended.
    pub throttle: Option<u64>,
}

impl Default for Terms {
    /// The terms of Kafka's tools, whose users choose the replicas by hand.
    fn default() -> Self {
        Self { pin: Pin::Set, throttle: None }
    }
}

impl Terms {
    /// Whether a partition's move is stored with these terms, and not as the balancer's.
    fn are_stored_for(self, topic: &TopicView, id: PartitionId) -> bool {
        let notes = &topic.placement;
        let has_pin = self.pin == Pin::Keep || notes.pinned.contains(id) == (self.pin == Pin::Set);
        let has_throttle = self.throttle.is_none() || notes.throttle == self.throttle;
        has_pin && has_throttle && !notes.reasons.contains_key(&id)
    }
}

impl Admin {
    /// Holds preferred or unclean elections, and returns each partition's result. Without a list, it covers
    /// all partitions that need one.
    #[boxed]
    pub async fn elect_leaders(
        &self,
        requested: Option<&[TopicPartition]>,
        unclean: bool,
    ) -> Vec<(TopicPartition, Result<(), AdminError>)> {
        let view = self.metadata.view();
        let all: Vec<TopicPartition> = match requested {
            Some(requested) => requested.to_vec(),
            None => view
                .topics
                .values()
                .flat_map(|topic| topic.partitions.keys().map(|id| (topic.name.clone(), *id)))
                .collect(),
        };

        let fence = match self.registry.current_fence().await {
            Ok(fence) => fence,
            Err(error) => {
                let error = AdminError::from(error);
                return all
                    .into_iter()
                    .map(|topic_partition| (topic_partition, Err(error.clone())))
                    .collect();
            }
        };

        let mut due: Vec<(TopicPartition, NewState)> = Vec::new();
        let mut results: Vec<_> = Vec::new();
        for topic_partition in all {
            match election_of(&view, &topic_partition, unclean, &fence) {
                Ok(state) => due.push((topic_partition, state)),
                Err(error) if requested.is_none() && error.code == ErrorCode::ELECTION_NOT_NEEDED => {}
                Err(error) => results.push((topic_partition, Err(error))),
            }
        }

        for chunk in due.chunks(STATES_MAX) {
            let states: Vec<NewState> = chunk.iter().map(|(_, state)| state.clone()).collect();
            let fates = match self.registry.set_states_apart(&states, &[], &[fence.check()]).await {
                Ok(fates) => Ok(fates),
                Err(RegistryError::Refused { .. }) => Err(overtaken()),
                Err(error) => Err(error.into()),
            };

            results.extend(chunk.iter().enumerate().map(|(at, (topic_partition, _))| {
                let done = match &fates {
                    Ok(fates) if fates[at] == Fate::Written => Ok(()),
                    Ok(_) => Err(overtaken()),
                    Err(error) => Err(error.clone()),
                };
                (topic_partition.clone(), done)
            }));
        }

        results.sort_by(|(a, _), (b, _)| a.cmp(b));
        results
    }

    /// Starts, changes or cancels reassignments of one topic, and returns each partition's result. It retries
    /// until `deadline` while the registry or the controller fails over.
    #[boxed]
    pub async fn reassign(
        &self,
        name: &TopicName,
        targets: &BTreeMap<PartitionId, Target>,
        terms: Terms,
        deadline: Instant,
    ) -> BTreeMap<PartitionId, Result<(), AdminError>> {
        let mut attempted: BTreeMap<PartitionId, Step> = BTreeMap::new();
        let mut final_error: Option<AdminError> = None;
        loop {
            let view = self.metadata.view();
            let (mut steps, mut results) = steps_of(&view, name, targets);
            let Some(topic) = view.topics.get(name) else { return results };

            // An attempt that failed midway, or whose response was lost, may have written some steps.
            for (id, step) in &attempted {
                let is_applied =
                    topic.partitions.get(id).is_some_and(|partition| step.is_applied_to(partition));
                let is_cancellation = targets[id].is_none();

                // Another writer may have begun the same move on other terms.
                if is_applied && (is_cancellation || terms.are_stored_for(topic, *id)) {
                    steps.remove(id);
                    results.insert(*id, Ok(()));
                }
            }
            if steps.is_empty() {
                return results;
            }

            if let Some(error) = final_error.take().or_else(|| check_size_after(topic, &steps).err()) {
                results.extend(steps.keys().map(|id| (*id, Err(error.clone()))));
                return results;
            }

            let write = with_notes(topic, steps, targets, terms);
            let Err(error) = self.write_steps(&view, topic, &write).await else {
                results.extend(write.steps.keys().map(|id| (*id, Ok(()))));
                return results;
            };

            // A step that this view shows already would look written for as long as the view stays stale.
            let changes =
                write.steps.into_iter().filter(|(id, step)| !step.is_applied_to(&topic.partitions[id]));
            attempted.extend(changes);
            final_error = self.wait_to_retry(error, &view, deadline).await.err();
        }
    }

    /// Waits until a reassignment that failed with `error` can be retried.
    ///
    /// # Errors
    /// The error for the client, if it is not retriable or the deadline has passed.
    async fn wait_to_retry(
        &self,
        error: RegistryError,
        used: &View,
        deadline: Instant,
    ) -> Result<(), AdminError> {
        let error = match error {
            RegistryError::Refused { .. } | RegistryError::Conflict => {
                // Our view was stale, so wait for the next one.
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

    /// Writes steps of a topic, unless it has changed since `view`.
    pub(crate) async fn write_steps(
        &self,
        view: &View,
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

    /// Leaves the ISRs of `partitions`, and returns how many it left.
    #[boxed]
    pub async fn leave(&self, partitions: &[TopicPartition]) -> Result<usize, AdminError> {
        let view = self.metadata.view();
        let due = partitions.iter().filter_map(|topic_partition| {
            let (name, id) = topic_partition;
            let elected = departure(&view, view.topics.get(name)?, *id, self.me)?;
            Some((topic_partition.clone(), elected))
        });
        Ok(self.write_elections(&view, due.collect()).await?.len())
    }

    /// Writes the new states of partitions that haven't changed since `view`; returns those that were
    /// written.
    #[boxed]
    pub async fn write_elections(
        &self,
        view: &View,
        elections: Vec<(TopicPartition, Elected)>,
    ) -> Result<Vec<NewState>, AdminError> {
        let fence = self.registry.current_fence().await?;
        let state = |((name, id), elected): (TopicPartition, Elected)| {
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

    /// Transfers this broker's leaderships, passing each batch of new states to `written`, and returns their
    /// number. Rejected ones are left to [`Admin::retire`].
    pub async fn transfer_leaderships(&self, written: impl Fn(&[NewState])) -> Result<usize, AdminError> {
        let fence = self.registry.current_fence().await?;
        let view = self.metadata.view();
        let due = self.departures(&view, &fence, |_, partition| partition.leader == self.me);

        let mut count = 0;
        let mut last = None;
        let checks = [fence.check()];
        let writes: Vec<_> = due
            .chunks(STATES_MAX)
            .map(|chunk| self.registry.set_states(chunk, &checks).map(move |done| (chunk, done)).boxed())
            .collect();
        let mut writes = futures::stream::iter(writes).buffered(CHANGES_MAX);

        while let Some((chunk, done)) = writes.next().await {
            match done {
                Ok(()) => written(chunk),
                Err(RegistryError::Refused { .. }) => continue,
                Err(error) => return Err(error.into()),
            }
            count += chunk.len();
            last = chunk.last();
        }

        self.metadata.wait_for(super::VIEW_TIMEOUT, |view| last.is_none_or(|new| shows(view, new))).await;
        Ok(count)
    }

    /// Transfers the remaining leaderships, and in the same write as the last of them deregisters this broker
    /// and resigns as controller. So clients learn of the successors together with its departure, and other
    /// leaders shrink their ISRs while it still follows. Returns the new states.
    #[boxed]
    pub async fn retire(&self) -> Result<Vec<NewState>, AdminError> {
        let mut transferred: BTreeMap<TopicPartition, NewState> = BTreeMap::new();
        for _ in 0..ATTEMPTS {
            let view = self.metadata.view();
            let fence = self.registry.current_fence().await?;
            let due = self.departures(&view, &fence, |topic_partition, partition| {
                partition.leader == self.me && !transferred.contains_key(topic_partition)
            });

            let mut parts = vec![fence.check(), Registry::retire(self.me)];
            if view.controller == Some(self.me) {
                parts.push(Registry::abdicate());
            }

            // Every write has the fence, and only the last one deregisters. It is made even without states.
            let last = due.len().saturating_sub(1) / STATES_MAX;
            let mut chunks = due.chunks(STATES_MAX).enumerate();
            let rejected = loop {
                let (at, chunk) = chunks.next().unwrap_or((last, &[]));
                let ops = if at == last { &parts[..] } else { &parts[..1] };
                match self.registry.set_states(chunk, ops).await {
                    Ok(()) => {
                        let done = chunk.iter().map(|one| ((one.topic.clone(), one.partition), one.clone()));
                        transferred.extend(done);
                    }
                    Err(RegistryError::Refused { .. }) => break true,
                    Err(error) => return Err(error.into()),
                }
                if at == last {
                    break false;
                }
            };
            if !rejected {
                return Ok(transferred.into_values().collect());
            }

            // A leader or a new controller wrote first, so wait for the next view.
            self.metadata.wait_for(RETRY_PAUSE, |newer| newer.version > view.version).await;
        }
        Err(AdminError::new(ErrorCode::REQUEST_TIMED_OUT, "others kept changing what this broker leads"))
    }

    /// The new states of the selected partitions that another broker can lead.
    fn departures(
        &self,
        view: &View,
        fence: &Fence,
        is_selected: impl Fn(&TopicPartition, &PartitionView) -> bool,
    ) -> Vec<NewState> {
        let mut due = Vec::new();
        for topic in view.topics.values() {
            for (id, partition) in &topic.partitions {
                if !is_selected(&(topic.name.clone(), *id), partition) {
                    continue;
                }

                let is_alive = |broker: BrokerId| broker != self.me && view.is_online(broker, topic.id, *id);
                let Some(elected) = election::leave(partition, self.me, is_alive) else { continue };
                // Staying is better than an offline partition.
                if elected.leader != BrokerId::NONE {
                    due.extend(new_state(view, topic, *id, elected, fence.epoch));
                }
            }
        }
        due
    }
}

fn election_of(
    view: &View,
    (name, id): &TopicPartition,
    unclean: bool,
    fence: &Fence,
) -> Result<NewState, AdminError> {
    if view.deletions.contains(name) {
        return Err(unknown());
    }
    let topic = view.topics.get(name).ok_or_else(unknown)?;
    let partition = topic.partitions.get(id).ok_or_else(unknown)?;

    let elected: Result<Elected, NotElected> = if unclean {
        election::elect_unclean(partition, |broker| view.is_online(broker, topic.id, *id))
    } else {
        election::prefer(partition, |broker| view.may_lead(broker, topic.id, *id))
    };
    let elected = elected.map_err(|reason| not_elected(reason, partition))?;
    new_state(view, topic, *id, elected, fence.epoch).ok_or_else(unknown)
}

fn steps_of(
    view: &View,
    name: &TopicName,
    targets: &BTreeMap<PartitionId, Target>,
) -> (BTreeMap<PartitionId, Step>, BTreeMap<PartitionId, Result<(), AdminError>>) {
    let topic = if view.deletions.contains(name) { None } else { view.topics.get(name) };
    let mut steps = BTreeMap::new();
    let mut rejected = BTreeMap::new();
    for (id, target) in targets {
        let is_alive = |broker: BrokerId| topic.is_some_and(|topic| view.is_online(broker, topic.id, *id));
        let step = match topic.and_then(|topic| topic.partitions.get(id)) {
            None => Err(unknown()),
            Some(partition) => match target {
                None => reassignment::cancel(partition, is_alive).map_err(|reason| match reason {
                    NotElected::NotNeeded => AdminError::new(
                        ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
                        "No partition reassignment is in progress.",
                    ),
                    other => not_elected(other, partition),
                }),
                Some(target) => check_target(view, partition, target).and_then(|()| {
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

/// A user's steps, with what the balancer must know of them.
fn with_notes(
    topic: &TopicView,
    steps: BTreeMap<PartitionId, Step>,
    targets: &BTreeMap<PartitionId, Target>,
    terms: Terms,
) -> TopicSteps {
    let mut notes = topic.placement.clone();
    notes.throttle = terms.throttle.or(notes.throttle);

    for id in steps.keys() {
        let was_balancers = notes.reasons.remove(id).is_some();
        let is_cancelled = targets.get(id).is_some_and(Option::is_none);
        let pin = match (is_cancelled, was_balancers) {
            (false, _) => terms.pin,
            // Without a pin, the balancer would begin the cancelled move again.
            (true, true) => Pin::Set,
            (true, false) => Pin::Keep,
        };
        if pin != Pin::Keep {
            notes.pinned.set(*id, pin == Pin::Set);
        }
    }
    TopicSteps { steps, notes }
}

fn check_size_after(topic: &TopicView, steps: &BTreeMap<PartitionId, Step>) -> Result<(), AdminError> {
    let lists = topic.partitions.iter().flat_map(|(id, known)| {
        let lists = match steps.get(id).map(|step| &step.assignment) {
            Some(next) => [&next.replicas, &next.adding, &next.removing],
            None => [&known.replicas, &known.adding, &known.removing],
        };
        lists.map(|list| (id, list))
    });
    check_assignment_size(lists, ErrorCode::INVALID_REPLICA_ASSIGNMENT)
}

fn check_target(view: &View, partition: &PartitionView, target: &[BrokerId]) -> Result<(), AdminError> {
    let invalid = |message: String| AdminError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message);
    let distinct: std::collections::BTreeSet<_> = target.iter().collect();
    if target.is_empty() || distinct.len() != target.len() {
        return Err(invalid("There are no replicas in the list, or one twice.".to_owned()));
    }
    if let Some(unknown) = target.iter().find(|broker| !view.brokers.contains_key(broker)) {
        return Err(invalid(format!("The list names broker {unknown}, which is not there.")));
    }
    check_not_retiring(view, target.iter().filter(|broker| !partition.replicas.contains(broker)))
}

fn unknown() -> AdminError {
    AdminError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic-partition.")
}

fn overtaken() -> AdminError {
    AdminError::new(ErrorCode::REQUEST_TIMED_OUT, "The partition was changed concurrently.")
}

fn not_elected(reason: NotElected, partition: &PartitionView) -> AdminError {
    match reason {
        NotElected::NotNeeded => AdminError::new(
            ErrorCode::ELECTION_NOT_NEEDED,
            format!("Leader election not needed: broker {} leads.", partition.leader),
        ),
        NotElected::PreferredNotAvailable => AdminError::new(
            ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
            "The preferred leader is not alive, not in sync, or in maintenance.",
        ),
        NotElected::NoneEligible => AdminError::new(
            ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
            "No replica that could lead is alive and in sync.",
        ),
    }
}

#[cfg(test)]
mod tests;

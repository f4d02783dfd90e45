//! The controller's loop: it elects leaders, and completes reassignments and topic deletions. All of its work
//! is derived from the cluster's metadata in the registry, so a new controller resumes where the last one
//! stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, PartitionId};
use loggos_registry::clock;
use loggos_registry::{Assignment, Fate, Fence, NewState, Op, Registry, RegistryError};
use tokio::sync::watch;
use tokio::time::Instant;

use super::handovers::HandoverDeadlines;
use super::log_ends::{LogDirsSource, LogEnds, REPORT_TIMEOUT};
use super::states::{ElectionWrite, due_completions, due_elections, new_state, overdue_handover, unsettled};
use super::unclean::{self, UncleanElectionTrigger};
use super::{TopicPartition, balance};
use crate::metadata::{ClusterView, Metadata, TopicView, complete_deletion};
use loggos_config::{BrokerConfig, Configs};

loggos_metrics::declare! {
    ELECTIONS_TOTAL: Counter(Count) = "loggos_elections_total",
        "Elections of partition leaders by this controller: clean, unclean, or with none_left to lead";
}

/// The pause after a failed registry request.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How often the controller looks for work even though the metadata is unchanged, to retry failed writes.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// After writing partition states, the controller waits until its cached metadata shows them. Each written
/// state extends the timeout of that wait by this much.
const VIEW_TIMEOUT_PER_STATE: Duration = Duration::from_millis(1);
/// The most partition states in one registry write.
pub(super) const STATES_MAX: usize = 400;
/// The most concurrent registry writes of partition states.
pub(super) const CHANGES_MAX: usize = 4;

/// Each broker's candidate for controller: runs for election, and does the controller's work while elected.
pub struct Controller {
    me: BrokerId,
    registry: Registry,
    metadata: Metadata,
    peers: Box<dyn LogDirsSource>,
    start: Configs,
    /// Passes the partitions that need an unclean election from the controller's main loop to
    /// `elect_uncleanly`, which runs concurrently.
    unclean_due: watch::Sender<Vec<TopicPartition>>,
}

impl Controller {
    pub fn new(
        me: BrokerId,
        registry: Registry,
        metadata: Metadata,
        peers: impl LogDirsSource + 'static,
        start: Configs,
    ) -> Self {
        let peers = Box::new(peers);
        Self { me, registry, metadata, peers, start, unclean_due: watch::Sender::default() }
    }

    /// Runs until the task is aborted.
    #[boxed]
    pub async fn run(self) {
        let mut views = self.metadata.changes();
        loop {
            // Don't run for controller while this broker is demoted, which means that it has a bad network
            // link to another broker. Its writes of leader elections might not reach the registry.
            let is_closed = views.wait_for(|view| !view.yields_coordination(self.me)).await.is_err();
            if is_closed {
                return;
            }

            match self.registry.elect(self.me, clock::now().raw()).await {
                Ok(Some(fence)) => {
                    tracing::info!(broker = %self.me, epoch = fence.epoch, "this broker is the controller");
                    let unclean_due = self.unclean_due.subscribe();
                    tokio::select! {
                        () = self.lead(&fence, &mut views) => {}
                        () = self.elect_uncleanly(&fence, unclean_due) => {}
                        () = self.complete_deletions(&fence) => {}
                    }
                }
                Ok(None) => {
                    // Another broker is the controller: wait until it is gone.
                    let is_closed = views.wait_for(|view| view.controller.is_none()).await.is_err();
                    if is_closed {
                        return;
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "no election now");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Acts as the controller until another broker is elected or the registry session ends.
    async fn lead(&self, fence: &Fence, views: &mut watch::Receiver<Arc<ClusterView>>) {
        let mut generation = self.registry.generation();
        generation.mark_unchanged();

        // The registry has accepted this broker as controller, but the cached metadata may lag. Wait until
        // the metadata shows the election, since the loop below ends if it names another controller.
        let seen = self.metadata.wait_for(RECHECK_INTERVAL, |view| view.controller == Some(self.me)).await;
        if seen.is_none() {
            return;
        }

        let mut balanced = Instant::now();
        let mut settled = None;
        let mut handovers = HandoverDeadlines::default();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            if view.controller != Some(self.me) {
                return;
            }

            let configs = view.broker_config(self.me, &self.start);
            let mut done = self.process(&view, &mut settled, &mut handovers, &configs, fence).await;

            let interval = configs.leader_imbalance_check_interval_seconds;
            if done.is_ok() && balanced.elapsed() >= Duration::from_secs(interval) {
                balanced = Instant::now();
                done = self.balance(&view, &configs, fence).await;
            }

            match done {
                Ok(()) => {}
                Err(ControllerError::Deposed) => {
                    tracing::info!(broker = %self.me, "a newer controller has been elected");
                    return;
                }
                Err(ControllerError::Registry(error)) => {
                    tracing::warn!(%error, "a registry request of the controller failed; retrying")
                }
            }

            tokio::select! {
                changed = views.changed() => if changed.is_err() { return },
                _ = generation.changed() => return,
                () = tokio::time::sleep(RECHECK_INTERVAL) => {}
            }
        }
    }

    /// Does the controller's work for `view`. `settled` is the last view that needed no work: only partitions
    /// that have changed since then are examined.
    async fn process(
        &self,
        view: &Arc<ClusterView>,
        settled: &mut Option<Arc<ClusterView>>,
        handovers: &mut HandoverDeadlines,
        configs: &BrokerConfig,
        fence: &Fence,
    ) -> Result<(), ControllerError> {
        let topics = unsettled(view, settled.as_deref());

        // Elections go first, because clients wait for them.
        let mut due: Vec<ElectionWrite> =
            topics.iter().flat_map(|topic| due_elections(view, topic, fence.epoch)).collect();

        let overdue = handovers.overdue(&topics, configs.replica_lag_time_max, Instant::now().into_std());
        if !overdue.is_empty() {
            tracing::warn!(
                partitions = overdue.len(),
                "leaders have not handed their partitions over; replacing them, which may lose acks=1 records"
            );
        }
        for (topic, id) in overdue {
            let state = overdue_handover(view, topic, id, fence.epoch);
            due.extend(state.map(|state| ElectionWrite { state, checks: Vec::new() }));
        }

        let contests = topics.iter().flat_map(|topic| unclean::due(view, topic, configs));
        let unclean_due = Vec::from_iter(contests.map(|contest| (contest.topic.name.clone(), contest.id)));
        let is_any_unclean_due = !unclean_due.is_empty();
        if is_any_unclean_due {
            self.unclean_due.send_replace(unclean_due);
        }

        // `is_settled` means that this view needs no further work, so later passes skip its unchanged
        // partitions. That is false while a leader handover is pending, whose deadline must be checked again.
        let mut is_settled = due.is_empty() && handovers.is_empty() && !is_any_unclean_due;
        if !due.is_empty() {
            let partitions = due.iter().filter(|one| one.state.state.leader != BrokerId::NONE).count();
            let without = due.len() - partitions;
            debug_assert!(
                due.iter().all(|one| is_clean(view, &one.state)),
                "a leader may lack committed records"
            );

            let began = Instant::now();
            self.set_states(due, fence).await?;

            for (outcome, count) in [("clean", partitions), ("unclean", 0), ("none_left", without)] {
                ELECTIONS_TOTAL.with([("outcome", outcome)]).increment(count as u64);
            }
            let elapsed_ms = began.elapsed().as_millis() as u64;
            tracing::info!(partitions, without, elapsed_ms, "leaders elected");
        }

        for topic in &topics {
            if self.complete_reassignments(view, topic, fence).await? {
                is_settled = false;
            }
        }

        if is_settled {
            *settled = Some(Arc::clone(view));
        }
        Ok(())
    }

    /// Performs the unclean elections that `unclean.leader.election.enable` allows, for the partitions that
    /// the controller's main loop sends through `announced`. This loop is separate, because it waits for the
    /// candidates' log end offsets, and clean elections must not wait. After a failed election, the main loop
    /// sends the partition again.
    async fn elect_uncleanly(&self, fence: &Fence, mut announced: watch::Receiver<Vec<TopicPartition>>) {
        while announced.changed().await.is_ok() {
            let partitions = announced.borrow_and_update().clone();
            let deadline = Instant::now() + REPORT_TIMEOUT;
            let (view, ends) = LogEnds::request(
                &*self.peers,
                &self.metadata,
                &partitions,
                UncleanElectionTrigger::Config,
                deadline,
            )
            .await;

            // Decide again from the newest metadata which unclean elections are needed. During the wait for
            // the log ends, an in-sync replica may have returned, or unclean elections may have been
            // disabled.
            let configs = view.broker_config(self.me, &self.start);
            let requested = BTreeSet::from_iter(partitions.iter().map(|(name, id)| (name, *id)));
            let names = BTreeSet::from_iter(partitions.iter().map(|(name, _)| name));
            let topics = names.into_iter().filter_map(|name| view.topics.get(name));
            let due: Vec<ElectionWrite> = topics
                .flat_map(|topic| unclean::due(&view, topic, &configs))
                .filter(|contest| requested.contains(&(&contest.topic.name, contest.id)))
                .filter(|contest| ends.recovering(&view, contest).is_none())
                .filter_map(|contest| ends.elect(&view, &contest, fence.epoch))
                .collect();

            let count = due.len() as u64;
            match self.set_states(due, fence).await {
                Ok(()) => ELECTIONS_TOTAL.with([("outcome", "unclean")]).increment(count),
                Err(ControllerError::Deposed) => return,
                Err(ControllerError::Registry(error)) => {
                    tracing::warn!(%error, "an unclean election failed; retrying")
                }
            }
        }
    }

    /// Deletes the topics that have a deletion marker in the registry. This loop runs concurrently with the
    /// elections, because deleting a topic with many partitions takes many writes.
    ///
    /// Each write checks that the topic's marker exists and that this controller's epoch is current. So
    /// outdated cached metadata can't delete a topic that was created again, and a deposed controller deletes
    /// nothing. The last write removes the marker, so the next controller finds an unfinished deletion.
    async fn complete_deletions(&self, fence: &Fence) {
        let mut views = self.metadata.changes();
        loop {
            let marked = views.wait_for(|view| !view.deletions.is_empty());
            let Ok(marked) = marked.await.map(|view| view.deletions.clone()) else { return };

            for name in &marked {
                match complete_deletion(&self.registry, name, fence).await {
                    // A conflict means that the broker that received the DeleteTopics request is removing the
                    // topic's nodes too. If that broker stops, this loop's next iteration finishes the
                    // deletion.
                    Ok(()) | Err(RegistryError::Conflict) => {}
                    Err(error) => {
                        tracing::warn!(topic = %name, %error, "can't delete a topic; retrying");
                        break;
                    }
                }
            }

            let _ = tokio::time::timeout(RECHECK_INTERVAL, views.changed()).await;
        }
    }

    /// Moves leaderships back to the preferred replicas of brokers whose imbalance is too high.
    async fn balance(
        &self,
        view: &ClusterView,
        configs: &BrokerConfig,
        fence: &Fence,
    ) -> Result<(), ControllerError> {
        if !configs.auto_leader_rebalance_enable {
            return Ok(());
        }

        let percentage = configs.leader_imbalance_per_broker_percentage;
        let due: Vec<ElectionWrite> = balance::due(view, percentage)
            .into_iter()
            .filter_map(|(topic, id, elected)| {
                new_state(view, view.topics.get(&topic)?, id, elected, fence.epoch)
            })
            .map(|state| ElectionWrite { state, checks: Vec::new() })
            .collect();

        if !due.is_empty() {
            let partitions = due.len();
            self.set_states(due, fence).await?;
            tracing::info!(partitions, "preferred replicas lead again");
        }
        Ok(())
    }

    /// Writes partition states, and waits until the cached metadata shows them. Without the wait, the
    /// controller would find the same elections due and write them again. The registry would reject those
    /// writes, and handling them would delay the metadata further.
    ///
    /// Each write is conditional on the controller's epoch, and on the version of the state that the election
    /// read. So a deposed controller elects nobody, and no election is based on an outdated ISR.
    async fn set_states(&self, mut due: Vec<ElectionWrite>, fence: &Fence) -> Result<(), ControllerError> {
        let view_timeout = RECHECK_INTERVAL + VIEW_TIMEOUT_PER_STATE.mul_f64(due.len() as f64);

        let mut chunks = Vec::new();
        while !due.is_empty() {
            chunks.push(due.split_off(due.len().saturating_sub(STATES_MAX)));
        }

        let changes = chunks.into_iter().map(|chunk| async move {
            let (states, checks): (Vec<NewState>, Vec<Vec<Op>>) =
                chunk.into_iter().map(|one| (one.state, one.checks)).unzip();
            match self.registry.set_states_apart(&states, &checks, &[fence.check()]).await {
                // Keep the chunk's last written state, to wait below until the metadata shows it. The chunk
                // is written in one `multi`, so its other states are then visible too. A state that wasn't
                // written, because its leader changed it meanwhile, is reconsidered with the next metadata
                // update.
                Ok(fates) => Ok(states.into_iter().zip(fates).rfind(|(_, fate)| *fate == Fate::Written)),
                Err(RegistryError::Refused { .. }) => Err(ControllerError::Deposed),
                Err(error) => Err(error.into()),
            }
        });
        let last: Vec<_> = futures::stream::iter(changes).buffer_unordered(CHANGES_MAX).try_collect().await?;

        self.metadata
            .wait_for(view_timeout, |view| last.iter().flatten().all(|(new, _)| shows(view, new)))
            .await;
        Ok(())
    }

    /// Completes the topic's reassignments that are ready, and returns whether there were any.
    async fn complete_reassignments(
        &self,
        view: &ClusterView,
        topic: &TopicView,
        fence: &Fence,
    ) -> Result<bool, ControllerError> {
        let mut changed: BTreeMap<PartitionId, Assignment> = BTreeMap::new();
        let mut states: Vec<NewState> = Vec::new();
        for (id, step) in due_completions(view, topic) {
            changed.insert(id, step.assignment);
            states.extend(step.state.and_then(|elected| new_state(view, topic, id, elected, fence.epoch)));
        }
        if changed.is_empty() {
            return Ok(false);
        }

        match self.registry.reassign((&topic.name, topic.id, topic.version), &changed, &states, fence).await {
            Ok(()) => {
                tracing::info!(topic = %topic.name, partitions = changed.len(), "reassignments are complete");
                Ok(true)
            }
            // Operation 0 of the `multi` checks the controller epoch, so this controller has been replaced.
            Err(RegistryError::Refused { part: 0, .. }) => Err(ControllerError::Deposed),
            // Somebody else has changed the topic meanwhile. The controller looks at the topic again when the
            // change shows in its metadata.
            Err(RegistryError::Refused { .. } | RegistryError::Conflict | RegistryError::Absent) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

/// Why the controller could not finish its work on a view.
enum ControllerError {
    /// Another broker is the controller.
    Deposed,
    Registry(RegistryError),
}

impl From<RegistryError> for ControllerError {
    fn from(error: RegistryError) -> Self {
        Self::Registry(error)
    }
}

/// Whether `view` has this partition state or a later state, or no longer has the partition.
pub(super) fn shows(view: &ClusterView, new: &NewState) -> bool {
    let partition = view.topic_by_id(new.topic_id).and_then(|topic| topic.partitions.get(&new.partition));
    partition.and_then(|partition| partition.state_version).is_none_or(|version| version > new.version)
}

/// Whether the new state is a clean election: it keeps the leader, has no leader, or elects a replica that
/// has every committed record.
fn is_clean(view: &ClusterView, new: &NewState) -> bool {
    let leader = new.state.leader;
    let before = view.topics.get(&new.topic).and_then(|topic| topic.partitions.get(&new.partition));
    before.is_none_or(|before| {
        [BrokerId::NONE, before.leader].contains(&leader)
            || before.isr.contains(&leader)
            || before.elr.replicas.contains(&leader)
            || before.awaited.contains_key(&leader)
    })
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{LeaderEpoch, TopicId, TopicName};
    use loggos_protocol::registry::record::{BrokerRecord, PartitionState};
    use loggos_registry::NewTopic;

    use super::*;
    use crate::registry_races::{part_of, two_sessions};

    /// More partitions than one registry write removes.
    const PARTITIONS: i32 = 300;

    fn topic(name: &TopicName) -> NewTopic {
        NewTopic {
            name: name.clone(),
            id: TopicId::new(uuid::Uuid::new_v4()),
            replicas: (0..PARTITIONS).map(|id| (PartitionId::new(id), vec![BrokerId::new(1)])).collect(),
            configs: BTreeMap::from([("retention.ms".to_owned(), "1000".to_owned())]),
        }
    }

    /// The first states that a leader writes for its first two partitions.
    fn states_of(name: &TopicName, topic_id: TopicId) -> Vec<NewState> {
        let me = BrokerId::new(1);
        let state = PartitionState::new(me, LeaderEpoch::new(0), 1, vec![me]);
        let of = |id| NewState {
            topic: name.clone(),
            topic_id,
            partition: PartitionId::new(id),
            state: state.clone(),
            version: 0,
        };
        vec![of(0), of(1)]
    }

    #[tokio::test]
    async fn a_topic_made_anew_is_not_hit_by_the_deletion_or_a_leader_of_the_old_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let (coordinator, slow, fast) = two_sessions(&dir).await;
        let fence = fast.current_fence().await.expect("a fence");
        let name = TopicName::new("anew");
        let first = topic(&name);
        let mut last = first.id;
        fast.create_topic(&first, &fence).await.expect("a new topic");
        // In each iteration, pause the `slow` session's deletion one await point later. Meanwhile the `fast`
        // session finishes the deletion and recreates the topic. The resumed deletion must not harm the new
        // topic.
        for waits in 0.. {
            slow.mark_deleted(&name, Some(last)).await.expect("there is one");
            let mut deletion = Box::pin(slow.delete_topic(&name, &fence));
            if let Some(end) = part_of(&mut deletion, waits).await {
                end.expect("no other controller competes");
                assert!(waits > 4, "it was never stopped between two changes");
                break;
            }
            while let Err(error) = fast.delete_topic(&name, &fence).await {
                assert!(matches!(error, RegistryError::Conflict), "{error}");
            }
            let made = topic(&name);
            fast.create_topic(&made, &fence).await.expect("the name is free");
            let late = fast.set_states(&states_of(&name, last), &[]).await;
            assert!(matches!(late, Err(RegistryError::Refused { part: 0, .. })), "{late:?}");
            fast.set_states(&states_of(&name, made.id), &[]).await.expect("the topic stands");
            last = made.id;
            let end = deletion.await;
            assert!(matches!(end, Ok(()) | Err(RegistryError::Conflict)), "{end:?}");
            let found = fast.topic(&name).await.expect("a response").expect("the new topic");
            assert_eq!((found.id, &found.configs), (made.id, &made.configs), "after {waits} waits");
            let whole = found.partitions.values().filter(|partition| partition.state.is_some()).count();
            assert_eq!(whole, made.replicas.len(), "after {waits} waits");
        }
        // Marking a topic that doesn't exist must fail, since the marker would delete the next topic of that
        // name.
        let error = fast.mark_deleted(&name, None).await.expect_err("there is none");
        assert!(matches!(error.root(), RegistryError::Absent), "{error}");
        coordinator.shutdown().await;
    }

    #[tokio::test]
    async fn a_replaced_broker_takes_nothing_from_its_successor() {
        let dir = tempfile::tempdir().expect("a directory");
        let (coordinator, slow, fast) = two_sessions(&dir).await;
        let id = BrokerId::new(1);

        let record = BrokerRecord::plaintext("localhost", 9092, None, 0);
        fast.register_broker(id, &record).await.expect("the id is vacant");
        slow.deregister_broker(id).await.expect("a response");
        assert!(fast.brokers().await.expect("a response").contains_key(&id));

        // Pause the `slow` controller's resignation at each await point in turn, and elect `fast` meanwhile.
        // The resumed resignation must not remove the new controller.
        for waits in 0..6 {
            slow.elect(id, 0).await.expect("a response").expect("there is no controller");
            let mut resignation = Box::pin(slow.resign());
            let end = part_of(&mut resignation, waits).await;
            fast.end_life(id, slow.session().id()).await.expect("a response");
            fast.elect(id, 0).await.expect("a response").expect("there is no controller");
            if end.is_none() {
                resignation.await.expect("a response");
            }
            assert_eq!(fast.controller().await.expect("a response"), Some(id), "after {waits} waits");
            fast.resign().await.expect("a response");
        }

        // The `slow` controller repeats its election, as after a lost response. Pause that call at each await
        // point in turn, and elect `fast` meanwhile. The resumed call must not return the new controller's
        // epoch.
        for waits in 0..6 {
            slow.elect(id, 0).await.expect("a response").expect("there is no controller");
            let mut election = Box::pin(slow.elect(id, 0));
            if part_of(&mut election, waits).await.is_some() {
                break;
            }
            fast.end_life(id, slow.session().id()).await.expect("a response");
            let successor = fast.elect(id, 0).await.expect("a response");
            assert_ne!(election.await.expect("a response"), successor, "after {waits} waits");
            fast.resign().await.expect("a response");
        }
        coordinator.shutdown().await;
    }
}

//! Applies metadata views to the replica manager: adds the replicas that are assigned to this broker, applies
//! roles and configs, and deletes unassigned replicas. Only the difference between two views is processed.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId};

use super::{AppliedView, ReplicaManager};
use crate::config::{BrokerConfig, ThrottledReplicas, TopicConfig};
use crate::log::{DeletionReason, Log, LogError, LogId, ReplicaUnassignment};
use crate::log_dirs::OnlineDirectory;
use crate::metadata::{ClusterView, PartitionView, TopicView};
use crate::partition::Partition;
use crate::partition::changes::{ChangedTopic, changed_topics};
use crate::partition::creation::{MissingLog, open_or_create};
use crate::partition::replication::ReplicaRole;

/// The closed log of a replica that is no longer this broker's.
struct UnassignedLog {
    log: Arc<Log>,
    /// The replica's high watermark when it was closed; `None` if the replica was not being served.
    high_watermark: Option<Offset>,
}

impl ReplicaManager {
    /// Applies `view` to one log directory after the other.
    pub fn apply(&self, view: &Arc<ClusterView>) -> Result<(), LogError> {
        self.dirs.open.iter().try_for_each(|dir| self.apply_in(dir, view))
    }

    /// Applies `view` to the partitions of `dir`. A replica whose log can't be created blocks no other
    /// replica, and is left to [`ReplicaManager::retry`]. Waits for the disk.
    ///
    /// # Errors
    ///
    /// An error that takes the log directory offline, or a full disk; the caller retries.
    pub fn apply_in(&self, dir: &OnlineDirectory, view: &Arc<ClusterView>) -> Result<(), LogError> {
        let shelf = &self.shelves[dir.index];
        let mut applied = shelf.applying.lock();
        let (view, configs) = self.admit(view);
        let view = &view;

        let epoch = Some(self.epoch());
        let last = if applied.epoch == epoch { Arc::clone(&applied.view) } else { Arc::default() };
        let has_same_configs = applied.configs.take().is_some_and(|known| Arc::ptr_eq(&known, &configs));
        let is_whole = !has_same_configs || !is_continuous(&last, view);
        let (replaced, changed) = if is_whole {
            (Vec::new(), view.topics.values().map(ChangedTopic::whole).collect())
        } else {
            (changed_topics(view, &last), changed_topics(&last, view))
        };

        let unassigned = self.close_unassigned(dir, (!is_whole).then_some(&replaced[..]), view);
        // Apply the existing replicas' leader changes first, so that a failover doesn't wait for the
        // deletions and creations below.
        self.update(dir, &changed);

        // Deletions precede creations, because a new topic of the same name uses the same directories.
        self.give_up(dir, unassigned, &last, view)?;
        dir.settle_origin();
        self.create_missing(dir, changed)?;
        self.release_deleted(dir);
        self.update_offline(&[]);

        *applied = AppliedView { view: Arc::clone(view), configs: Some(configs), epoch };
        shelf.applied_version.store(view.version, Ordering::Release);
        drop(applied);
        self.publish_applied();
        Ok(())
    }

    /// Retries the logs that could not be created. Waits for the disk.
    pub fn retry(&self, dir: &OnlineDirectory) {
        let shelf = &self.shelves[dir.index];
        let applied = shelf.applying.lock();
        let last = &applied.view;
        let uncreated = std::mem::take(&mut *shelf.uncreated.lock());
        let topics: Vec<_> =
            uncreated.iter().filter_map(|id| last.topic_by_id(*id)).map(ChangedTopic::whole).collect();
        if topics.is_empty() {
            return;
        }

        // First retry moving unassigned logs to `stray/`, where they are kept but not served. Until moved,
        // such a log may occupy the path that a new log needs.
        dir.move_to_stray(&[]);
        if let Err(error) = self.create_missing(dir, topics) {
            tracing::warn!(%error, "can't create partition logs; retrying");
            shelf.uncreated.lock().extend(uncreated);
        }
    }

    /// Serves the logs in `recovered`, whose recovery was postponed at startup and has now been attempted. A
    /// log that is no longer assigned here is deleted, or kept unserved in `stray/`. A replica whose recovery
    /// is still outstanding is reported offline. Waits for the disk.
    pub fn add_recovered(
        &self,
        dir: &OnlineDirectory,
        recovered: &[(TopicId, PartitionId)],
    ) -> Result<(), LogError> {
        let shelf = &self.shelves[dir.index];
        let _applying = shelf.applying.lock();
        let view = self.view();
        let mut topics = Vec::new();
        let mut unassigned = Vec::new();
        for of_topic in recovered.chunk_by(|a, b| a.0 == b.0) {
            let lost = of_topic.iter().filter(|(topic, id)| !self.is_assigned(&view, *topic, *id));
            let logs = lost.filter_map(|(topic, id)| dir.log(*topic, *id));
            unassigned.extend(logs.map(|log| UnassignedLog { log, high_watermark: None }));
            if let Some(topic) = view.topic_by_id(of_topic[0].0) {
                let partitions = of_topic.iter().filter_map(|(_, id)| topic.partitions.get_key_value(id));
                topics.push(ChangedTopic { topic, partitions: partitions.collect() });
            }
        }

        self.create_missing(dir, topics)?;
        self.update_offline(recovered);
        self.give_up(dir, unassigned, &view, &view)
    }

    /// Serves a log that has moved to `dir`. `ended` is the leader epoch in which the replica was closed for
    /// the move.
    pub(super) fn add_moved(
        &self,
        dir: &OnlineDirectory,
        applied: &mut AppliedView,
        log: &Arc<Log>,
        ended: LeaderEpoch,
    ) {
        let view = self.view();
        let LogId { topic_id, partition: id, .. } = log.id();
        if !Arc::ptr_eq(&applied.view, &view) {
            // Make the directory apply its next metadata view in full. Its last view may lack this replica,
            // so a difference from that view would not show the replica's deletion.
            applied.configs = None;
        }

        let topic = view.topic_by_id(*topic_id);
        let state = topic.and_then(|topic| topic.partitions.get(id)).filter(|state| self.is_mine(state));
        let Some((topic, state)) = topic.zip(state) else {
            // The replica was unassigned from this broker during its move. Keep the log in `stray/`, where it
            // isn't served.
            dir.move_to_stray(std::slice::from_ref(log));
            return;
        };

        let config = topic_config(topic, &self.configs());
        let partition = Partition::new(self.me, Arc::clone(log), config, Arc::clone(&self.fencing));
        partition.moved_in.get_or_init(|| ended);
        self.insert(partition);
        self.update(dir, &[ChangedTopic { topic, partitions: vec![(id, state)] }]);
        self.update_offline(&[]);
    }

    pub(super) fn is_mine(&self, partition: &PartitionView) -> bool {
        partition.replicas.contains(&self.me)
    }

    pub(super) fn is_electable(&self, partition: &PartitionView) -> bool {
        partition.isr.contains(&self.me) || partition.elr.replicas.contains(&self.me)
    }

    pub(crate) fn is_assigned(&self, view: &ClusterView, topic: TopicId, partition: PartitionId) -> bool {
        let found = view.topic_by_id(topic).and_then(|topic| topic.partitions.get(&partition));
        found.is_some_and(|found| self.is_mine(found))
    }

    /// Whether `dir` is to open or create the log of an assigned replica now.
    fn may_open(
        &self,
        dir: &OnlineDirectory,
        key @ (topic, id): (TopicId, PartitionId),
        state: &PartitionView,
    ) -> bool {
        // While the replica is in the last step of a move between directories, retry later. Check that before
        // `is_home`, because the step ends by changing the replica's directory.
        if self.is_switching(key) {
            self.shelves[dir.index].uncreated.lock().insert(topic);
            return false;
        }
        if !self.is_home(dir, key) || dir.is_deferred(topic, id) {
            return false;
        }

        // Create no log for a replica in the partition's `awaited` list: this broker came back without the
        // directory that had the replica's records, and an election waits for a directory from that earlier
        // run. This directory may be from that run too, and a new empty log here would be mistaken for the
        // complete replica.
        !state.awaited.contains_key(&self.me) || dir.holds(topic, id)
    }

    /// Opens or creates the missing replicas of `topics`, and notes the topics for which that failed.
    fn create_missing(
        &self,
        dir: &OnlineDirectory,
        mut topics: Vec<ChangedTopic<'_>>,
    ) -> Result<(), LogError> {
        let shelf = &self.shelves[dir.index];
        let mut missing = Vec::new();
        topics.retain_mut(|ChangedTopic { topic, partitions }| {
            partitions.retain(|(id, one)| {
                self.is_mine(one)
                    && self.get_by_id(topic.id, **id).is_none()
                    && self.may_open(dir, (topic.id, **id), one)
            });
            missing.extend(partitions.iter().map(|(id, state)| MissingLog {
                topic_id: topic.id,
                topic: topic.name.clone(),
                partition: **id,
                may_lead: self.is_electable(state),
            }));
            !partitions.is_empty()
        });
        if missing.is_empty() {
            return Ok(());
        }

        let (logs, failed) = open_or_create(dir, missing)?;
        shelf.uncreated.lock().extend(failed.iter().map(|(topic, _)| *topic));

        let configs = self.configs();
        let of_topics: HashMap<TopicId, Arc<TopicConfig>> = topics
            .iter()
            .map(|ChangedTopic { topic, .. }| (topic.id, topic_config(topic, &configs)))
            .collect();
        for log in logs {
            let config = Arc::clone(&of_topics[&log.id().topic_id]);
            self.insert(Partition::new(self.me, log, config, Arc::clone(&self.fencing)));
        }

        self.update(dir, &topics);
        self.update_offline(&failed);
        Ok(())
    }

    /// Applies configs and roles to the existing replicas, and wakes the tasks that subscribe to changes.
    fn update(&self, dir: &OnlineDirectory, topics: &[ChangedTopic<'_>]) {
        let began = Instant::now();
        let mut taken = 0;
        let mut given = 0;
        for topic in topics.iter().filter(|changed| self.topics.read().contains_key(&changed.topic.id)) {
            let (gained, lost) = self.update_topic(dir, topic);
            taken += gained;
            given += lost;
        }

        if taken + given > 0 {
            let elapsed_ms = began.elapsed().as_millis() as u64;
            tracing::info!(taken, given, elapsed_ms, "partition leadership changed");
        }
        self.applied.send_modify(|_| ());
    }

    /// Applies a topic's configs and roles; returns how many leaderships this broker has gained and lost.
    fn update_topic(
        &self,
        dir: &OnlineDirectory,
        ChangedTopic { topic, partitions }: &ChangedTopic<'_>,
    ) -> (usize, usize) {
        let config = topic_config(topic, &self.configs());
        let epoch = self.epoch();
        let leads_since = self.view().leads_since(self.me, epoch);
        let mut taken = 0;
        let mut given = 0;
        let mut changed = Vec::new();
        for &(id, view) in partitions {
            let Some(partition) = self.get_by_id(topic.id, *id).filter(|one| dir.owns(one.log())) else {
                continue;
            };
            if *partition.config() != *config {
                partition.set_config(Arc::clone(&config));
            }

            // Don't lead under a partition state that is older than the broker epoch `leads_since`: this
            // broker may have lost records since that election (decision 0005). Wait for a new leader epoch
            // instead. A leader that has just moved to another directory waits too, since it has forgotten
            // its pending ISR changes.
            let has_moved = partition.moved_in.get().is_some_and(|ended| view.leader_epoch <= *ended);
            let stale = view.leader == self.me && (view.is_older_than(leads_since) || has_moved);
            let led = partition.leads();
            partition.set_role(ReplicaRole {
                leader: if stale { BrokerId::NONE } else { view.leader },
                leader_epoch: view.leader_epoch,
                isr: view.isr.iter().copied().collect(),
                elr: view.elr.clone(),
                successor: view.successor,
                unclean_epoch: view.unclean_epoch,
                replicas: view.replicas.clone(),
                replication_factor: view.replication_factor(),
                version: view.state_version.unwrap_or(-1),
            });
            partition.replica.progress.confirm_role(epoch);

            taken += usize::from(!led && partition.leads());
            given += usize::from(led && !partition.leads());
            changed.push(partition);
        }

        self.subscribers.publish(&changed);
        (taken, given)
    }

    /// Closes the replicas that are no longer assigned to this broker, and returns their logs. If given,
    /// `replaced` has the previous view's partitions that have changed or gone, and only those are checked.
    fn close_unassigned(
        &self,
        dir: &OnlineDirectory,
        replaced: Option<&[ChangedTopic<'_>]>,
        view: &ClusterView,
    ) -> Vec<UnassignedLog> {
        let mut lost = if replaced.is_some() { Vec::new() } else { dir.deferred() };
        for ChangedTopic { topic, partitions } in replaced.unwrap_or_default() {
            lost.extend(
                partitions.iter().filter(|(_, one)| self.is_mine(one)).map(|(id, _)| (topic.id, **id)),
            );
        }
        lost.retain(|(topic, id)| !self.is_assigned(view, *topic, *id));
        if lost.iter().any(|(topic, id)| dir.is_deferred(*topic, *id)) {
            // Recover the unassigned logs that startup has skipped, so that they can be removed. Ignore an
            // error: the background recovery reports it, and once it succeeds, moves these logs to `stray/`,
            // where they are kept unserved.
            let _ = dir.recover(&lost);
        }

        let mut logs = match replaced {
            Some(_) => lost.iter().filter_map(|(topic, id)| dir.log(*topic, *id)).collect(),
            None => dir.logs(),
        };
        logs.retain(|log| !log.is_closed() && !self.is_assigned(view, log.id().topic_id, log.id().partition));
        // Skip a log that is still being moved into this directory from another. The task that moves the log
        // deals with it.
        logs.retain(|log| self.is_home(dir, (log.id().topic_id, log.id().partition)));

        let mut closed = Vec::new();
        let mut unassigned = Vec::new();
        for log in logs {
            let partition = self.take(log.id());
            let high_watermark = partition.as_ref().map(|one| one.replica.high_watermark());
            partition.iter().for_each(|partition| partition.close());
            closed.extend(partition);
            unassigned.push(UnassignedLog { log, high_watermark });
        }
        self.subscribers.publish(&closed);
        unassigned
    }

    /// Deletes the logs of unassigned replicas if the metadata proves the deletion safe, and moves the other
    /// logs to `stray/`, where they are kept but not served.
    fn give_up(
        &self,
        dir: &OnlineDirectory,
        unassigned: Vec<UnassignedLog>,
        last: &ClusterView,
        view: &ClusterView,
    ) -> Result<(), LogError> {
        let shelf = &self.shelves[dir.index];
        debug_assert!(shelf.applying.is_locked(), "replicas are deleted while another view can be applied");

        let mut undeleted = shelf.undeleted.lock();
        let mut strays = Vec::new();
        for replica in unassigned {
            let evidence = self.evidence_against(&replica, last, view);
            let log = replica.log;
            let LogId { topic, topic_id, partition, .. } = log.id();
            debug_assert!(!self.is_assigned(view, *topic_id, *partition), "an assigned replica is given up");

            match evidence {
                Some(evidence) => {
                    tracing::info!(%topic, %topic_id, %partition, ?evidence, "a replica is deleted");
                    undeleted.push((log, evidence));
                }
                None => strays.push(log),
            }
        }

        // Delete before moving the other logs to `stray/`, because that move writes a checkpoint, which may
        // need the freed space.
        undeleted.sort_by_key(|(_, evidence)| *evidence);
        let deleted = undeleted.chunk_by(|a, b| a.1 == b.1).try_for_each(|alike| {
            let logs: Vec<_> = alike.iter().map(|(log, _)| Arc::clone(log)).collect();
            dir.delete(&logs, alike[0].1)
        });
        dir.move_to_stray(&strays);

        deleted?;
        undeleted.clear();
        Ok(())
    }

    /// The proof that an unassigned replica may be deleted, if any. Mere absence from `view` proves nothing:
    /// somebody may have removed the topic's nodes, or the registry may be an older copy.
    fn evidence_against(
        &self,
        replica: &UnassignedLog,
        last: &ClusterView,
        view: &ClusterView,
    ) -> Option<DeletionReason> {
        let id = replica.log.id();
        let Some(topic) = view.topic_by_id(id.topic_id) else {
            return DeletionReason::of_deletion(id, view.deleted.get(id.topic_id)?);
        };

        let is_watched = is_continuous(last, view) && view.read_whole_at == last.read_whole_at;
        if !is_watched || !self.is_assigned(last, id.topic_id, id.partition) {
            return None;
        }

        let isr = &topic.partitions.get(&id.partition)?.isr;
        let after = ReplicaUnassignment { broker: self.me, high_watermark: replica.high_watermark, isr };
        DeletionReason::of_reassignment(&replica.log, &after)
    }

    fn insert(&self, partition: Arc<Partition>) {
        let mut topics = self.topics.write();
        // Map the name to this topic id only if no newer topic has taken the name. A directory that lags
        // behind the metadata may still create a replica of a deleted topic.
        if self.view().topics.get(partition.topic()).is_none_or(|named| named.id == partition.topic_id()) {
            let name = partition.topic();
            self.names.write().insert(name.as_str().into(), (name.clone(), partition.topic_id()));
        }
        Arc::make_mut(topics.entry(partition.topic_id()).or_default()).insert(partition.id(), partition);
    }

    pub(super) fn take(&self, id: &LogId) -> Option<Arc<Partition>> {
        let mut topics = self.topics.write();
        let partitions = Arc::make_mut(topics.get_mut(&id.topic_id)?);
        let taken = partitions.remove(id.partition);
        if partitions.is_empty() {
            topics.remove(&id.topic_id);
            if self.find_topic(id.topic.as_str()).is_some_and(|(_, named)| named == id.topic_id) {
                self.names.write().remove(id.topic.as_str());
            }
        }
        taken
    }
}

/// A topic's configs. A reassignment's throttle applies to all out-of-sync replicas of the topic.
fn topic_config(topic: &TopicView, configs: &BrokerConfig) -> Arc<TopicConfig> {
    let mut config = TopicConfig::new(&topic.configs, configs);
    if topic.placement.throttle.is_some() {
        config.leader_replication_throttled_replicas = ThrottledReplicas::All;
        config.follower_replication_throttled_replicas = ThrottledReplicas::All;
    }
    Arc::new(config)
}

/// Whether two metadata views were read in the same session with the registry.
fn is_continuous(last: &ClusterView, view: &ClusterView) -> bool {
    view.session.is_some() && view.session == last.session
}

#[cfg(test)]
mod tests;

//! Commits offset 0 for a paused group in the partitions that are created during its pause (decision 0085).
//!
//! Without a commit, a resumed consumer starts such a partition by its `auto.offset.reset`, which by default
//! skips all that has arrived there. Offset 0 skips nothing, and repeats nothing: no member has had the
//! partition.
//!
//! The registry's transaction ids (zxids) tell which partitions are younger than the pause. So a coordinator
//! that takes the group over also finds the partitions that its predecessor has missed.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use loggos_protocol::ids::{GroupId, LeaderEpoch, Offset, PartitionId, TopicName, Zxid};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::path;
use loggos_registry::{RegistryError, clock};

use super::group_coordinator::{Group, GroupCoordinator, code_of};
use crate::group::offsets::committed::{OffsetList, is_current};
use crate::group::record::Kind;
use crate::metadata::TopicView;

impl GroupCoordinator {
    /// Commits offset 0 in the partitions that were created during the group's pause, and returns when that
    /// is durable. Does nothing for a group that neither is paused nor has been at the previous call.
    pub(super) async fn commit_added_partitions(
        &self,
        id: &GroupId,
        group: &mut Group,
    ) -> Result<(), ErrorCode> {
        // A share group gets a start in each new partition, paused or not.
        if group.machine.kind() == Kind::Share {
            return Ok(());
        }

        let is_paused = self.pause_in_force(id, group).is_some() || group.machine.may_withhold();
        if is_paused || group.pause_start.is_some() {
            // The future is boxed, or it would enlarge the future of every request.
            Box::pin(self.commit_added_since_pause(id, group)).await?;
        }
        if !is_paused {
            group.pause_start = None;
        }
        Ok(())
    }

    async fn commit_added_since_pause(&self, id: &GroupId, group: &mut Group) -> Result<(), ErrorCode> {
        if group.pause_start.is_none() {
            let config = self.store.session().get(&path::group_config(id)).await;
            group.pause_start = config.map_err(|error| code_of(&error))?.map(|node| node.modified);
        }
        let Some(pause_start) = group.pause_start else { return Ok(()) };

        let starts = self.starts_of_added(group, pause_start).await.map_err(|error| code_of(&error))?;
        if starts.is_empty() {
            return Ok(());
        }

        match self.reserve_offsets(id, group, &starts) {
            Ok(reserved) => drop(reserved),
            // At the limit of offsets, the members' own commits of these partitions would be rejected too. An
            // alert reports that, and `loggos group resume` names the partitions.
            Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE) => return Ok(()),
            Err(code) => return Err(code),
        }

        let partitions = starts.len();
        let changes = starts.into_iter().map(|(partition, record)| (partition, Some(record)));
        let written = self.committer.submit(id, &group.committed, changes)?;
        written.await.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)??;
        tracing::info!(group = %id, partitions, "committed offset 0 in partitions that were added during a pause");
        Ok(())
    }

    /// Offset 0 for each partition that the group reads, that has no commit, and that was created after
    /// `pause_start`.
    async fn starts_of_added(&self, group: &Group, pause_start: Zxid) -> Result<OffsetList, RegistryError> {
        // Consumers that never commit would return to a first commit at each of their starts.
        let committed = self.committed_topics(group);
        if committed.is_empty() {
            return Ok(OffsetList::new());
        }

        let view = self.metadata.view();
        let subscribed = group.machine.subscribed_topics().filter(|topics| !topics.is_empty());
        let mut candidates = Vec::new();
        for name in subscribed.unwrap_or(committed) {
            let Some(topic) = view.topics.get(&name) else { continue };

            for partition in Self::uncommitted_in(group, topic) {
                // A partition whose state was last written before the pause is older, and needs no lookup.
                let state = &topic.partitions[&partition];
                if state.state_version.is_none() || state.state_written > pause_start {
                    candidates.push((name.clone(), partition, topic.id));
                }
            }
        }

        let paths =
            Vec::from_iter(candidates.iter().map(|(name, partition, _)| path::state(name, *partition)));
        let session = self.store.session();
        let reads = Vec::from_iter(paths.iter().map(|path| session.get(path)));
        let states = try_join_all(reads).await?;

        let mut starts = OffsetList::new();
        for ((name, partition, topic_id), state) in candidates.into_iter().zip(states) {
            // A partition without a state has never had a leader, and so has no records.
            if state.is_none_or(|state| state.created > pause_start) {
                let position = (Offset::ZERO, LeaderEpoch::NONE);
                let record = OffsetRecord::new(topic_id, position, String::new(), clock::now());
                starts.push(((name, partition), record));
            }
        }
        Ok(starts)
    }

    /// The existing topics in which the group has a committed offset.
    pub(super) fn committed_topics(&self, group: &Group) -> BTreeSet<TopicName> {
        let view = self.metadata.view();
        let mut topics = BTreeSet::new();
        group.committed.for_each(|partition, record| {
            if record.is_committed() && is_current(&view, partition, record) {
                topics.insert(partition.0.clone());
            }
        });
        topics
    }

    /// The partitions of a topic in which the group has no offset: none that is stored, queued or pending in
    /// a transaction.
    pub(super) fn uncommitted_in(group: &Group, topic: &TopicView) -> Vec<PartitionId> {
        let has_offset = |partition: &PartitionId| {
            let record = group.committed.latest(&(topic.name.clone(), *partition));
            record.is_some_and(|record| record.is_of(topic.id))
        };
        topic.partitions.keys().copied().filter(|partition| !has_offset(partition)).collect()
    }
}

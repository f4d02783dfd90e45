//! How the group coordinator handles a group that an operator has paused, so that its members get no
//! partitions (decision 0085). Reports the pause's status, and decides which commits and offset resets are
//! allowed.

use std::collections::BTreeMap;
use std::time::Instant;

use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, MemberId, Offset, Timestamp, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::group_pause::{GroupPause, PauseHolder, Reset};
use loggos_protocol::registry::group::{GroupMark, RunBy};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;
use loggos_registry::{RegistryError, clock};

use super::group_coordinator::{Group, GroupCoordinator};
use crate::group::TopicNamePartition;
use crate::group::event::{CallingMember, GroupEvent};
use crate::group::offsets::committed::{OffsetList, is_current};
use crate::group::offsets::resets::{CommitSender, MemberCommit};
use crate::group::pause::PauseObstacle;
use crate::group::record::{HeadRecord, Kind};

loggos_metrics::declare! {
    pub(super) GROUP_COMMITS_DROPPED_TOTAL: Counter(Count) = "loggos_group_commits_dropped_total",
        "Offsets that were acknowledged and not stored after a pause, because they could undo a reset";
}

/// The most members, and the most open transactions, that a group's pause status lists as the reason why the
/// pause isn't complete yet.
const HOLDERS_MAX: usize = 100;

impl GroupCoordinator {
    /// Whether an operator has paused the group, and which members and transactions keep the pause from being
    /// complete.
    ///
    /// # Errors
    /// As [`GroupCoordinator::request`], but a member-run group has a status too.
    #[boxed]
    pub async fn pause_status(&self, id: &GroupId) -> Result<GroupPause, ErrorCode> {
        let mut group = match self.lock_group(id).await {
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => return Ok(member_run_status()),
            locked => locked?,
        };

        // Tools request the status before they change or end a pause, which erases when the pause began.
        self.commit_added_partitions(id, &mut group).await?;
        if self.pause_in_force(id, &group).is_none() || group.machine.has_released() {
            return Ok(self.status_of(id, &group));
        }

        // Send the state machine a `Tick`, so that it starts to take the members' partitions away. It notices
        // a pause only with an event: no heartbeat may have arrived yet, and static members that have left
        // send none.
        self.quarantine.catch_async(self.perform(id, group, GroupEvent::Tick)).await?;
        let group = self.lock_group(id).await?;
        Ok(self.status_of(id, &group))
    }

    /// The reason why a group can't be paused, judged from its znode alone; `None` if there is no such
    /// reason. Works on any broker, not only the group's coordinator.
    #[boxed]
    pub async fn stored_pause_obstacle(&self, id: &GroupId) -> Result<Option<String>, RegistryError> {
        let Some(node) = self.store.session().get_latest(&path::group(id)).await? else { return Ok(None) };

        let obstacle = if GroupMark::from_bytes(&node.data).is_ok_and(|mark| mark.run_by == RunBy::Members) {
            Some(PauseObstacle::MemberRun)
        } else {
            HeadRecord::from_bytes(&node.data).ok().and_then(|head| PauseObstacle::of(&head))
        };
        Ok(obstacle.map(|obstacle| obstacle.to_string()))
    }

    /// Whether the group is paused, all members have given up their partitions, and no open transaction can
    /// still move its offsets.
    pub(crate) fn is_pause_complete(&self, id: &GroupId, group: &Group) -> bool {
        self.pause_in_force(id, group).is_some()
            && group.machine.has_released()
            && group.committed.pending_transactions().is_empty()
    }

    /// Whether a commit comes from a client that isn't a member, while the group is paused and its members
    /// have given up their partitions. Such a commit could undo an operator's offset reset.
    pub(super) fn is_outsider_in_pause(&self, id: &GroupId, group: &Group, caller: &CallingMember) -> bool {
        let names_no_member = caller.generation.raw() < 0;
        names_no_member && self.pause_in_force(id, group).is_some() && group.machine.has_released()
    }

    /// Filters a member's non-transactional commit: removes from `offsets` the stale positions that would
    /// undo an offset reset made while the group was paused. The removed offsets are still acknowledged;
    /// `offsets::resets` says why that is safe.
    pub(super) fn drop_outdated(&self, group: &mut Group, caller: &CallingMember, offsets: &mut OffsetList) {
        if group.resets.is_empty() || caller.generation.raw() < 0 {
            return;
        }

        let member = &caller.member;
        let is_withheld = group.machine.is_withheld(member);
        // Find the partitions that this member owns. That means parsing a classic group's assignments, so do
        // it only if it matters: if one of the partitions was reset, and its owner has yet to fetch the new
        // offset.
        let is_guarded = offsets.iter().any(|(partition, _)| group.resets.awaits_fetch(partition));
        let owned =
            if is_guarded { group.machine.owners_among([member].into_iter()) } else { BTreeMap::new() };

        let at = Instant::now();
        let rebalance_timeout = group.machine.rebalance_timeout_of(member).unwrap_or_default();
        offsets.retain(|(partition, record)| {
            // A partition without a committed offset has no reset to protect, so keep its commit.
            let Some(stored) = self.stored_offset(group, partition) else { return true };

            let sender = if is_withheld {
                CommitSender::Withheld
            } else if owned.contains_key(partition) {
                CommitSender::Owner
            } else {
                CommitSender::OtherMember
            };
            let commit = MemberCommit { sender, offset: record.offset, stored, at, rebalance_timeout };
            let is_dropped = group.resets.drops(partition, commit);
            if is_dropped {
                GROUP_COMMITS_DROPPED_TOTAL.increment(1);
            }

            if !group.machine.may_withhold() {
                group.resets.forget_if_settled(partition);
            }
            !is_dropped
        });
    }

    /// Whether a commit with a stale member epoch is acknowledged without being stored, instead of failing.
    /// That applies if it only repeats a position from before an operator paused the group. Pausing and
    /// resuming each bump the member's epoch, and a commit that races with the bump needs no error if it has
    /// no effect.
    pub(super) fn drops_repeat_in_pause(
        &self,
        group: &Group,
        partition: &TopicNamePartition,
        offset: Offset,
    ) -> bool {
        let is_stored = self.stored_offset(group, partition) == Some(offset);
        let is_outdated = group.resets.is_outdated(partition, offset);
        if is_outdated && !is_stored {
            GROUP_COMMITS_DROPPED_TOTAL.increment(1);
        }

        is_outdated || (is_stored && group.machine.may_withhold())
    }

    /// Notes an OffsetFetch for these partitions, which shows that the consumer has seen any offset reset
    /// made while the group was paused. Only a fetch by a partition's owner counts. In the classic protocol
    /// the request names no member, so the `client.id` tells an owner from a lag monitor.
    #[boxed]
    pub async fn note_fetch(
        &self,
        id: &GroupId,
        member: Option<&MemberId>,
        client_id: &str,
        partitions: &[TopicNamePartition],
    ) {
        let Some(slot) = self.slots.lock().get(id).cloned() else { return };
        let mut guard = slot.lock().await;
        let Some(group) = guard.as_mut() else { return };
        if group.resets.unfetched().next().is_none() {
            return;
        }

        let owners = match member {
            Some(member) => group.machine.owners_among([member].into_iter()),
            None => group.machine.owners_with_client_id(client_id),
        };
        for partition in partitions.iter().filter(|partition| owners.contains_key(*partition)) {
            group.resets.note_fetch(partition);
        }
    }

    /// The committed offset that a partition will have once all queued commits are written; `None` if it has
    /// none, or its topic was deleted.
    pub(super) fn stored_offset(&self, group: &Group, partition: &TopicNamePartition) -> Option<Offset> {
        let record = group.committed.latest(partition)?;
        let is_valid = record.is_committed() && is_current(&self.metadata.view(), partition, &record);
        is_valid.then_some(record.offset)
    }

    /// Checks that an offset reset is allowed. A reset that names no pause needs an empty group that isn't
    /// paused. Any other reset needs the very pause that it names, with all partitions given up. So a delayed
    /// reset can't take effect in a later pause, after the group has consumed again.
    pub(super) fn check_reset(&self, id: &GroupId, group: &Group, reset: Reset) -> Result<(), ErrorCode> {
        let in_force = self.pause_in_force(id, group);
        match reset.pause {
            None if in_force.is_none() && group.machine.is_empty() => Ok(()),
            None => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            planned if planned == in_force && self.is_pause_complete(id, group) => Ok(()),
            Some(_) => Err(ErrorCode::REBALANCE_IN_PROGRESS),
        }
    }

    /// When the group's current pause ends; `None` if the group isn't paused. A group that can't be paused,
    /// such as a Kafka Streams application, ignores `loggos.group.paused.until`. That config may have been
    /// set before the members joined and revealed the group's type.
    pub(super) fn pause_in_force(&self, id: &GroupId, group: &Group) -> Option<Timestamp> {
        let until = self.metadata.view().group_paused_until(id, clock::now)?;
        if PauseObstacle::of(&group.machine.head()).is_some() {
            return None;
        }
        Some(until)
    }

    fn status_of(&self, id: &GroupId, group: &Group) -> GroupPause {
        let mut status = GroupPause::default();
        status.now = clock::now();

        let topics = group.machine.subscribed_topics().unwrap_or_default();
        let unfetched = group.resets.unfetched().filter(|(topic, _)| topics.contains(topic));
        status.unfetched =
            unfetched.map(|(topic, index)| TopicPartition::new(topic.clone(), *index)).collect();

        let view = self.metadata.view();
        let has_uncommitted = |name: &&TopicName| {
            view.topics.get(*name).is_some_and(|topic| !Self::uncommitted_in(group, topic).is_empty())
        };
        if group.machine.kind() != Kind::Share {
            status.has_no_commit = self.committed_topics(group).is_empty();
            status.uncommitted_topics = topics.iter().filter(has_uncommitted).cloned().collect();
        }
        status.topics = topics.into_iter().collect();

        let Some(until) = self.pause_in_force(id, group) else {
            status.has_standalone_consumer = group.has_standalone_consumer();
            let standalone = status.has_standalone_consumer.then_some(PauseObstacle::Standalone);
            let obstacle = PauseObstacle::of(&group.machine.head()).or(standalone);
            status.obstacle = obstacle.map(|obstacle| obstacle.to_string());
            return status;
        };

        status.until = Some(until);
        status.is_complete = self.is_pause_complete(id, group);
        status.transactions = group.committed.pending_transactions().into_iter().take(HOLDERS_MAX).collect();

        for (member, info) in group.machine.pause_holders().into_iter().take(HOLDERS_MAX) {
            let mut holder = PauseHolder::default();
            holder.member = member.to_string();
            holder.instance.clone_from(&info.instance);
            holder.client_id.clone_from(&info.client_id);
            holder.host.clone_from(&info.client_host);
            status.members.push(holder);
        }
        status
    }
}

fn member_run_status() -> GroupPause {
    let mut status = GroupPause::default();
    status.now = clock::now();
    status.obstacle = Some(PauseObstacle::MemberRun.to_string());
    status
}

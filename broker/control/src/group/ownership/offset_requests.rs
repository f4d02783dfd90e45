//! Serves OffsetCommit, OffsetFetch, OffsetDelete and DeleteGroups, and finds expired offsets.
//!
//! A member-run group has no coordinator: like Kafka's old ZooKeeper consumers, its members use the registry
//! directly. `lock_group` fails with `INCONSISTENT_GROUP_PROTOCOL` for such a group, and the handlers here
//! then read or write its znodes themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_protocol::ids::{Generation, GroupId, MemberId, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::group_pause::Reset;
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::record::Record;
use loggos_registry::RegistryError;
use tokio::sync::oneshot;

use super::group_coordinator::{GroupCoordinator, LockedGroup, code_of};
use crate::group::TopicNamePartition;
use crate::group::classic::state::ClassicPhase;
use crate::group::event::CallingMember;
use crate::group::member_run;
use crate::group::offsets::committed::{OffsetCache, OffsetList, OffsetsByPartition, is_current};
use crate::group::offsets::connection::{ClientConnection, CommittingClient};
use crate::group::offsets::former::{self, OffsetChangeCause};
use crate::group::record::{CONSUMER, GroupRecordChange, Kind};
use crate::group::usage_by_user::GroupCreator;

/// How long a request such as OffsetFetch waits for earlier offset commits to be written to the registry.
const IN_FLIGHT_TIMEOUT: Duration = Duration::from_secs(10);

/// The partitions of an offset commit that were rejected, each with its error.
pub type RejectedPartitions = BTreeMap<TopicNamePartition, ErrorCode>;

/// An offset commit that is validated and queued, so that no later commit can overtake it.
pub struct AcceptedCommit {
    rejected: RejectedPartitions,
    /// Receives the result of the registry write; `None` if there is nothing to write.
    written: Option<oneshot::Receiver<Result<(), ErrorCode>>>,
}

impl AcceptedCommit {
    /// Waits until the commit is durable. The result is that of [`GroupCoordinator::commit`].
    pub async fn durable(self) -> Result<RejectedPartitions, ErrorCode> {
        if let Some(written) = self.written {
            written.await.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)??;
        }
        Ok(self.rejected)
    }
}

impl GroupCoordinator {
    /// Commits offsets for a member or a standalone consumer, and returns when they are durable. The result
    /// lists the rejected partitions: those for which the member's epoch is stale, and new partitions that
    /// exceed the broker's limit of committed offsets.
    ///
    /// A commit may move an offset backwards, to replay. But such a commit may also be an old request that
    /// its client has given up on, and that was delayed in a socket while the member committed higher offsets
    /// on another connection. Nothing in the request distinguishes the two cases. So a commit that moves
    /// backwards is delayed briefly, and stored only if its connection is still open.
    ///
    /// # Errors
    /// An error of the group or of the registry; `REQUEST_TIMED_OUT`, which no client receives, for an
    /// abandoned commit.
    #[boxed]
    pub async fn commit(
        &self,
        id: &GroupId,
        caller: &CallingMember,
        client: CommittingClient,
        offsets: OffsetsByPartition,
    ) -> Result<RejectedPartitions, ErrorCode> {
        self.accept_commit(id, caller, false, client, offsets.into_iter().collect()).await?.durable().await
    }

    /// The first half of [`GroupCoordinator::commit`]: validates and queues the commit, without waiting for
    /// the write. `has_member_epochs` says whether the request's version supports KIP-848 member epochs.
    #[boxed]
    pub async fn accept_commit(
        &self,
        id: &GroupId,
        caller: &CallingMember,
        has_member_epochs: bool,
        client: CommittingClient,
        offsets: OffsetList,
    ) -> Result<AcceptedCommit, ErrorCode> {
        let CommittingClient { user, connection } = client;
        let mut rejected = RejectedPartitions::new();
        let group = match self.lock_group(id).await {
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) if caller.generation.raw() < 0 => {
                Box::pin(self.reset_member_run(id, &connection, offsets)).await?;
                return Ok(AcceptedCommit { rejected, written: None });
            }
            entered => check_version(entered?, caller, has_member_epochs)?,
        };

        let (mut group, mut changed) = self.check_commit(id, group, caller, offsets, &mut rejected)?;
        if group.committed.would_rewind(&changed) {
            drop(group);
            if !connection.stays_open().await {
                tracing::info!(group = %id, member = %caller.member, "dropped a stale offset commit of a disconnected client");
                return Err(ErrorCode::REQUEST_TIMED_OUT);
            }
            let locked = self.lock_group(id).await?;
            (group, changed) = self.check_commit(id, locked, caller, changed, &mut rejected)?;
        }

        // A commit to an empty group may be a tool's reset, so log the offsets that it replaces. Do so only
        // for a connection's first commit, or a standalone consumer would fill the log.
        if group.machine.is_empty() && group.outsiders.note_commit(&connection, Instant::now()) {
            log_replaced(id, OffsetChangeCause::OutsideCommit, &group.committed, &changed);
        }
        self.queue_commit(id, group, &user, changed, rejected).await
    }

    /// Validates the committing member, and returns the group with the offsets that need a write. Partitions
    /// for which the member's epoch is stale are added to `rejected`.
    fn check_commit(
        &self,
        id: &GroupId,
        mut group: LockedGroup,
        caller: &CallingMember,
        mut offsets: OffsetList,
        rejected: &mut RejectedPartitions,
    ) -> Result<(LockedGroup, OffsetList), ErrorCode> {
        if is_member_of_missing(&group, caller) {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }

        match group.machine.may_commit(Instant::now(), caller) {
            ErrorCode::STALE_MEMBER_EPOCH => {
                let reassigned =
                    offsets.extract_if(.., |(partition, _)| !group.machine.has_held(caller, partition));
                for (partition, record) in reassigned {
                    if !self.drops_repeat_in_pause(&group, &partition, record.offset) {
                        rejected.insert(partition, ErrorCode::STALE_MEMBER_EPOCH);
                    }
                }
            }
            code => code.ok()?,
        }

        // Keep an empty group in memory for a while, since its standalone consumer will commit again. But not
        // after the group's very first commit: a job with a random group id may never commit again.
        if group.machine.is_empty() && group.nodes.exist() {
            group.mark_in_use();
        }

        if self.is_outsider_in_pause(id, &group, caller) {
            return Err(ErrorCode::UNKNOWN_MEMBER_ID);
        }
        self.drop_outdated(&mut group, caller, &mut offsets);

        group.committed.drop_unchanged(&mut offsets);
        Ok((group, offsets))
    }

    /// Like [`GroupCoordinator::accept_commit`], for an OffsetCommit that Loggos's tools have marked as an
    /// offset reset. `reset` names the group's pause under which the reset was planned, if any. A pause is
    /// complete once no member owns a partition and no transaction has offsets pending.
    ///
    /// # Errors
    /// `UNKNOWN_MEMBER_ID` if the reset names no pause, and the group has members or is paused;
    /// `REBALANCE_IN_PROGRESS` unless the pause that the reset names is in force and complete.
    #[boxed]
    pub async fn accept_reset(
        &self,
        id: &GroupId,
        reset: Reset,
        client: CommittingClient,
        offsets: OffsetList,
    ) -> Result<AcceptedCommit, ErrorCode> {
        let CommittingClient { user, connection } = client;
        // Delay the reset briefly, and drop it if its connection closes. A reset that its client has given up
        // on could undo the client's next reset, whether it moves offsets forwards or backwards.
        if !connection.stays_open().await {
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }

        let mut group = match self.lock_group(id).await {
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) if reset != Reset::AT_LEAST => {
                Box::pin(self.reset_member_run(id, &connection, offsets)).await?;
                return Ok(AcceptedCommit { rejected: RejectedPartitions::new(), written: None });
            }
            locked => locked?,
        };
        if group.machine.kind() == Kind::Share {
            return Err(ErrorCode::GROUP_ID_NOT_FOUND);
        }
        if reset == Reset::AT_LEAST {
            return self.raise_offsets(id, group, &user, offsets).await;
        }
        self.check_reset(id, &group, reset)?;

        if group.machine.is_empty() && group.nodes.exist() {
            group.mark_in_use();
        }
        log_replaced(id, OffsetChangeCause::Reset, &group.committed, &offsets);
        if reset.pause.is_some() {
            for (partition, _) in &offsets {
                let former = self.stored_offset(&group, partition);
                group.resets.note_reset(partition.clone(), former);
            }
        }

        // Unlike in a normal commit, offsets that equal the cached offsets are written too. Only a successful
        // write proves that no other broker has taken the group over and changed them.
        self.queue_commit(id, group, &user, offsets, RejectedPartitions::new()).await
    }

    /// Queues offsets only for partitions that have no committed offset or a lower offset. So a member's
    /// later position is never replaced, nor an offset that a transaction is about to commit.
    async fn raise_offsets(
        &self,
        id: &GroupId,
        group: LockedGroup,
        user: &GroupCreator,
        mut offsets: OffsetList,
    ) -> Result<AcceptedCommit, ErrorCode> {
        offsets.retain(|(partition, record)| {
            let is_pending = group.committed.latest(partition).is_some_and(|one| !one.pending().is_empty());
            !is_pending && self.stored_offset(&group, partition) < Some(record.offset)
        });
        log_replaced(id, OffsetChangeCause::Reset, &group.committed, &offsets);
        self.queue_commit(id, group, user, offsets, RejectedPartitions::new()).await
    }

    /// Queues validated offsets for writing to the registry. If the broker has reached its limit of committed
    /// offsets, the partitions that have no offset yet are added to `rejected` instead.
    async fn queue_commit(
        &self,
        id: &GroupId,
        mut group: LockedGroup,
        user: &GroupCreator,
        mut changed: OffsetList,
        mut rejected: RejectedPartitions,
    ) -> Result<AcceptedCommit, ErrorCode> {
        group.note_creator(user);
        let reserved = match self.reserve_offsets(id, &group, &changed) {
            Ok(reserved) => reserved,
            Err(code) => {
                let new =
                    changed.extract_if(.., |(partition, _)| group.committed.latest(partition).is_none());
                rejected.extend(new.map(|(partition, _)| (partition, code)));
                None
            }
        };
        if changed.is_empty() {
            return Ok(AcceptedCommit { rejected, written: None });
        }

        self.ensure_node(&mut group).await?;
        drop(reserved);
        let changes = changed.into_iter().map(|(partition, record)| (partition, Some(record)));
        let receiver = self.committer.submit(id, &group.committed, changes)?;
        // Returning releases the group's lock before the write is done. That is fine, because a queued commit
        // is to be written even if the group rebalances meanwhile.
        Ok(AcceptedCommit { rejected, written: Some(receiver) })
    }

    /// Sets the offsets of a member-run group (one without a coordinator) directly in the registry. Fails if
    /// the group has members.
    async fn reset_member_run(
        &self,
        id: &GroupId,
        connection: &ClientConnection,
        offsets: OffsetList,
    ) -> Result<(), ErrorCode> {
        if !connection.stays_open().await {
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }

        let offsets = OffsetsByPartition::from_iter(offsets);
        self.log_member_run(id, OffsetChangeCause::Reset, |partition| offsets.contains_key(partition))
            .await?;

        let changes = offsets.into_iter().map(|(partition, record)| (partition, Some(record.to_bytes())));
        let written = self.store.change_member_run_offsets(id, changes.collect()).await;
        written.map_err(|error| member_run_code(&error, ErrorCode::UNKNOWN_MEMBER_ID))
    }

    /// Logs the offsets of a member-run group (one without a coordinator) that are about to be replaced or
    /// deleted. Logs nothing if the group has members, since the change will then be rejected.
    async fn log_member_run(
        &self,
        id: &GroupId,
        cause: OffsetChangeCause,
        is_replaced: impl Fn(&TopicNamePartition) -> bool,
    ) -> Result<(), ErrorCode> {
        let stored = self.store.see_group(id).await.map_err(|error| code_of(&error))?;
        if stored.members.is_empty() {
            let records = member_run::offsets(&stored).into_iter();
            former::log_records(id, cause, records.filter(|(partition, _)| is_replaced(partition)));
        }
        Ok(())
    }

    /// Creates the group's registry node if it is missing. A group of standalone consumers never rebalances,
    /// so its first commit must create the node.
    pub(super) async fn ensure_node(&self, group: &mut LockedGroup) -> Result<(), ErrorCode> {
        if group.nodes.exist() {
            return Ok(());
        }
        let change = GroupRecordChange { head: group.machine.head(), members: Default::default() };
        Box::pin(self.persist(group, change)).await.map_err(|error| code_of(&error))
    }

    /// A group's committed offsets in existing topics. A caller with a member id must have the current member
    /// epoch (KIP-848).
    ///
    /// # Errors
    /// As [`GroupCoordinator::request`].
    #[boxed]
    pub async fn committed(
        &self,
        id: &GroupId,
        caller: Option<(MemberId, Generation)>,
    ) -> Result<OffsetsByPartition, ErrorCode> {
        let mut offsets = self.stored_offsets(id, caller, None).await?;
        offsets.retain(|_, record| record.is_committed());
        Ok(offsets)
    }

    /// Like [`GroupCoordinator::committed`], but includes the partitions whose only offsets belong to open
    /// transactions. If `requested` lists partitions, the offsets of other partitions may be left out.
    pub(crate) async fn stored_offsets(
        &self,
        id: &GroupId,
        caller: Option<(MemberId, Generation)>,
        requested: Option<&[TopicNamePartition]>,
    ) -> Result<OffsetsByPartition, ErrorCode> {
        let view = self.metadata.view();
        let mut group = match self.lock_group(id).await {
            Ok(group) => group,
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) if caller.is_none() => {
                // This error means that the group has no coordinator, and its members commit directly to the
                // registry. No broker caches such offsets, so read them from there.
                let stored = self.store.see_group(id).await.map_err(|error| code_of(&error))?;
                let offsets = member_run::offsets(&stored).into_iter();
                return Ok(offsets
                    .filter(|(partition, record)| is_current(&view, partition, record))
                    .collect());
            }
            Err(code) => return Err(code),
        };
        if let Some((member, epoch)) = caller {
            group.machine.may_fetch(&member, epoch).ok()?;
        }
        self.commit_added_partitions(id, &mut group).await?;

        let committed = Arc::clone(&group.committed);
        drop(group);
        // Wait until the queued commits are written, so that a partition's new owner sees the previous
        // owner's last commit.
        self.await_accepted(&committed).await?;
        let mut offsets = match requested {
            Some(partitions) => committed.offsets_of(partitions),
            None => committed.offsets(),
        };
        self.verify_claim(id, &committed).await?;

        offsets.retain(|partition, record| is_current(&view, partition, record));
        Ok(offsets)
    }

    /// Waits until the commits queued so far are written. Doesn't wait for later commits, because a busy
    /// group always has some in flight.
    async fn await_accepted(&self, committed: &OffsetCache) -> Result<(), ErrorCode> {
        if committed.is_idle() {
            return Ok(());
        }
        let barrier = tokio::time::timeout(IN_FLIGHT_TIMEOUT, self.committer.barrier());
        barrier.await.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    /// Checks, by reading the version of the group's znode, that no other broker has taken the group over
    /// since this broker loaded it. That broker may have accepted newer commits, even if the local metadata
    /// still names this broker as the coordinator. A request that writes needs no such check, because its
    /// write is conditional on that version.
    pub(super) async fn verify_claim(
        &self,
        id: &GroupId,
        committed: &Arc<OffsetCache>,
    ) -> Result<(), ErrorCode> {
        let before = committed.fence.version();
        let stored = self.store.group_version(id).await.map_err(|error| code_of(&error))?;

        // The group has no znode, so no coordinator has offsets for it, and the check passes. Skip the tests
        // below: such a group may be dropped from memory at any moment, which invalidates its cache.
        if before.is_none() && stored.is_none() {
            return Ok(());
        }

        // Accept any stored version between the cached versions before and after the read. This broker's own
        // rebalances may have raised the version meanwhile.
        if !committed.is_invalid() && stored >= before && stored <= committed.fence.version() {
            return Ok(());
        }

        // The stored version may also come from a write by this broker whose response hasn't arrived yet.
        // That write holds the group's lock, so take the lock and compare again.
        let group = self.lock_group(id).await?;
        let is_same = Arc::ptr_eq(&group.committed, committed);
        if is_same && stored >= before && stored <= committed.fence.version() {
            return Ok(());
        }

        committed.invalidate();
        Err(ErrorCode::NOT_COORDINATOR)
    }

    /// Deletes the offsets of partitions whose topics no member subscribes to.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND` and `NON_EMPTY_GROUP` fail the whole request. Other errors are per partition.
    #[boxed]
    pub async fn delete_offsets(
        &self,
        id: &GroupId,
        partitions: &[TopicNamePartition],
    ) -> Result<Vec<Result<(), ErrorCode>>, ErrorCode> {
        if id.as_str().is_empty() {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }

        let group = match self.lock_group(id).await {
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => {
                let named = BTreeSet::from_iter(partitions);
                self.log_member_run(id, OffsetChangeCause::Deletion, |partition| named.contains(partition))
                    .await?;

                let changes = partitions.iter().map(|partition| (partition.clone(), None));
                let deleted = self.store.change_member_run_offsets(id, changes.collect()).await;
                deleted.map_err(|error| member_run_code(&error, ErrorCode::NON_EMPTY_GROUP))?;
                return Ok(vec![Ok(()); partitions.len()]);
            }
            entered => entered?,
        };

        if !group.nodes.exist() || group.machine.kind() == Kind::Share {
            return Err(ErrorCode::GROUP_ID_NOT_FOUND);
        }
        let Some(subscribed) = group.machine.subscribed_topics() else {
            // Consumers whose subscriptions can't be parsed may subscribe to any topic.
            return match group.machine.protocol_type() {
                Some(CONSUMER) => Ok(vec![Err(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC); partitions.len()]),
                _ => Err(ErrorCode::NON_EMPTY_GROUP),
            };
        };

        let deletable = partitions.iter().filter(|(topic, _)| !subscribed.contains(topic));
        let deletable = BTreeSet::from_iter(deletable.cloned());
        former::log_records(id, OffsetChangeCause::Deletion, group.committed.latest_of(deletable.iter()));
        self.remove_offsets(id, &group.committed, deletable).await?;

        let outcomes = partitions.iter().map(|(topic, _)| match subscribed.contains(topic) {
            true => Err(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC),
            false => Ok(()),
        });
        Ok(outcomes.collect())
    }

    /// Deletes a group with its offsets. The group must have no members, or be quarantined (blocked after
    /// repeated panics).
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND`, `NON_EMPTY_GROUP`; errors of the registry.
    #[boxed]
    pub async fn delete(&self, id: &GroupId) -> Result<(), ErrorCode> {
        if self.delete_if_quarantined(id).await? {
            return Ok(());
        }

        match self.remove(id, |_| true).await {
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => {
                self.log_member_run(id, OffsetChangeCause::Deletion, |_| true).await?;
                let deleted = self.store.delete_member_run_group(id).await;
                deleted.map_err(|error| member_run_code(&error, ErrorCode::NON_EMPTY_GROUP))
            }
            removed => removed,
        }
    }

    /// Deletes an empty group that this broker coordinates, provided that `condition` holds for its offsets
    /// once the queued commits are written.
    ///
    /// The group stays locked from the checks to the deletion, so no member joins and no commit is accepted
    /// in between.
    #[boxed]
    pub async fn remove(&self, id: &GroupId, condition: fn(&OffsetCache) -> bool) -> Result<(), ErrorCode> {
        let group = self.lock_group(id).await?;
        if !group.nodes.exist() {
            return Err(ErrorCode::GROUP_ID_NOT_FOUND);
        }
        if !group.machine.is_empty() {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }

        let committed = Arc::clone(&group.committed);
        self.await_accepted(&committed).await?;
        if !condition(&committed) {
            return Err(ErrorCode::NON_EMPTY_GROUP);
        }

        if group.machine.kind() == Kind::Share {
            self.log_share_starts(id, OffsetChangeCause::Deletion, |_| true).await;
        } else {
            former::log_records(id, OffsetChangeCause::Deletion, committed.offsets());
        }
        self.delete_locked(id, group).await
    }

    /// Deletes offsets, and returns when that is durable.
    pub(crate) async fn remove_offsets(
        &self,
        id: &GroupId,
        committed: &Arc<OffsetCache>,
        deletable: BTreeSet<TopicNamePartition>,
    ) -> Result<(), ErrorCode> {
        if deletable.is_empty() {
            return Ok(());
        }

        let changes = deletable.into_iter().map(|partition| (partition, None));
        let written = self.committer.submit(id, committed, changes)?;
        written.await.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)?
    }
}

/// The partitions whose offsets have been unused since `oldest`. In an empty group any offset can expire, and
/// in a stable group only offsets of topics that no member subscribes to.
pub(crate) fn expired(group: &LockedGroup, oldest: Timestamp) -> BTreeSet<TopicNamePartition> {
    let is_due = if group.machine.is_empty() {
        group.head.empty_since.is_some_and(|since| since <= oldest)
    } else {
        group.machine.phase() == ClassicPhase::Stable.name()
    };
    if !is_due {
        return BTreeSet::new();
    }
    let Some(subscribed) = group.machine.subscribed_topics() else {
        return BTreeSet::new();
    };

    let is_old = |record: OffsetRecord| record.timestamp <= oldest && record.pending().is_empty();
    let partitions = group.committed.offsets().into_keys();
    partitions
        .filter(|partition| {
            !subscribed.contains(&partition.0) && group.committed.latest(partition).is_some_and(is_old)
        })
        .collect()
}

/// Logs the current offsets of the partitions in `new`, so that an operator can restore them. Logs nothing if
/// committing `new` changes none of them.
fn log_replaced(id: &GroupId, cause: OffsetChangeCause, committed: &OffsetCache, new: &OffsetList) {
    let before = committed.latest_of(new.iter().map(|(partition, _)| partition));
    if new
        .iter()
        .any(|(partition, record)| before.get(partition).is_some_and(|old| old.offset != record.offset))
    {
        former::log_records(id, cause, before);
    }
}

/// Applies the checks of an OffsetCommit that depend on its API version. `has_member_epochs` says whether the
/// version supports KIP-848. If so, a member of an unknown group gets `GROUP_ID_NOT_FOUND`. If not, a KIP-848
/// member gets `UNSUPPORTED_VERSION`.
fn check_version(
    group: LockedGroup,
    caller: &CallingMember,
    has_member_epochs: bool,
) -> Result<LockedGroup, ErrorCode> {
    if has_member_epochs && is_member_of_missing(&group, caller) {
        Err(ErrorCode::GROUP_ID_NOT_FOUND)
    } else if !has_member_epochs && group.machine.uses_consumer_protocol(&caller.member) {
        Err(ErrorCode::UNSUPPORTED_VERSION)
    } else {
        Ok(group)
    }
}

pub(super) fn is_member_of_missing(group: &LockedGroup, caller: &CallingMember) -> bool {
    !group.nodes.exist() && caller.generation.raw() >= 0 && group.machine.is_empty()
}

/// The error code for a failed change of a member-run group (one without a coordinator). `has_members` is the
/// code to return if the change failed because the group has members.
fn member_run_code(error: &RegistryError, has_members: ErrorCode) -> ErrorCode {
    if matches!(error.root(), RegistryError::NotEmpty) { has_members } else { code_of(error) }
}

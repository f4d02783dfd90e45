//! Serves TxnOffsetCommit. The offsets of a transaction that has not ended are *pending*. They are stored in
//! the partition's offset node, beside the committed offset, and written by the same committer.
//!
//! A TxnOffsetCommit has three steps: `guard_commit` takes a guard, the caller verifies in the registry that
//! the transaction is open, and `commit_pending` stores the offsets. The transaction's marker arrives in
//! `end_transaction`, and cancels the guard. So a marker either finds the offsets or makes their commit fail,
//! and no offset stays pending for ever.

use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{GroupId, ProducerId, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::{OffsetRecord, PendingOffset, TransactionKey};
use loggos_protocol::registry::transaction::Outcome;

use super::group_coordinator::{GroupCoordinator, LockedGroup};
use super::offset_requests::is_member_of_missing;
use crate::group::TopicNamePartition;
use crate::group::event::CallingMember;
use crate::group::offsets::committed::OffsetsByPartition;
use crate::group::offsets::connection::CommittingClient;
use crate::group::offsets::guards::CommitGuard;
use crate::group::record::Kind;
use crate::group::usage_by_user::GroupCreator;

/// The most bytes of pending offsets for one partition: enough for a few hundred transactions.
const PENDING_BYTES_MAX: usize = 128 << 10;

/// A TxnOffsetCommit whose transaction has been verified.
pub(crate) struct PendingCommit {
    pub guard: CommitGuard,
    pub caller: CallingMember,
    pub transactional_id: TransactionalId,
    pub key: TransactionKey,
    pub offsets: OffsetsByPartition,
    pub client: CommittingClient,
    /// Whether the producer uses transaction protocol version 2, which bumps the epoch with each transaction.
    pub epoch_per_transaction: bool,
}

impl GroupCoordinator {
    /// Begins a transactional commit. The guard is valid until the producer's next marker.
    pub(crate) async fn guard_commit(
        &self,
        id: &GroupId,
        caller: &CallingMember,
        user: &GroupCreator,
        producer: ProducerId,
    ) -> Result<CommitGuard, ErrorCode> {
        let mut group = self.lock_group(id).await?;
        if is_member_of_missing(&group, caller) {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        if group.machine.kind() == Kind::Share {
            return Err(ErrorCode::GROUP_ID_NOT_FOUND);
        }

        group.note_creator(user);
        // A marker at another broker would not cancel this guard. Once the group has a node in the registry,
        // that broker must first take the group over, which fences this broker's writes.
        self.ensure_node(&mut group).await?;
        // Keep the group loaded, because unloading would invalidate the guard.
        group.mark_in_use();
        Ok(group.guards.take(producer))
    }

    /// Stores offsets as pending, and returns when they are durable.
    pub(crate) async fn commit_pending(&self, id: &GroupId, commit: PendingCommit) -> Result<(), ErrorCode> {
        let PendingCommit {
            guard,
            caller,
            transactional_id,
            key,
            offsets,
            client: CommittingClient { connection, .. },
            epoch_per_transaction,
        } = commit;

        let mut group = self.lock_group(id).await?;

        // A request that its client has abandoned can pass the verification, and overwrite newer offsets or
        // join the next transaction. Such a client has closed the connection, so a suspect request is held
        // briefly, without the group's lock, for that close to arrive (decision 0031).
        if group.guards.may_be_late(key.producer, &connection, epoch_per_transaction)
            || group.committed.would_rewind(&offsets)
        {
            drop(group);
            if !connection.stays_open().await {
                tracing::info!(group = %id, %transactional_id, "dropped a late transactional offset commit of a disconnected client");
                return Err(ErrorCode::REQUEST_TIMED_OUT);
            }
            group = self.lock_group(id).await?;
        }

        // A marker or a reload since the verification may have ended the transaction, so the client must
        // retry. From here to `submit`, the group's lock blocks transaction markers.
        if !group.guards.is_valid(&guard) {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }
        check_member(&mut group, &caller, &offsets)?;
        // Unlike a plain commit, offsets that could undo a reset can't be dropped silently, since the
        // transaction's records would still commit. This error code makes the producer abort.
        if group.machine.is_withheld(&caller.member) || self.is_outsider_in_pause(id, &group, &caller) {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        if group.machine.is_empty() {
            group.outsiders.note_commit(&connection, Instant::now());
        }
        self.check_room_for_offsets(id, &group, &offsets)?;

        let mut changes = Vec::with_capacity(offsets.len());
        for (partition, offset) in offsets {
            let latest = group.committed.latest(&partition);
            if latest.as_ref().is_some_and(|record| record.pending_bytes() > PENDING_BYTES_MAX) {
                // Clients retry after this error code, and room is freed as transactions end.
                return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
            }
            let pending = PendingOffset { transactional_id: transactional_id.clone(), key, offset };
            changes.push((partition, Some(OffsetRecord::with_pending(latest, pending))));
        }

        let written = self.committer.submit(id, &group.committed, changes.into_iter())?;
        group.guards.accepted(key.producer, connection);
        drop(group);
        written.await.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)?
    }

    /// Commits or discards a transaction's pending offsets, and returns when that is durable. A repeated call
    /// changes nothing.
    pub(crate) async fn end_transaction(
        &self,
        id: &GroupId,
        key: TransactionKey,
        outcome: Outcome,
    ) -> Result<(), ErrorCode> {
        let mut group = match self.lock_group(id).await {
            // A member-run group has no pending offsets.
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => return Ok(()),
            entered => entered?,
        };
        group.guards.cancel(key.producer, outcome);

        let committed = Arc::clone(&group.committed);
        let partitions = committed.pending_of(key);
        if partitions.is_empty() {
            // Verify the claim: no write fences this response, and a newer group coordinator may have pending
            // offsets.
            drop(group);
            return self.verify_claim(id, &committed).await;
        }

        let changes = partitions.into_iter().map(|partition| {
            let ended = committed.latest(&partition).and_then(|record| record.end_transaction(key, outcome));
            (partition, ended)
        });
        let written = self.committer.submit(id, &committed, changes)?;
        drop(group);
        written.await.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)?
    }

    /// Waits until these offsets are no longer pending, or `max_wait` has passed.
    pub(crate) async fn await_ended(
        &self,
        id: &GroupId,
        pending: &[(TopicNamePartition, TransactionKey)],
        max_wait: Duration,
    ) -> Result<(), ErrorCode> {
        let committed = Arc::clone(&self.lock_group(id).await?.committed);
        let have_ended = || pending.iter().all(|(partition, key)| !committed.is_pending(partition, *key));
        // A timeout is no error: the caller checks which offsets are still pending.
        let _ = tokio::time::timeout(max_wait, self.committer.wait_for(have_ended)).await;
        Ok(())
    }
}

/// Validates the member of a TxnOffsetCommit. Unlike a plain commit, a transactional commit is accepted
/// during a rebalance, and from a producer that names no member.
fn check_member(
    group: &mut LockedGroup,
    caller: &CallingMember,
    offsets: &OffsetsByPartition,
) -> Result<(), ErrorCode> {
    if caller.generation.raw() < 0 && caller.member.as_str().is_empty() && caller.instance.is_none() {
        return Ok(());
    }

    match group.machine.may_commit(Instant::now(), caller) {
        ErrorCode::REBALANCE_IN_PROGRESS => Ok(()),
        ErrorCode::STALE_MEMBER_EPOCH
            if offsets.keys().all(|partition| group.machine.has_held(caller, partition)) =>
        {
            Ok(())
        }
        ErrorCode::STALE_MEMBER_EPOCH => Err(ErrorCode::ILLEGAL_GENERATION),
        code => code.ok(),
    }
}

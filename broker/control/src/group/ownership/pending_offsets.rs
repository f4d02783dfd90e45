//! Serves TxnOffsetCommit. The offsets of a transaction that has not ended are *pending*. They are stored in
//! the same znode as the partition's committed offset, and written by the same task as normal commits.
//!
//! A TxnOffsetCommit has three steps: `guard_commit` takes a verification guard (KIP-890), the caller
//! verifies in the registry that the transaction is open, and `commit_pending` stores the offsets if the
//! guard is still valid. The transaction's marker arrives in `end_transaction`, and cancels the guard. So a
//! marker either finds the offsets or makes their commit fail, and no offset stays pending for ever.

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
use crate::group::offsets::committed::{OffsetList, OffsetsByPartition};
use crate::group::offsets::connection::CommittingClient;
use crate::group::offsets::guards::CommitGuard;
use crate::group::record::Kind;
use crate::group::usage_by_user::GroupCreator;

/// The most bytes that the offsets of open transactions may take in one partition's offset znode: enough for
/// a few hundred transactions.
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
    /// The first step of a TxnOffsetCommit: returns a verification guard (KIP-890), which is valid until the
    /// producer's next transaction marker reaches the group.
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
        // Create the group's znode if it is missing. If the transaction's marker goes to another broker, it
        // can't cancel the guard here. But once the znode exists, that broker must first raise its version,
        // which makes this broker's write of the offsets fail.
        self.ensure_node(&mut group).await?;
        // Keep the group in memory, because dropping it would invalidate the verification guard that is
        // returned here.
        group.mark_in_use();
        Ok(group.guards.take(producer))
    }

    /// The last step of a TxnOffsetCommit: stores the offsets as pending until their transaction ends, and
    /// returns when they are durable.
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
        let offsets = OffsetList::from_iter(offsets);

        let mut group = self.lock_group(id).await?;

        // A delayed request that its client has given up on can pass the verification of the transaction. It
        // could then overwrite newer offsets, or become part of the next transaction. Such a client has
        // closed the connection. So delay a suspect request briefly, without the group's lock, and drop it if
        // the connection closes (decision 0031).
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

        // The guard is invalid if a transaction marker has arrived, or the group was reloaded, since the
        // transaction was verified. The transaction may have ended then, so the client must retry. From here
        // until the offsets are queued, the group's lock keeps markers out.
        if !group.guards.is_valid(&guard) {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }
        check_member(&mut group, &caller, &offsets)?;
        // An operator has paused the group, and these offsets could undo an offset reset. A normal commit
        // would be dropped silently, but here the transaction's records would still commit. So return an
        // error that makes the producer abort.
        if group.machine.is_withheld(&caller.member) || self.is_outsider_in_pause(id, &group, &caller) {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }
        if group.machine.is_empty() {
            group.outsiders.note_commit(&connection, Instant::now());
        }
        let reserved = self.reserve_offsets(id, &group, &offsets)?;

        let mut changes = Vec::with_capacity(offsets.len());
        for (partition, offset) in offsets {
            let latest = group.committed.latest(&partition);
            if latest.as_ref().is_some_and(|record| record.pending_bytes() > PENDING_BYTES_MAX) {
                // The partition has too many offsets of open transactions. Clients retry after this error
                // code, and room is freed as transactions end.
                return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
            }
            let pending = PendingOffset { transactional_id: transactional_id.clone(), key, offset };
            changes.push((partition, Some(OffsetRecord::with_pending(latest, pending))));
        }

        drop(reserved);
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
            // This error means that the group has no coordinator, and its members commit directly to the
            // registry. Such a group has no transactional offsets, so there is nothing to do.
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => return Ok(()),
            entered => entered?,
        };
        group.guards.cancel(key.producer, outcome);

        let committed = Arc::clone(&group.committed);
        let partitions = committed.pending_of(key);
        if partitions.is_empty() {
            // This broker knows no offsets of the transaction. But another broker may have taken the group
            // over and stored some, and with nothing to write, no version check would reveal that. So check
            // for a takeover explicitly.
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

    /// Waits until each listed transaction's offset for the listed partition has been committed or discarded,
    /// or `max_wait` has passed.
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
    offsets: &OffsetList,
) -> Result<(), ErrorCode> {
    if caller.generation.raw() < 0 && caller.member.as_str().is_empty() && caller.instance.is_none() {
        return Ok(());
    }

    match group.machine.may_commit(Instant::now(), caller) {
        ErrorCode::REBALANCE_IN_PROGRESS => Ok(()),
        ErrorCode::STALE_MEMBER_EPOCH
            if offsets.iter().all(|(partition, _)| group.machine.has_held(caller, partition)) =>
        {
            Ok(())
        }
        ErrorCode::STALE_MEMBER_EPOCH => Err(ErrorCode::ILLEGAL_GENERATION),
        code => code.ok(),
    }
}

//! Offsets in transactions, at the group's coordinator (KIP-447). It reads the transaction's record from the registry itself, so
//! consumers never wait for a transaction coordinator once the decision is durable.

use std::collections::BTreeMap;

use loggos_protocol::ids::{Generation, GroupId, MemberId, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::TransactionKey;
use loggos_protocol::registry::transaction::{Participant, Producer};

use super::forwarder::Enlist;
use super::machine::verify;
use super::service::{Transactions, is_valid_name, unavailable};
use crate::group::event::Caller;
use crate::group::{Offsets, PendingCommit, Presence};

/// A TxnOffsetCommit request.
pub(crate) struct TransactionalCommit {
    pub id: TransactionalId,
    pub producer: Producer,
    pub mode: Enlist,
    pub group: GroupId,
    pub caller: Caller,
    pub offsets: Offsets,
    pub presence: Presence,
}

impl Transactions {
    /// Stores offsets as pending, and returns when they are durable.
    pub(crate) async fn commit_offsets(&self, commit: TransactionalCommit) -> Result<(), ErrorCode> {
        let TransactionalCommit { id, producer, mode, group, caller, offsets, presence } = commit;
        if !is_valid_name(group.as_str()) {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        if !is_valid_name(id.as_str()) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let participant = Participant::Group(group.clone());
        if mode == Enlist::Add {
            self.enlist(&id, producer, participant.clone(), mode).await?;
        }
        // The guard comes before the read: a marker that passes in between would leave the offsets pending for ever.
        let guard = self.groups.guard_commit(&group, &caller, producer.id).await?;
        let read = self
            .registry
            .transactions(std::slice::from_ref(&id))
            .await
            .map_err(|error| unavailable(&error))?;
        let stored =
            read.into_iter().flatten().flatten().next().ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        verify(&stored.record, producer, &participant)?;
        let key = TransactionKey { producer: producer.id, number: stored.record.number };
        let presence = (mode == Enlist::Verify).then_some(presence);
        self.groups
            .commit_pending(
                &group,
                PendingCommit { guard, caller, transactional_id: id, key, offsets, presence },
            )
            .await
    }

    /// A group's offsets. Those of transactions that were decided before this call are no longer pending.
    pub(crate) async fn fetch_offsets(
        &self,
        group: &GroupId,
        caller: Option<(MemberId, Generation)>,
    ) -> Result<Offsets, ErrorCode> {
        let offsets = self.groups.stored_offsets(group, caller.clone()).await?;
        let pending: BTreeMap<TransactionKey, TransactionalId> = offsets
            .values()
            .flat_map(|record| record.pending())
            .map(|one| (one.key, one.transactional_id.clone()))
            .collect();
        if pending.is_empty() {
            return Ok(offsets);
        }
        let (keys, ids): (Vec<_>, Vec<_>) = pending.into_iter().unzip();
        let records = self.registry.transactions(&ids).await.map_err(|error| unavailable(&error))?;
        let endings = keys.into_iter().zip(records).filter_map(|(key, read)| {
            let outcome = key.resolve(read.ok()?.as_ref().map(|stored| &stored.record))?;
            Some(self.groups.end_transaction(group, key, outcome))
        });
        if futures::future::try_join_all(endings).await?.is_empty() {
            return Ok(offsets);
        }
        self.groups.stored_offsets(group, caller).await
    }
}

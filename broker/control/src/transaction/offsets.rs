//! Commits and fetches offsets that are part of transactions, at the group coordinator (KIP-447). The group
//! coordinator reads the transaction's record from the registry itself, so consumers never wait for a
//! transaction coordinator once the decision is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::{Generation, GroupId, MemberId, PartitionId, TopicName, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::{OffsetRecord, TransactionKey};
use loggos_protocol::registry::transaction::{Participant, Producer};
use loggos_registry::clock;

use super::forwarder::EnlistMode;
use super::machine::verify;
use super::service::{TransactionCoordinator, is_valid_name, unavailable};
use crate::group::TopicNamePartition;
use crate::group::event::CallingMember;
use crate::group::{CommittingClient, OffsetsByPartition, PendingCommit};

/// An OffsetFetch with `require_stable` waits for the offsets of open transactions until they are this many
/// milliseconds old. Older offsets belong to long transactions, and waiting for them would delay the
/// heartbeats that follow on the same connection.
const STABLE_WAIT_MS: i64 = 500;

/// A group's offsets, as one OffsetFetch request sees them.
#[derive(Default)]
pub struct FetchedOffsets {
    pub offsets: OffsetsByPartition,
    /// The partitions that get `UNSTABLE_OFFSET_COMMIT`: the request has `require_stable`, and they still
    /// have offsets of an open transaction.
    pub unstable: BTreeSet<TopicNamePartition>,
}

impl FetchedOffsets {
    pub fn get(&self, topic: &TopicName, partition: i32) -> Result<Option<&OffsetRecord>, ErrorCode> {
        let topic_partition = (topic.clone(), PartitionId::new(partition));
        if self.unstable.contains(&topic_partition) {
            return Err(ErrorCode::UNSTABLE_OFFSET_COMMIT);
        }
        Ok(self.offsets.get(&topic_partition))
    }

    pub fn all(&self) -> Vec<(TopicName, Vec<i32>)> {
        let mut topics: BTreeMap<TopicName, Vec<i32>> = BTreeMap::new();
        for ((topic, partition), _) in self.offsets.iter().filter(|(topic_partition, record)| {
            record.is_committed() || self.unstable.contains(topic_partition)
        }) {
            topics.entry(topic.clone()).or_default().push(partition.raw());
        }
        topics.into_iter().collect()
    }
}

pub struct TransactionalCommit {
    pub id: TransactionalId,
    pub producer: Producer,
    pub mode: EnlistMode,
    pub group: GroupId,
    pub caller: CallingMember,
    pub offsets: OffsetsByPartition,
    pub client: CommittingClient,
}

impl TransactionCoordinator {
    /// Serves TxnOffsetCommit: verifies the transaction, stores the offsets as pending until it ends, and
    /// returns when they are durable.
    #[boxed]
    pub async fn commit_offsets(&self, commit: TransactionalCommit) -> Result<(), ErrorCode> {
        let TransactionalCommit { id, producer, mode, group, caller, offsets, client } = commit;
        if !is_valid_name(group.as_str()) {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        if !is_valid_name(id.as_str()) {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        let participant = Participant::Group(group.clone());
        if mode == EnlistMode::Add {
            self.enlist(&id, producer, participant.clone(), mode).await?;
        }

        // Take the group's verification guard (KIP-890), which a transaction marker cancels, before reading
        // the transaction's record. In the other order, a marker could arrive unnoticed between the two
        // steps, and the offsets would stay pending forever.
        let guard = self.groups.guard_commit(&group, &caller, &client.user, producer.id).await?;
        let read = self
            .registry
            .transactions(std::slice::from_ref(&id))
            .await
            .map_err(|error| unavailable(&error))?;
        let stored =
            read.into_iter().flatten().flatten().next().ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        verify(&stored.record, producer, &participant)?;

        let key = TransactionKey { producer: producer.id, number: stored.record.number };
        let epoch_per_transaction = mode == EnlistMode::Add;
        self.groups
            .commit_pending(
                &group,
                PendingCommit {
                    guard,
                    caller,
                    transactional_id: id,
                    key,
                    offsets,
                    client,
                    epoch_per_transaction,
                },
            )
            .await
    }

    /// Serves OffsetFetch for the `requested` partitions, or all for `None`. The result reflects every
    /// transaction that was committed or aborted before this call, even if its marker hasn't reached the
    /// group yet.
    ///
    /// With `require_stable`, waits briefly for the offsets of open transactions that exist when the request
    /// arrives. Transactional offsets that arrive later count as coming after this fetch, since a busy group
    /// nearly always has some.
    #[boxed]
    pub async fn fetch_offsets(
        &self,
        group: &GroupId,
        caller: Option<(MemberId, Generation)>,
        requested: Option<&[TopicNamePartition]>,
        require_stable: bool,
    ) -> Result<FetchedOffsets, ErrorCode> {
        let mut offsets = self.groups.stored_offsets(group, caller.clone(), requested).await?;

        let mut awaited = Vec::new();
        let now = clock::now().raw();
        let mut age_ms = 0;
        if require_stable {
            for (partition, record) in &offsets {
                for pending in record.pending() {
                    awaited.push((partition.clone(), pending.key));
                    age_ms = age_ms.max(now.saturating_sub(pending.offset.timestamp.raw()));
                }
            }
        }

        let has_changed = self.end_decided(group, &offsets).await?;
        if !awaited.is_empty() {
            let max_wait = Duration::from_millis(u64::try_from(STABLE_WAIT_MS - age_ms).unwrap_or(0));
            self.groups.await_ended(group, &awaited, max_wait).await?;
        }
        if has_changed || !awaited.is_empty() {
            offsets = self.groups.stored_offsets(group, caller, requested).await?;
        }

        awaited.retain(|(partition, key)| {
            offsets.get(partition).is_some_and(|record| record.pending().iter().any(|one| one.key == *key))
        });
        Ok(FetchedOffsets {
            offsets,
            unstable: awaited.into_iter().map(|(partition, _)| partition).collect(),
        })
    }

    /// Commits or discards the pending offsets of decided transactions whose markers have not arrived yet.
    /// Returns whether there were any.
    async fn end_decided(&self, group: &GroupId, offsets: &OffsetsByPartition) -> Result<bool, ErrorCode> {
        let pending: BTreeMap<TransactionKey, TransactionalId> = offsets
            .values()
            .flat_map(|record| record.pending())
            .map(|one| (one.key, one.transactional_id.clone()))
            .collect();
        if pending.is_empty() {
            return Ok(false);
        }

        // Read the transactions' records only now, after the offsets were read. `TransactionKey::resolve`
        // treats a transaction that its record doesn't show as aborted, and a record read earlier could lack
        // a transaction that has just begun.
        let (keys, ids): (Vec<_>, Vec<_>) = pending.into_iter().unzip();
        let records = self.registry.transactions(&ids).await.map_err(|error| unavailable(&error))?;
        let endings = keys.into_iter().zip(records).filter_map(|(key, read)| {
            let outcome = key.resolve(read.ok()?.as_ref().map(|stored| &stored.record))?;
            Some(self.groups.end_transaction(group, key, outcome))
        });
        Ok(!futures::future::try_join_all(endings).await?.is_empty())
    }
}

//! Work on all transactional ids, by scanning their records in the registry (the cluster's metadata in
//! ZooKeeper): finishing a lost coordinator's transactions, evicting idle ids, listing, and finding hanging
//! transactions. No producer waits for a scan.
//!
//! Ids are hashed into buckets, and each bucket has one coordinator. A hanging transaction (an orphan) is
//! open in a partition, although no transactional id's record lists that partition, as after an unclean
//! election or a restore of the registry. No marker will come for it, so it would hold back the last stable
//! offset forever. It is committed only if a record proves that decision, and aborted otherwise.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerEpoch, ProducerId, Timestamp, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_protocol::registry::transaction::{
    Outcome, Participant, Producer, TransactionRecord, TransactionState,
};
use loggos_registry::{RegistryError, StoredTransaction, clock};

use super::routing;
use super::service::{TransactionCommand, TransactionCoordinator, unavailable};
use crate::metadata::ClusterView;

loggos_metrics::declare! {
    TRANSACTIONAL_IDS_EVICTED_TOTAL: Counter(Count) = "loggos_transactional_ids_evicted_total",
        "Idle transactional ids that were evicted at loggos.transaction.ids.max";
}

/// How many buckets (parent znodes into which transactional ids are hashed) a scan reads concurrently.
const BUCKETS_AT_ONCE: usize = 8;
/// The most transactional ids that one write deletes.
const DELETES_AT_ONCE: usize = 128;
/// How often the background task checks whether it must scan the transactional ids in the registry.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// When the set of brokers changes, the transactional ids in the registry are scanned at once, and again
/// after this time. The second scan finds what the former transaction coordinator wrote before it noticed the
/// change.
const RESCAN_AFTER: Duration = Duration::from_secs(5);
/// The time between routine scans of this broker's transactional ids. A routine scan is skipped unless a
/// transaction was written since the last scan, or was unfinished then.
const SCAN_EVERY: Duration = Duration::from_secs(600);
/// The longest time between scans, which evict idle transactional ids, while this broker has more ids than
/// its part of `loggos.transaction.ids.max`.
const EVICT_EVERY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Buckets {
    Own,
    All,
}

/// A transaction that is open in a partition, and may be hanging: possibly no coordinator will ever send its
/// marker.
pub struct SuspectedHangingTransaction {
    pub producer: Producer,
    pub participant: Participant,
    /// Which of the producer's transactions was the last to get a marker in the partition. The coordinator
    /// numbers each transactional id's transactions, and puts that number in the markers.
    pub last_marker: Option<i32>,
    /// The timestamp of the transaction's last batch.
    pub written: Timestamp,
}

impl SuspectedHangingTransaction {
    /// Whether the partition should commit or abort this transaction by itself; `None` if it must stay open.
    /// `records` are the coordinator's stored records for this producer id. `is_any_unreadable` says that
    /// some transactional id's record was corrupt.
    fn verdict(&self, records: &[TransactionRecord], is_any_unreadable: bool) -> Option<Outcome> {
        // The transaction isn't hanging if the coordinator's record still lists this partition. The record
        // lists a partition until it has its marker, so the marker will still be sent.
        if records.iter().any(|record| record.participants.contains(&self.participant)) {
            return None;
        }
        // No record of this producer was found, but some record is corrupt. That record may be this
        // producer's and say commit, so leave the transaction open.
        if records.is_empty() && is_any_unreadable {
            return None;
        }

        Some(records.iter().find_map(|record| self.lost_outcome(record)).unwrap_or(Outcome::Abort))
    }

    /// The outcome of this open transaction, if the coordinator's `record` proves that it was already
    /// decided. That happens when an unclean leader election has lost the partition's marker.
    fn lost_outcome(&self, record: &TransactionRecord) -> Option<Outcome> {
        // In transaction protocol version 2, each transaction ends with an epoch bump. So if the open
        // transaction has the epoch just before the last bump, the record's outcome is this transaction's.
        if record.previous == Some(self.producer) && record.state.outcome().is_some() {
            return record.state.outcome();
        }

        // Otherwise go by the transactions' sequence numbers. The open transaction's number is at least
        // `earliest`, the number after the partition's last marker. `decided` is the number of the last
        // transaction that the record has decided.
        let earliest = self.last_marker.unwrap_or(0).checked_add(1)?;
        let decided = record.number - i32::from(record.state == TransactionState::Ongoing);
        // Every transaction from `commits_since` to `decided` was committed. If `earliest` is in that range,
        // the open transaction was committed too, whatever its exact number. But a record restored from a
        // backup may not know the transaction at all, so the record must not be older than the transaction's
        // last batch.
        let is_committed =
            (record.commits_since?..=decided).contains(&earliest) && self.written <= record.updated;
        is_committed.then_some(Outcome::Commit)
    }
}

/// The broker epochs of all brokers that coordinate transactions. A transactional id can move to another
/// coordinator only when this list changes.
fn broker_epochs(view: &ClusterView) -> Vec<BrokerEpoch> {
    let coordinators = view.transaction_coordinators();
    coordinators.iter().filter_map(|id| view.brokers.get(id)).map(|broker| broker.epoch).collect()
}

impl TransactionCoordinator {
    /// Periodically, and when the brokers change, scans the transactional ids that this broker coordinates. A
    /// scan finds unfinished transactions and evicts idle ids. Runs until the task is cancelled.
    pub(super) async fn keep_inventory(&self) {
        let mut scanned_for = Vec::new();
        let mut scanned_at = Instant::now();
        let mut interval = SCAN_EVERY;
        loop {
            let brokers = broker_epochs(&self.metadata.view());
            if self.ids.load(Ordering::Relaxed) > self.share_of_ids() {
                interval =
                    interval.min(EVICT_EVERY).min((self.groups.configs)().loggos_transaction_ids_min_idle);
            }

            // Decide whether to scan now. A routine scan runs only if `needs_scan` is set, so an idle broker
            // reads nothing. A scan that is due because the brokers changed, or there are too many ids,
            // always runs. A failed scan stays due, and so is retried.
            let has_changed = brokers != scanned_for;
            let is_routine = !has_changed && interval == SCAN_EVERY;
            let mut must_scan = false;
            if has_changed || scanned_at.elapsed() >= interval {
                let was_requested = self.needs_scan.swap(false, Ordering::Relaxed);
                must_scan = was_requested || !is_routine;
            }

            if must_scan {
                let is_scanned = self.take_inventory().await.is_ok();
                self.needs_scan.fetch_or(!is_scanned || !is_routine, Ordering::Relaxed);
                if is_scanned {
                    interval = if has_changed { RESCAN_AFTER } else { SCAN_EVERY };
                    scanned_for = brokers.clone();
                    scanned_at = Instant::now();
                }
            }

            self.metadata.wait_for(CHECK_EVERY, |view| broker_epochs(view) != brokers).await;
        }
    }

    /// Whether a new transactional id may be created. Idle ids are evicted once this broker exceeds its part
    /// of `loggos.transaction.ids.max`, but new ids are rejected only at twice that number.
    pub fn has_capacity(&self) -> bool {
        self.ids.load(Ordering::Relaxed) < self.share_of_ids().saturating_mul(2)
    }

    fn share_of_ids(&self) -> usize {
        let limit = (self.groups.configs)().loggos_transaction_ids_max;
        limit.div_ceil(self.metadata.view().transaction_coordinators().len().max(1))
    }

    /// Scans the transactional ids that this broker coordinates. Counts them, passes those with unfinished
    /// transactions to the state machine, and deletes the longest idle ids that exceed the broker's limit.
    async fn take_inventory(&self) -> Result<(), ErrorCode> {
        let min_idle = (self.groups.configs)().loggos_transaction_ids_min_idle;
        let idle_before =
            clock::confirmed().map_or(i64::MIN, |now| now.raw().saturating_sub(min_idle.as_millis() as i64));

        let mut count = 0_usize;
        let mut unfinished = Vec::new();
        let mut idle = Vec::new();
        let before = self.ids.load(Ordering::Relaxed);
        let mut visit = |id, StoredTransaction { record, version }| {
            count += 1;
            if record.state.is_unfinished() {
                unfinished.push(id);
            } else if record.updated.raw() <= idle_before {
                idle.push((record.updated, id, version));
            }
        };
        self.scan(Buckets::Own, &mut visit).await?;

        // Correct the counter by the difference between the scan's count and the counter's value before the
        // scan. Overwriting the counter would lose the ids that were created during the scan.
        self.ids.fetch_add(count.wrapping_sub(before), Ordering::Relaxed);

        self.needs_scan.fetch_or(!unfinished.is_empty(), Ordering::Relaxed);
        for id in unfinished {
            self.commands
                .send(TransactionCommand::Adopt(id))
                .await
                .map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
        }

        idle.sort_unstable();
        let excess = idle.into_iter().take(count.saturating_sub(self.share_of_ids()));
        self.evict(&excess.map(|(_, id, version)| (id, version)).collect::<Vec<_>>()).await
    }

    /// Deletes transactional ids that a scan found without an unfinished transaction. Each id comes with the
    /// znode version that the scan read. The deletion is conditional on that version, so an id that was used
    /// since then stays.
    async fn evict(&self, ids: &[(TransactionalId, i32)]) -> Result<(), ErrorCode> {
        for chunk in ids.chunks(DELETES_AT_ONCE) {
            self.registry.delete_transactions(chunk).await.map_err(|error| unavailable(&error))?;
            self.ids.fetch_sub(chunk.len(), Ordering::Relaxed);
            TRANSACTIONAL_IDS_EVICTED_TOTAL.increment(chunk.len() as u64);
        }

        if !ids.is_empty() {
            tracing::info!(
                ids = ids.len(),
                "evicted the longest idle transactional ids to stay within loggos.transaction.ids.max"
            );
        }
        Ok(())
    }

    /// Calls `visit` with each transactional id that this broker coordinates, and its record. Serves
    /// ListTransactions.
    #[boxed]
    pub async fn list(
        &self,
        visit: &mut (dyn FnMut(&TransactionalId, &TransactionRecord) + Send),
    ) -> Result<(), ErrorCode> {
        self.groups.liveness.ensure().await?;

        let mut decided = Vec::new();
        let mut sort = |id, stored: StoredTransaction| match stored.record.state {
            TransactionState::Prepare(_) => decided.push((id, stored.record)),
            _ => visit(&id, &stored.record),
        };
        self.scan(Buckets::Own, &mut sort).await?;

        // The registry may still say `Prepare` for a finished transaction, because `Complete` is written with
        // a delay. So get these ids' current state from the state machine.
        let current =
            futures::future::join_all(decided.iter().map(|(id, _)| self.describe(id.clone()))).await;
        for ((id, stored), current) in decided.into_iter().zip(current) {
            visit(&id, &current.unwrap_or(stored));
        }
        Ok(())
    }

    /// Finds hanging transactions. For each transaction that is open in a partition, returns `None` if a
    /// coordinator may still send the marker, else the outcome with which the partition should end the
    /// transaction. The result is valid only for a transaction that was open before this call and still is.
    ///
    /// # Errors
    /// `COORDINATOR_NOT_AVAILABLE`.
    #[boxed]
    pub async fn find_orphans(
        &self,
        open: &[SuspectedHangingTransaction],
    ) -> Result<Vec<Option<Outcome>>, ErrorCode> {
        let mut owners: BTreeMap<ProducerId, Vec<TransactionRecord>> =
            open.iter().map(|open| (open.producer.id, Vec::new())).collect();
        let mut visit = |_, StoredTransaction { record, .. }| {
            let writer = match record.state {
                TransactionState::Prepare(marker) => marker.producer,
                _ => record.previous.unwrap_or(record.producer),
            };
            owners.entry(writer.id).and_modify(|records| records.push(record));
        };
        let unreadable = self.scan(Buckets::All, &mut visit).await?;
        if let Some(id) = &unreadable {
            tracing::warn!(node = %path::transaction(id), "a transaction's state is unreadable; overdue transactions of unknown producers stay open until it is repaired or deleted");
        }

        let verdicts = open.iter().map(|open| open.verdict(&owners[&open.producer.id], unreadable.is_some()));
        Ok(verdicts.collect())
    }

    /// Reads transactional ids from the registry, either this broker's or all, and calls `visit` with each
    /// record. If any record is corrupt, returns one such id.
    async fn scan(
        &self,
        which: Buckets,
        visit: &mut (dyn FnMut(TransactionalId, StoredTransaction) + Send),
    ) -> Result<Option<TransactionalId>, ErrorCode> {
        let view = self.metadata.view();
        let connection = self.registry.session().connection();
        let mut buckets = self.registry.transaction_buckets().await.map_err(|error| unavailable(&error))?;
        buckets.retain(|bucket| {
            which == Buckets::All || routing::coordinator_of_bucket(&view, bucket) == Some(self.me)
        });

        let reads = buckets.into_iter().map(|bucket| async move {
            let ids = self.registry.transactional_ids(&bucket).await?;
            let records = self.registry.transactions(&ids).await?;
            Ok::<_, RegistryError>(ids.into_iter().zip(records))
        });
        let mut reads = futures::stream::iter(reads).buffer_unordered(BUCKETS_AT_ONCE);
        let mut unreadable = None;
        while let Some(bucket) = reads.try_next().await.map_err(|error| unavailable(&error))? {
            for (id, read) in bucket {
                match read {
                    Ok(Some(stored)) => visit(id, stored),
                    Ok(None) => {}
                    Err(_) => unreadable = Some(id),
                }
            }
        }

        // Fail if the ZooKeeper connection has changed during the scan. The new server may lag behind, and an
        // id that the scan missed would make its open transaction look like a hanging one, to be aborted.
        if self.registry.session().connection() == connection {
            Ok(unreadable)
        } else {
            Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_orphan_of_protocol_version_1_is_committed_only_if_every_candidate_was() {
        let producer = Producer::new(7, 0);
        let mut record = TransactionRecord::new(producer, 1000, Timestamp::new(50));
        record.number = 5;
        record.commits_since = Some(3);
        record.state = TransactionState::Complete(Outcome::Commit);
        let is_committed = |record: &TransactionRecord, last_marker, written| {
            let participant = Participant::Group("g".into());
            let open = SuspectedHangingTransaction {
                producer,
                participant,
                last_marker,
                written: Timestamp::new(written),
            };
            open.lost_outcome(record) == Some(Outcome::Commit)
        };
        let by_last_marker = |record: &TransactionRecord| {
            [None, Some(1), Some(2), Some(4), Some(5)].map(|last| is_committed(record, last, 40))
        };
        assert_eq!(by_last_marker(&record), [false, false, true, true, false]);
        assert!(!is_committed(&record, Some(2), 60), "the registry is older than the transaction");
        record.state = TransactionState::Ongoing;
        assert_eq!(by_last_marker(&record), [false, false, true, false, false]);
    }

    #[test]
    fn a_transaction_whose_record_may_be_unreadable_is_not_aborted() {
        let producer = Producer::new(7, 0);
        let participant = Participant::Group("g".into());
        let open = SuspectedHangingTransaction {
            producer,
            participant,
            last_marker: None,
            written: Timestamp::new(60),
        };
        assert_eq!(open.verdict(&[], true), None);
        assert_eq!(open.verdict(&[], false), Some(Outcome::Abort));

        let own = TransactionRecord::new(producer, 1000, Timestamp::new(50));
        assert_eq!(open.verdict(&[own], true), Some(Outcome::Abort));
    }
}

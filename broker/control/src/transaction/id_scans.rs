//! Work on all transactional ids, by scanning the registry: finishing a lost coordinator's transactions,
//! evicting idle ids, listing, and recognizing orphans. No producer waits for a scan.
//!
//! Ids are hashed into buckets, and each bucket has one coordinator. An orphan is a transaction that is open
//! in a partition, although no record lists that partition, as after an unclean election or a restore of the
//! registry. No marker will come for such a hanging transaction, so it would hold back the last stable offset
//! forever. An orphan is committed only if a record proves that decision, and aborted otherwise.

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

/// How many buckets of transactional ids are read concurrently.
const BUCKETS_AT_ONCE: usize = 8;
/// The most transactional ids that one write deletes.
const DELETES_AT_ONCE: usize = 128;
/// How often the need for a scan is checked.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// After the brokers have changed, a second scan follows this much later. It finds what the former
/// transaction coordinator wrote before noticing the change.
const RESCAN_AFTER: Duration = Duration::from_secs(5);
/// The time between routine scans, which run only while transactions are written or unfinished.
const SCAN_EVERY: Duration = Duration::from_secs(600);
/// The longest time between scans while this broker has more transactional ids than its limit.
const EVICT_EVERY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Buckets {
    Own,
    All,
}

/// A transaction that is open in a partition, and for which no coordinator may ever send a marker.
pub struct SuspectedHangingTransaction {
    pub producer: Producer,
    pub participant: Participant,
    /// The transaction number in this producer's last marker in the partition.
    pub last_marker: Option<i32>,
    /// The timestamp of the transaction's last batch.
    pub written: Timestamp,
}

impl SuspectedHangingTransaction {
    /// How the partition should end this transaction, given its producer's readable `records`; `None` if it
    /// must stay open.
    fn verdict(&self, records: &[TransactionRecord], is_any_unreadable: bool) -> Option<Outcome> {
        // A record lists a participant until the participant has its marker, so the coordinator will still
        // send the marker.
        if records.iter().any(|record| record.participants.contains(&self.participant)) {
            return None;
        }
        // The unreadable record may be this producer's, and hold a decision to commit.
        if records.is_empty() && is_any_unreadable {
            return None;
        }

        Some(records.iter().find_map(|record| self.lost_outcome(record)).unwrap_or(Outcome::Abort))
    }

    /// The decision whose marker an unclean election has lost, if `record` proves it.
    fn lost_outcome(&self, record: &TransactionRecord) -> Option<Outcome> {
        // In protocol version 2 the epoch identifies the transaction.
        if record.previous == Some(self.producer) && record.state.outcome().is_some() {
            return record.state.outcome();
        }

        // Otherwise the open transaction is one of the transactions after the last marker. A restored
        // registry may lack the transaction, but the record is then older than the transaction's last batch.
        let earliest = self.last_marker.unwrap_or(0).checked_add(1)?;
        let decided = record.number - i32::from(record.state == TransactionState::Ongoing);
        // All decisions from `commits_since` on were commits, so it doesn't matter which of those
        // transactions this was.
        let is_committed =
            (record.commits_since?..=decided).contains(&earliest) && self.written <= record.updated;
        is_committed.then_some(Outcome::Commit)
    }
}

/// The epochs of the brokers that coordinate transactions. Buckets move only when these epochs change.
fn broker_epochs(view: &ClusterView) -> Vec<BrokerEpoch> {
    let coordinators = view.transaction_coordinators();
    coordinators.iter().filter_map(|id| view.brokers.get(id)).map(|broker| broker.epoch).collect()
}

impl TransactionCoordinator {
    /// Scans this broker's buckets of transactional ids whenever a scan is due, until the task is cancelled.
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

            // A routine scan runs only if `needs_scan` is set, so an idle broker reads nothing. Scans for
            // changed brokers or too many ids always run. A failed scan keeps the schedule, and so is
            // retried.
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

    /// Whether a new transactional id may be created. Eviction begins at the limit, and rejection at twice
    /// the limit.
    pub fn has_capacity(&self) -> bool {
        self.ids.load(Ordering::Relaxed) < self.share_of_ids().saturating_mul(2)
    }

    fn share_of_ids(&self) -> usize {
        let limit = (self.groups.configs)().loggos_transaction_ids_max;
        limit.div_ceil(self.metadata.view().transaction_coordinators().len().max(1))
    }

    /// Counts this broker's ids, hands the unfinished transactions to the driver, and evicts the ids that
    /// have been idle longest.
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

        // Add the difference instead of storing the count, so that ids created during the scan stay counted.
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

    /// Deletes ids that a scan found without an unfinished transaction. Each deletion is conditional on the
    /// version that the scan read, so an id that was used since then stays.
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

    /// Visits the ids that this broker coordinates.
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

        // The state `Complete` is written lazily, so ask the driver, which may know more than the registry.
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

    /// Visits every readable record in these buckets. Returns an id whose record is unreadable, if any is.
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

        // Fail after a reconnection: the new server may lag behind the sync, and a missed id would make its
        // transaction look like an orphan.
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

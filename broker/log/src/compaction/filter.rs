//! Decides which records of each batch a compaction pass keeps. Pure.
//!
//! | Record | Is removed |
//! |---|---|
//! | With a later committed record of its key, or aborted | At once |
//! | Tombstone | After the delete horizon, which its first pass sets |
//! | Transaction marker | After the delete horizon, which is set once its transaction has no records left |
//! | Without a key, or undecodable | Never; nor is a later tombstone for a key of an undecodable batch |
//!
//! For each known producer, the header of its last batch and its last marker are kept. A new replica learns
//! the producer's sequence and epoch from them.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::batch::{self, Batch, BatchError, BatchHeader, DEFAULT_RECORDS_LIMIT, RecordStream};
use loggos_protocol::ids::{Offset, ProducerId, Timestamp};

use super::offset_map::LatestOffsets;

/// Tombstones must stay for the keys in batches that compaction can't rewrite. At most this many such keys
/// are tracked. With more, all later tombstones are kept.
const PINNED_KEYS_MAX: usize = 100_000;

/// Identifies the batches that no `read_committed` consumer sees: those before the log start offset, and
/// those of aborted transactions.
pub(super) struct InvisibleBatches {
    pub log_start: Offset,
    /// The offset of each aborted transaction's marker, by producer id and the transaction's first offset.
    pub aborted: BTreeMap<(ProducerId, Offset), Offset>,
}

impl InvisibleBatches {
    pub(super) fn contains(&self, header: &BatchHeader) -> bool {
        let producer = header.producer_id;
        let offset = header.base_offset;
        let is_aborted = || {
            let latest = self.aborted.range(..=(producer, offset)).next_back();
            latest.is_some_and(|((id, _), marker)| *id == producer && offset < *marker)
        };
        header.last_offset() < self.log_start || (header.is_transactional() && is_aborted())
    }
}

/// The bounds that decide when tombstones and transaction markers are removed.
#[derive(Clone, Copy, Debug)]
pub(super) struct TombstoneExpiry {
    pub now: Timestamp,
    pub delete_retention_ms: i64,
    /// The first offset that no finished compaction pass has covered. A delete horizon in a batch from here
    /// on was set by another replica or by an unfinished pass, so it is ignored and set anew.
    pub first_dirty: Offset,
    /// Only tombstones and markers before this offset are removed.
    pub removable_before: Offset,
    /// The offset of the last record that consumers can see. That record is kept even if it is an expired
    /// tombstone or marker, because many consumers read until they have it.
    pub last_visible: Offset,
}

/// What a compaction pass does with one batch.
pub(super) enum BatchRetention {
    Keep,
    Replace(Batch),
    Remove,
}

/// Decides, for one compaction pass, whether each batch is kept, rewritten or removed. The batches must come
/// in order, from the log start.
pub(super) struct CompactionFilter {
    latest: LatestOffsets,
    invisible: InvisibleBatches,
    /// The last offset of each known producer's last batch, and of its last transaction marker. Compaction
    /// keeps these batches, at least as headers, so that replicas can rebuild the producer state.
    last_batches: BTreeSet<Offset>,
    expiry: TombstoneExpiry,
    /// The producers of whose current transaction this pass has kept some records. The marker that ends such
    /// a transaction must stay too.
    with_records: BTreeSet<ProducerId>,
    /// The keys in the batches so far that can't be rewritten, and so stay whole. Later tombstones for these
    /// keys must stay too, or the old values would reappear. `None` stands for all keys.
    pinned: Option<BTreeSet<Vec<u8>>>,
    /// The earliest delete horizon among the batches that remain.
    pub next_horizon: Option<Timestamp>,
}

impl CompactionFilter {
    pub(super) const fn new(
        latest: LatestOffsets,
        invisible: InvisibleBatches,
        last_batches: BTreeSet<Offset>,
        expiry: TombstoneExpiry,
    ) -> Self {
        Self {
            latest,
            invisible,
            last_batches,
            expiry,
            with_records: BTreeSet::new(),
            pinned: Some(BTreeSet::new()),
            next_horizon: None,
        }
    }

    pub(super) fn judge(&mut self, batch: &Batch) -> BatchRetention {
        let header = &batch.header;
        let is_producers_last = header.has_producer() && self.last_batches.contains(&header.last_offset());
        if header.is_control() {
            let has_records_left = self.with_records.remove(&header.producer_id);
            let is_needed = has_records_left || is_producers_last;
            return if is_needed { BatchRetention::Keep } else { self.filter_records(batch) };
        }

        let is_obsolete = self.invisible.contains(header) || self.latest.is_batch_superseded(header);
        let verdict = if is_obsolete { BatchRetention::Remove } else { self.filter_records(batch) };
        match verdict {
            BatchRetention::Remove if is_producers_last => {
                BatchRetention::Replace(Batch::without_records(*header))
            }
            BatchRetention::Remove => BatchRetention::Remove,
            retained => {
                if header.is_transactional() {
                    self.with_records.insert(header.producer_id);
                }
                retained
            }
        }
    }

    /// Keeps a batch that can't be rewritten, and adds its keys to `pinned`, so that later tombstones for
    /// them are kept too. Consumers may still read the batch's records, and must then see those tombstones.
    fn pin(&mut self, batch: &Batch) -> BatchRetention {
        let records = batch::records(batch).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        // If the batch's keys can't be read, or `pinned` gets too large, leave `pinned` as `None`. Every
        // later tombstone is then kept.
        let pinned = self.pinned.take();
        if let Some(mut pinned) = pinned
            && let Ok(records) = records
        {
            pinned.extend(records.into_iter().filter_map(|record| Some(record.key?.to_vec())));
            if pinned.len() <= PINNED_KEYS_MAX {
                self.pinned = Some(pinned);
            }
        }
        BatchRetention::Keep
    }

    /// Filters the records of a committed batch. Also handles a marker that is no longer needed, which
    /// expires like a tombstone.
    fn filter_records(&mut self, batch: &Batch) -> BatchRetention {
        self.try_filter_records(batch).unwrap_or_else(|_| self.pin(batch))
    }

    fn try_filter_records(&mut self, batch: &Batch) -> Result<BatchRetention, BatchError> {
        let header = &batch.header;
        let expiry = self.expiry;
        let horizon = if header.base_offset < expiry.first_dirty { header.delete_horizon() } else { None };
        let has_expired = horizon.is_some_and(|horizon| horizon <= expiry.now)
            && header.base_offset < expiry.removable_before;
        let is_free = |key: &[u8]| self.pinned.as_ref().is_some_and(|pinned| !pinned.contains(key));

        let mut records = RecordStream::keys(batch, DEFAULT_RECORDS_LIMIT)?;
        let mut retained = Vec::new();
        let mut needs_horizon = false;
        while let Some(record) = records.next_record()? {
            let is_superseded = !header.is_control()
                && record.key.is_some_and(|key| self.latest.is_superseded(key, record.offset));
            let expires = (header.is_control() || (record.is_tombstone && record.key.is_some_and(is_free)))
                && record.offset != expiry.last_visible;
            if !(is_superseded || (expires && has_expired)) {
                retained.push(record.offset);
                needs_horizon |= expires;
            }
        }
        drop(records);

        let new_horizon = Timestamp::new(expiry.now.raw().saturating_add(expiry.delete_retention_ms));
        let horizon = needs_horizon.then(|| horizon.unwrap_or(new_horizon));
        self.next_horizon = self.next_horizon.into_iter().chain(horizon).min();
        debug_assert!(
            horizon.is_none() || !retained.is_empty(),
            "only a remaining record causes another pass"
        );

        Ok(if retained.is_empty() {
            BatchRetention::Remove
        } else if retained.len() == header.record_count as usize && horizon == header.delete_horizon() {
            BatchRetention::Keep
        } else {
            let kept = batch.retain(&retained, horizon)?;
            debug_assert_eq!(kept.header.base_offset, header.base_offset, "cleaning moves no offset");
            debug_assert_eq!(kept.header.next_offset(), header.next_offset(), "cleaning leaves no gap");
            debug_assert_eq!(kept.header.leader_epoch, header.leader_epoch, "followers learn epochs from it");
            debug_assert_eq!(
                kept.header.producer_id, header.producer_id,
                "followers learn producers from it"
            );
            BatchRetention::Replace(kept)
        })
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};

    use super::super::offset_map::OffsetMap;
    use super::*;

    fn batch(offset: i64, key: &[u8], value: Option<&[u8]>) -> Batch {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&RecordView { key: Some(key), value, headers: &[], timestamp: Timestamp::new(1) });
        let mut batch = builder.build();
        batch.header.base_offset = Offset::new(offset);
        batch
    }

    #[test]
    fn a_tombstone_outlives_an_undecodable_batch_with_its_key() {
        let now = Timestamp::new(9);
        let end = Offset::new(9);
        let expiry = TombstoneExpiry {
            now,
            delete_retention_ms: 0,
            first_dirty: end,
            removable_before: end,
            last_visible: end,
        };
        let invisible = InvisibleBatches { log_start: Offset::ZERO, aborted: BTreeMap::new() };
        let mut filter =
            CompactionFilter::new(OffsetMap::new(1000, [0; 16]).finish(), invisible, BTreeSet::new(), expiry);
        // Build a batch that compaction can't rewrite: its two records have the same offset delta.
        let mut twice = batch(0, b"pinned", Some(b"value"));
        twice.payload = twice.payload.repeat(2).into();
        twice.header.record_count = 2;
        twice.header.last_offset_delta = 1;
        assert!(matches!(filter.judge(&twice), BatchRetention::Keep));
        assert!(matches!(filter.judge(&batch(2, b"pinned", None)), BatchRetention::Keep));
        let BatchRetention::Replace(expiring) = filter.judge(&batch(3, b"other", None)) else {
            panic!("no horizon is set")
        };
        assert!(matches!(filter.judge(&expiring), BatchRetention::Remove));
    }
}

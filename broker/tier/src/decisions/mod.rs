//! Makes the tails of a snapshot agree with its transactions, for a restore. Pure.
//!
//! The tails were read after the registry, each at another moment. So they have every record of the
//! transactions that the registry has committed, and parts of later ones. A tail is truncated before the
//! first commit that the registry doesn't know, and its open transactions end as the registry says.
//!
//! In an exact snapshot, that makes each transaction all or nothing, because every partition and every group
//! is judged by the same registry nodes:
//!
//! - *Committed before the snapshot.* Its records precede its decision, so none is truncated. Where a tail
//!   lacks its marker, `finish` appends one, and `offset` applies its pending offsets.
//! - *Aborted, or decided later.* No commit marker of it survives, so `finish` aborts what is left open, and
//!   `offset` drops its pending offsets. The heads hold no record of a later decision: they were read before
//!   the transactions, and uploads stop at the last stable offset.
//!
//! Truncating loses nothing that the snapshot promises. A marker is written after its decision, so an unknown
//! commit and all batches behind it were appended after the registry was read.
//!
//! A marker's `coordinator_epoch` is the number of its transaction, which tells whether the registry knows
//! it. Only for a producer id that the registry lacks does `known_len` go by the marker's epoch and age.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use loggos_log::{ProducerStateManager, precedes};
use loggos_protocol::batch::{Batch, Marker};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerId, Sequence, Timestamp, TransactionalId};
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{Record, RecordError};
use loggos_protocol::registry::transaction::{Outcome, Participant, TransactionRecord, TransactionState};

use crate::snapshot::{Nodes, Snapshot};

/// A producer id that began after the snapshot can't reach this epoch before its tails are read.
const OLD_EPOCH: i16 = i16::MAX / 2;
/// Nor can it have a marker that is so much older than the snapshot, unless a broker's clock is wrong.
const OLD_MARKER_MS: i64 = 30_000;

/// The transactions of a snapshot.
#[derive(Clone, Debug)]
pub struct Decisions {
    time: Timestamp,
    records: BTreeMap<TransactionalId, TransactionRecord>,
    ids: BTreeMap<ProducerId, TransactionalId>,
    later_producers: BTreeSet<ProducerId>,
}

/// A tail without open transactions.
#[derive(Debug)]
pub struct Finished {
    pub batches: Vec<Batch>,
    /// The producer state after the batches, which has their aborted transactions.
    pub producers: ProducerStateManager,
}

/// A partition's tail, as a restore has read it.
pub struct ReadTail {
    pub batches: Vec<Batch>,
    /// See [`Decisions::known_len`].
    pub known_len: usize,
}

impl Decisions {
    /// # Errors
    /// The path of a transaction's node that can't be decoded, and why.
    pub fn of(snapshot: &Snapshot, nodes: &Nodes) -> Result<Self, (String, RecordError)> {
        let later_producers = snapshot.later_producers.clone();
        Ok(Self { later_producers, ..Self::new(snapshot.header.time, records_in(nodes)?) })
    }

    /// `time` is when the registry was read.
    fn new(time: Timestamp, records: BTreeMap<TransactionalId, TransactionRecord>) -> Self {
        let mut ids = BTreeMap::new();
        for (id, record) in &records {
            // A decision that exhausts the epochs moves the record to a new producer id.
            let decided = match record.state {
                TransactionState::Prepare(marker) => Some(marker.producer),
                _ => None,
            };
            for producer in [Some(record.producer), record.previous, decided].into_iter().flatten() {
                ids.insert(producer.id, id.clone());
            }
        }
        Self { time, records, ids, later_producers: BTreeSet::new() }
    }

    pub const fn records(&self) -> &BTreeMap<TransactionalId, TransactionRecord> {
        &self.records
    }

    fn record(&self, producer: ProducerId) -> Option<&TransactionRecord> {
        self.records.get(self.ids.get(&producer)?)
    }

    /// The marker of a producer's decided transaction. Records after it are aborted.
    pub fn own_marker(&self, producer_id: ProducerId) -> Option<Marker> {
        let TransactionState::Prepare(decision) = self.record(producer_id)?.state else { return None };
        let producer_epoch = decision.producer.epoch;
        let committed = decision.outcome == Outcome::Commit;
        Some(Marker { producer_id, producer_epoch, committed, coordinator_epoch: decision.number })
    }

    /// The number of batches before the first commit that was decided after the snapshot. Those before
    /// `previous_end` are known to be older than it.
    pub fn known_len(&self, tail: &[Batch], previous_end: Offset) -> usize {
        let is_recent = |at: usize| tail[at].header.base_offset >= previous_end;
        let markers = || tail.iter().enumerate().filter_map(|(at, batch)| Some((at, Marker::of(batch)?)));

        // A producer id that the snapshot lacks is either newer, or has expired or used up its epochs.
        let is_old = |at: usize, marker: &Marker| {
            !is_recent(at)
                || marker.producer_epoch.raw() >= OLD_EPOCH
                || tail[at].header.max_timestamp.raw() < self.time.raw().saturating_sub(OLD_MARKER_MS)
        };
        let old: BTreeSet<_> = markers()
            .filter(|(at, marker)| is_old(*at, marker) && !self.later_producers.contains(&marker.producer_id))
            .map(|(_, marker)| marker.producer_id)
            .collect();

        // A producer's latest transaction was decided before the snapshot unless it is ongoing, and so were
        // all with earlier numbers.
        let is_known = |marker: &Marker| match self.record(marker.producer_id) {
            Some(record) if marker.coordinator_epoch == record.number => {
                record.state != TransactionState::Ongoing
            }
            Some(record) => precedes(Sequence::new(marker.coordinator_epoch), Sequence::new(record.number)),
            None => old.contains(&marker.producer_id),
        };

        // An unknown abort can stay, since the restore would abort that transaction too.
        let unknown = markers().find(|(at, marker)| is_recent(*at) && marker.committed && !is_known(marker));
        unknown.map_or(tail.len(), |(at, _)| at)
    }

    /// Truncates a tail to `known_len` batches, and appends a marker in `epoch` for each open transaction.
    ///
    /// `last_marker` looks for a producer's last marker before the tail, and needs to look only after a time.
    /// It is rarely called: in protocol version 1, only that marker separates a transaction from the next.
    pub fn finish<E>(
        &self,
        partition: &Participant,
        tail: ReadTail,
        epoch: LeaderEpoch,
        now: Timestamp,
        mut last_marker: impl FnMut(ProducerId, Timestamp) -> Result<Option<Marker>, E>,
    ) -> Result<Finished, E> {
        let ReadTail { batches: mut tail, known_len } = tail;
        let truncated = tail.split_off(known_len);
        let mut producers = ProducerStateManager::default();
        for batch in &tail {
            producers.appended(batch, now);
        }

        let mut markers = Vec::new();
        for (&producer_id, state) in producers.states().filter(|(_, state)| state.transaction.is_some()) {
            let record = self.record(producer_id);
            let committed = match record.map(|record| (record, record.state)) {
                Some((record, TransactionState::Prepare(decision)))
                    if decision.outcome == Outcome::Commit
                        && decision.producer.id == producer_id
                        && record.participants.contains(partition) =>
                {
                    // The open transaction is either the decided one or the producer's next. It is the
                    // decided one if the decision's marker has not come before it.
                    let is_earlier = |number| precedes(Sequence::new(number), Sequence::new(decision.number));
                    let next =
                        truncated.iter().filter_map(Marker::of).find(|one| one.producer_id == producer_id);
                    match (state.last_marker, next) {
                        _ if state.epoch != decision.producer.epoch => state.epoch < decision.producer.epoch,
                        (Some(last), _) => is_earlier(last.coordinator_epoch),
                        (None, Some(next)) => next.coordinator_epoch == decision.number,
                        (None, None) => last_marker(producer_id, record.started)?
                            .is_none_or(|last| is_earlier(last.coordinator_epoch)),
                    }
                }
                // No commit of this producer awaits its marker here.
                _ => false,
            };

            let coordinator_epoch = record.map_or(0, |record| record.number);
            markers.push(Marker { producer_id, producer_epoch: state.epoch, committed, coordinator_epoch });
        }

        for marker in markers {
            let mut batch = marker.to_batch(now);
            batch.header.base_offset = tail.last().map_or(Offset::ZERO, |last| last.header.next_offset());
            batch.header.leader_epoch = epoch;
            producers.appended(&batch, now);
            tail.push(batch);
        }
        Ok(Finished { batches: tail, producers })
    }

    /// A group's offset after its pending ones are committed or dropped; `None` if nothing is left.
    pub fn offset(&self, record: OffsetRecord) -> Option<OffsetRecord> {
        record.pending().to_vec().into_iter().try_fold(record, |record, pending| {
            let outcome = pending.key.resolve(self.records.get(&pending.transactional_id));
            record.end_transaction(pending.key, outcome.unwrap_or(Outcome::Abort))
        })
    }
}

/// The producer ids that the transactions have `after`, and didn't have `before`.
pub fn later_producers(before: &Nodes, after: &Nodes) -> BTreeSet<ProducerId> {
    // A restore reports a node that can't be decoded.
    let [before, after] = [before, after]
        .map(|nodes| Decisions::new(Timestamp::NONE, records_in(nodes).unwrap_or_default()).ids);
    after.into_keys().filter(|id| !before.contains_key(id)).collect()
}

/// Whether any transactional id is in use.
pub fn has_ids(nodes: &Nodes) -> bool {
    !records_in(nodes).is_ok_and(|records| records.is_empty())
}

fn records_in(nodes: &Nodes) -> Result<BTreeMap<TransactionalId, TransactionRecord>, (String, RecordError)> {
    let mut records = BTreeMap::new();
    for (path, data) in nodes.iter().filter(|(_, data)| !data.is_empty()) {
        if let ["", "transactions", _, name] = path.split('/').collect::<Vec<_>>()[..] {
            let record = TransactionRecord::from_bytes(data).map_err(|error| (path.clone(), error))?;
            if let Some(id) = path::transaction_of(name) {
                records.insert(id, record);
            }
        }
    }
    Ok(records)
}

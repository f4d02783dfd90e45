//! What must hold for a tiered topic. The numbers are those of the invariants in docs/internals/testing.md.

use std::collections::BTreeMap;

use loggos_broker::partition::{Acks, Partition};
use loggos_protocol::batch::{Batch, BatchHeader, scan};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, ProducerId, Timestamp};
use loggos_protocol::registry::record::Record;
use loggos_registry::clock;
use loggos_tier::Head;

use crate::clients::{Attempt, Consumed, filter};
use crate::faults::Scenario;
use crate::invariant::Invariant::ReachableObjectsExist;
use crate::invariant::ensure;
use crate::world::World;

/// A head's size in the registry, however long the history is.
const HEAD_BYTES_MAX: usize = 400;
/// The greatest `local.retention.bytes` and two segments.
const LOCAL_BYTES_MAX: u64 = 2_000 + 2 * 1_200;

/// What clients know of a tiered partition.
#[derive(Default)]
pub struct Known {
    /// DeleteRecords has acknowledged the deletion of the records before it.
    erased_end: Offset,
    /// The last acknowledged batch of each idempotent producer, and its offset.
    last_batches: BTreeMap<ProducerId, (Offset, Batch)>,
    /// The leader epoch and the time of acknowledged batches.
    pub appended: BTreeMap<Offset, (LeaderEpoch, Timestamp)>,
    /// The next offset of the consumer of history, and since when it waits for that.
    pub position: Option<(Offset, i64)>,
}

impl Known {
    pub fn erased(&mut self, end: Offset) {
        self.erased_end = self.erased_end.max(end);
    }

    pub fn acknowledged(&mut self, batch: &Batch, attempt: &Attempt) {
        let (header, offset) = (batch.header, attempt.ticket.appended.base_offset);
        if !attempt.ticket.appended.duplicate && header.record_count > 0 {
            self.appended.insert(offset, (attempt.epoch, header.max_timestamp));
        }
        let is_last = self.last_batches.get(&header.producer_id).is_none_or(|(last, _)| *last < offset);
        if header.has_producer() && !header.is_transactional() && is_last {
            self.last_batches.insert(header.producer_id, (offset, batch.clone()));
        }
    }

    pub fn forget_from(&mut self, end: Offset) {
        self.last_batches.retain(|_, (offset, _)| *offset < end);
        self.appended.retain(|offset, _| *offset < end);
    }
}

impl World {
    pub(super) fn is_current_leader(&self, partition: &Partition) -> bool {
        let is_current = partition.replica.leader().1 == self.registry.partition(partition.id()).leader_epoch;
        is_current && partition.leads() && partition.remote.unsettled_epoch().is_none()
    }

    /// 1: a replica lacks only what is deleted or in the tier. 6: the log start is where deletions put it.
    pub(super) fn check_replica_start(&self, broker: BrokerId, partition: &Partition) {
        let (id, local_start, start) = (partition.id(), partition.log().log_start(), partition.log_start());
        let (history, head) = (&self.histories[&id], self.tier.head(id));
        if self.faults.corrupted == Some(broker) {
            return;
        }
        ensure!(
            OnlyTieredIsEvicted,
            local_start <= head.end.max(history.deleted_end),
            "broker {broker} has evicted {id} before {local_start}, beyond {head:?}"
        );
        let kept = history.tier.erased_end..=history.deleted_end;
        ensure!(
            LogStartFollowsDeletions,
            !self.is_current_leader(partition) || kept.contains(&start),
            "broker {broker} starts {id} at {start}, outside {kept:?}"
        );
    }

    /// 2: only the leader moves a head, forwards and over a range without gaps. 3: its objects exist.
    pub(super) fn check_commit(&mut self, (broker, id): (BrokerId, PartitionId), before: Head, head: Head) {
        ensure!(
            OnlyLeaderMovesHead,
            self.registry.states[&id].leader == broker,
            "deposed leader {broker} moves the head of {id}"
        );
        let is_forwards = head.start >= before.start
            && head.stamp >= before.stamp
            && (head.end >= before.end
                || (head.root.is_none() && self.plan.scenario == Scenario::Reconfiguration));
        ensure!(HeadMovesForwards, is_forwards, "{before:?} becomes {head:?}");
        assert!(head.start <= self.histories[&id].deleted_end, "{head:?} lacks records that nothing deleted");
        assert!(head.to_bytes().len() <= HEAD_BYTES_MAX, "{head:?} is too large");
        let parts = ReachableObjectsExist.require(self.tier.store.history().parts_from(
            &head,
            head.start,
            usize::MAX,
        ));
        let mut end = parts.first().map_or(head.start, |first| first.start.min(head.start));
        for part in &parts {
            assert_eq!(std::mem::replace(&mut end, part.end), part.start, "a gap or an overlap in {head:?}");
        }
        assert_eq!(end, head.end, "the parts of {head:?} end elsewhere");
        for part in parts.iter().filter(|part| part.location.part.stamp > before.stamp) {
            self.count(if part.start < before.end { "uploaded anew" } else { "uploaded" });
            let from = part.start.max(head.start).max(self.histories[&id].deleted_end);
            if from < part.end {
                let [all, committed] =
                    [false, true].map(|is_committed| self.consume_tier(id, from, is_committed));
                self.check_consumed((broker, id), from, &all, false);
                self.check_consumed((broker, id), from, &committed, true);
                if self.plan.scenario == Scenario::Unclean {
                    self.histories.get_mut(&id).unwrap().adopt(&all.records, &committed.records);
                }
            }
        }
    }

    /// Reads the part with the offset `from`.
    pub fn consume_tier(&self, id: PartitionId, from: Offset, read_committed: bool) -> Consumed {
        let (history, head) = (self.tier.store.history(), self.tier.head(id));
        assert!((head.start..head.end).contains(&from), "offset {from} of {id} is not in {head:?}");
        let parts = ReachableObjectsExist.require(history.parts_from(&head, from, 1));
        let body = ReachableObjectsExist.require(history.body(&parts[0]));
        filter(body.batches, if read_committed { body.aborted } else { Vec::new() }, from)
    }

    /// 6: retention moves the start only over records that are too old, or that leave enough bytes.
    pub(super) fn check_expiry(&mut self, partition: &Partition, head: Head, start: Offset) {
        let (config, id) = (partition.config(), partition.id());
        // Disabling deletes what any replica may have evicted.
        let deleted_end = if config.remote_storage_enable { start } else { start.max(head.end) };
        if config.remote_storage_enable
            && start > head.start
            && let Some(batches) = self.batches_of(partition, &head)
        {
            let (gone, kept): (Vec<_>, Vec<_>) =
                batches.into_iter().partition(|batch| batch.next_offset() <= start);
            let is_old = |ms: i64| gone.iter().all(|batch| batch.max_timestamp.raw() < self.now - ms);
            let bytes: usize = kept.iter().map(BatchHeader::total_len).sum();
            let is_due = config.retention_ms.is_some_and(is_old)
                || config.retention_bytes.is_some_and(|limit| bytes as u64 >= limit);
            ensure!(
                OnlyDueRecordsExpire,
                is_due || gone.is_empty(),
                "retention deletes {id} before {start}, and leaves {bytes} bytes"
            );
            self.count("expired");
        }
        let history = self.histories.get_mut(&id).unwrap();
        history.deleted_end = history.deleted_end.max(deleted_end);
    }

    /// A leader's batches in both tiers, if its log can be read and its head is not collected.
    fn batches_of(&self, partition: &Partition, head: &Head) -> Option<Vec<BatchHeader>> {
        let (history, log, mut all) = (self.tier.store.history(), partition.log(), Vec::new());
        let headers =
            |bytes: &[u8]| scan(bytes).map_while(Result::ok).map(|view| view.header).collect::<Vec<_>>();
        for part in history.parts_from(head, head.start, usize::MAX).ok()? {
            all.extend(headers(&history.body(&part).ok()?.batches));
        }
        let mut next = head.end.max(log.log_start());
        while next < log.log_end() {
            let mut slice = log.read(next, log.log_end(), (1 << 20, true)).ok()??;
            slice.check().ok()?;
            let read = headers(&slice.read().ok()?);
            next = Some(read.last()?.next_offset()).filter(|end| *end > next)?;
            all.extend(read);
        }
        all.retain(|batch| batch.next_offset() > head.start);
        Some(all)
    }

    /// 5: a leader knows the last batch of each producer, even if it has never had it.
    pub(super) fn retry_late(&mut self, partition: &Partition) {
        let history = &self.histories[&partition.id()];
        if !self.is_current_leader(partition) || partition.log().integrity().needs_repair() {
            return;
        }
        let mut is_evicted = false;
        for (offset, batch) in history.tier.last_batches.values().filter(|(at, _)| *at >= history.deleted_end)
        {
            if let Ok(ticket) = partition.appender.append(batch.clone(), Acks::None, clock::now()) {
                let is_known = ticket.appended.base_offset == *offset;
                ensure!(RetriesAreRecognised, is_known, "{:?} appends a retry of {offset}", partition.log());
                is_evicted |= *offset < partition.log().log_start();
            }
        }
        if is_evicted {
            self.count("evicted batch retried");
        }
    }

    /// 9: everything is uploaded and served in the end, and a replica keeps only its local retention.
    pub fn check_uploaded(&self, replica: &Partition) -> Result<(), String> {
        let (head, log) = (self.tier.head(replica.id()), replica.log());
        if let Some((offset, since)) = self.histories[&replica.id()].tier.position
            && self.now - since > 500
        {
            return Err(format!("a consumer of {log:?} waits for offset {offset}"));
        }
        if !self.is_tiering_enabled() {
            return if head.root.is_none() { Ok(()) } else { Err(format!("disabling leaves {head:?}")) };
        }
        if head.end.max(log.log_start()) < log.log_end() {
            return Err(format!(
                "{log:?} is not uploaded: {head:?}, {:?}",
                replica.remote.backlog(clock::now())
            ));
        }
        let is_bounded = self.is_compacted || log.size() <= LOCAL_BYTES_MAX;
        if is_bounded { Ok(()) } else { Err(format!("{log:?} keeps {} bytes", log.size())) }
    }
}

//! A new leader compares its log with the head before it serves. If the log ends before the tiered end or
//! differs there, the tier wins: its records were committed, and consumers may have read them. That follows
//! an unclean election, and it is how a fork and a restored partition begin.

use std::sync::atomic::Ordering;

use loggos_protocol::batch::{self, Attributes, Batch, Limits, Marker};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use loggos_registry::clock;
use loggos_tier::heads::StoredHead;
use loggos_tier::{Head, History, TierError, loss};
use parking_lot::RwLockWriteGuard;

use super::{Partition, TieringError};
use crate::log::{AbortedTransaction, LogError, MarkerSource};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settling {
    Done,
    /// A part was appended. The next call continues, best after [`Partition::flushed`].
    Downloading,
    /// The next call continues after [`Partition::append_tiered`] with the tail of a read-only restore.
    LacksTail,
}

impl Partition {
    /// The epoch in which this replica leads, if it doesn't serve yet.
    pub fn unsettled_epoch(&self) -> Option<LeaderEpoch> {
        let epoch = self.leader().1;
        (self.leads() && !self.tiering.is_settled(epoch)).then_some(epoch)
    }

    /// Serves at once if the log continues `stored`, a head that was read after the election of `epoch`. That
    /// holds after every clean election, and needs neither the disk nor the store.
    pub fn try_settle(&self, epoch: LeaderEpoch, stored: StoredHead) -> bool {
        let head = stored.head;
        let is_settled = self.continues(&head)
            && !self.lacks_tail(&head)
            && self.log.log_start() >= head.start
            && self.tiering.state.lock().downloading_in != Some(epoch)
            && self.undecided(&head).is_empty();
        if is_settled {
            self.serve(epoch, stored);
        }
        is_settled
    }

    /// As [`Partition::try_settle`], but changes the log as far as needed. Waits for the disk, and for the
    /// store if the topic is compacted or the log lacks a marker.
    ///
    /// # Errors
    /// The log's and the store's; it can be called again.
    pub fn settle(
        &self,
        epoch: LeaderEpoch,
        stored: StoredHead,
        (history, now): (&History, Timestamp),
    ) -> Result<Settling, TieringError> {
        let head = stored.head;
        let is_downloading = self.tiering.state.lock().downloading_in == Some(epoch);
        if !is_downloading
            && (self.lacks_tail(&head) || (!self.continues(&head) && !self.has_last_batch(&head)?))
        {
            self.restart_from(&head, epoch)?;
        }
        let end = self.log.log_end();
        if end < head.end {
            self.download(&head, end, epoch, (history, now))?;
            return Ok(Settling::Downloading);
        } else if self.lacks_tail(&head) {
            return Ok(Settling::LacksTail);
        }
        let mut markers = Vec::new();
        for (offset, marker) in self.undecided(&head) {
            // Only a part with a record of the transaction is certain to list it.
            let parts = history.parts_from(&head, offset, 1)?;
            let part = parts.first().ok_or(TieringError::Unreadable(offset))?;
            let committed = !is_aborted(&history.body(part)?.aborted, marker.producer_id, offset);
            markers.push(Marker { committed, ..marker });
        }
        let _turn = self.leads_in(epoch)?;
        self.log.begin_epoch(epoch);
        for marker in markers {
            self.log.append_marker(&marker, MarkerSource::Administrator, epoch, now)?;
        }
        self.log.delete_records_before(head.start)?;
        self.follow_log();
        self.serve(epoch, stored);
        Ok(Settling::Done)
    }

    fn lacks_tail(&self, head: &Head) -> bool {
        head.tail_end > Some(self.log.log_end())
    }

    fn serve(&self, epoch: LeaderEpoch, stored: StoredHead) {
        let mut state = self.tiering.state.lock();
        (state.head, state.downloading_in, state.obstacle) = (Some(stored), None, None);
        state.losses.begin_epoch();
        self.tiering.settled.fetch_max(epoch.next().raw(), Ordering::AcqRel);
        drop(state);
        self.progress.waiters.moved();
    }

    /// Whether the log reaches the tiered end, in the tier's last epoch. One leader writes each offset once.
    pub(super) fn continues(&self, head: &Head) -> bool {
        self.log.log_end() >= head.end
            && (head.root.is_none()
                || self.log.log_start() >= head.end
                || self.log.epoch_of(head.end.plus(-1)) == Some(head.last_epoch))
    }

    /// The same by the stored batch, since the epoch cache is inexact after a repair.
    fn has_last_batch(&self, head: &Head) -> Result<bool, TieringError> {
        let last = head.end.plus(-1);
        if self.log.log_end() < head.end {
            return Ok(false);
        }
        let slice = self.log.read(last, head.end, (1, true))?;
        let bytes = slice.and_then(|slice| slice.read().ok()).unwrap_or_default();
        let batch = batch::scan(&bytes).next().and_then(Result::ok).ok_or(TieringError::Unreadable(last))?;
        Ok(batch.header.leader_epoch == head.last_epoch)
    }

    /// The transactions that are open here with records in the tier, which has only decided ones; each with
    /// the offset of such a record, and its marker.
    fn undecided(&self, head: &Head) -> Vec<(Offset, Marker)> {
        if self.role().elr.high_watermark.is_some_and(|committed| committed > self.log.log_end()) {
            // An eligible replica has more, and new markers would make this log look as long.
            return Vec::new();
        }
        let producers = self.log.producers();
        let open = producers.states().filter_map(|(id, state)| {
            let first = state.first_offset()?;
            let later = state.batches.iter().map(|batch| batch.last_offset).filter(|last| *last > first);
            let offset = later.chain([first]).find(|offset| (head.start..head.end).contains(offset))?;
            let coordinator_epoch = state.last_marker.map_or(0, |last| last.coordinator_epoch);
            let marker =
                Marker { producer_id: *id, producer_epoch: state.epoch, committed: false, coordinator_epoch };
            Some((offset, marker))
        });
        open.collect()
    }

    /// Empties the log. A compacted one begins at the log start, because it has to be whole.
    fn restart_from(&self, head: &Head, epoch: LeaderEpoch) -> Result<(), LogError> {
        let _turn = self.leads_in(epoch)?;
        let (start, end) = (self.log.log_start(), self.log.log_end());
        if start < end {
            let (topic, partition, tiered_end) = (&self.topic, self.id, head.end);
            tracing::warn!(%topic, %partition, %end, %tiered_end, "the new leader's log lacks records of the tier; restarting it from the tier");
            let last_epoch = self.log.epoch_of(end.plus(-1)).filter(|last| *last != head.last_epoch);
            let before = last_epoch.map(|last| self.log.epoch_end(LeaderEpoch::new(last.raw() - 1)));
            // Only the manifest shows where the logs part, and an election never waits for the store.
            let doubtful = before.map_or(head.end, |before| before.map_or(start, |(_, end)| end));
            self.put_aside(doubtful.min(head.end).max(start))?;
        }
        let is_whole = self.config().cleanup_policy.compact;
        self.log.restart_at(if is_whole { head.start } else { head.end })?;
        self.tiering.state.lock().downloading_in = Some(epoch);
        self.after_truncation();
        self.inherit_log();
        Ok(())
    }

    fn download(
        &self,
        head: &Head,
        from: Offset,
        epoch: LeaderEpoch,
        (history, now): (&History, Timestamp),
    ) -> Result<(), TieringError> {
        let parts = history.parts_from(head, from, 1)?;
        let part = parts.first().ok_or(TieringError::Unreadable(from))?;
        let body = match history.body(part) {
            Err(error) if history.is_skipped(head, (&part.location, part.end), &error) => {
                let before = self.log.epoch_of(from.plus(-1)).unwrap_or(LeaderEpoch::new(0));
                let last_epoch = if part.end < head.end { before } else { head.last_epoch };
                return self.append_tiered(&loss::placeholders(from..part.end, last_epoch), epoch, now);
            }
            body => body?,
        };
        let mut batches = batch::validate(body.batches, &Limits::replicated())
            .map_err(|_| TierError::Corrupt(part.location.part.to_string()))?;
        let is_forked = part.location.part.topic_id != self.topic_id;
        for batch in &mut batches {
            // Without their own marker, records would take the outcome of their producer's next transaction.
            let may_lack_marker = batch.header.is_transactional()
                && !batch.header.is_control()
                && batch.header.last_offset() < head.evicted_end;
            if is_forked || may_lack_marker {
                remove_producer(batch, &body.aborted);
            }
        }
        self.append_tiered(&batches, epoch, now)
    }

    /// Continues the log of the leader of `epoch`, which doesn't serve yet, with batches from the store.
    ///
    /// # Errors
    /// The log's.
    pub fn append_tiered(
        &self,
        batches: &[Batch],
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<(), TieringError> {
        let _turn = self.leads_in(epoch)?;
        let known = batches.partition_point(|batch| batch.header.next_offset() <= self.log.log_end());
        let appended = self.log.append_as_follower(&batches[known..], now);
        self.log.flush();
        self.inherit_log();
        Ok(appended?)
    }

    /// Followers are compared with the log from the tier, and not with the one that was elected.
    fn inherit_log(&self) {
        self.progress.replication.lock().inherits(self.log.log_end());
        self.follow_log();
    }

    /// Tells replication where the log ends now.
    fn follow_log(&self) {
        let (end, flushed) = (self.log.log_end(), self.log.flushed_end());
        self.progress.change(|replication| {
            replication.appended(end, clock::moment());
            replication.flushed(flushed);
        });
    }

    /// Holds the role of leader in `epoch` for as long as the guard lives.
    fn leads_in(&self, epoch: LeaderEpoch) -> Result<RwLockWriteGuard<'_, ()>, LogError> {
        let turn = self.turn.write();
        if self.unsettled_epoch() == Some(epoch) { Ok(turn) } else { Err(LogError::Closed) }
    }
}

/// Leaves of a batch what a committed read shows. A fork may lack the markers of its source, and a
/// producer's first batches to it must not be taken for retries.
fn remove_producer(batch: &mut Batch, aborted: &[AbortedTransaction]) {
    let header = batch.header;
    if header.is_control()
        || (header.is_transactional() && is_aborted(aborted, header.producer_id, header.base_offset))
    {
        *batch = Batch::placeholder(header.base_offset, header.last_offset_delta, header.leader_epoch);
    } else if header.has_producer() {
        let transactional = Attributes::default().transactional().raw();
        batch.header.attributes = Attributes::new(header.attributes.raw() & !transactional);
        batch.restamp_producer(ProducerId::NONE, ProducerEpoch::new(-1), Sequence::new(-1));
    }
}

fn is_aborted(aborted: &[AbortedTransaction], producer_id: ProducerId, offset: Offset) -> bool {
    aborted
        .iter()
        .any(|aborted| aborted.producer_id == producer_id && aborted.overlaps(&(offset..offset.next())))
}

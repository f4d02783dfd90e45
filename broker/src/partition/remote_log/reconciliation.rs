//! Reconciles a new leader's log with remote storage before the leader serves. If the log ends before the
//! remote log's end (the *tiered end*) or differs there, remote storage wins: its records were committed, and
//! consumers may have read them. Such a mismatch follows an unclean election, and is also how a forked topic
//! and a restored partition begin.
//!
//! The *head* is the partition's node in the registry that says which offsets remote storage has. A read-only
//! restore also has a *tail*: the backup's records after the tiered end, which the leader loads into its log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_protocol::batch::{self, Attributes, Batch, Marker};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use loggos_registry::clock;
use loggos_tier::heads::StoredHead;
use loggos_tier::{Head, History, TierError, loss};
use parking_lot::RwLockWriteGuard;

use super::{LocalReplica, RemoteLog, TieringError};
use crate::log::{AbortedTransaction, Log, LogError, LogId, MarkerSource};
use crate::planted::Bug;

/// The result of one step of reconciling a new leader's log with remote storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReconciliationStep {
    Done,
    /// One remote object was downloaded and appended to the log. The caller repeats the call, preferably
    /// after [`LocalReplica::flushed`].
    Downloading,
    /// The partition is a read-only restore, and its log lacks the backup's records after the remote log's
    /// end. The caller must pass those records to [`RemoteLogReconciler::append_tiered`], and repeat the
    /// call.
    LacksTail,
}

/// Reconciles the log of one epoch's leader with remote storage.
#[derive(Clone)]
pub struct RemoteLogReconciler {
    log: Arc<Log>,
    replica: Arc<LocalReplica>,
    remote: Arc<RemoteLog>,
    epoch: LeaderEpoch,
    head: Head,
    /// The version of the registry node from which `head` was read.
    version: Option<i32>,
}

impl RemoteLogReconciler {
    /// Prepares to reconcile the log of the leader of `epoch`. `stored` is the registry's record of the
    /// remote log, and must have been read after that leader's election.
    pub fn new(remote: &Arc<RemoteLog>, epoch: LeaderEpoch, stored: StoredHead) -> Self {
        let log = Arc::clone(&remote.log);
        let replica = Arc::clone(&remote.replica);
        Self { log, replica, remote: Arc::clone(remote), epoch, head: stored.head, version: stored.version }
    }

    /// Takes in `stored`, the registry's record of the remote log, just after it was read. `unsettled` is
    /// [`RemoteLog::unsettled_epoch`] from before that read, which is set for a new leader that doesn't serve
    /// yet. Such a leader begins to serve now if its log matches the remote log. Otherwise returns the
    /// [`RemoteLogReconciler`] that must change the log.
    pub fn after_read(
        remote: &Arc<RemoteLog>,
        unsettled: Option<LeaderEpoch>,
        stored: StoredHead,
    ) -> Option<Self> {
        remote.learn_head(stored);

        let mut settler = Self::new(remote, unsettled?, stored);
        if Bug::TrustsShortLog.is_planted() && remote.log.log_end() < stored.head.end {
            settler.head = stored.head.emptied(remote.log.log_start());
        }
        let is_settled = settler.try_settle();
        if is_settled { None } else { Some(settler) }
    }

    /// Lets the leader serve at once if its log already continues the remote log, and returns whether it
    /// does. That is so after every clean election. The check needs neither the disk nor the store.
    pub fn try_settle(&self) -> bool {
        let is_settled = self.remote.continues(&self.head)
            && !self.lacks_tail()
            && self.log.log_start() >= self.head.start
            && !self.is_downloading()
            && self.undecided().is_empty();
        if is_settled {
            self.serve();
        }
        is_settled
    }

    /// Changes the new leader's log as far as needed to continue the remote log, and then lets the leader
    /// serve. One call downloads at most one object. Waits for the disk, and for the store if the topic is
    /// compacted or the log lacks a marker.
    ///
    /// # Errors
    /// The log's and the store's errors. The call can be repeated.
    pub fn settle(&self, history: &History, now: Timestamp) -> Result<ReconciliationStep, TieringError> {
        if !self.is_downloading()
            && (self.lacks_tail() || (!self.remote.continues(&self.head) && !self.has_last_batch()?))
        {
            self.restart()?;
        }

        let end = self.log.log_end();
        if end < self.head.end {
            self.download(end, history, now)?;
            return Ok(ReconciliationStep::Downloading);
        } else if self.lacks_tail() {
            return Ok(ReconciliationStep::LacksTail);
        }

        // Rebuild the markers that this log lacks. Only ended transactions are uploaded, so a transaction
        // with an uploaded record that is open in this log has lost its marker. The remote object's list of
        // aborted transactions gives the outcome.
        let mut markers = Vec::new();
        for (offset, marker) in self.undecided() {
            // Read the remote object that holds a record of the transaction, because only such an object is
            // certain to list the transaction if it was aborted.
            let parts = history.parts_from(&self.head, offset, 1)?;
            let part = parts.first().ok_or(TieringError::Unreadable(offset))?;
            let committed = !is_aborted(&history.body(part)?.aborted, marker.producer_id, offset);
            markers.push(Marker { committed, ..marker });
        }

        let _turn = self.hold_role()?;
        self.log.begin_epoch(self.epoch);
        for marker in markers {
            self.log.append_marker(&marker, MarkerSource::Administrator, self.epoch, now)?;
        }
        // Drop the local records before the remote log's start. Retention and DeleteRecords advance that
        // start first, so these records already count as deleted.
        self.log.retention().delete_records_before(self.head.start)?;
        self.follow_log();
        self.serve();
        Ok(ReconciliationStep::Done)
    }

    fn is_downloading(&self) -> bool {
        self.remote.state.lock().downloading_in == Some(self.epoch)
    }

    fn lacks_tail(&self) -> bool {
        self.head.tail_end > Some(self.log.log_end())
    }

    fn serve(&self) {
        let mut state = self.remote.state.lock();
        state.head = Some(StoredHead { head: self.head, version: self.version });
        state.downloading_in = None;
        state.obstacle = None;
        state.losses.begin_epoch();
        self.remote.settled.fetch_max(self.epoch.next().raw(), Ordering::AcqRel);
        drop(state);
        self.replica.progress.fetches.moved();
    }

    /// Whether the local log has the remote log's last offset, in the same leader epoch. Unlike
    /// [`RemoteLog::continues`], this reads the stored batch, since the leader epoch cache is inexact after a
    /// repair.
    fn has_last_batch(&self) -> Result<bool, TieringError> {
        let last = self.head.end.plus(-1);
        if self.log.log_end() < self.head.end {
            return Ok(false);
        }

        let slice = self.log.read(last, self.head.end, (1, true))?;
        let bytes = slice.and_then(|slice| slice.read().ok()).unwrap_or_default();
        let batch = batch::scan(&bytes).next().and_then(Result::ok).ok_or(TieringError::Unreadable(last))?;
        Ok(batch.header.leader_epoch == self.head.last_epoch)
    }

    /// The transactions that are open in this log but have records in remote storage, which holds only ended
    /// transactions. Each comes with the offset of such a record, and the marker to append.
    fn undecided(&self) -> Vec<(Offset, Marker)> {
        if self.replica.role().elr.high_watermark.is_some_and(|committed| committed > self.log.log_end()) {
            // The registry's high watermark is beyond this log, so an eligible leader replica (KIP-966) has
            // more records. Append no markers, which could make this log look as long as that replica's.
            return Vec::new();
        }

        let producers = self.log.producers();
        let open = producers.states().filter_map(|(id, state)| {
            let first = state.first_offset()?;
            let later = state.batches.iter().map(|batch| batch.last_offset).filter(|last| *last > first);
            let offset =
                later.chain([first]).find(|offset| (self.head.start..self.head.end).contains(offset))?;
            let coordinator_epoch = state.last_marker.map_or(0, |last| last.coordinator_epoch);
            let marker =
                Marker { producer_id: *id, producer_epoch: state.epoch, committed: false, coordinator_epoch };
            Some((offset, marker))
        });
        open.collect()
    }

    /// Empties the local log, and restarts it at the remote log's end. A compacted log restarts at the remote
    /// log's start instead, because it must be downloaded whole.
    fn restart(&self) -> Result<(), LogError> {
        let _turn = self.hold_role()?;
        let start = self.log.log_start();
        let end = self.log.log_end();
        if start < end {
            let LogId { topic, partition, .. } = self.log.id();
            let tiered_end = self.head.end;
            tracing::warn!(%topic, %partition, %end, %tiered_end, "the new leader's log lacks records of the tier; restarting it from the tier");

            // Find the first offset at which this log may differ from the remote log. That is the remote
            // log's end, or else the start of this log's last leader epoch, if the remote log ends in another
            // epoch.
            let last_epoch = self.log.epoch_of(end.plus(-1)).filter(|last| *last != self.head.last_epoch);
            let before = last_epoch.map(|last| self.log.epoch_end(LeaderEpoch::new(last.raw() - 1)));
            // Keep a copy on disk of all records that may differ. Finding the exact offset would need the
            // remote log's index, and an election never waits for the object store.
            let suspect_from = before.map_or(self.head.end, |before| before.map_or(start, |(_, end)| end));
            self.replica.put_aside(suspect_from.min(self.head.end).max(start))?;
        }

        let is_whole = self.replica.config().cleanup_policy.compact;
        self.log.restart_at(if is_whole { self.head.start } else { self.head.end })?;
        self.remote.state.lock().downloading_in = Some(self.epoch);
        self.replica.after_truncation();
        self.inherit_log();
        Ok(())
    }

    fn download(&self, from: Offset, history: &History, now: Timestamp) -> Result<(), TieringError> {
        let parts = history.parts_from(&self.head, from, 1)?;
        let part = parts.first().ok_or(TieringError::Unreadable(from))?;
        let body = match history.body(part) {
            Err(error) if history.is_skipped(&self.head, &part.location, part.end, &error) => {
                let before = self.log.epoch_of(from.plus(-1)).unwrap_or(LeaderEpoch::new(0));
                let last_epoch = if part.end < self.head.end { before } else { self.head.last_epoch };
                return self.append_tiered(&loss::placeholders(from..part.end, last_epoch), now);
            }
            body => body?,
        };

        let mut batches = batch::validate_replicated(&body.batches)
            .map_err(|_| TierError::Corrupt(part.location.part.to_string()))?;
        let is_forked = part.location.part.topic_id != self.log.id().topic_id;
        for batch in &mut batches {
            // This transactional batch may lack its marker, which was lost with an earlier leader. The batch
            // would then get the outcome of its producer's next transaction, so `remove_producer` applies its
            // real outcome now.
            let may_lack_marker = batch.header.is_transactional()
                && !batch.header.is_control()
                && batch.header.last_offset() < self.head.evicted_end;
            if is_forked || may_lack_marker {
                remove_producer(batch, &body.aborted);
            }
        }

        self.append_tiered(&batches, now)
    }

    /// Continues the log with batches from the store.
    ///
    /// # Errors
    /// The log's errors.
    pub fn append_tiered(&self, batches: &[Batch], now: Timestamp) -> Result<(), TieringError> {
        let _turn = self.hold_role()?;
        let known = batches.partition_point(|batch| batch.header.next_offset() <= self.log.log_end());
        let appended = self.log.append_as_follower(&batches[known..], now);
        self.log.flush();
        self.inherit_log();
        Ok(appended?)
    }

    /// Makes the replication state treat the log as it is now, after the restart or download, as the log that
    /// this leader was elected with. The followers' logs are compared with that log.
    fn inherit_log(&self) {
        self.replica.replication().inherits(self.log.log_end());
        self.follow_log();
    }

    /// Reports the log's current end and flushed end to the replication state, which computes the high
    /// watermark.
    fn follow_log(&self) {
        let end = self.log.log_end();
        let flushed = self.log.flushed_end();
        self.replica.progress.change(|replication| {
            replication.appended(end, clock::moment());
            replication.flushed(flushed);
        });
    }

    /// Checks that this replica is the leader of `epoch` and doesn't serve yet, and blocks role changes while
    /// the guard lives.
    fn hold_role(&self) -> Result<RwLockWriteGuard<'_, ()>, LogError> {
        let turn = self.replica.turn.write();
        if self.remote.unsettled_epoch() == Some(self.epoch) { Ok(turn) } else { Err(LogError::Closed) }
    }
}

/// Rewrites a batch as `read_committed` would show it: a marker or an aborted batch becomes empty, and any
/// other batch loses its producer id and transactional flag. A forked topic needs this, because it may lack
/// its source topic's markers, and a producer's first batches to it must not be mistaken for retries.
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

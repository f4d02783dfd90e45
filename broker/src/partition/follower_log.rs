//! A follower's operations on its log: appending the leader's batches, truncating divergent ones, and
//! choosing the next fetch offset. Each fails once the leader epoch has changed.

use std::sync::atomic::{AtomicI64, Ordering};

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use parking_lot::RwLockWriteGuard;
use tokio::sync::oneshot;

use super::divergence::{self, FetchOffset, FollowerAction, Verdict};
use super::waiters::Acknowledgement;
use super::{Acks, Partition};
use crate::log::LogError;

loggos_metrics::declare! {
    REPLICATION_BYTES_IN_TOTAL: Counter(Bytes) = "loggos_replication_bytes_in_total",
        "Bytes that this broker has copied from leaders";
}

/// The interval between errors about a replica that can't truncate.
const LOG_EVERY_MS: i64 = 10_000;

impl Partition {
    /// Appends the batches of the leader of `epoch` without waiting; see [`Partition::flushed`].
    ///
    /// # Errors
    ///
    /// The log's; `Closed` if the leader has changed.
    pub fn copy(&self, batches: &[Batch], epoch: LeaderEpoch, now: Timestamp) -> Result<(), LogError> {
        let _turn = self.follows(epoch)?;
        let copied = self.log.append_as_follower(batches, now);
        let bytes: usize = batches.iter().map(Batch::len).sum();
        REPLICATION_BYTES_IN_TOTAL.increment(bytes as u64);
        // A full disk may have taken some of the batches.
        let end = self.log.log_end();
        self.progress.change(|replication| replication.appended(end, clock::moment()));
        copied
    }

    /// Holds the role of follower in `epoch` for as long as the guard lives.
    pub(super) fn follows(&self, epoch: LeaderEpoch) -> Result<RwLockWriteGuard<'_, ()>, LogError> {
        let turn = self.turn.write();
        let replication = self.progress.replication.lock();
        if replication.leads() || replication.role().leader_epoch != epoch {
            return Err(LogError::Closed);
        }
        Ok(turn)
    }

    /// The end of the log, with the epoch of its last record.
    pub(super) fn end_position(&self) -> FetchOffset {
        let offset = self.log.log_end();
        FetchOffset { offset, last_epoch: self.log.latest_epoch().unwrap_or(LeaderEpoch::NONE) }
    }

    /// The offset up to which the leader may count on this replica.
    pub(super) fn reportable_end(&self) -> Offset {
        if self.config.read().exposes_appended() { self.log.log_end() } else { self.log.flushed_end() }
    }

    /// Where fetching starts: the log end, once all of it is flushed, because the leader takes the fetch
    /// offset as the flushed end.
    pub(super) fn start_position(&self) -> Option<FetchOffset> {
        Some(self.end_position()).filter(|end| self.reportable_end() >= end.offset)
    }

    /// Completes when the current log end is flushed, or never will be.
    pub fn flushed(&self) -> Option<oneshot::Receiver<Acknowledgement>> {
        self.wait(Acks::Leader, self.log.log_end(), false)
    }

    /// Truncates or restarts the log as the response of the leader of `epoch` requires; returns whether its
    /// records can be appended. Waits for the disk.
    ///
    /// # Errors
    ///
    /// The log's; `Closed` if the leader has changed.
    pub fn reconcile(
        &self,
        requested: FetchOffset,
        (verdict, leader_start): (Verdict, Offset),
        epoch: LeaderEpoch,
    ) -> Result<bool, LogError> {
        let _turn = self.follows(epoch)?;
        let (topic, partition, end) = (&self.topic, self.id, self.log.log_end());
        let latest = self.log.latest_epoch().unwrap_or(LeaderEpoch::NONE);
        match divergence::follower_action(requested, verdict, leader_start, (self.log.as_ref(), latest)) {
            FollowerAction::Append => return Ok(true),
            FollowerAction::Ignore => return Ok(false),
            FollowerAction::TruncateTo(offset) => {
                if offset < self.high_watermark() {
                    tracing::error!(%topic, %partition, %offset, "data loss: truncating below the high watermark to match the leader");
                } else {
                    tracing::info!(%topic, %partition, %offset, %end, "truncating the log to match the leader");
                }
                self.put_aside(offset)?;
                self.log.truncate_to(offset)?;
                if self.log.is_truncated_into_cleaned() {
                    tracing::warn!(%topic, %partition, %offset, "the truncated records had replaced earlier ones; copying the compacted log anew");
                    self.log.restart_at(self.log.log_start())?;
                }
            }
            FollowerAction::CopyAnew => {
                tracing::warn!(%topic, %partition, %end, "the leader has removed tombstones or markers that this replica lacks; copying the log anew");
                self.log.restart_at(self.log.log_start())?;
            }
            FollowerAction::RestartAt(offset) if offset > end && self.is_tiered() => {
                tracing::debug!(%topic, %partition, %offset, %end, "copying only the leader's local records");
                self.log.restart_at(offset)?;
            }
            FollowerAction::RestartAt(offset) => {
                // That is how each new replica of a tiered partition begins.
                if !self.has_head() || end > self.log.log_start() {
                    tracing::warn!(%topic, %partition, %offset, %end, "replica is out of the leader's range; restarting its log at the leader's log start");
                }
                self.put_aside(offset)?;
                self.log.restart_at(offset)?;
            }
        }
        self.after_truncation();
        Ok(false)
    }

    /// Saves the records from `offset` on, unless they are known to be uncommitted, as after any leader
    /// change. That is known only if a leader has sent its high watermark since this process started.
    pub(super) fn put_aside(&self, offset: Offset) -> Result<(), LogError> {
        let (topic, partition) = (&self.topic, self.id);
        let (start, end, acknowledged) = (self.log.log_start(), self.log.log_end(), self.high_watermark());
        if offset >= end || (acknowledged > start && offset >= acknowledged) {
            return Ok(());
        }
        match self.log.move_aside(offset, clock::now()) {
            Ok(directory) => {
                let directory = directory.display();
                tracing::warn!(%topic, %partition, first = %offset, next = %end, %directory, "truncated records that the leader lacks; a copy is put aside in this directory");
                Ok(())
            }
            Err(error) => {
                static LOGGED_AT: AtomicI64 = AtomicI64::new(i64::MIN);
                let now = clock::reading().monotonic;
                if now.saturating_sub(LOGGED_AT.load(Ordering::Relaxed)) >= LOG_EVERY_MS {
                    LOGGED_AT.store(now, Ordering::Relaxed);
                    tracing::error!(%topic, %partition, %error, "can't save divergent records before truncation; retrying, the replica stays out of sync");
                }
                Err(error)
            }
        }
    }

    pub(super) fn after_truncation(&self) {
        let end = self.log.log_end();
        self.progress.flushed.store(self.log.flushed_end().raw(), Ordering::Release);
        // A fetcher may wait for the flush of records that are gone.
        self.progress.waiters.fail(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let mut replication = self.progress.replication.lock();
        replication.truncated(end);
        // A log that restarts at a later offset is flushed up to it, and may get no record to say so.
        replication.flushed(self.log.flushed_end());
        self.progress.high_watermark.store(replication.high_watermark().raw(), Ordering::Release);
    }

    /// Updates the high watermark from the leader's.
    ///
    /// # Errors
    ///
    /// `Closed` if `epoch` is no longer the leader epoch.
    pub fn follow_high_watermark(&self, high_watermark: Offset, epoch: LeaderEpoch) -> Result<(), LogError> {
        let _turn = self.follows(epoch)?;
        self.progress.change(|replication| replication.follow_high_watermark(high_watermark));
        self.log.replicated(self.high_watermark());
        self.log.leader_cleans_before(high_watermark);
        Ok(())
    }
}

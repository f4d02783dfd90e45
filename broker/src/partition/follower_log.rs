//! A follower's operations on its log: appending the leader's batches, truncating divergent batches, and
//! choosing the next fetch offset. The operations fail once the leader epoch has changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, Timestamp};
use loggos_registry::clock;
use parking_lot::RwLockWriteGuard;

use super::divergence::{self, EpochValidation, FetchOffset, FollowerAction};
use super::remote_log::RemoteLog;
use super::replica::LocalReplica;
use crate::log::{Log, LogError, LogId, UncertainRecords};

loggos_metrics::declare! {
    REPLICATION_BYTES_IN_TOTAL: Counter(Bytes) = "loggos_replication_bytes_in_total",
        "Bytes that this broker has copied from leaders";
}

pub struct FollowerLog {
    log: Arc<Log>,
    replica: Arc<LocalReplica>,
    remote: Arc<RemoteLog>,
    /// The last leader epoch in which this replica has fetched.
    fetched_in: AtomicI32,
}

impl FollowerLog {
    pub(super) fn new(replica: Arc<LocalReplica>, remote: Arc<RemoteLog>) -> Self {
        Self { log: Arc::clone(&replica.log), replica, remote, fetched_in: AtomicI32::new(i32::MIN) }
    }

    /// Appends batches from the leader of `epoch`, without waiting for their flush; see
    /// [`LocalReplica::flushed`].
    ///
    /// # Errors
    ///
    /// The log's errors, and `Closed` if the leader has changed.
    pub fn copy(&self, batches: &[Batch], epoch: LeaderEpoch, now: Timestamp) -> Result<(), LogError> {
        let _turn = self.follows(epoch)?;
        let copied = self.log.append_as_follower(batches, now);
        let bytes: usize = batches.iter().map(Batch::len).sum();
        REPLICATION_BYTES_IN_TOTAL.increment(bytes as u64);

        // Even after an error, such as a full disk, some of the batches may have been appended.
        let end = self.log.log_end();
        let exposes_appended = self.log.exposes_appended(&self.replica.config.read());
        self.replica.progress.change(|replication| {
            replication.expose_appended(exposes_appended);
            replication.appended(end, clock::moment());
        });
        copied
    }

    /// Checks that this replica is a follower in `epoch`, and blocks role changes while the guard lives.
    fn follows(&self, epoch: LeaderEpoch) -> Result<RwLockWriteGuard<'_, ()>, LogError> {
        let turn = self.replica.turn.write();
        let replication = self.replica.replication();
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

    /// The offset below which this replica may tell the leader that it has the records: the flushed end, or
    /// the log end with `loggos.expose=appended`.
    pub(super) fn reportable_end(&self) -> Offset {
        let exposes_appended = self.log.exposes_appended(&self.replica.config.read());
        if exposes_appended { self.log.log_end() } else { self.log.flushed_end() }
    }

    /// The position for the first fetch: the log end, or `None` until the whole log is flushed. The leader
    /// takes a fetch offset to mean that all earlier records are flushed.
    pub(super) fn start_position(&self) -> Option<FetchOffset> {
        let end = self.end_position();
        (self.reportable_end() >= end.offset).then_some(end)
    }

    /// Truncates or restarts the log as a response from the leader of `epoch` requires. Returns whether the
    /// response's records can be appended. Waits for the disk.
    ///
    /// The replica's `turn` lock is held exclusively throughout, so this replica can't become the leader or
    /// append meanwhile. A response about an outdated log end changes nothing.
    /// [`divergence::follower_action`] explains why the truncation is safe.
    ///
    /// # Errors
    ///
    /// The log's errors, and `Closed` if the leader has changed.
    pub fn reconcile(
        &self,
        requested: FetchOffset,
        verdict: EpochValidation,
        leader_start: Offset,
        epoch: LeaderEpoch,
    ) -> Result<bool, LogError> {
        let _turn = self.follows(epoch)?;

        let latest = self.log.latest_epoch().unwrap_or(LeaderEpoch::NONE);
        let action =
            match divergence::follower_action(requested, verdict, leader_start, self.log.as_ref(), latest) {
                FollowerAction::Ignore => return Ok(false),
                // An earlier truncation cut into the compacted range, so the log must be emptied and fetched
                // again. That step failed then, for example because the write-ahead journal was full, so
                // repeat it now.
                FollowerAction::Append if self.log.compaction().is_truncated_into_cleaned() => {
                    FollowerAction::CopyAnew
                }
                FollowerAction::Append => return Ok(true),
                action => action,
            };

        // Update the replica even after an error, since a failed action may have changed the log in part.
        let truncated = self.truncate(action);
        self.replica.after_truncation();
        truncated.map(|()| false)
    }

    fn truncate(&self, action: FollowerAction) -> Result<(), LogError> {
        debug_assert!(!self.replica.leads(), "a leader truncates its log for a fetch response");

        let LogId { topic, partition, .. } = self.log.id();
        let end = self.log.log_end();
        match action {
            FollowerAction::Append | FollowerAction::Ignore => {}
            FollowerAction::TruncateTo(offset) => {
                if offset < self.replica.high_watermark() {
                    tracing::error!(%topic, %partition, %offset, "data loss: truncating below the high watermark to match the leader");
                } else {
                    tracing::info!(%topic, %partition, %offset, %end, "truncating the log to match the leader");
                }

                self.replica.put_aside(offset)?;
                self.log.truncate_to(offset)?;
                if self.log.compaction().is_truncated_into_cleaned() {
                    tracing::warn!(%topic, %partition, %offset, "the truncated records had replaced earlier ones; copying the compacted log anew");
                    self.log.restart_at(self.log.log_start())?;
                }
            }
            FollowerAction::CopyAnew => {
                tracing::warn!(%topic, %partition, %end, "the leader has removed tombstones or markers that this replica lacks; copying the log anew");
                self.log.restart_at(self.log.log_start())?;
            }
            FollowerAction::RestartAt(offset) if offset > end && self.remote.is_tiered() => {
                tracing::debug!(%topic, %partition, %offset, %end, "copying only the leader's local records");
                self.log.restart_at(offset)?;
            }
            FollowerAction::RestartAt(offset) => {
                // Don't warn for an empty log of a tiered partition: every new replica of such a partition
                // begins by restarting at the leader's local log start.
                if !self.remote.has_head() || end > self.log.log_start() {
                    tracing::warn!(%topic, %partition, %offset, %end, "replica is out of the leader's range; restarting its log at the leader's log start");
                }
                self.replica.put_aside(offset)?;
                self.log.restart_at(offset)?;
            }
        }
        Ok(())
    }

    /// Updates the high watermark from the leader's.
    ///
    /// # Errors
    ///
    /// `Closed` if `epoch` is no longer the leader epoch.
    pub fn follow_high_watermark(&self, high_watermark: Offset, epoch: LeaderEpoch) -> Result<(), LogError> {
        let _turn = self.follows(epoch)?;
        self.replica.progress.change(|replication| replication.follow_high_watermark(high_watermark));
        self.log.producer_store().replicated(self.replica.high_watermark());
        self.log.compaction().leader_cleans_before(high_watermark);
        Ok(())
    }

    /// Whether this follower is throttled: the replica is out of sync, and listed in
    /// `follower.replication.throttled.replicas`.
    pub fn is_throttled(&self, me: BrokerId) -> bool {
        let id = self.log.id().partition;
        let is_listed = self.replica.config.read().follower_replication_throttled_replicas.contains(id, me);
        is_listed && !self.replica.replication().role().isr.contains(&me)
    }

    /// Whether this replica may fetch from the leader of `epoch`; if so, records that the replica fetches in
    /// `epoch`. A corrupt replica outside the ISR may not fetch until its log is repaired.
    pub(super) fn may_fetch_in(&self, epoch: LeaderEpoch) -> bool {
        // Take the lock that truncations need. A running repair then either truncates before this call, or
        // sees `fetched_in` and doesn't truncate records that the leader may count as replicated.
        let _turn = self.replica.shared_turn();
        let may_fetch = !self.log.integrity().is_corrupt() || self.replica.is_in_sync();
        if may_fetch {
            self.fetched_in.fetch_max(epoch.raw(), Ordering::AcqRel);
        }
        may_fetch
    }

    /// Whether this replica is or may become electable. A replica that has fetched in this leader epoch may
    /// be about to join the ISR.
    pub(super) fn is_candidate(&self) -> bool {
        let is_electable = self.replica.replication().is_electable();
        is_electable || self.fetched_in.load(Ordering::Acquire) == self.replica.leader().1.raw()
    }

    /// Deletes the records before the leader's log start. If recovery marked this log as suspect (it may have
    /// lost records), also removes the records that leader epochs can't verify against the leader's log, so
    /// that they are fetched again. Returns whether there were such records.
    pub(super) fn compare(&self, leader_start: Offset, epoch: LeaderEpoch) -> Result<bool, LogError> {
        let uncertain = self.log.repairer().uncertain(leader_start);
        match uncertain {
            UncertainRecords::Nothing => {}
            UncertainRecords::From(offset) => self.copy_again_from(offset, epoch)?,
            UncertainRecords::Start => {
                self.copy_again_from(self.log.log_start(), epoch)?;
                let _turn = self.follows(epoch)?;
                let restarted = self.log.restart_at(leader_start);
                self.replica.after_truncation();
                restarted?;
            }
        }

        self.log.repairer().trust();
        self.log.retention().delete_records_before(leader_start.min(self.log.log_end()))?;
        Ok(uncertain != UncertainRecords::Nothing)
    }

    /// Truncates the log at `offset`, so that the later records are fetched again from the leader of `epoch`.
    /// A copy of the removed records is kept on disk.
    ///
    /// These records may be committed, so this fails while the replica could be elected without them.
    pub(super) fn copy_again_from(&self, offset: Offset, epoch: LeaderEpoch) -> Result<(), LogError> {
        let _turn = self.follows(epoch)?;
        if self.is_candidate() {
            return Err(LogError::Closed);
        }

        // A compacted log is fetched again from its start. Otherwise the records before `offset` would stay,
        // while the leader may already have removed the tombstones and markers that apply to them.
        let first = if self.log.compaction().is_compacted() { self.log.log_start() } else { offset };
        let LogId { topic, partition, .. } = self.log.id();
        let next = self.log.log_end();
        let moved = self.log.move_aside(first, clock::now());
        self.replica.after_truncation();

        let directory = moved?;
        tracing::warn!(%topic, %partition, %first, %next, directory = %directory.display(), "truncated a corrupt log; fetching these offsets again from the leader");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use loggos_disk_sim::{Faults, SimDisk};
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::{BrokerId, PartitionId, TopicId, TopicName};

    use super::*;
    use crate::config::{BrokerConfig, TopicConfig};
    use crate::log::{LogDir, LogDirOptions};
    use crate::partition::Partition;

    #[test]
    fn a_new_follower_of_a_lazy_topic_exposes_unflushed_records_after_its_first_checkpoint() {
        let disk = Arc::new(SimDisk::new(0, Faults::default()));
        let options = LogDirOptions { inline: true, journal_bytes: 8 << 20, ..LogDirOptions::default() };
        let dir = LogDir::open(disk, "/data".as_ref(), options, clock::now).unwrap();
        let configs = [("loggos.expose", "appended"), ("flush.messages", "10000")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let config = Arc::new(TopicConfig::new(&configs.into(), &BrokerConfig::default()));
        let logs = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
        let log = dir.create(&logs, &config).unwrap().remove(0);
        let partition = Partition::new(BrokerId::new(1), log, config, Arc::default());
        dir.checkpoint().unwrap();

        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&RecordView { key: None, value: None, headers: &[], timestamp: clock::now() });
        let epoch = partition.follower.replica.role().leader_epoch;
        partition.follower.copy(&[builder.build()], epoch, clock::now()).unwrap();
        partition.follower.follow_high_watermark(Offset::new(1), epoch).unwrap();

        assert_eq!(partition.log().flushed_end(), Offset::ZERO);
        assert_eq!(partition.high_watermark(), Offset::new(1));
    }
}

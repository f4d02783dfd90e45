//! Advances a partition's log start offset, by retention or DeleteRecords. In a tiered partition the remote
//! log's start advances first, so that no later leader brings deleted records back.
//!
//! The *head* is the partition's node in the registry that says which offsets the object store has, in
//! objects called *parts*. The head has a `root` exactly if there are any parts. The functions here only
//! compute the next head, which their caller commits.

use std::ops::Range;
use std::sync::Arc;

use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use loggos_tier::{Head, History};
use parking_lot::Mutex;

use super::code_of;
use super::leader::Leader;
use super::remote_log::{RemoteLog, TieringError};
use super::replica::LocalReplica;
use super::retention_holds::{RetentionHold, RetentionHolds};
use crate::log::{Log, LogError, TopicConfig};
use crate::planted::Bug;

/// The current time for retention. While this broker's wall clock isn't confirmed to be right, the time is
/// 1970, so that only size limits apply.
pub fn expiry_time() -> Timestamp {
    let now = clock::confirmed().unwrap_or(Timestamp::new(0));
    if Bug::ExpiresEarly.is_planted() { Timestamp::new(now.raw() + 500) } else { now }
}

/// Applies retention and DeleteRecords to one partition.
pub struct PartitionRetention {
    log: Arc<Log>,
    replica: Arc<LocalReplica>,
    remote: Arc<RemoteLog>,
    leader: Arc<Leader>,
    holds: Mutex<RetentionHolds>,
}

impl PartitionRetention {
    pub(super) fn new(replica: Arc<LocalReplica>, remote: Arc<RemoteLog>, leader: Arc<Leader>) -> Self {
        Self { log: Arc::clone(&replica.log), replica, remote, leader, holds: Mutex::default() }
    }

    /// Validates the offset of a DeleteRecords request, in which -1 means the high watermark.
    pub fn deletion_point(&self, offset: Offset) -> Result<Offset, ErrorCode> {
        self.leader.check_leased(LeaderEpoch::NONE)?;
        let config = self.replica.config();
        let is_only_compacted = config.cleanup_policy.compact && !config.cleanup_policy.delete;
        if is_only_compacted || config.loggos_protected {
            return Err(ErrorCode::POLICY_VIOLATION);
        }

        let high_watermark = self.replica.high_watermark();
        let offset = if offset == Offset::new(-1) { high_watermark } else { offset };
        if offset > high_watermark || offset < Offset::ZERO {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        Ok(offset)
    }

    /// Whether DeleteRecords must first advance the remote log's start offset in the registry. A later leader
    /// would otherwise serve the deleted records from remote storage.
    pub fn deletes_in_head(&self) -> bool {
        self.remote.has_head() && !Bug::DeletesOnlyLocally.is_planted()
    }

    /// Deletes the local records before a DeleteRecords request's offset, and returns the new local log start
    /// offset. Only a leader with a lease does so, and never beyond the high watermark. Waits for the disk.
    pub fn delete_records(&self, offset: Offset) -> Result<Offset, ErrorCode> {
        let offset = self.deletion_point(offset)?;
        let start = self.log.retention().delete_records_before(offset).map_err(|error| code_of(&error))?;
        self.replica.progress.fetches.moved();
        Ok(start)
    }

    /// Sets, for the next retention check, the offsets from which share groups still need the records.
    pub fn set_holds(&self, holds: Vec<RetentionHold>) {
        self.holds.lock().groups = holds;
    }

    /// Makes retention keep the records from `start` on for the share groups, for a while. Called before
    /// finished records are reopened for another delivery.
    pub(crate) fn extend_holds(&self, start: Offset) {
        self.holds.lock().extend(start);
    }

    /// Applies retention. Waits for the disk.
    pub fn expire(&self) {
        self.log.segments().learn_times();

        let now = expiry_time();
        // Delete expired segments only on the leader of an untiered partition. A follower adopts the leader's
        // log start, and a tiered partition's leader first advances the remote log's start in the registry.
        let may_be_tiered =
            || self.remote.is_tiered() || (self.remote.has_head() && self.remote.head().is_none());
        let expired = if !self.replica.leads() || may_be_tiered() {
            self.log.retention().remove_deleted_active()
        } else {
            self.delete_expired_segments(now)
        };

        if let Err(error) = expired {
            tracing::error!(topic = %self.log.id().topic, partition = %self.log.id().partition, %error, "retention failed; retrying at the next check");
        }
    }

    fn delete_expired_segments(&self, now: Timestamp) -> Result<(), LogError> {
        let Some(end) = self.expired_segments(now, &|_| ())? else { return Ok(()) };
        let first = self.log.log_start();
        let size = self.log.size();
        let newest = self.log.retention().newest_before(end);

        self.log.retention().delete_records_before(end)?;
        self.replica.progress.fetches.moved();
        self.log_deletion(first..end, size.saturating_sub(self.log.size()), newest, now);
        Ok(())
    }

    /// Logs what one pass of retention has deleted. `newest` is the latest timestamp among those records.
    pub fn log_deletion(
        &self,
        offsets: Range<Offset>,
        bytes: u64,
        newest: Option<Timestamp>,
        now: Timestamp,
    ) {
        if offsets.is_empty() {
            return;
        }

        let config = self.replica.config();
        let age_ms = newest.map(|newest| now.raw().saturating_sub(newest.raw()));
        let rule = match (config.retention_ms, config.retention_bytes) {
            (Some(ms), bytes) if bytes.is_none() || age_ms > Some(ms) => format!("retention.ms={ms}"),
            (_, Some(bytes)) => format!("retention.bytes={bytes}"),
            _ => "a retention that has changed since".to_owned(),
        };

        tracing::info!(
            topic = %self.log.id().topic,
            partition = %self.log.id().partition,
            offsets = %format_args!("{}-{}", offsets.start, offsets.end.plus(-1)),
            bytes,
            %rule,
            newest_timestamp = newest.map(Timestamp::raw),
            "retention deleted old segments"
        );
    }

    /// Computes the next `head` (the registry's record of the remote log); `None` if unchanged. Its start
    /// advances past the local segments that have expired. If tiered storage is disabled, the head is emptied
    /// instead. The store isn't needed, so records expire during its outage too. Waits for the disk.
    ///
    /// # Errors
    /// The log's errors.
    pub fn expire_locally(&self, head: Head, now: Timestamp) -> Result<Option<Head>, LogError> {
        let has_history = head.root.is_some() && head.start < self.log.log_start();
        // Ignore `retention.ms` while remote-only records may still be unexpired. Expiring a local segment
        // with old timestamps would also delete those records, which precede it.
        let adapt = |config: &mut TopicConfig| {
            if has_history
                && let Some(ms) = config.retention_ms
                && head.newest.raw() >= now.raw().saturating_sub(ms)
            {
                config.retention_ms = None;
            }
        };

        let expired = if self.replica.config().remote_storage_enable {
            self.expired_segments(now, &adapt)?.map_or(head, |start| head.starting_at(start))
        } else if head.root.is_some() {
            // Tiering is disabled, so drop the remote log. Tiering can be disabled only with
            // `remote.log.delete.on.disable`, which asks for this deletion.
            self.remote.empty(head)
        } else {
            head
        };
        Ok(Some(expired).filter(|expired| *expired != head))
    }

    /// Computes the next `head` (the registry's record of the remote log) by applying retention to the remote
    /// objects; `None` if unchanged. Waits for the disk and the store.
    ///
    /// # Errors
    /// The log's and the store's errors.
    pub fn expire_parts(
        &self,
        head: Head,
        history: &History,
        now: Timestamp,
    ) -> Result<Option<Head>, TieringError> {
        if head.root.is_none() {
            return Ok(None);
        }

        let untiered_bytes = self.log.bytes_from(head.end.max(self.log.log_start()))?;
        let expire = |mut config: TopicConfig| {
            // Don't apply `retention.bytes` to the remote copy of a compacted log that is complete locally.
            // Its local size counts instead, since the remote objects still have records that were compacted
            // away.
            if config.retention_bytes.is_some()
                && config.cleanup_policy.compact
                && self.log.log_start() <= head.start
            {
                config.retention_bytes = None;
            }
            let retention = loggos_tier::retention::Retention::new(&config, untiered_bytes, now);
            if retention.is_due(&head) { retention.apply(history, head) } else { Ok(head) }
        };

        let due = expire(TopicConfig::clone(&self.replica.config()))?;
        let held = self.held_start(due.start, &|| Ok(due.bytes + untiered_bytes), &|bound| {
            expire(bound).map(|head| head.start)
        })?;
        let expired = if held.max(head.start) < due.start { head.starting_at(held) } else { due };
        Ok(Some(expired).filter(|expired| *expired != head))
    }

    /// The end of the local segments that have expired and that no share group still needs. `adapt` adjusts
    /// each retention config before use. Nothing beyond the high watermark expires.
    fn expired_segments(
        &self,
        now: Timestamp,
        adapt: &dyn Fn(&mut TopicConfig),
    ) -> Result<Option<Offset>, LogError> {
        let expire = |mut config: TopicConfig, upto| {
            adapt(&mut config);
            self.log.retention().expired_before(upto, &config, now)
        };

        let own = || TopicConfig::clone(&self.replica.config());
        let Some(due) = expire(own(), self.replica.high_watermark())? else { return Ok(None) };

        let bounded = |bound| Ok(expire(bound, due)?.unwrap_or(Offset::ZERO));
        let held = self.held_start(due, &|| self.log.bytes_from(due), &bounded)?;
        // Round down to whole segments, because a partly deleted segment would be rewritten.
        Ok(if held < due { expire(own(), held)?.filter(|start| *start <= held) } else { Some(due) })
    }

    /// The first offset to keep for share groups, given that retention alone would keep `kept_bytes` from
    /// `due` on. `expire` computes the log start under another retention config.
    ///
    /// A share group *holds* the records from its first unfinished offset on, but only within a retention
    /// that is longer by `max_ms` and larger by `max_bytes`. The result is never after `due`, so a hold can
    /// only delay a deletion.
    fn held_start<E>(
        &self,
        due: Offset,
        kept_bytes: &dyn Fn() -> Result<u64, E>,
        expire: &dyn Fn(TopicConfig) -> Result<Offset, E>,
    ) -> Result<Offset, E> {
        let holds = self.holds.lock().before(due);
        let mut start = due;
        // When the disk is filling, stop keeping records for a share group. A tiered partition keeps them
        // anyway, since it frees its disk by deleting only local copies.
        let is_lifted = |hold: &RetentionHold| hold.is_disk_filling && !self.remote.is_tiered();
        for hold in holds.iter().filter(|hold| !is_lifted(hold)) {
            let mut bound = TopicConfig::clone(&self.replica.config());
            bound.retention_ms = Some(bound.retention_ms.unwrap_or(0).saturating_add(hold.max_ms));
            bound.retention_bytes = Some(kept_bytes()?.saturating_add(hold.max_bytes));
            start = start.min(expire(bound)?.max(hold.start));
        }

        for hold in holds.iter().filter(|hold| hold.start.max(self.remote.log_start()) < start) {
            let limit = if is_lifted(hold) { "disk.percent" } else { "ms or .bytes" };
            tracing::warn!(group = %hold.group, topic = %self.log.id().topic, partition = %self.log.id().partition, %start, "retention no longer waits for a share group: loggos.share.retention.hold.{limit} is reached");
        }
        Ok(start)
    }
}

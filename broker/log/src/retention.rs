//! Retention: the log start offset advances, by the topic's limits or on request, and the segments before it
//! are deleted. The new start offset is in the journal before any file is touched (rule 1 of write-path.md).
//!
//! For a tiered log, the start offset here is the *local* start. The partition knows of earlier offsets in
//! tiered storage.

use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::journal::{Claim, Order};

use crate::flush::journal_entry::{self, LogChange};
use crate::flush::journal_reservation::JournalReservation;
use crate::policy::LocalRetention;
use crate::{Log, LogError, LogWriter, TopicConfig, policy};

/// The most log start offsets in one journal write. This bounds the write's size, and the number of logs that
/// are locked during the write.
const STARTS_PER_WRITE: usize = 512;

/// Deletes a log's oldest records, and expires its idle producers.
pub struct LogRetention<'a> {
    pub(super) log: &'a Log,
}

impl LogRetention<'_> {
    /// Moves the log start to `offset`. Waits for the disk.
    ///
    /// # Errors
    /// `OutOfRange` after the log end, `Full`, and errors that take the directory offline.
    pub fn delete_records_before(&self, offset: Offset) -> Result<Offset, LogError> {
        Log::move_starts(&[(self.log, offset)]).remove(0)?;
        Ok(self.log.log_start())
    }

    /// If the log start offset has reached the log end, rolls the active segment and deletes it, which frees
    /// its space. Waits for the disk.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn remove_deleted_active(&self) -> Result<(), LogError> {
        let log = self.log;
        let start = log.log_start();
        if start == log.log_end() && log.segments.partly_deleted_segment().is_some() {
            log.core.check()?;
            log.close_active(start)?;
            log.segments.drop_before(start)?;
        }
        Ok(())
    }

    /// Deletes the expired segments below `upto`, which is the end offset that consumers can see. Returns the
    /// bytes freed.
    ///
    /// # Errors
    /// An error that takes the directory offline.
    pub fn expire(&self, upto: Offset, now: Timestamp) -> Result<u64, LogError> {
        let before = self.log.size();
        let Some(start) = self.expired_before(upto, &self.log.config(), now)? else { return Ok(0) };
        self.delete_records_before(start)?;
        Ok(before.saturating_sub(self.log.size()))
    }

    /// Removes the state of producers that have been idle for `producer.id.expiration.ms`.
    pub fn expire_producers(&self, now: Timestamp) {
        let oldest = Timestamp::new(now.raw().saturating_sub(self.log.config().producer_id_expiration_ms));
        let mut writer = self.log.writer.lock();
        let has_expired = self.log.producers.lock().expire(oldest);
        if has_expired {
            writer.changes += 1;
        }
    }

    /// The end of the segments that [`LogRetention::expire`] would delete under `config`, if there are any.
    /// Waits for the disk.
    ///
    /// # Errors
    /// An error that takes the directory offline.
    pub fn expired_before(
        &self,
        upto: Offset,
        config: &TopicConfig,
        now: Timestamp,
    ) -> Result<Option<Offset>, LogError> {
        let facts = self.log.segments.facts();
        let upto = upto.min(self.log.flushed_end());
        let count = policy::expired(&facts, upto, config, now);
        if count == 0 {
            return Ok(None);
        }

        assert!(config.cleanup_policy.delete, "only the delete policy expires records");
        assert!(facts.get(count).is_none_or(|next| next.base <= upto), "only exposed records expire");
        Ok(Some(match facts.get(count) {
            Some(next) => next.base,
            // The active segment has expired too, so roll it, which makes it deletable. If records beyond
            // `upto` were appended meanwhile, there is no roll, and only the earlier segments expire.
            None => self.log.close_active(upto)?.unwrap_or(facts[count - 1].base),
        }))
    }

    /// The log start offset that a retention check under `config` would give. Unlike
    /// [`expired_before`](Self::expired_before), this rolls no segment.
    pub fn start_under(&self, config: &TopicConfig, now: Timestamp) -> Offset {
        let facts = self.log.segments.facts();
        let end = self.log.log_end();
        let first_kept = facts.get(policy::expired(&facts, end, config, now));
        first_kept.map_or(end, |segment| segment.base).max(self.log.log_start())
    }

    /// The newest timestamp, as retention sees it, among the segments that begin before `offset`. Segments
    /// whose timestamps aren't known yet are left out.
    pub fn newest_before(&self, offset: Offset) -> Option<Timestamp> {
        let facts = self.log.segments.facts();
        facts.iter().filter(|one| one.base < offset && one.len > 0).filter_map(|one| one.newest()).max()
    }

    /// The maximum timestamp of the oldest closed segment, if that is after `horizon`. Such a timestamp keeps
    /// this segment, and all later segments, from expiring.
    pub fn retention_blocked_by(&self, horizon: Timestamp) -> Option<Timestamp> {
        let config = self.log.config();
        let segments = self.log.segments.read();
        let [oldest, _, ..] = segments.as_slice() else { return None };
        let max_timestamp = oldest.facts().max_timestamp?;
        let expires_by_time = config.cleanup_policy.delete && config.retention_ms.is_some();
        (expires_by_time && max_timestamp > horizon).then_some(max_timestamp)
    }

    /// Deletes the local segments below `tiered_end` that `retention` doesn't keep, and rolls the active
    /// segment so that it can be deleted later. Waits for the disk.
    ///
    /// # Errors
    /// `Full`, and errors that take the directory offline.
    pub fn evict(
        &self,
        tiered_end: Offset,
        retention: LocalRetention,
        now: Timestamp,
    ) -> Result<(), LogError> {
        let log = self.log;
        let start = log.log_start();
        if log.segments.facts().last().is_some_and(|active| retention.must_roll(active, start, now)) {
            log.close_active(Offset::new(i64::MAX))?;
            log.segments.drop_before(start)?;
        }

        let upto = tiered_end.min(log.flushed_end());
        match retention.evictable_before(&log.segments.facts(), upto, now) {
            // Don't delete the local segments before `offset` if compaction has removed tombstones at or
            // after `offset`. Reads would then go to tiered storage, which may still have the records that
            // those tombstones deleted.
            Some(offset) if offset > start && !log.compaction.has_removed_from(offset) => {
                assert!(offset <= tiered_end, "only records that the tier has are evicted");
                assert!(offset <= upto, "only flushed records are evicted");
                self.delete_records_before(offset).map(drop)
            }
            _ => Ok(()),
        }
    }
}

impl LogWriter {
    /// Prepares a move of the log start to `offset`. Returns whether `offset` is above the current start.
    fn prepare_start(&mut self, log: &Log, offset: Offset) -> Result<bool, LogError> {
        log.core.check()?;
        let start = log.log_start();
        let end = log.log_end();
        if offset > end {
            return Err(LogError::OutOfRange { offset, start, end });
        }

        if offset > log.flushed_end() {
            self.unflushed.journal_held(log);
        }
        Ok(offset > start)
    }

    fn set_start(&mut self, log: &Log, offset: Offset) {
        log.core.move_start(offset);
        self.epochs.start_from(offset);
        log.commit.erasure.request();
        self.changes += 1;
    }
}

impl Log {
    /// [`LogRetention::delete_records_before`] for logs of one directory, which share their journal writes.
    pub fn move_starts(starts: &[(&Self, Offset)]) -> Vec<Result<(), LogError>> {
        let mut results = Vec::with_capacity(starts.len());
        while let Some((first, _)) = starts.get(results.len()) {
            let rest = &starts[results.len()..];
            let moved =
                match first.commit.with_room(Claim::Reserve, |room| Self::move_some_starts(room, rest)) {
                    Ok(moved) => moved,
                    Err(error) => vec![Err(error); rest.len()],
                };

            for (has_moved, (log, offset)) in moved.into_iter().zip(rest) {
                results.push(match has_moved {
                    Ok(true) => log.remove_segments_before(*offset),
                    unmoved => unmoved.map(drop),
                });
            }
        }
        results
    }

    /// Moves the start offsets of a prefix of `starts` with one journal write. Returns for each of those logs
    /// whether its start moved.
    fn move_some_starts(
        room: &JournalReservation<'_>,
        starts: &[(&Self, Offset)],
    ) -> Result<Vec<Result<bool, LogError>>, LogError> {
        let (first, _) = starts[0];
        // Wait only for the first log's writer lock, because waiting for a lock while holding others could
        // deadlock. This journal write covers the logs up to the first whose lock is busy. That log is the
        // first of the next write.
        let others = starts[1..].iter().map_while(|(log, _)| log.writer.try_lock());
        let writers = std::iter::once(first.writer.lock()).chain(others).take(STARTS_PER_WRITE);

        let mut results = Vec::new();
        let mut moving = Vec::new();
        let mut entries = Vec::new();
        let mut order = Order::First;
        for (mut writer, &(log, offset)) in writers.zip(starts) {
            assert!(Arc::ptr_eq(&log.commit, &first.commit), "the logs share a journal");
            let moves = writer.prepare_start(log, offset);
            if matches!(moves, Ok(true)) {
                // If records below the new start offset are still queued for the journal, queue this entry
                // behind them: a replay must see those records before the log start moves past them.
                // Otherwise the entry may overtake the queue.
                if offset > log.flushed_end() && log.core.order_after_entries() == Order::Last {
                    order = Order::Last;
                }
                entries.push(journal_entry::change(&log.core.id, &LogChange::LogStart(offset)));
                moving.push((writer, log, offset));
            }
            results.push(moves);
        }

        if !entries.is_empty() {
            room.write(entries, order)?;
        }

        for (mut writer, log, offset) in moving {
            writer.set_start(log, offset);
        }
        Ok(results)
    }

    /// Removes the segments before a log start that is durable in the journal.
    fn remove_segments_before(&self, start: Offset) -> Result<(), LogError> {
        self.segments.drop_before(start)?;

        // On a full disk, free an emptied active segment at once. Otherwise that segment stays until the next
        // retention check, which also retries after a failure here.
        if self.commit.is_full()
            && let Err(error) = self.retention().remove_deleted_active()
        {
            tracing::debug!(log = %self.id(), %error, "can't replace an emptied segment yet");
        }
        Ok(())
    }
}

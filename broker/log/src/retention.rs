//! Retention: the log start moves, by the topic's limits or on request, and the segments before it are
//! deleted. The new start is in the journal before a file is touched (rule 1 of docs/decisions/0006).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_protocol::ids::{Offset, Timestamp};

use crate::entry::{self, Change};
use crate::segment::Segment;
use crate::{Log, LogError, TopicConfig, Writer, policy};

/// Bounds the size of a journal write, and the logs that are locked during it.
const STARTS_PER_WRITE: usize = 512;

impl Log {
    /// Moves the log start to `offset`. Waits for the disk.
    ///
    /// # Errors
    /// `OutOfRange` after the log end, and errors that take the directory offline.
    pub fn delete_records_before(&self, offset: Offset) -> Result<Offset, LogError> {
        Self::move_starts(&[(self, offset)]).remove(0).map(|()| self.log_start())
    }

    /// [`Log::delete_records_before`] for logs of one directory, which share their journal writes.
    pub fn move_starts(starts: &[(&Self, Offset)]) -> Vec<Result<(), LogError>> {
        let mut results = Vec::with_capacity(starts.len());
        while let Some(((first, _), others)) = starts[results.len()..].split_first() {
            // Waiting for a lock while holding others could deadlock, so a busy log begins the next write.
            let others = others.iter().map_while(|(log, _)| log.writer.try_lock());
            let writers = std::iter::once(first.writer.lock()).chain(others).take(STARTS_PER_WRITE);
            let (mut moving, mut entries) = (Vec::new(), Vec::new());
            for (mut writer, &(log, offset)) in writers.zip(&starts[results.len()..]) {
                assert!(Arc::ptr_eq(&log.commit, &first.commit), "the logs share a journal");
                let moves = log.prepare_start(&mut writer, offset);
                if matches!(moves, Ok(true)) {
                    entries.push(entry::change(&log.core.id, &Change::LogStart(offset)));
                    moving.push((results.len(), writer));
                }
                results.push(moves.map(drop));
            }
            if entries.is_empty() {
                continue;
            }
            if let Err(error) = first.commit.changes(entries) {
                moving.drain(..).for_each(|(index, _)| results[index] = Err(error.clone()));
            }
            let mut moved = Vec::new();
            for (index, mut writer) in moving {
                starts[index].0.set_start(&mut writer, starts[index].1);
                moved.push(index);
            }
            moved.into_iter().for_each(|index| results[index] = starts[index].0.drop_before(starts[index].1));
        }
        results
    }

    /// Returns whether `offset` moves the log start.
    fn prepare_start(&self, writer: &mut Writer, offset: Offset) -> Result<bool, LogError> {
        self.core.check()?;
        let (start, end) = (self.log_start(), self.log_end());
        if offset > end {
            return Err(LogError::OutOfRange { offset, start, end });
        }
        if offset > self.flushed_end() {
            self.journal_held(&mut writer.unflushed);
        }
        Ok(offset > start)
    }

    fn set_start(&self, writer: &mut Writer, offset: Offset) {
        // The log start never overtakes the flushed end.
        self.core.advance(offset);
        self.core.start.store(offset.raw(), Ordering::Release);
        writer.epochs.start_from(offset);
        self.commit.erasure.request();
        writer.changes += 1;
    }

    /// Replaces the active segment if all its records are deleted. Waits for the disk.
    ///
    /// # Errors
    /// The disk's.
    pub fn remove_deleted_active(&self) -> Result<(), LogError> {
        let start = self.log_start();
        if start == self.log_end() && self.partly_deleted_segment().is_some() {
            self.core.check()?;
            self.close_active(start)?;
            self.drop_before(start)?;
        }
        Ok(())
    }

    /// Removes the segments that lie before `offset` as a whole.
    pub(super) fn drop_before(&self, offset: Offset) -> Result<(), LogError> {
        let _files = self.lock_segment_files()?;
        let gone: Vec<Arc<Segment>> = {
            let mut segments = self.segments.write();
            let keep = segments.windows(2).take_while(|pair| pair[1].base <= offset).count();
            segments.drain(..keep).collect()
        };
        for segment in gone {
            segment.remove().map_err(|error| LogError::io("remove", segment.path(), error))?;
        }
        Ok(())
    }

    /// Deletes expired segments before `upto`, the end visible to consumers; returns the bytes freed.
    ///
    /// # Errors
    /// An error that takes the directory offline.
    pub fn expire(&self, upto: Offset, now: Timestamp) -> Result<u64, LogError> {
        let before = self.size();
        let Some(start) = self.expired_before(upto, &self.config(), now)? else { return Ok(0) };
        self.delete_records_before(start)?;
        Ok(before.saturating_sub(self.size()))
    }

    /// Removes the state of producers that have been idle for `producer.id.expiration.ms`.
    pub fn expire_producers(&self, now: Timestamp) {
        let oldest = Timestamp::new(now.raw().saturating_sub(self.config().producer_id_expiration_ms));
        let mut writer = self.writer.lock();
        writer.changes += u64::from(self.producers.lock().expire(oldest));
    }

    /// The end of the segments that [`Log::expire`] would delete under `config`, if there are any. Waits for
    /// the disk.
    ///
    /// # Errors
    /// An error that takes the directory offline.
    pub fn expired_before(
        &self,
        upto: Offset,
        config: &TopicConfig,
        now: Timestamp,
    ) -> Result<Option<Offset>, LogError> {
        let (facts, upto) = (self.facts(), upto.min(self.flushed_end()));
        let count = policy::expired(&facts, upto, config, now);
        if count == 0 {
            return Ok(None);
        }
        Ok(Some(match facts.get(count) {
            Some(next) => next.base,
            // The active one expires too, if nothing was added to it: an empty one replaces it.
            None => self.close_active(upto)?.unwrap_or(facts[count - 1].base),
        }))
    }

    /// The timestamp that keeps the oldest closed segment, and all later ones, from expiring, if it is after
    /// `horizon`.
    pub fn retention_blocked_by(&self, horizon: Timestamp) -> Option<Timestamp> {
        let config = self.config();
        let segments = self.segments.read();
        let [oldest, _, ..] = segments.as_slice() else { return None };
        oldest
            .facts()
            .max_timestamp
            .filter(|time| *time > horizon && config.cleanup_policy.delete && config.retention_ms.is_some())
    }

    /// Rolls the active segment, and returns the new one's base. Does nothing if the log has grown beyond
    /// `upto`, which is certain only under the writer's lock.
    pub(super) fn close_active(&self, upto: Offset) -> Result<Option<Offset>, LogError> {
        let _writer = self.writer.lock();
        let end = self.log_end();
        if end > upto {
            return Ok(None);
        }
        let active = self.segments.read().last().cloned();
        if let Some(active) = active.filter(|active| active.len() > 0) {
            active.seal().map_err(|error| LogError::io("close", active.path(), error))?;
            let made = Segment::create(&self.files, &self.dir, end);
            let segment = made.map_err(|error| LogError::io("make a segment in", &self.dir, error))?;
            self.segments.write().push(Arc::new(segment));
        }
        Ok(Some(end))
    }
}

//! Offset lookups by leader epoch and by timestamp, across the local log and remote storage. A lookup needs
//! the object store only if the local log and the head don't determine the result.
//!
//! The *head* describes the offsets in remote storage, `head.start..head.end`. The offsets before the local
//! log start, `evicted.upto`, are *evicted*: only remote storage has them. A caller's `upto` is the high
//! watermark or the last stable offset, and bounds only the local search, because only stable records are
//! uploaded.

use std::sync::Arc;

use loggos_protocol::facts::NextRecord;
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_tier::Entry;

use super::query::ManifestQuery;
use super::{ColdReads, EvictedRange, RemoteReadError};
use crate::log::{LeaderEpochCache, LogError, TimedOffset};
use crate::partition::{Partition, code_of};

impl ColdReads {
    /// Estimates the offset and timestamp of the first record at or after `from`, if only remote storage has
    /// `from`; otherwise `None`. No records are downloaded: unless the object with that record is cached, the
    /// timestamp is the object's max timestamp. Waits for the disk.
    pub fn estimate_next_record(&self, partition: &Arc<Partition>, from: Offset) -> Option<NextRecord> {
        let evicted = EvictedRange::of(partition).filter(|evicted| from < evicted.upto)?;
        let offset = from.max(evicted.head.start);
        let cached =
            self.cached(&evicted, offset).and_then(|part| part.offset_at(Timestamp::NONE, offset).ok()?);
        if let Some(TimedOffset { offset, timestamp, .. }) = cached {
            return Some(NextRecord::Found { offset, timestamp });
        }

        let parts = self.query(&evicted, ManifestQuery::Parts(offset), 0).unwrap_or_default();
        let found = |part: &Entry| NextRecord::Found { offset, timestamp: part.max_timestamp };
        Some(parts.entries.first().map_or(NextRecord::Unknown, found))
    }

    /// The largest leader epoch not above `epoch`, and that epoch's end offset.
    ///
    /// For an epoch whose records have all been deleted, returns the log start as the end offset. A consumer
    /// would mistake the answer "unknown epoch" for a truncation, reset its position, and skip unread
    /// records.
    pub fn epoch_end(
        &self,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<(LeaderEpoch, Offset), RemoteReadError> {
        let found = match (partition.log.epoch_end(epoch), EvictedRange::of(partition)) {
            // All local epochs are above `epoch`, and no remote epoch is. So the last remote epoch is the
            // largest that qualifies, and ends where the remote log ends.
            (None, Some(evicted)) if epoch >= evicted.head.last_epoch => {
                Some((evicted.head.last_epoch, evicted.head.end))
            }
            (None, Some(evicted)) => self.epochs(&evicted)?.end_of(epoch, evicted.upto),
            (local, _) => local,
        };

        let start = partition.log_start();
        Ok(found.filter(|(_, end)| *end >= start).unwrap_or((epoch, start)))
    }

    /// The leader epoch of the record at `offset`.
    pub fn epoch_of(
        &self,
        partition: &Arc<Partition>,
        offset: Offset,
    ) -> Result<Option<LeaderEpoch>, RemoteReadError> {
        match (partition.log.epoch_of(offset), EvictedRange::of(partition)) {
            (None, Some(evicted)) if offset < evicted.upto => match evicted.head.last_epoch {
                // Epochs never decrease, so if the last remote record has epoch 0, all remote records do.
                first if first.raw() == 0 => Ok(Some(first)),
                _ => Ok(self.epochs(&evicted)?.of(offset)),
            },
            (local, _) => Ok(local),
        }
    }

    fn epochs(&self, evicted: &EvictedRange<'_>) -> Result<LeaderEpochCache, RemoteReadError> {
        let found = self.query(evicted, ManifestQuery::Epochs { upto: evicted.upto }, 0)?;
        Ok(LeaderEpochCache::new(found.epochs.iter().copied()))
    }

    /// The first record at or after `time` that lies before `upto`. Waits for the disk.
    pub fn offset_at(
        &self,
        partition: &Arc<Partition>,
        time: Timestamp,
        upto: Offset,
    ) -> Result<Option<TimedOffset>, RemoteReadError> {
        at_one_start(partition, || {
            if let Some(evicted) = EvictedRange::of(partition).filter(|evicted| evicted.head.newest >= time) {
                let mut from = evicted.head.start;
                // Search one remote object after another. An object whose max timestamp matches may still
                // yield nothing, if its matching records are before the log start or in the local log.
                while let Some(entry) = self
                    .query(&evicted, ManifestQuery::Time { time, from, upto: evicted.upto }, 0)?
                    .entries
                    .first()
                {
                    let found = self.search(&evicted, entry.into(), |part| part.offset_at(time, from))?;
                    if let Some(found) = found.filter(|found| found.offset < evicted.upto) {
                        return Ok(Some(found));
                    }
                    from = entry.end;
                }
            }
            partition.log.segments().offset_at(time, upto).map_err(failed)
        })
    }

    /// The first record with the max timestamp among the offsets before `upto`. Waits for the disk.
    pub fn latest_by_time(
        &self,
        partition: &Arc<Partition>,
        upto: Offset,
    ) -> Result<Option<TimedOffset>, RemoteReadError> {
        at_one_start(partition, || {
            let local = partition.log.segments().latest_by_time(upto).map_err(failed)?;
            let mut greatest = local.map_or(Timestamp::NONE, |local| local.timestamp);
            let Some(evicted) = EvictedRange::of(partition).filter(|evicted| evicted.head.newest >= greatest)
            else {
                return Ok(local);
            };

            let from = evicted.head.start;
            let local_start = evicted.upto;
            for entry in
                &self.query(&evicted, ManifestQuery::GreatestTime { from, upto: local_start }, 0)?.entries
            {
                // Use an entry's max timestamp directly if all its offsets are in `from..local_start`.
                // Otherwise that timestamp may belong to a deleted or a local record, so search the object
                // itself.
                if entry.start >= from && entry.end <= local_start {
                    greatest = greatest.max(entry.max_timestamp);
                } else if entry.max_timestamp > greatest {
                    let within =
                        self.search(&evicted, entry.into(), |part| part.greatest_time(from..local_start))?;
                    greatest = greatest.max(within);
                }
            }

            if greatest.raw() < 0 { Ok(None) } else { self.offset_at(partition, greatest, upto) }
        })
    }
}

/// Runs a search of the local and the remote log, and repeats the search if eviction or retention moved a log
/// start offset meanwhile.
fn at_one_start(
    partition: &Partition,
    search: impl Fn() -> Result<Option<TimedOffset>, RemoteReadError>,
) -> Result<Option<TimedOffset>, RemoteReadError> {
    if !partition.remote.has_head() {
        return search();
    }

    loop {
        let local_start = partition.log.log_start();
        let log_start = partition.log_start();
        if log_start > local_start {
            // Retention has advanced the remote log's start, and the local log has yet to delete its records
            // before that offset. The search could find such a record, so the caller must retry.
            return Err(RemoteReadError::Pending);
        }

        let found = search();
        if (local_start, log_start) == (partition.log.log_start(), partition.log_start()) {
            return found;
        }
    }
}

fn failed(error: LogError) -> RemoteReadError {
    code_of(&error).into()
}

//! Lookups by timestamp, for ListOffsets: the first record at or after a timestamp, and the record with the
//! maximum timestamp.
//!
//! Timestamps rise and fall within a log, and a batch may be deleted in part, so a search continues until a
//! record matches.

use std::sync::Arc;

use loggos_protocol::batch::TimestampType;
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};

use crate::LogError;
use crate::segment::BatchPosition;
use crate::segment::Segment;
use crate::segment_list::{LogSegments, scan_error};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedOffset {
    pub offset: Offset,
    pub timestamp: Timestamp,
    /// The leader epoch that the record was appended in.
    pub leader_epoch: LeaderEpoch,
}

impl LogSegments {
    /// The first record below offset `upto` whose timestamp is at or after `time`. Waits for the disk.
    ///
    /// # Errors
    /// `Corrupt`, and disk errors.
    pub fn offset_at(&self, time: Timestamp, upto: Offset) -> Result<Option<TimedOffset>, LogError> {
        let interval = self.core.index_interval();
        let start = self.core.start();
        for segment in self.timed_segments(interval) {
            if segment.facts().max_timestamp.is_some_and(|max| max < time) {
                continue;
            }

            let mut from = 0;
            loop {
                let found = segment.find_time(time, start, from, interval);
                let Some(located) = found.map_err(|error| scan_error(&segment, error))? else { break };
                if located.header.base_offset >= upto {
                    return Ok(None);
                }
                if let Some(found) = record_at(&segment, &located, time, start)? {
                    debug_assert!(found.offset >= start, "a lookup finds no deleted record");
                    return Ok((found.offset < upto).then_some(found));
                }

                debug_assert!(located.position >= from, "a search moves forward");
                from = located.end();
            }
        }
        Ok(None)
    }

    /// The first record with the maximum timestamp among the records below offset `upto`. Waits for the disk.
    ///
    /// # Errors
    /// `Corrupt`, and disk errors.
    pub fn latest_by_time(&self, upto: Offset) -> Result<Option<TimedOffset>, LogError> {
        let interval = self.core.index_interval();
        let start = self.core.start();
        let mut greatest = Timestamp::NONE;
        for segment in self.timed_segments(interval).iter().rev() {
            if segment.base < upto && segment.facts().max_timestamp.is_none_or(|max| max > greatest) {
                let found = segment.greatest_time(start, upto, interval);
                greatest = greatest.max(found.map_err(|error| scan_error(segment, error))?);
            }
        }

        if greatest.raw() < 0 { Ok(None) } else { self.offset_at(greatest, upto) }
    }

    /// Finds the record timestamps, which retention needs, of the segments for which an older version of
    /// Loggos stored only the timestamps in the batch headers. Scans those segments, and waits for the disk.
    pub fn learn_times(&self) {
        self.timed_segments(self.core.index_interval());
    }

    /// The log's segments, with their timestamps known. Segments for which an older version of Loggos stored
    /// only the batch headers' timestamps are scanned first. `interval` is `index.interval.bytes`.
    fn timed_segments(&self, interval: u64) -> Vec<Arc<Segment>> {
        let segments: Vec<Arc<Segment>> = self.read().clone();
        for segment in &segments {
            segment.learn_times(interval);
        }
        segments
    }
}

/// The first record of a batch whose timestamp is at or after `time`, and whose offset is at or after
/// `start`.
///
/// The batch comes from `find_time`, so it has a timestamp at or after `time`, and an offset at or after
/// `start`. With `LogAppendTime`, all records have the header's timestamp, and none needs to be read.
pub(super) fn record_at(
    segment: &Segment,
    located: &BatchPosition,
    time: Timestamp,
    start: Offset,
) -> Result<Option<TimedOffset>, LogError> {
    let header = located.header;
    let found = |offset, timestamp| TimedOffset { offset, timestamp, leader_epoch: header.leader_epoch };
    if header.timestamp_type() == TimestampType::LogAppendTime {
        return Ok(Some(found(header.base_offset.max(start), header.max_timestamp)));
    }

    let batch = segment.batch_at(located).map_err(|error| scan_error(segment, error))?;
    let corrupt = || LogError::Corrupt { path: segment.path().to_owned(), position: located.position };
    for record in batch.timestamps().map_err(|_| corrupt())? {
        let (offset, timestamp) = record.map_err(|_| corrupt())?;
        if timestamp >= time && offset >= start {
            return Ok(Some(found(offset, timestamp)));
        }
    }
    Ok(None)
}

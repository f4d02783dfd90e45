//! Matches the batches of a ShareFetch response with the offsets that were acquired. Pure.

use std::ops::RangeInclusive;

use loggos_protocol::batch::{BatchError, Record, records, split_any_format};
use loggos_protocol::kafka::messages::share_fetch_response::PartitionData;

/// What a member has acquired in one partition. Each offset is in exactly one of the lists.
#[derive(Debug, Default)]
pub struct Portion {
    /// The records, with their delivery counts.
    pub records: Vec<(Record, u16)>,
    /// The offsets that have no record, after compaction or as transaction markers.
    pub gaps: Vec<RangeInclusive<i64>>,
    /// The offsets whose batch is corrupt or missing. As gaps they would never be delivered.
    pub unread: Vec<RangeInclusive<i64>>,
    pub error: Option<BatchError>,
}

impl Portion {
    pub fn of(data: &PartitionData) -> Self {
        let mut ranges = Vec::from_iter(&data.acquired_records);
        ranges.sort_by_key(|range| range.first_offset);
        let is_acquired = |offset: i64| {
            let index = ranges.partition_point(|range| range.last_offset < offset);
            ranges.get(index).is_some_and(|range| range.first_offset <= offset)
        };

        let mut found = Vec::new();
        let mut read_end = 0;
        let mut read = || -> Result<(), BatchError> {
            for batch in split_any_format(data.records.clone().unwrap_or_default())? {
                batch.check_crc()?;
                if !batch.header.is_control() {
                    for record in records(&batch)? {
                        let record = record?;
                        if is_acquired(record.offset.raw()) {
                            found.push(record);
                        }
                    }
                }
                read_end = batch.header.next_offset().raw();
            }
            Ok(())
        };
        let mut portion = Self { error: read().err(), ..Self::default() };

        // A gap is never delivered again, so only offsets before `read_end` count as gaps: up to there,
        // every batch has passed its CRC and was read whole.
        let mut found = found.into_iter().peekable();
        for range in ranges {
            let mut next = range.first_offset;
            let last = range.last_offset.min(read_end.saturating_sub(1));
            while let Some(record) = found.next_if(|record| record.offset.raw() <= last) {
                let offset = record.offset.raw();
                if next < offset {
                    portion.gaps.push(next..=offset - 1);
                }
                portion.records.push((record, range.delivery_count.unsigned_abs()));
                next = offset + 1;
            }
            if next <= last {
                portion.gaps.push(next..=last);
            }

            let unread = range.first_offset.max(read_end)..=range.last_offset;
            if !unread.is_empty() {
                portion.unread.push(unread);
            }
        }
        portion
    }
}

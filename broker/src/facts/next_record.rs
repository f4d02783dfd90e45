//! Finds the record that a consumer at an offset gets next. Its age is the consumer's lag in seconds.

use loggos_protocol::batch::{self, Batch, BatchHeader, HEADER_LEN, TimestampType};
use loggos_protocol::facts::NextRecord;
use loggos_protocol::ids::Offset;

use crate::log::{Log, LogSlice};
use crate::partition::Partition;

/// Batches without a record for consumers that are skipped before the search gives up.
const SKIPPED_MAX: usize = 64;
/// A batch whose records are closer in time than this isn't decoded: its header gives the time.
const PRECISION_MS: i64 = 500;

/// The first record at or after `from`. Waits for the disk.
pub(super) fn find(partition: &Partition, from: Offset) -> NextRecord {
    search(partition, from).unwrap_or(NextRecord::Unknown)
}

fn search(partition: &Partition, from: Offset) -> Option<NextRecord> {
    let (log, end) = (partition.log(), partition.high_watermark());
    let mut from = from.max(log.log_start());
    for _ in 0..SKIPPED_MAX {
        let Some(slice) = log.read(from, end, (1, true)).ok()? else { return Some(NextRecord::None) };
        let mut bytes = [0; HEADER_LEN];
        slice.file().read_exact_at(&mut bytes, slice.position()).ok()?;
        let header = BatchHeader::decode(&bytes).ok()?;
        if !header.is_control() && !is_aborted(log, &header) {
            match within(&slice, &header, from)? {
                NextRecord::None => {}
                found => return Some(found),
            }
        }
        from = header.next_offset();
    }
    None
}

fn is_aborted(log: &Log, header: &BatchHeader) -> bool {
    let overlapping =
        || log.aborted_transactions(header.base_offset..header.next_offset()).unwrap_or_default();
    header.is_transactional() && overlapping().iter().any(|aborted| aborted.producer_id == header.producer_id)
}

fn within(slice: &LogSlice, header: &BatchHeader, from: Offset) -> Option<NextRecord> {
    let spread = header.max_timestamp.raw().saturating_sub(header.base_timestamp.raw());
    let has_one_time =
        header.timestamp_type() == TimestampType::LogAppendTime || (0..PRECISION_MS).contains(&spread);
    let has_no_gaps = header.last_offset_delta.checked_add(1) == Some(header.record_count);
    if has_one_time && has_no_gaps {
        return Some(NextRecord::Found {
            offset: from.max(header.base_offset),
            timestamp: header.max_timestamp,
        });
    }
    for record in batch::records(&Batch::from_bytes(&slice.read().ok()?).ok()?).ok()? {
        let record = record.ok()?;
        if record.offset >= from {
            return Some(NextRecord::Found { offset: record.offset, timestamp: record.timestamp });
        }
    }
    Some(NextRecord::None)
}

//! The checks that a producer's bytes must pass before they are appended: those of Kafka's `UnifiedLog` and
//! `LogValidator` that need no decompression.
//!
//! The order is Kafka's, so that the same invalid batch gets the same code. Kafka also decompresses each
//! batch and checks each record's bytes, timestamp and offset delta. Those checks are left out: the CRC
//! covers the producer's own bytes, a consumer checks them again, and the broker doesn't read payloads
//! (decision 0003). The exception is a batch whose header omits the max timestamp, as some clients do:
//! it is computed from the records and put into the header, as in Kafka.

use bytes::Bytes;

use super::{Batch, split};
use super::{BatchError, InvalidBatch};
use crate::ids::{Offset, ProducerId, Timestamp};

/// The limits set by the topic and by the sender's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The topic's `max.message.bytes`: the largest batch, header included.
    pub max_batch_bytes: usize,
    /// The earliest timestamp allowed (`message.timestamp.before.max.ms` before now).
    pub min_timestamp: Timestamp,
    /// The latest timestamp allowed (`message.timestamp.after.max.ms` after now).
    pub max_timestamp: Timestamp,
    /// Whether the sender is a leader whose log we copy: many batches, any base offset, control batches, gaps
    /// that compaction left, and no limit on size or time, for these were checked when the leader took them.
    pub replicated: bool,
    /// Whether producers choose their batches' offsets, and may skip some. Otherwise the base offset is 0.
    pub offsets_given: bool,
}

impl Limits {
    /// Limits for a producer on a topic with `max.message.bytes=max_batch_bytes` and any timestamp.
    pub const fn produced(max_batch_bytes: usize) -> Self {
        Self {
            max_batch_bytes,
            min_timestamp: Timestamp::new(i64::MIN),
            max_timestamp: Timestamp::new(i64::MAX),
            replicated: false,
            offsets_given: false,
        }
    }

    /// The limits that a follower applies to its leader's batches.
    pub const fn replicated() -> Self {
        Self { replicated: true, ..Self::produced(usize::MAX) }
    }

    /// These limits for a topic whose producers give the offsets.
    #[must_use]
    pub const fn with_offsets_given(self, offsets_given: bool) -> Self {
        Self { offsets_given, ..self }
    }

    /// These limits with timestamps from `min` to `max` only.
    #[must_use]
    pub const fn with_timestamps(self, min: Timestamp, max: Timestamp) -> Self {
        Self { min_timestamp: min, max_timestamp: max, ..self }
    }
}

/// Walks `bytes` and checks every batch; the batches share the memory of `bytes`.
///
/// From a producer there must be exactly one batch and nothing after it. From a leader a last batch that is
/// truncated by the fetch's byte limit is left out, and no batch at all is fine.
///
/// # Errors
/// The first thing that is wrong; none is worth a retry with the same bytes.
pub fn validate(bytes: Bytes, limits: &Limits) -> Result<Vec<Batch>, BatchError> {
    if limits.replicated {
        return split(bytes).map(|batch| batch.and_then(replicated)).collect();
    }

    let mut batch = match Batch::from_bytes(&bytes) {
        Err(BatchError::Cut { available: 0, .. }) => return Err(InvalidBatch::Empty.into()),
        other => other?,
    };
    if batch.len() != bytes.len() {
        return Err(InvalidBatch::SeveralBatches.into());
    }

    produced(&mut batch, limits)?;
    Ok(vec![batch])
}

fn replicated(batch: Batch) -> Result<Batch, BatchError> {
    batch.check_crc()?;

    let header = &batch.header;
    let possible =
        header.last_offset_delta >= 0 && header.record_count >= 0 && header.base_offset >= Offset::ZERO;
    if !possible || header.record_count.saturating_sub(1) > header.last_offset_delta {
        return Err(InvalidBatch::Count.into());
    }
    Ok(batch)
}

fn produced(batch: &mut Batch, limits: &Limits) -> Result<(), BatchError> {
    let header = &batch.header;
    let misplaced = if limits.offsets_given {
        header.base_offset < Offset::ZERO
    } else {
        header.base_offset != Offset::ZERO
    };
    // No source reaches the upper half, and there the log's end could overflow.
    if misplaced || header.base_offset.raw() > i64::MAX / 2 {
        return Err(InvalidBatch::BaseOffset.into());
    }
    if batch.len() > limits.max_batch_bytes {
        return Err(BatchError::TooLarge { length: batch.len(), limit: limits.max_batch_bytes });
    }

    batch.check_crc()?;
    header.compression()?;
    if header.attributes.has_unknown_bits() || header.attributes.has_delete_horizon() {
        return Err(InvalidBatch::Attributes.into());
    }

    if limits.offsets_given && is_padding(batch) {
        return Ok(());
    }
    if header.record_count <= 0 {
        return Err(InvalidBatch::Empty.into());
    }
    // The count is one more than the last delta. It is positive here, so the subtraction can't overflow.
    let skips_offsets =
        limits.offsets_given && (header.record_count..i32::MAX).contains(&header.last_offset_delta);
    if header.record_count - 1 != header.last_offset_delta && !skips_offsets {
        return Err(InvalidBatch::Count.into());
    }

    if header.is_control() {
        return Err(InvalidBatch::Control.into());
    }
    check_producer(batch)?;

    batch.complete_times()?;
    let first = batch.header.base_timestamp;
    let greatest = batch.header.max_timestamp;
    // Records without any time are neither too old nor too new.
    if greatest > limits.max_timestamp || (greatest != Timestamp::NONE && first < limits.min_timestamp) {
        return Err(InvalidBatch::Timestamp.into());
    }
    Ok(())
}

/// Whether a batch only stands for offsets without a record, as a mirror sends it.
fn is_padding(batch: &Batch) -> bool {
    let header = &batch.header;
    (0..i32::MAX).contains(&header.last_offset_delta)
        && *batch == Batch::placeholder(header.base_offset, header.last_offset_delta, header.leader_epoch)
}

fn check_producer(batch: &Batch) -> Result<(), InvalidBatch> {
    let header = &batch.header;
    if !header.has_producer() {
        return if header.is_transactional() { Err(InvalidBatch::Transactional) } else { Ok(()) };
    }

    let numbered = header.producer_epoch.raw() >= 0 && header.base_sequence.raw() >= 0;
    if header.producer_id < ProducerId::new(0) || !numbered {
        return Err(InvalidBatch::Producer);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, BatchOptions, Compression, RecordView};

    /// A batch whose header names the first record's time alone.
    fn without_greatest(compression: Compression, times: &[i64]) -> Batch {
        let mut builder = BatchBuilder::new(BatchOptions { compression, ..BatchOptions::default() });
        for time in times {
            builder.push(&RecordView { timestamp: Timestamp::new(*time), ..RecordView::default() });
        }
        let mut batch = builder.build();
        batch.header.max_timestamp = Timestamp::NONE;
        batch.seal();
        batch
    }

    #[test]
    fn a_greatest_time_that_a_client_leaves_out_is_that_of_its_records() {
        let limits = Limits::produced(1 << 20);
        for codec in Compression::ALL {
            let batch = without_greatest(codec, &[20, 50, 30]);
            let taken = validate(batch.to_bytes(), &limits).expect("as Kafka takes it").remove(0);
            assert_eq!(taken.header.max_timestamp, Timestamp::new(50), "{codec}");
            assert_eq!(taken.payload, batch.payload, "the records stay as they are");
            taken.check_crc().expect("sealed anew");
            let late = limits.with_timestamps(Timestamp::new(0), Timestamp::new(49));
            let rejected = validate(batch.to_bytes(), &late);
            assert_eq!(rejected, Err(InvalidBatch::Timestamp.into()), "{codec}: it counts for the limits");
        }
    }

    #[test]
    fn only_given_offsets_may_be_padded_and_only_with_a_blank_batch() {
        let ordinary = Limits::produced(1 << 20);
        let given = ordinary.with_offsets_given(true);
        let padding = |delta| Batch::placeholder(Offset::ZERO, delta, crate::ids::LeaderEpoch::NONE);
        assert_eq!(validate(padding(4).to_bytes(), &given), Ok(vec![padding(4)]));
        let mut with_payload = Batch { payload: Bytes::from_static(b"x"), ..padding(4) };
        with_payload.seal();
        for (batch, limits) in
            [(padding(4), ordinary), (padding(-1), given), (padding(i32::MAX), given), (with_payload, given)]
        {
            assert_eq!(validate(batch.to_bytes(), &limits), Err(InvalidBatch::Empty.into()));
        }
    }

    #[test]
    fn records_without_any_time_are_neither_too_old_nor_too_new() {
        let limits = Limits::produced(1 << 20).with_timestamps(Timestamp::new(1000), Timestamp::new(2000));
        let batch = without_greatest(Compression::None, &[-1, -1]);
        // librdkafka begins its search for the greatest time at 0.
        let mut of_1970 = batch.clone();
        of_1970.header.max_timestamp = Timestamp::new(0);
        of_1970.seal();
        for sent in [&batch, &of_1970] {
            assert_eq!(validate(sent.to_bytes(), &limits), Ok(vec![batch.clone()]));
        }
    }

    #[test]
    fn what_can_not_be_unpacked_is_rejected_only_where_it_must_be_looked_at() {
        let mut batch = without_greatest(Compression::Gzip, &[7]);
        batch.payload = bytes::Bytes::from_static(b"not gzip");
        batch.seal();
        let limits = Limits::produced(1 << 20);
        assert_eq!(validate(batch.to_bytes(), &limits), Err(BatchError::Decompress));
        batch.header.max_timestamp = Timestamp::new(7);
        batch.seal();
        assert_eq!(validate(batch.to_bytes(), &limits), Ok(vec![batch]));
    }
}

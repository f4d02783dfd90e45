//! The checks of a batch's header and CRC. Their order is that of Kafka's `UnifiedLog` and `LogValidator`, so
//! that the same invalid batch gets the same code. A leader then [walks](super::walk()) the records.

use bytes::{Buf, Bytes};

use super::{Batch, BatchError, BatchHeader, BatchView, HEADER_LEN, InvalidBatch, scan};
use crate::ids::{Offset, ProducerId};

/// The limits that a topic sets for its producers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The topic's `max.message.bytes`: the largest batch, header included.
    pub max_batch_bytes: usize,
    /// Whether producers choose their batches' offsets, and may skip some. Otherwise the base offset is 0.
    pub offsets_given: bool,
}

impl Limits {
    /// Limits for a producer on a topic with `max.message.bytes=max_batch_bytes`.
    pub const fn produced(max_batch_bytes: usize) -> Self {
        Self { max_batch_bytes, offsets_given: false }
    }

    /// These limits for a topic whose producers give the offsets.
    #[must_use]
    pub const fn with_offsets_given(self, offsets_given: bool) -> Self {
        Self { offsets_given, ..self }
    }
}

/// Checks that a producer's `bytes` are exactly one valid batch, which then takes over their memory.
///
/// # Errors
/// The first thing that is wrong; none is worth a retry with the same bytes.
pub fn validate(mut bytes: Bytes, limits: &Limits) -> Result<Batch, BatchError> {
    if bytes.is_empty() {
        return Err(InvalidBatch::Empty.into());
    }

    let header = BatchHeader::decode(&bytes)?;
    let needed = header.total_len();
    if bytes.len() < needed {
        return Err(BatchError::Cut { needed, available: bytes.len() });
    }
    if bytes.len() > needed {
        return Err(InvalidBatch::SeveralBatches.into());
    }

    check_produced(&BatchView { header, position: 0, bytes: &bytes }, limits)?;
    bytes.advance(HEADER_LEN);
    Ok(Batch { header, payload: bytes })
}

/// Checks the batches that a leader has sent, which then share the memory of `bytes`. They may have any size
/// and base offset, be control batches, and have the gaps that compaction leaves. A last batch that the
/// fetch's byte limit has truncated is left out.
///
/// # Errors
/// The first thing that is wrong.
pub fn validate_replicated(bytes: &Bytes) -> Result<Vec<Batch>, BatchError> {
    let mut batches = Vec::new();
    for view in scan(bytes) {
        let view = view?;
        view.check_crc()?;

        let header = view.header;
        let possible =
            header.last_offset_delta >= 0 && header.record_count >= 0 && header.base_offset >= Offset::ZERO;
        if !possible || header.record_count.saturating_sub(1) > header.last_offset_delta {
            return Err(InvalidBatch::Count.into());
        }
        batches.push(Batch { header, payload: bytes.slice_ref(&view.bytes[HEADER_LEN..]) });
    }
    Ok(batches)
}

fn check_produced(batch: &BatchView<'_>, limits: &Limits) -> Result<(), BatchError> {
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
    if batch.bytes.len() > limits.max_batch_bytes {
        return Err(BatchError::TooLarge { length: batch.bytes.len(), limit: limits.max_batch_bytes });
    }

    batch.check_crc()?;
    header.compression()?;
    if header.attributes.has_unknown_bits() || header.attributes.has_delete_horizon() {
        return Err(InvalidBatch::Attributes.into());
    }

    if limits.offsets_given && is_padding(header) {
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
    Ok(check_producer(header)?)
}

/// Whether a batch only stands for offsets without a record, as a mirror sends it. A placeholder has no
/// payload, so its header is all that there is to compare.
fn is_padding(header: &BatchHeader) -> bool {
    (0..i32::MAX).contains(&header.last_offset_delta)
        && *header
            == Batch::placeholder(header.base_offset, header.last_offset_delta, header.leader_epoch).header
}

fn check_producer(header: &BatchHeader) -> Result<(), InvalidBatch> {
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

    #[test]
    fn only_given_offsets_may_be_padded_and_only_with_a_blank_batch() {
        let ordinary = Limits::produced(1 << 20);
        let given = ordinary.with_offsets_given(true);
        let padding = |delta| Batch::placeholder(Offset::ZERO, delta, crate::ids::LeaderEpoch::NONE);
        assert_eq!(validate(padding(4).to_bytes(), &given), Ok(padding(4)));
        let mut with_payload = Batch { payload: Bytes::from_static(b"x"), ..padding(4) };
        with_payload.seal();
        for (batch, limits) in
            [(padding(4), ordinary), (padding(-1), given), (padding(i32::MAX), given), (with_payload, given)]
        {
            assert_eq!(validate(batch.to_bytes(), &limits), Err(InvalidBatch::Empty.into()));
        }
    }
}

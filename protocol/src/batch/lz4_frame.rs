//! LZ4's frame around its blocks, as Kafka's Java client reads it: a single frame of independent blocks.
//!
//! lz4_flex has a reader of frames too. For each frame it clears a buffer of the greatest block size, which
//! is 4 MiB from Go's clients, however small the batch is.

#![cfg_attr(not(feature = "lz4"), allow(unused))]

use bytes::Buf;
use twox_hash::XxHash32;

use super::BatchError;

const MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// Where the descriptor begins, with its flags.
pub(super) const DESCRIPTOR_AT: usize = MAGIC.len();

const VERSION_1: u8 = 1 << 6;
const INDEPENDENT_BLOCKS: u8 = 1 << 5;
const BLOCK_CHECKSUMS: u8 = 1 << 4;
const CONTENT_SIZE: u8 = 1 << 3;
const CONTENT_CHECKSUM: u8 = 1 << 2;

/// In a block's length, this bit says that the block isn't compressed.
const STORED_BLOCK: u32 = 1 << 31;
/// No block expands by more: each further byte of a match's length adds 255.
const RATIO_MAX: usize = 255;
/// A compressed block must end with so many literals, unless it has no match.
const LAST_LITERALS: usize = 5;

/// A cursor over the blocks of a frame.
pub(super) struct Lz4Frame<'a> {
    /// What follows the last block that was read.
    rest: &'a [u8],
    block_bytes_max: usize,
    has_block_checksums: bool,
    is_from_producer: bool,
    /// The bytes that are still to come, if the frame states its size.
    content_left: Option<u64>,
    content_hasher: Option<XxHash32>,
}

impl<'a> Lz4Frame<'a> {
    /// `None` unless `packed` begins with a descriptor that Java takes.
    ///
    /// Java checks neither the content's size nor its checksum, so Kafka stores frames in which they are
    /// wrong. They are checked only in a frame that `is_from_producer`, because librdkafka would fail on it.
    pub(super) fn open(packed: &'a [u8], is_from_producer: bool) -> Option<Self> {
        let (checksum_at, checksum) = descriptor_checksum(packed)?;
        let (head, mut rest) = packed.split_at_checked(checksum_at)?;
        let [flags, block_size, ref content_size @ ..] = *head.strip_prefix(&MAGIC)? else { return None };

        let required_flags = flags & !(BLOCK_CHECKSUMS | CONTENT_SIZE | CONTENT_CHECKSUM);
        if required_flags != VERSION_1 | INDEPENDENT_BLOCKS || rest.try_get_u8().ok()? != checksum {
            return None;
        }

        let block_bytes_max = match block_size {
            0x40 => 64 << 10,
            0x50 => 256 << 10,
            0x60 => 1 << 20,
            0x70 => 4 << 20,
            _ => return None,
        };
        // To liblz4, a size of 0 is an unknown one.
        let content_left = content_size.try_into().ok().map(u64::from_le_bytes).filter(|size| *size > 0);
        let checks_content = is_from_producer && flags & CONTENT_CHECKSUM != 0;
        Some(Self {
            rest,
            block_bytes_max,
            has_block_checksums: flags & BLOCK_CHECKSUMS != 0,
            is_from_producer,
            content_left: if is_from_producer { content_left } else { None },
            content_hasher: checks_content.then(|| XxHash32::with_seed(0)),
        })
    }

    /// Decompresses the next block to the front of `buffer`, and returns its length; `None` after the last.
    #[cfg(feature = "lz4")]
    pub(super) fn next_block(&mut self, buffer: &mut Vec<u8>) -> Result<Option<usize>, BatchError> {
        use std::hash::Hasher;

        let stated = self.take_u32()?;
        let packed_len = (stated & !STORED_BLOCK) as usize;
        if packed_len == 0 {
            if self.is_from_producer {
                self.check_end(stated)?;
            }
            return Ok(None);
        }
        if packed_len > self.block_bytes_max {
            return Err(BatchError::Decompress);
        }

        let block = self.rest.split_off(..packed_len).ok_or(BatchError::Decompress)?;
        if self.has_block_checksums && self.take_u32()? != XxHash32::oneshot(0, block) {
            return Err(BatchError::Decompress);
        }

        let room = super::spares::room(buffer, self.block_bytes_max.min(packed_len * RATIO_MAX));
        let length = if stated & STORED_BLOCK == 0 {
            lz4_flex::block::decompress_into(block, room).map_err(|_| BatchError::Decompress)?
        } else {
            room[..packed_len].copy_from_slice(block);
            packed_len
        };
        if self.is_from_producer && !is_portable_block(block, &room[..length]) {
            return Err(BatchError::Decompress);
        }

        if let Some(left) = &mut self.content_left {
            *left = left.checked_sub(length as u64).ok_or(BatchError::Decompress)?;
        }
        if let Some(hasher) = &mut self.content_hasher {
            hasher.write(&room[..length]);
        }
        Ok(Some(length))
    }

    /// Checks the end of a producer's frame, which Java reads more leniently than librdkafka.
    fn check_end(&mut self, end_mark: u32) -> Result<(), BatchError> {
        // To librdkafka, an end mark with the bit of a stored block is an empty block.
        if end_mark != 0 || self.content_left.is_some_and(|left| left > 0) {
            return Err(BatchError::Decompress);
        }
        if let Some(hasher) = self.content_hasher.take()
            && self.take_u32()? != hasher.finish_32()
        {
            return Err(BatchError::Decompress);
        }
        if self.rest.is_empty() { Ok(()) } else { Err(BatchError::Decompress) }
    }

    fn take_u32(&mut self) -> Result<u32, BatchError> {
        self.rest.try_get_u32_le().map_err(|_| BatchError::Decompress)
    }
}

/// Whether Java and librdkafka read a `block` that lz4_flex has decompressed to `plain`. Java fails on an
/// empty block, and liblz4 on one with too few last literals. Those are the same bytes in both forms.
fn is_portable_block(block: &[u8], plain: &[u8]) -> bool {
    !plain.is_empty() && block.ends_with(&plain[plain.len().saturating_sub(LAST_LITERALS)..])
}

/// Where the checksum of a frame's descriptor belongs, and its right value.
pub(super) fn descriptor_checksum(frame: &[u8]) -> Option<(usize, u8)> {
    let has_size = frame.get(DESCRIPTOR_AT)? & CONTENT_SIZE != 0;
    let checksum_at = DESCRIPTOR_AT + if has_size { 10 } else { 2 };
    let hash = XxHash32::oneshot(0, frame.get(DESCRIPTOR_AT..checksum_at)?);
    Some((checksum_at, (hash >> 8) as u8))
}

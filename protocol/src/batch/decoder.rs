//! Decompresses the four codecs chunk by chunk, with buffers and contexts that outlast a batch.
//!
//! Decompression stops at a limit, because a few kilobytes can expand to gigabytes.
//!
//! Java and librdkafka disagree about unusual streams. A leader takes from a producer only what both read.
//! From a log, everything is read that Java reads, because Kafka stores that.

// A build without some codecs leaves their constants and helpers unused.
#![cfg_attr(not(all(feature = "gzip", feature = "snappy", feature = "lz4", feature = "zstd")), allow(unused))]

use std::io::Read;
use std::mem;
use std::ops::Range;

use bytes::{Buf, Bytes};

use super::BatchError;
use super::codec::XERIAL_HEADER;
use super::gzip_header;
use super::header::Compression;
use super::lz4_frame::Lz4Frame;
use super::spares::{Spares, room};

/// The length of the prefix that distinguishes xerial's framing from a bare block; the versions after it may
/// grow.
const XERIAL_MAGIC: usize = 8;
/// Between blocks, Java tells a further header from a block's length by these bytes.
const XERIAL_LENGTH_BYTES: usize = size_of::<u32>();
/// No snappy block expands by more: three bytes copy at most 64.
const SNAPPY_RATIO_MAX: usize = 22;
/// The bytes of a chunk, where the codec leaves the choice. They fit into a processor's second cache.
const STEP_BYTES: usize = 256 << 10;
/// A zstd frame that states a size of up to so many bytes is one chunk, which saves a copy out of its window.
/// It is more than librdkafka's `batch.size`.
const WHOLE_FRAME_BYTES: u64 = 1 << 20;
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
/// A zstd frame with this flag has no window descriptor.
const ZSTD_SINGLE_SEGMENT: u8 = 1 << 5;
/// The descriptor of the largest window that Java reads, 128 MiB.
const ZSTD_WINDOW_DESCRIPTOR_MAX: u8 = 17 << 3;
/// Only a block of snappy can be a larger chunk.
const LARGE_BLOCK_BYTES: usize = 4 << 20;

static WORKSPACES: Spares<Workspace> = Spares::new();

/// Decompresses `packed`; data that isn't compressed is shared, not copied.
///
/// # Errors
/// `Decompress` for bytes that the codec can't read, `Bomb` once more than `limit` bytes come out.
pub fn decompress(codec: Compression, packed: &Bytes, limit: usize) -> Result<Bytes, BatchError> {
    if codec == Compression::None {
        return Ok(packed.clone());
    }

    let mut decoder = Decoder::new(codec, packed, limit)?;
    let mut plain = Vec::new();
    while decoder.append(&mut plain, usize::MAX)? {}
    Ok(plain.into())
}

/// The memory that decompression needs.
#[derive(Default)]
struct Workspace {
    /// Outside the current chunk, it has the bytes of earlier batches.
    buffer: Vec<u8>,
    #[cfg(feature = "gzip")]
    gzip: Option<Box<sirocco::inflate::Decoder>>,
    #[cfg(feature = "zstd")]
    zstd: Option<zstd::zstd_safe::DCtx<'static>>,
}

/// What is left of the compressed bytes.
enum Source<'a> {
    Ended,
    #[cfg(feature = "gzip")]
    Gzip {
        rest: &'a [u8],
        position: GzipPosition,
        is_first_member: bool,
    },
    SnappyBlock(&'a [u8]),
    /// What follows xerial's first header, or a block.
    #[cfg(feature = "snappy")]
    Xerial(&'a [u8]),
    #[cfg(feature = "lz4")]
    Lz4(Lz4Frame<'a>),
    /// A frame that Java can't read, such as one of linked blocks. Brokers before 0.9.0 have stored those.
    #[cfg(feature = "lz4")]
    Lz4Unportable(Box<lz4_flex::frame::FrameDecoder<&'a [u8]>>),
    #[cfg(feature = "zstd")]
    Zstd {
        rest: &'a [u8],
        is_in_frame: bool,
        is_first_frame: bool,
    },
}

#[derive(Clone, Copy)]
enum GzipPosition {
    BetweenMembers,
    /// The member's output so far ends here in the buffer.
    InMember {
        end: usize,
    },
}

/// A cursor over decompressed bytes.
pub(super) struct Decoder<'a> {
    source: Source<'a>,
    workspace: Workspace,
    /// The part of the workspace's buffer that is decompressed and not consumed.
    unread: Range<usize>,
    is_from_producer: bool,
    limit: usize,
    /// The bytes of all chunks so far.
    total: usize,
}

impl<'a> Decoder<'a> {
    /// Reads whatever a log may hold. `codec` is not `None`.
    pub(super) fn new(codec: Compression, packed: &'a [u8], limit: usize) -> Result<Self, BatchError> {
        Self::open(codec, packed, limit, false)
    }

    /// As [`Decoder::new`], but reads only what Java and librdkafka both can.
    pub(super) fn for_producer(
        codec: Compression,
        packed: &'a [u8],
        limit: usize,
    ) -> Result<Self, BatchError> {
        Self::open(codec, packed, limit, true)
    }

    fn open(
        codec: Compression,
        packed: &'a [u8],
        limit: usize,
        is_from_producer: bool,
    ) -> Result<Self, BatchError> {
        let source = match codec {
            #[cfg(feature = "gzip")]
            Compression::Gzip => {
                Source::Gzip { rest: packed, position: GzipPosition::BetweenMembers, is_first_member: true }
            }
            #[cfg(feature = "snappy")]
            Compression::Snappy if is_xerial_header(packed) => {
                Source::Xerial(packed.get(XERIAL_HEADER.len()..).ok_or(BatchError::Decompress)?)
            }
            #[cfg(feature = "snappy")]
            Compression::Snappy => Source::SnappyBlock(packed),
            #[cfg(feature = "lz4")]
            Compression::Lz4 => match Lz4Frame::open(packed, is_from_producer) {
                Some(frame) => Source::Lz4(frame),
                None if is_from_producer => return Err(BatchError::Decompress),
                None => Source::Lz4Unportable(Box::new(lz4_flex::frame::FrameDecoder::new(packed))),
            },
            #[cfg(feature = "zstd")]
            Compression::Zstd => Source::Zstd { rest: packed, is_in_frame: false, is_first_frame: true },
            _ => return Err(BatchError::Codec { codec: codec.code() }),
        };

        let workspace = WORKSPACES.take().unwrap_or_default();
        Ok(Self { source, workspace, unread: 0..0, is_from_producer, limit, total: 0 })
    }

    /// What is left of the current chunk.
    pub(super) fn unread(&self) -> &[u8] {
        &self.workspace.buffer[self.unread.clone()]
    }

    pub(super) fn consume(&mut self, bytes: usize) {
        debug_assert!(bytes <= self.unread.len());
        self.unread.start += bytes;
    }

    /// The decompressed bytes so far.
    pub(super) const fn total(&self) -> usize {
        self.total
    }

    /// Replaces the current chunk with the next, which isn't empty. Returns false at the stream's end.
    pub(super) fn next_chunk(&mut self) -> Result<bool, BatchError> {
        self.unread = 0..0;
        while !matches!(self.source, Source::Ended) {
            let chunk = self.decode()?;
            self.check_limit(chunk.len())?;
            self.total += chunk.len();

            if !chunk.is_empty() {
                self.unread = chunk;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Appends up to `step` bytes, or one large block of snappy. Returns false at the stream's end.
    pub(super) fn append(&mut self, plain: &mut Vec<u8>, step: usize) -> Result<bool, BatchError> {
        if self.unread.is_empty() && !self.next_chunk()? {
            return Ok(false);
        }

        // A block of many megabytes must not be in memory twice.
        if plain.is_empty() && self.unread.start == 0 && self.unread.end > LARGE_BLOCK_BYTES {
            *plain = mem::take(&mut self.workspace.buffer);
            plain.truncate(self.unread.end);
            self.unread = 0..0;
            return Ok(true);
        }

        let count = step.min(self.unread.len());
        plain.extend_from_slice(&self.unread()[..count]);
        self.consume(count);
        Ok(true)
    }

    fn check_limit(&self, further_bytes: usize) -> Result<(), BatchError> {
        if further_bytes > self.limit - self.total {
            return Err(BatchError::Bomb { limit: self.limit });
        }
        Ok(())
    }

    /// Takes a step, which shortens the source or yields a chunk. Returns where that is in the buffer.
    fn decode(&mut self) -> Result<Range<usize>, BatchError> {
        // Each step puts the source back, unless the source has ended or failed.
        match mem::replace(&mut self.source, Source::Ended) {
            Source::Ended => Ok(0..0),
            #[cfg(feature = "gzip")]
            Source::Gzip { rest, position, is_first_member } => {
                self.decode_gzip(rest, position, is_first_member)
            }
            #[cfg(feature = "snappy")]
            Source::SnappyBlock(block) => self.decode_snappy(block),
            #[cfg(feature = "snappy")]
            Source::Xerial(rest) => self.decode_xerial(rest),
            #[cfg(feature = "lz4")]
            Source::Lz4(frame) => self.decode_lz4(frame),
            #[cfg(feature = "lz4")]
            Source::Lz4Unportable(reader) => self.decode_unportable_lz4(reader),
            #[cfg(feature = "zstd")]
            Source::Zstd { rest, is_in_frame, is_first_frame } => {
                self.decode_zstd(rest, is_in_frame, is_first_frame)
            }
            #[cfg(not(feature = "snappy"))]
            Source::SnappyBlock(_) => unreachable!("`new` refuses a codec whose feature is off"),
        }
    }

    /// Ends a stream before bytes that Java ignores, and that a leader refuses.
    const fn ignore_tail(&self) -> Result<Range<usize>, BatchError> {
        if self.is_from_producer { Err(BatchError::Decompress) } else { Ok(0..0) }
    }

    #[cfg(feature = "gzip")]
    fn decode_gzip(
        &mut self,
        mut rest: &'a [u8],
        position: GzipPosition,
        is_first_member: bool,
    ) -> Result<Range<usize>, BatchError> {
        use sirocco::inflate::{self, MIN_BUFFER_LEN};

        let is_between_members = matches!(position, GzipPosition::BetweenMembers);
        if is_between_members && !is_first_member && gzip_header::skip(rest).is_none() {
            return self.ignore_tail();
        }

        let Workspace { buffer, gzip, .. } = &mut self.workspace;
        let inflater = gzip.get_or_insert_with(|| Box::new(inflate::Decoder::new(sirocco::Format::Gzip)));
        // The buffer is the stream's window too, so its length is the same in every step.
        let buffer = room(buffer, self.limit.clamp(2 * MIN_BUFFER_LEN, STEP_BYTES));
        let start = match position {
            GzipPosition::BetweenMembers => {
                inflater.reset();
                if !self.is_from_producer && gzip_header::has_reserved_flags(rest) {
                    rest = gzip_header::skip(rest).ok_or(BatchError::Decompress)?;
                    let _without_output = inflater
                        .decompress(&gzip_header::PLAIN, buffer, false)
                        .map_err(|_| BatchError::Decompress)?;
                }
                0
            }
            GzipPosition::InMember { end } => end - inflater.make_room(buffer),
        };

        let progress = inflater.decompress(rest, buffer, true).map_err(|_| BatchError::Decompress)?;
        // librdkafka reads only the first member, and reports no error for the records that it misses.
        if self.is_from_producer && !is_first_member && !progress.output.is_empty() {
            return Err(BatchError::Decompress);
        }

        let rest = &rest[progress.consumed..];
        let end = start + progress.output.len();
        if !progress.done {
            self.source = Source::Gzip { rest, position: GzipPosition::InMember { end }, is_first_member };
        } else if !rest.is_empty() {
            self.source =
                Source::Gzip { rest, position: GzipPosition::BetweenMembers, is_first_member: false };
        }
        Ok(start..end)
    }

    #[cfg(feature = "snappy")]
    fn decode_xerial(&mut self, mut rest: &'a [u8]) -> Result<Range<usize>, BatchError> {
        // Streams that were concatenated repeat the header between blocks, and librdkafka fails on that.
        let chunk = if is_xerial_header(rest) && !self.is_from_producer {
            rest = rest.get(XERIAL_HEADER.len()..).ok_or(BatchError::Decompress)?;
            0..0
        } else if rest.len() < XERIAL_LENGTH_BYTES || rest.starts_with(&XERIAL_HEADER[..XERIAL_LENGTH_BYTES])
        {
            return self.ignore_tail();
        } else {
            let length = rest.get_u32() as usize;
            self.decode_snappy(rest.split_off(..length).ok_or(BatchError::Decompress)?)?
        };

        if !rest.is_empty() {
            self.source = Source::Xerial(rest);
        }
        Ok(chunk)
    }

    #[cfg(feature = "snappy")]
    fn decode_snappy(&mut self, block: &[u8]) -> Result<Range<usize>, BatchError> {
        let length = snap::raw::decompress_len(block).map_err(|_| BatchError::Decompress)?;
        self.check_limit(length)?;
        if length / SNAPPY_RATIO_MAX > block.len() {
            return Err(BatchError::Decompress);
        }

        let buffer = room(&mut self.workspace.buffer, length);
        snap::raw::Decoder::new().decompress(block, buffer).map_err(|_| BatchError::Decompress)?;
        Ok(0..length)
    }

    #[cfg(feature = "lz4")]
    fn decode_lz4(&mut self, mut frame: Lz4Frame<'a>) -> Result<Range<usize>, BatchError> {
        match frame.next_block(&mut self.workspace.buffer)? {
            Some(length) => {
                self.source = Source::Lz4(frame);
                Ok(0..length)
            }
            None => Ok(0..0),
        }
    }

    #[cfg(feature = "lz4")]
    fn decode_unportable_lz4(
        &mut self,
        mut reader: Box<lz4_flex::frame::FrameDecoder<&'a [u8]>>,
    ) -> Result<Range<usize>, BatchError> {
        let buffer = room(&mut self.workspace.buffer, STEP_BYTES);
        let length = reader.read(buffer).map_err(|_| BatchError::Decompress)?;
        if length > 0 {
            self.source = Source::Lz4Unportable(reader);
        }
        Ok(0..length)
    }

    #[cfg(feature = "zstd")]
    fn decode_zstd(
        &mut self,
        rest: &'a [u8],
        is_in_frame: bool,
        is_first_frame: bool,
    ) -> Result<Range<usize>, BatchError> {
        use zstd::zstd_safe::{DCtx, InBuffer, OutBuffer, ResetDirective, get_frame_content_size};

        let Workspace { buffer, zstd, .. } = &mut self.workspace;
        let context = zstd.get_or_insert_with(DCtx::create);
        let mut step = STEP_BYTES;
        if !is_in_frame {
            // zstd checks the window only in steps, as Java reads, and not for a frame that is one chunk.
            if self.is_from_producer && has_large_zstd_window(rest) {
                return Err(BatchError::Decompress);
            }

            context.reset(ResetDirective::SessionOnly).map_err(|_| BatchError::Decompress)?;
            if let Ok(Some(size @ 1..=WHOLE_FRAME_BYTES)) = get_frame_content_size(rest) {
                step = size as usize;
            }
        }

        // One byte more than the limit tells data that exceeds it from data that ends there.
        let step = step.min((self.limit - self.total).saturating_add(1));
        let mut input = InBuffer::around(rest);
        let mut output = OutBuffer::around(room(buffer, step));
        let wanted =
            context.decompress_stream(&mut output, &mut input).map_err(|_| BatchError::Decompress)?;

        let is_in_frame = wanted > 0;
        let is_cut_short = is_in_frame && input.pos() == 0 && output.pos() == 0;
        if is_cut_short {
            return if is_first_frame { Err(BatchError::Decompress) } else { self.ignore_tail() };
        }

        let rest = &rest[input.pos()..];
        if is_in_frame || !rest.is_empty() {
            self.source = Source::Zstd { rest, is_in_frame, is_first_frame: is_first_frame && is_in_frame };
        }
        Ok(0..output.pos())
    }
}

impl Drop for Decoder<'_> {
    fn drop(&mut self) {
        let workspace = mem::take(&mut self.workspace);
        let bytes = workspace.buffer.capacity();
        #[cfg(feature = "zstd")]
        let bytes = bytes + workspace.zstd.as_ref().map_or(0, zstd::zstd_safe::DCtx::sizeof);
        WORKSPACES.keep(workspace, bytes);
    }
}

fn is_xerial_header(bytes: &[u8]) -> bool {
    bytes.starts_with(&XERIAL_HEADER[..XERIAL_MAGIC])
}

fn has_large_zstd_window(frame: &[u8]) -> bool {
    match frame.strip_prefix(&ZSTD_MAGIC) {
        Some(&[flags, window, ..]) => flags & ZSTD_SINGLE_SEGMENT == 0 && window > ZSTD_WINDOW_DESCRIPTOR_MAX,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::batch::compress;

    const LIMIT: usize = 1 << 20;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn every_codec_gives_back_what_it_took(
            pattern in proptest::collection::vec(any::<u8>(), 0..200), times in 1usize..900,
        ) {
            let plain = pattern.repeat(times);
            for codec in Compression::ALL {
                let packed = Bytes::from(compress(codec, None, plain.clone()));
                prop_assert_eq!(&decompress(codec, &packed, LIMIT).expect("our own bytes")[..], &plain[..]);
            }
        }

        #[test]
        fn no_bytes_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300), framed in any::<bool>()) {
            let mut bytes = bytes;
            if framed {
                bytes.splice(0..0, XERIAL_HEADER);
            }
            let bytes = Bytes::from(bytes);
            for codec in Compression::ALL {
                let _ = decompress(codec, &bytes, LIMIT);
            }
        }
    }

    #[test]
    fn a_bomb_is_stopped_at_the_limit_by_every_codec() {
        for codec in &Compression::ALL[1..] {
            let packed = Bytes::from(compress(*codec, None, vec![0; 300_000]));
            assert!(packed.len() < 30_000, "{codec}");
            assert_eq!(
                decompress(*codec, &packed, 299_999),
                Err(BatchError::Bomb { limit: 299_999 }),
                "{codec}"
            );
            assert_eq!(decompress(*codec, &packed, 300_000).expect("fits").len(), 300_000, "{codec}");
        }
    }

    #[test]
    fn a_bare_snappy_block_is_read_too() {
        let bare = snap::raw::Encoder::new().compress_vec(b"librdkafka writes no frame").expect("in memory");
        let read = decompress(Compression::Snappy, &bare.into(), LIMIT).expect("a bare block");
        assert_eq!(&read[..], b"librdkafka writes no frame");
    }

    fn produced(codec: Compression, packed: &[u8]) -> Result<Vec<u8>, BatchError> {
        let mut decoder = Decoder::for_producer(codec, packed, LIMIT)?;
        let mut plain = Vec::new();
        while decoder.append(&mut plain, usize::MAX)? {}
        Ok(plain)
    }

    fn lz4_frame(info: lz4_flex::frame::FrameInfo, plain: &[u8]) -> Vec<u8> {
        let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
        std::io::Write::write_all(&mut encoder, plain).expect("in memory");
        encoder.finish().expect("in memory")
    }

    #[test]
    fn a_stream_that_is_cut_anywhere_or_has_a_tail_is_refused_and_spoils_no_later_one() {
        let plain = b"a line of a log ".repeat(20);
        for &codec in &Compression::ALL[1..] {
            let packed = compress(codec, None, plain.clone());
            for end in 0..packed.len() {
                assert!(
                    !produced(codec, &packed[..end]).is_ok_and(|read| !read.is_empty()),
                    "{codec}, {end}"
                );
                assert_eq!(produced(codec, &packed).as_ref(), Ok(&plain), "{codec}");
            }
            assert_eq!(
                produced(codec, &[&packed[..], b"x"].concat()),
                Err(BatchError::Decompress),
                "{codec}"
            );
        }
    }

    #[test]
    fn joined_streams_are_read_from_a_log_and_only_those_of_zstd_from_a_producer() {
        let parts = [vec![1; 2 * STEP_BYTES], vec![2; 5], vec![3; STEP_BYTES]];
        let joined = |codec| parts.clone().map(|part| compress(codec, None, part)).concat();

        assert!(produced(Compression::Zstd, &joined(Compression::Zstd)) == Ok(parts.concat()));
        for codec in [Compression::Gzip, Compression::Snappy] {
            assert_only_read_from_a_log(codec, joined(codec), &parts.concat());
        }
    }

    #[track_caller]
    fn assert_only_read_from_a_log(codec: Compression, packed: Vec<u8>, plain: &[u8]) {
        assert_eq!(produced(codec, &packed).err(), Some(BatchError::Decompress), "{codec}");
        assert!(decompress(codec, &packed.into(), LIMIT).is_ok_and(|read| read == plain), "{codec}");
    }

    #[test]
    fn a_tail_that_java_ignores_is_ignored_in_a_log() {
        let plain = b"a line of a log ".repeat(20);
        let gzip_name_without_end = [0x1f, 0x8b, 8, 8, 0, 0, 0, 0, 0, 0, b'x'];
        let tails: [(Compression, &[u8]); 7] = [
            (Compression::Gzip, &[0; 100]),
            (Compression::Gzip, &gzip_header::PLAIN[..2]),
            (Compression::Gzip, &gzip_name_without_end),
            (Compression::Snappy, &[0; 3]),
            (Compression::Snappy, b"\x82SNAKES\0 and more"),
            (Compression::Lz4, &[0; 100]),
            (Compression::Zstd, &ZSTD_MAGIC),
        ];

        for (codec, tail) in tails {
            let packed = [&compress(codec, None, plain.clone())[..], tail].concat();
            assert_only_read_from_a_log(codec, packed, &plain);
        }
    }

    #[test]
    fn a_producers_gzip_has_its_data_in_the_first_member_and_no_reserved_flag() {
        let codec = Compression::Gzip;
        let plain = b"a line of a log ".repeat(STEP_BYTES / 8);
        let [full, empty] = [plain.clone(), Vec::new()].map(|part| compress(codec, None, part));

        assert!(produced(codec, &[&full[..], &empty[..]].concat()).as_ref() == Ok(&plain));
        assert_only_read_from_a_log(codec, [&empty[..], &full[..]].concat(), &plain);

        let mut header = [&[0x1f, 0x8b, 8, 0xff, 0, 0, 0, 0, 0, 0][..], b"\x02\0xyname\0comment\0"].concat();
        let crc = crc_fast::crc32_iso_hdlc(&header) as u16;
        header.extend(crc.to_le_bytes());
        let body = gzip_header::skip(&full).expect("a header");
        assert_only_read_from_a_log(codec, [&header[..], body].concat(), &plain);
    }

    #[test]
    fn a_producers_lz4_has_no_block_or_end_that_java_and_librdkafka_read_differently() {
        const STORED: u32 = 1 << 31;
        let codec = Compression::Lz4;
        let descriptor = compress(codec, None, b"x".to_vec())[..7].to_vec();
        let frame = |blocks: &[&[u8]], end_mark: u32| {
            let blocks =
                blocks.iter().map(|block| [&(block.len() as u32).to_le_bytes()[..], *block].concat());
            [descriptor.clone(), blocks.flatten().collect(), end_mark.to_le_bytes().to_vec()].concat()
        };
        let literals = b"\x30abc";

        assert_eq!(produced(codec, &frame(&[literals], 0)), Ok(b"abc".to_vec()));
        assert_only_read_from_a_log(codec, frame(&[literals], STORED), b"abc");
        assert_only_read_from_a_log(codec, frame(&[b"\0", literals], 0), b"abc");
        // A literal, a match of four bytes, and one last literal.
        assert_only_read_from_a_log(codec, frame(&[b"\x10a\x01\0\x10b"], 0), b"aaaaab");

        let mut wrong_checksum = lz4_frame(lz4_flex::frame::FrameInfo::new().content_checksum(true), b"abc");
        *wrong_checksum.last_mut().expect("a checksum") ^= 1;
        assert_only_read_from_a_log(codec, wrong_checksum, b"abc");
    }

    #[test]
    fn a_producers_zstd_has_no_larger_window_than_java_reads() {
        // The frame states a size of 3 in four bytes, and has one raw block.
        let frame =
            |window: u8| [&ZSTD_MAGIC[..], &[0x80, window, 3, 0, 0, 0, (3 << 3) | 1, 0, 0], b"abc"].concat();

        assert_eq!(produced(Compression::Zstd, &frame(ZSTD_WINDOW_DESCRIPTOR_MAX)), Ok(b"abc".to_vec()));
        assert_only_read_from_a_log(Compression::Zstd, frame(ZSTD_WINDOW_DESCRIPTOR_MAX + 1), b"abc");
    }

    #[test]
    fn every_optional_part_of_an_lz4_frame_is_read_and_checked() {
        use lz4_flex::frame::{BlockSize, FrameInfo};

        let incompressible = Vec::from_iter(0..=255);
        for plain in [vec![7; 70_000], incompressible] {
            for size in [BlockSize::Max64KB, BlockSize::Max4MB] {
                let info = FrameInfo::new().block_size(size).content_size(Some(plain.len() as u64));
                let packed = lz4_frame(info.block_checksums(true).content_checksum(true), &plain);
                assert!(produced(Compression::Lz4, &packed) == Ok(plain.clone()));

                for at in 0..packed.len() {
                    let mut flipped = packed.clone();
                    flipped[at] ^= 1;
                    assert!(produced(Compression::Lz4, &flipped).is_err(), "byte {at}");
                }
            }
        }
    }

    #[test]
    fn linked_lz4_blocks_are_read_from_a_log_and_refused_from_a_producer() {
        use lz4_flex::frame::{BlockMode, BlockSize, FrameInfo};

        let plain = b"linked".repeat(30_000);
        let packed =
            lz4_frame(FrameInfo::new().block_size(BlockSize::Max64KB).block_mode(BlockMode::Linked), &plain);
        assert_eq!(produced(Compression::Lz4, &packed), Err(BatchError::Decompress));
        assert!(decompress(Compression::Lz4, &packed.into(), LIMIT) == Ok(plain.into()));
    }
}

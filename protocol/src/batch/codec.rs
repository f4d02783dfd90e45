//! The four compression codecs, each as Kafka's Java client writes and reads it.
//!
//! Decompression stops at a limit, because a few kilobytes can expand to gigabytes.

// A build without some codecs leaves their constants and helpers unused.
#![cfg_attr(not(all(feature = "gzip", feature = "snappy", feature = "lz4", feature = "zstd")), allow(unused))]

use std::io::{Read, Write};

use bytes::Bytes;

use super::BatchError;
use super::header::Compression;

/// The header of xerial's Java binding: magic, then version 1 and lowest readable version 1.
const XERIAL_HEADER: [u8; 16] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0, 0, 0, 0, 1, 0, 0, 0, 1];
/// The prefix that distinguishes framed data from a bare block; the versions after it may grow.
const XERIAL_MAGIC: usize = 8;
/// Bytes of input per xerial block: the Java binding's default.
const XERIAL_BLOCK: usize = 32 * 1024;
/// Kafka's default level for zstd; for gzip it's zlib's own default.
const ZSTD_LEVEL: i32 = 3;
/// No snappy block expands by more: three bytes copy at most 64.
const SNAPPY_RATIO_MAX: usize = 22;
const IN_MEMORY: &str = "writing to memory and compressing valid settings don't fail";

impl Compression {
    /// Whether the Cargo feature of this codec's name is on. If not, reading fails with
    /// [`BatchError::Codec`], and new batches stay uncompressed.
    #[inline]
    pub const fn is_available(self) -> bool {
        let features = [
            true,
            cfg!(feature = "gzip"),
            cfg!(feature = "snappy"),
            cfg!(feature = "lz4"),
            cfg!(feature = "zstd"),
        ];
        features[self.code() as usize]
    }
}

/// Compresses `plain`. `level` is what `compression.gzip.level` and `compression.zstd.level` mean; codecs
/// without levels ignore it.
pub(crate) fn compress(codec: Compression, level: Option<i32>, plain: Vec<u8>) -> Vec<u8> {
    match codec {
        Compression::None => plain,
        // This form states the decompressed size, which saves readers a guess.
        #[cfg(feature = "zstd")]
        Compression::Zstd => zstd::bulk::compress(&plain, zstd_level(level)).expect(IN_MEMORY),
        _ => {
            let mut encoder = Encoder::new(codec, level, plain.len() / 2);
            encoder.write(&plain);
            encoder.finish()
        }
    }
}

#[cfg(feature = "zstd")]
fn zstd_level(level: Option<i32>) -> i32 {
    let range = zstd::compression_level_range();
    level.unwrap_or(ZSTD_LEVEL).clamp(*range.start(), *range.end())
}

/// Compresses in steps.
pub(super) enum Encoder {
    None(Vec<u8>),
    #[cfg(feature = "gzip")]
    Gzip(Box<flate2::write::GzEncoder<Vec<u8>>>),
    #[cfg(feature = "snappy")]
    Snappy(Vec<u8>),
    #[cfg(feature = "lz4")]
    Lz4(Box<lz4_flex::frame::FrameEncoder<Vec<u8>>>),
    #[cfg(feature = "zstd")]
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

impl Encoder {
    pub(super) fn new(codec: Compression, level: Option<i32>, capacity: usize) -> Self {
        let mut out = Vec::with_capacity(capacity);
        match codec {
            Compression::None => Self::None(out),
            #[cfg(feature = "gzip")]
            Compression::Gzip => {
                let level = level
                    .and_then(|level| u32::try_from(level).ok())
                    .map_or_else(Default::default, |level| flate2::Compression::new(level.min(9)));
                Self::Gzip(Box::new(flate2::write::GzEncoder::new(out, level)))
            }
            #[cfg(feature = "snappy")]
            Compression::Snappy => {
                out.extend_from_slice(&XERIAL_HEADER);
                Self::Snappy(out)
            }
            #[cfg(feature = "lz4")]
            Compression::Lz4 => {
                let info = lz4_flex::frame::FrameInfo::new()
                    .block_size(lz4_flex::frame::BlockSize::Max64KB)
                    .block_mode(lz4_flex::frame::BlockMode::Independent);
                Self::Lz4(Box::new(lz4_flex::frame::FrameEncoder::with_frame_info(info, out)))
            }
            #[cfg(feature = "zstd")]
            Compression::Zstd => {
                Self::Zstd(zstd::stream::write::Encoder::new(out, zstd_level(level)).expect(IN_MEMORY))
            }
            #[allow(unreachable_patterns)]
            _ => panic!("compressing with {codec} needs the Cargo feature of that name"),
        }
    }

    pub(super) fn write(&mut self, plain: &[u8]) {
        match self {
            Self::None(out) => out.extend_from_slice(plain),
            #[cfg(feature = "gzip")]
            Self::Gzip(encoder) => encoder.write_all(plain).expect(IN_MEMORY),
            #[cfg(feature = "snappy")]
            Self::Snappy(out) => put_xerial_blocks(out, plain),
            #[cfg(feature = "lz4")]
            Self::Lz4(encoder) => encoder.write_all(plain).expect(IN_MEMORY),
            #[cfg(feature = "zstd")]
            Self::Zstd(encoder) => encoder.write_all(plain).expect(IN_MEMORY),
        }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        match self {
            Self::None(out) => out,
            #[cfg(feature = "snappy")]
            Self::Snappy(out) => out,
            #[cfg(feature = "gzip")]
            Self::Gzip(encoder) => encoder.finish().expect(IN_MEMORY),
            #[cfg(feature = "lz4")]
            Self::Lz4(mut encoder) => {
                // Without a flush, a frame of one block would state its size, which Java's frames never do.
                encoder.flush().expect(IN_MEMORY);
                encoder.finish().expect(IN_MEMORY)
            }
            #[cfg(feature = "zstd")]
            Self::Zstd(encoder) => encoder.finish().expect(IN_MEMORY),
        }
    }
}

#[cfg(feature = "snappy")]
fn put_xerial_blocks(out: &mut Vec<u8>, plain: &[u8]) {
    let mut encoder = snap::raw::Encoder::new();
    let mut block = vec![0; snap::raw::max_compress_len(XERIAL_BLOCK)];
    for chunk in plain.chunks(XERIAL_BLOCK) {
        let length = encoder.compress(chunk, &mut block).expect("the block has room for the worst case");
        out.extend_from_slice(&(length as u32).to_be_bytes());
        out.extend_from_slice(&block[..length]);
    }
}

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

/// Decompresses in steps.
pub(super) struct Decoder<'a> {
    source: Source<'a>,
    /// An estimate of the output, which saves copies while it grows.
    estimate: usize,
    limit: usize,
    /// What is left of the limit.
    left: usize,
}

enum Source<'a> {
    Stream(Box<dyn Read + 'a>),
    SnappyBlock(&'a [u8]),
    Xerial(&'a [u8]),
}

impl<'a> Decoder<'a> {
    pub(super) fn new(codec: Compression, packed: &'a [u8], limit: usize) -> Result<Self, BatchError> {
        let source = match codec {
            Compression::None => Source::Stream(Box::new(packed)),
            #[cfg(feature = "gzip")]
            Compression::Gzip => Source::Stream(Box::new(flate2::bufread::MultiGzDecoder::new(packed))),
            #[cfg(feature = "snappy")]
            Compression::Snappy if packed.starts_with(&XERIAL_HEADER[..XERIAL_MAGIC]) => {
                Source::Xerial(packed)
            }
            #[cfg(feature = "snappy")]
            Compression::Snappy => Source::SnappyBlock(packed),
            #[cfg(feature = "lz4")]
            Compression::Lz4 => Source::Stream(Box::new(lz4_flex::frame::FrameDecoder::new(packed))),
            #[cfg(feature = "zstd")]
            Compression::Zstd => {
                let decoder = zstd::stream::read::Decoder::with_buffer(packed);
                Source::Stream(Box::new(decoder.map_err(|_| BatchError::Decompress)?))
            }
            #[allow(unreachable_patterns)]
            _ => return Err(BatchError::Codec { codec: codec.code() }),
        };
        Ok(Self { source, estimate: packed.len().saturating_mul(4).min(1 << 20), limit, left: limit })
    }

    /// Appends up to `step` bytes, or one block of snappy. Returns false after the last.
    pub(super) fn append(&mut self, plain: &mut Vec<u8>, step: usize) -> Result<bool, BatchError> {
        let (block, has_more) = match &mut self.source {
            Source::Stream(reader) => {
                // One byte more than the limit tells data that exceeds it from data that ends there.
                let step = step.min(self.left.saturating_add(1));
                plain.reserve(step.min(self.estimate));
                let count =
                    reader.take(step as u64).read_to_end(plain).map_err(|_| BatchError::Decompress)?;
                self.spend(count)?;
                return Ok(count == step);
            }
            Source::SnappyBlock(block) => (*block, false),
            // Streams that were concatenated repeat the header between blocks.
            Source::Xerial(rest) if rest.starts_with(&XERIAL_HEADER[..XERIAL_MAGIC]) => {
                *rest = rest.get(XERIAL_HEADER.len()..).ok_or(BatchError::Decompress)?;
                return Ok(!rest.is_empty());
            }
            Source::Xerial(rest) => {
                let length = bytes::Buf::try_get_u32(rest).map_err(|_| BatchError::Decompress)? as usize;
                let block = rest.split_off(..length).ok_or(BatchError::Decompress)?;
                (block, !rest.is_empty())
            }
        };

        #[cfg(feature = "snappy")]
        self.append_snappy(block, plain)?;
        Ok(has_more)
    }

    #[cfg(feature = "snappy")]
    fn append_snappy(&mut self, block: &[u8], plain: &mut Vec<u8>) -> Result<(), BatchError> {
        let length = snap::raw::decompress_len(block).map_err(|_| BatchError::Decompress)?;
        self.spend(length)?;
        if length / SNAPPY_RATIO_MAX > block.len() {
            return Err(BatchError::Decompress);
        }

        let start = plain.len();
        plain.resize(start + length, 0);
        snap::raw::Decoder::new()
            .decompress(block, &mut plain[start..])
            .map_err(|_| BatchError::Decompress)?;
        Ok(())
    }

    fn spend(&mut self, bytes: usize) -> Result<(), BatchError> {
        self.left = self.left.checked_sub(bytes).ok_or(BatchError::Bomb { limit: self.limit })?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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
    fn a_bare_snappy_block_and_joined_streams_are_read_too() {
        let bare = snap::raw::Encoder::new().compress_vec(b"librdkafka writes no frame").expect("in memory");
        let read = decompress(Compression::Snappy, &bare.into(), LIMIT).expect("a bare block");
        assert_eq!(&read[..], b"librdkafka writes no frame");
        let mut joined = compress(Compression::Snappy, None, b"one ".to_vec());
        joined.extend(compress(Compression::Snappy, None, b"two".to_vec()));
        assert_eq!(
            &decompress(Compression::Snappy, &joined.into(), LIMIT).expect("two streams")[..],
            b"one two"
        );
    }
}

//! Recognises compressed input by its first bytes, and decompresses gzip and zstd.

use std::io::{self, Cursor, Read};

use flate2::read::MultiGzDecoder;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Gzip,
    Zstd,
    /// It is recognised, but not read.
    Other(&'static str),
}

/// The first bytes of each format. `?` stands for any byte.
const SIGNATURES: [(&[u8], Format); 7] = [
    (b"\x1f\x8b\x08", Format::Gzip),
    (b"\x28\xb5\x2f\xfd", Format::Zstd),
    // A skippable frame, with which pzstd begins.
    (b"\x50\x2a\x4d\x18", Format::Zstd),
    (b"\xfd7zXZ\0", Format::Other("xz")),
    (b"BZh?1AY&SY", Format::Other("bzip2")),
    (b"\x04\x22\x4d\x18", Format::Other("lz4")),
    (b"PK\x03\x04", Format::Other("zip")),
];

#[derive(Debug, thiserror::Error)]
#[error("it is compressed with {0}; decompress it into a pipe, or send its bytes with --whole-file or --raw")]
struct UnreadFormat(&'static str);

/// The content of `input`: decompressed, or else unchanged.
pub fn decompressed<'a>(mut input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut front = Vec::new();
    let format = loop {
        let begins = |signature: &[u8]| {
            signature
                .iter()
                .zip(&front)
                .all(|(wanted, byte)| wanted == byte || (*wanted == b'?' && *byte != b'\n'))
        };
        // It reads only while a signature is possible, so a short line at a terminal doesn't wait for more.
        let Some((signature, format)) = SIGNATURES.iter().find(|(signature, _)| begins(signature)) else {
            break None;
        };
        if front.len() == signature.len() {
            break Some(*format);
        }

        if input.by_ref().take(1).read_to_end(&mut front)? == 0 {
            // A terminal would need a second Ctrl-D if it were read again.
            return Ok(Box::new(Cursor::new(front)));
        }
    };

    let whole = Cursor::new(front).chain(input);
    match format {
        None => Ok(Box::new(whole)),
        Some(Format::Gzip) => Ok(Box::new(Explained("gzip", MultiGzDecoder::new(whole)))),
        Some(Format::Zstd) => Ok(Box::new(Explained("zstd", zstd::Decoder::new(whole)?))),
        Some(Format::Other(name)) => Err(io::Error::other(UnreadFormat(name))),
    }
}

/// A decoder whose errors name its format.
struct Explained<R>(&'static str, R);

impl<R: Read> Read for Explained<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(format, decoder) = self;
        decoder
            .read(buffer)
            .map_err(|error| io::Error::new(error.kind(), format!("decompressing {format} failed: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use proptest::prelude::*;

    use super::*;

    fn read(input: &[u8]) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        decompressed(input)?.read_to_end(&mut content)?;
        Ok(content)
    }

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    }

    proptest! {
        #[test]
        fn text_is_unchanged_also_if_it_begins_like_a_signature(text in "(BZh|PK|\\(|P\\*M)?[a-z\n]{0,12}") {
            prop_assert_eq!(read(text.as_bytes()).unwrap(), text.as_bytes());
        }

        #[test]
        fn concatenated_streams_are_read_and_a_truncated_one_fails(text in "[a-z\n]{1,200}", cut in 1..6_usize) {
            for stream in [gzip(text.as_bytes()), zstd::bulk::compress(text.as_bytes(), 1).unwrap()] {
                prop_assert_eq!(read(&stream.repeat(2)).unwrap(), text.repeat(2).into_bytes());
                prop_assert!(read(&stream[..stream.len() - cut]).is_err());
            }
        }
    }
}

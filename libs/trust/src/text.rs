//! Turns the bytes of a config, a schema or a secret into text. Pure.
//!
//! A byte-order mark decides the encoding, and a file without a mark is UTF-8. Nothing is guessed, because a
//! wrong guess changes a default value or a password without any error.

use encoding_rs::{DecoderResult, Encoding, UTF_8, WINDOWS_1252};
use zeroize::Zeroizing;

/// Why bytes are no text. No message quotes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// Some bytes are invalid in the file's encoding.
    #[error("line {line} is not valid {encoding}; save the file as UTF-8")]
    Malformed {
        /// Counted from 1.
        line: usize,
        /// The encoding's name.
        encoding: &'static str,
    },
    /// The file is binary, UTF-32, or UTF-16 without a byte-order mark.
    #[error("line {line} has a NUL character; save the file as UTF-8 text")]
    Nul {
        /// Counted from 1.
        line: usize,
    },
}

/// Decodes a file. Lines of the result end in `\n`.
///
/// # Errors
/// The bytes are invalid in their encoding, or have a NUL.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let text = Zeroizing::new(decode_as(UTF_8, bytes)?);
    Ok(with_plain_lines(&text))
}

/// As [`decode`], for Java's properties, which may also be Latin-1.
pub fn decode_properties(bytes: &[u8]) -> Result<String, TextError> {
    let text = Zeroizing::new(decode_utf8_or_latin1(bytes)?);
    Ok(with_plain_lines(&text))
}

/// Decodes a format whose standard encoding is Latin-1, but which is often written in UTF-8. Line ends stay.
///
/// # Errors
/// The bytes don't fit their byte-order mark, or have a NUL.
pub fn decode_utf8_or_latin1(bytes: &[u8]) -> Result<String, TextError> {
    decode_as(utf8_or_latin1(bytes), bytes)
}

/// The encoding in which [`decode_utf8_or_latin1`] reads these bytes.
pub fn utf8_or_latin1(bytes: &[u8]) -> &'static Encoding {
    match Encoding::for_bom(bytes) {
        Some((marked, _)) => marked,
        None if str::from_utf8(bytes).is_ok() => UTF_8,
        None => WINDOWS_1252,
    }
}

/// Decodes with U+FFFD for invalid bytes, for a file of which only ASCII parts count.
pub(crate) fn decode_lossy(bytes: &[u8]) -> String {
    UTF_8.decode(bytes).0.into_owned()
}

/// A byte-order mark overrides `encoding`.
fn decode_as(encoding: &'static Encoding, bytes: &[u8]) -> Result<String, TextError> {
    let mut decoder = encoding.new_decoder();
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = Zeroizing::new(String::with_capacity(capacity.expect("a text in memory is not so long")));
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);

    if let Some((before, _)) = text.split_once('\0') {
        return Err(TextError::Nul { line: last_line(before) });
    }
    // The decoder stops at the first invalid bytes.
    if result != DecoderResult::InputEmpty {
        return Err(TextError::Malformed { line: last_line(&text), encoding: decoder.encoding().name() });
    }
    Ok(std::mem::take(&mut *text))
}

/// Ends all lines with `\n`, and drops the byte-order marks that concatenated files have at a line's start.
fn with_plain_lines(text: &str) -> String {
    let text = text.trim_start_matches('\u{feff}');
    text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n")
}

/// The number of the line in which `text` ends.
fn last_line(text: &str) -> usize {
    with_plain_lines(text).split('\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    fn malformed(line: usize, encoding: &'static str) -> Result<String, TextError> {
        Err(TextError::Malformed { line, encoding })
    }

    #[test]
    fn invalid_bytes_are_refused_with_their_line() {
        assert_eq!(decode(b"a\r\nb\r\xcc\xee\xf1\xea\xe2\xe0\n"), malformed(3, "UTF-8"));
        assert_eq!(decode(b"\xef\xbf\xbd\nGr\xf6\xdfe"), malformed(2, "UTF-8"));
        assert_eq!(decode(b"\xff\xfea\0\n\0\0\xd8"), malformed(2, "UTF-16LE"));
    }

    #[test]
    fn a_nul_is_refused_with_its_line() {
        let utf32 = b"\xff\xfe\0\0a\0\0\0";
        for bytes in [&utf16("aü", u16::to_le_bytes)[..], &utf16("aü", u16::to_be_bytes), utf32] {
            assert_eq!(decode(bytes), Err(TextError::Nul { line: 1 }));
            assert_eq!(decode_properties(bytes), Err(TextError::Nul { line: 1 }));
        }
        assert_eq!(decode(b"a\n\0\0"), Err(TextError::Nul { line: 2 }));
    }

    #[test]
    fn properties_are_latin1_unless_they_are_utf8_or_have_a_mark() {
        assert_eq!(decode_properties(b"a=zo\xeb\r\n").as_deref(), Ok("a=zoë\n"));
        assert_eq!(decode_properties("a=zoë".as_bytes()).as_deref(), Ok("a=zoë"));
        assert_eq!(decode_properties(b"\xef\xbb\xbf\na=zo\xeb"), malformed(2, "UTF-8"));
    }

    proptest::proptest! {
        #[test]
        fn a_text_reads_alike_in_each_encoding(text in "[aü東😀\n]*") {
            let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            let little_endian = utf16(&marked, u16::to_le_bytes);
            let big_endian = utf16(&marked, u16::to_be_bytes);

            for bytes in [text.as_bytes(), marked.as_bytes(), &little_endian, &big_endian] {
                assert_eq!(decode(bytes).as_ref(), Ok(&text));
                assert_eq!(decode_properties(bytes).as_ref(), Ok(&text));
            }
        }
    }
}

//! Text files as editors and shells save them. Pure.

use encoding_rs::{UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

/// Why bytes are no text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// They begin with the byte-order mark of UTF-32.
    #[error("the file is UTF-32; save it as UTF-8")]
    Utf32,
    /// They hold a NUL character.
    #[error("it is not a text file")]
    Binary,
}

/// Decodes UTF-8, UTF-16 or, as Java does for properties, Latin-1. Lines of the result end in `\n`.
///
/// # Errors
/// The bytes are not such a text.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let encoding = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(TextError::Utf32),
        [1..=0xff, 0, ..] => UTF_16LE,
        [0, 1..=0xff, ..] => UTF_16BE,
        _ if str::from_utf8(bytes).is_ok() => UTF_8,
        _ => WINDOWS_1252,
    };

    // A byte-order mark overrides the guess. Concatenated files have further marks.
    let text = encoding.decode(bytes).0;
    let text = text.trim_end_matches(['\0', '\x1a']);
    if text.contains('\0') {
        return Err(TextError::Binary);
    }
    Ok(text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}

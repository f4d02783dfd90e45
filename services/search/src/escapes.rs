//! Decodes JSON's escapes in text that need not be valid JSON, for searches and for display. Pure.

use std::borrow::Cow;

/// The character that the escape at the start of `bytes` stands for, and the escape's length.
fn escape(bytes: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = bytes.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0_u32, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)?))
    };

    let simple = match *bytes.get(1)? {
        b'u' => {
            return match unit(0)? {
                high @ 0xd800..0xdc00 => {
                    let low = unit(6).filter(|low| (0xdc00..0xe000).contains(low))?;
                    Some((char::from_u32(0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00))?, 12))
                }
                unit => Some((char::from_u32(unit)?, 6)),
            };
        }
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        same @ (b'"' | b'\\' | b'/') => char::from(same),
        _ => return None,
    };
    Some((simple, 2))
}

/// Replaces the escapes of the characters that `is_wanted` accepts. Invalid ones stay.
fn replace(bytes: &[u8], is_wanted: impl Fn(char) -> bool) -> Cow<'_, [u8]> {
    let Some(mut at) = memchr::memchr(b'\\', bytes) else { return Cow::Borrowed(bytes) };

    let mut decoded = Vec::with_capacity(bytes.len());
    let mut rest = bytes;
    loop {
        let (character, len) = escape(&rest[at..]).map_or((None, 1), |(found, len)| (Some(found), len));
        match character.filter(|character| is_wanted(*character)) {
            Some(character) => {
                decoded.extend_from_slice(&rest[..at]);
                decoded.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            }
            None => decoded.extend_from_slice(&rest[..at + len]),
        }

        rest = &rest[at + len..];
        let next = if rest.first() == Some(&b'\\') { Some(0) } else { memchr::memchr(b'\\', rest) };
        let Some(next) = next else { break };
        at = next;
    }

    decoded.extend_from_slice(rest);
    Cow::Owned(decoded)
}

fn replace_in_text(text: &str, is_wanted: impl Fn(char) -> bool) -> Cow<'_, str> {
    match replace(text.as_bytes(), is_wanted) {
        Cow::Borrowed(_) => Cow::Borrowed(text),
        Cow::Owned(bytes) => Cow::Owned(String::from_utf8(bytes).expect("characters replace ASCII")),
    }
}

/// `text` with all its escapes decoded.
pub fn decode(text: &str) -> Cow<'_, str> {
    replace_in_text(text, |_| true)
}

/// Rewrites JSON with `ö` for `\u00f6`. Quotes, backslashes and invisible characters stay escaped.
pub fn legible(json: &str) -> Cow<'_, str> {
    replace_in_text(json, |character| character == '\'' || character.escape_debug().len() == 1)
}

/// The escapes that may stand for a character of some text, in either case.
#[derive(Debug)]
pub(super) struct Escapes {
    /// A bit for each ASCII character.
    ascii: u128,
    /// Whether the text has characters beyond ASCII, in which case every `\u` counts.
    has_unicode: bool,
}

impl Escapes {
    pub(super) fn of(text: &str) -> Self {
        let cases = text.bytes().flat_map(|one| [one.to_ascii_lowercase(), one.to_ascii_uppercase()]);
        let ascii = cases.filter(u8::is_ascii).fold(0, |bits, byte| bits | 1 << byte);
        Self { ascii, has_unicode: !text.is_ascii() }
    }

    /// Every backslash counts as a start, because JSON within a JSON string doubles them.
    pub(super) fn occur_in(&self, bytes: &[u8]) -> bool {
        memchr::memchr_iter(b'\\', bytes).any(|at| match &bytes[at + 1..] {
            [b'u', ..] if self.has_unicode => true,
            // `\u0000` to `\u007f`, or an escape other than `\u`. Both are ASCII, so the shift can't
            // overflow.
            [b'u', b'0', b'0', b'0'..=b'7', ..] | [..b'u' | b'v'.., ..] => {
                escape(&bytes[at..]).is_some_and(|(character, _)| self.ascii >> u32::from(character) & 1 == 1)
            }
            _ => false,
        })
    }
}

/// Whether `is_match` accepts `bytes` as they are, or decoded. JSON within a JSON string is decoded again.
pub fn any_reading(bytes: &[u8], is_match: impl Fn(&[u8]) -> bool) -> bool {
    const LEVELS_MAX: usize = 3;
    if is_match(bytes) {
        return true;
    }

    let mut current = Cow::Borrowed(bytes);
    for _ in 0..LEVELS_MAX {
        let Cow::Owned(decoded) = replace(&current, |_| true) else { return false };
        if is_match(&decoded) {
            return true;
        }
        // Without escaped quotes no JSON is nested, and a remaining backslash is text.
        if memchr::memchr(b'\\', &decoded).is_none() || memchr::memmem::find(&current, b"\\\"").is_none() {
            return false;
        }
        current = Cow::Owned(decoded);
    }
    false
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn agrees_with_a_parser(text in r#"[a/\\"u0\n\x08ö東😀\x{202e}]{0,8}"#) {
            let ascii: String = text.encode_utf16().map(|unit| format!("\\u{unit:04X}")).collect();
            for json in [format!("\"{ascii}\""), serde_json::to_string(&text).unwrap()] {
                prop_assert_eq!(decode(&json[1..json.len() - 1]), text.as_str());
                prop_assert_eq!(&serde_json::from_str::<String>(&legible(&json)).unwrap(), &text);
            }
            let hides_nothing = !legible(&ascii).contains(['\u{202e}', '\n']);
            prop_assert!(hides_nothing);
        }

        #[test]
        fn a_decoded_character_has_its_escape(
            wanted in r#"[aZ/\\"\n\x7fö😀]"#,
            text in r#"(\\|\\u00|\\ud83d\\ude00|61|5A|7f|f6|5c|n|/|"){0,8}"#,
        ) {
            let is_new = decode(&text).contains(&wanted) && !text.contains(&wanted);
            prop_assert!(Escapes::of(&wanted).occur_in(text.as_bytes()) || !is_new);
            prop_assert!(!Escapes::of("x").occur_in(text.as_bytes()));
        }

        #[test]
        fn invalid_escapes_stay(text in r"(\\|\\u|\\ud83d|\\x|é|g){0,8}") {
            let text = text.replace(r"\\", r"\ \");
            prop_assume!(!text.contains(r"\\"));
            prop_assert_eq!(decode(&text), text.as_str());
        }
    }
}

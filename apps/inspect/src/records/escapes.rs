//! Decodes JSON's escapes in text that need not be valid JSON, for searches and for display. Pure.

use std::borrow::Cow;
use std::collections::BTreeSet;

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
    let (mut decoded, mut rest) = (Vec::with_capacity(bytes.len()), bytes);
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

/// The same JSON with `ö` for `\u00f6`. Quotes, backslashes and invisible characters stay escaped.
pub fn legible(json: &str) -> Cow<'_, str> {
    replace_in_text(json, |character| character == '\'' || character.escape_debug().len() == 1)
}

/// A pattern for every escape that may stand for a character of `text`, in either case.
pub(super) fn pattern_for(text: &str) -> String {
    let mut patterns = BTreeSet::new();
    for character in text.chars().flat_map(|one| [one.to_ascii_lowercase(), one.to_ascii_uppercase()]) {
        patterns.insert(match character.is_ascii() {
            true => format!("u00(?i:{:02x})", u32::from(character)),
            false => "u".to_owned(),
        });
        let is_short = |letter: &u8| escape(&[b'\\', *letter]).is_some_and(|(own, _)| own == character);
        patterns
            .extend(b"bfnrt\"\\/".iter().copied().find(is_short).map(|letter| format!(r"\x{letter:02x}")));
    }
    format!(r"\\(?:{})", Vec::from_iter(patterns).join("|"))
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
        fn invalid_escapes_stay(text in r"(\\|\\u|\\ud83d|\\x|é|g){0,8}") {
            let text = text.replace(r"\\", r"\ \");
            prop_assume!(!text.contains(r"\\"));
            prop_assert_eq!(decode(&text), text.as_str());
        }
    }
}

//! An input's `drop` and `mask` patterns. Pure.
//!
//! A mask replaces each byte by an asterisk. So the text keeps its length, and offsets and size limits hold.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use regex::bytes::{Regex, RegexBuilder};

/// The group of a mask pattern that is masked instead of the whole match.
const SECRET_GROUP: &str = "secret";
pub const MASK_BYTE: u8 = b'*';
/// What patterns see for a byte that isn't UTF-8.
const INVALID_STAND_IN: u8 = b'_';
/// A long text is split only when this much beyond the split is known, so that a match can span the split.
const LOOKAHEAD: usize = 64 * 1024;

#[derive(Clone, Debug, Default)]
pub struct Filter {
    drop: Vec<Regex>,
    /// The masks as they are written, followed by those with `^` or `$` in a form that matches at each line.
    /// That form can match less, as in `(?s)BEGIN.*?$`, so it doesn't replace the first.
    mask: Vec<Regex>,
    /// How many masks are written. On a single line, the further ones match nothing more.
    written_masks: usize,
}

impl Filter {
    pub fn new(drop: &[String], mask: &[String]) -> Result<Self, regex::Error> {
        let compile =
            |patterns: &[String]| patterns.iter().map(|text| Regex::new(text)).collect::<Result<Vec<_>, _>>();

        let mut all_masks = compile(mask)?;
        for text in mask.iter().filter(|text| may_have_anchor(text)) {
            all_masks.push(RegexBuilder::new(text).multi_line(true).crlf(true).build()?);
        }
        Ok(Self { drop: compile(drop)?, mask: all_masks, written_masks: mask.len() })
    }

    fn masks_for(&self, text: &[u8]) -> &[Regex] {
        let needs_all = self.mask.len() > self.written_masks && memchr::memchr(b'\n', text).is_some();
        if needs_all { &self.mask } else { &self.mask[..self.written_masks] }
    }

    pub const fn is_empty(&self) -> bool {
        self.drop.is_empty() && self.mask.is_empty()
    }

    pub const fn has_masks(&self) -> bool {
        !self.mask.is_empty()
    }

    /// How many bytes beyond a split the patterns need to see.
    pub const fn lookahead(&self) -> usize {
        if self.is_empty() { 0 } else { LOOKAHEAD }
    }

    /// Whether a record with this unmasked text is dropped.
    pub fn drops(&self, text: &[u8]) -> bool {
        !self.drop.is_empty() && is_match(&self.drop, &as_utf8(text))
    }

    /// The text with all matches masked. It is copied only if there is a match.
    pub fn mask(&self, text: Bytes) -> Bytes {
        if self.mask.is_empty() || !is_match(self.masks_for(&text), &as_utf8(&text)) {
            return text;
        }

        let mut masked = text.to_vec();
        self.mask_before(&mut masked, text.len());
        masked.into()
    }

    /// Masks the matches that begin before `end`, also where they reach beyond it.
    pub fn mask_before(&self, text: &mut [u8], end: usize) {
        if self.mask.is_empty() {
            return;
        }

        // Every pattern sees the original text, so that one mask can't hide another's match.
        let original = as_utf8(text);
        let mut secrets: Vec<Range<usize>> = Vec::new();
        for pattern in self.masks_for(&original) {
            for captures in pattern.captures_iter(&original) {
                let Some(whole) = captures.get(0).filter(|whole| whole.start() < end) else { break };
                secrets.push(captures.name(SECRET_GROUP).unwrap_or(whole).range());
            }
        }

        for secret in secrets {
            text[secret].fill(MASK_BYTE);
        }
    }

    /// The value of a named attribute with all matches masked. Patterns see it alone, as `NAME=value` and as
    /// `"NAME":"value"`, since often only the name shows that it is a secret.
    pub fn mask_attribute(&self, name: &str, value: &str) -> String {
        let mut masked = value.as_bytes().to_vec();
        for (front, back) in [(String::new(), ""), (format!("{name}="), ""), (format!("\"{name}\":\""), "\"")]
        {
            let seen = self.mask([&front, value, back].concat().into());
            for (byte, seen) in masked.iter_mut().zip(&seen[front.len()..]) {
                if *seen == MASK_BYTE {
                    *byte = MASK_BYTE;
                }
            }
        }
        String::from_utf8_lossy(&masked).into_owned()
    }
}

/// Whether a pattern may have the anchor `^` or `$`. A needless `true` only costs time.
fn may_have_anchor(pattern: &str) -> bool {
    // `[^` negates a class, unless the bracket is escaped.
    let is_negation = |at: usize| pattern[..at].ends_with('[') && !pattern[..at].ends_with("\\[");
    pattern.contains('$') || pattern.match_indices('^').any(|(at, _)| !is_negation(at))
}

fn is_match(patterns: &[Regex], text: &[u8]) -> bool {
    patterns.iter().any(|pattern| pattern.is_match(text))
}

/// The text that patterns see. `.`, `\S` and `\w` match no byte that isn't UTF-8, so a mask would end within
/// a secret in Latin-1. Each such byte is therefore replaced by one that they match.
fn as_utf8(text: &[u8]) -> Cow<'_, [u8]> {
    if str::from_utf8(text).is_ok() {
        return Cow::Borrowed(text);
    }

    let mut valid = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        valid.extend_from_slice(chunk.valid().as_bytes());
        valid.resize(valid.len() + chunk.invalid().len(), INVALID_STAND_IN);
    }
    Cow::Owned(valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mask_covers_its_secret_group_or_else_its_whole_match() {
        let patterns = [r"(token|key)=(?<secret>\S+)|Bearer \S+", r"\d{4}-\d{4}", r"-\d{4} x", "q*"];
        let filter = Filter::new(&[], &patterns.map(String::from)).unwrap();
        for (text, masked) in [
            (&b"a token=ab key=\xc3\xbc b"[..], &b"a token=** key=** b"[..]),
            (b"Bearer abc!", b"***********"),
            (b"\xff 1234-5678 x.", b"\xff ***********."),
            (b"key=gr\xfcn \xfc", b"key=**** \xfc"),
            (b"nothing", b"nothing"),
        ] {
            assert_eq!(filter.mask(Bytes::from_static(text)), masked);
        }
    }

    #[test]
    fn anchors_of_a_mask_match_at_each_line_and_still_at_the_ends_of_the_record() {
        for (pattern, text, masked) in [
            ("key=(?<secret>.*)$", "key=ab\n at c\nkey=d", "key=**\n at c\nkey=*"),
            (r"^key=(?<secret>[^ \n]+)", "a\nkey=b c", "a\nkey=* c"),
            (r"key=(?<secret>\S+)$", "key=ab\r\nc", "key=**\r\nc"),
            ("(?s)BEGIN(?<secret>.*?)$", "BEGIN a\nb", "BEGIN****"),
            (r"^(?<secret>a\nb)|^a", "a\nb\na", "***\n*"),
        ] {
            let filter = Filter::new(&[], &[pattern.to_owned()]).unwrap();
            assert_eq!(filter.mask(Bytes::from_static(text.as_bytes())), masked, "{pattern}");
        }
    }

    #[test]
    fn anchors_of_a_drop_pattern_match_only_at_the_ends_of_the_record() {
        let filter = Filter::new(&["^DEBUG".to_owned()], &[]).unwrap();
        assert!(filter.drops(b"DEBUG a\nb") && !filter.drops(b"ERROR a\nDEBUG b"));
    }
}

//! Indents JSON and finds values in it, without parsing numbers: 12345678901234567890 and 1.10 stay as they
//! are. Pure.

use std::borrow::Cow;

use serde::de::IgnoredAny;

use crate::escapes;

/// Deeper levels aren't indented further, which bounds the output's size.
const INDENT_MAX: usize = 16;

/// The text of `bytes`, if they are one JSON value.
pub fn valid(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

/// The length of the string at the start of `text`, with both its quotes.
pub(super) fn quoted_len(text: &str, quote: u8) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut at = 1;
    loop {
        at += memchr::memchr2(quote, b'\\', bytes.get(at..)?)?;
        if bytes[at] == quote {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// Splits off the next token: a string, a number, a word or a punctuation mark.
fn token<'a>(text: &mut &'a str) -> Option<&'a str> {
    let rest = text.trim_ascii_start();
    let len = match rest.as_bytes().first()? {
        b'{' | b'}' | b'[' | b']' | b',' | b':' => 1,
        b'"' => quoted_len(rest, b'"')?,
        _ => {
            let is_end = |byte: u8| byte.is_ascii_whitespace() || matches!(byte, b',' | b']' | b'}');
            rest.bytes().position(is_end).unwrap_or(rest.len())
        }
    };
    *text = &rest[len..];
    Some(&rest[..len])
}

/// Splits off the next whole value.
fn value<'a>(text: &mut &'a str) -> Option<&'a str> {
    let start = text.trim_ascii_start();
    let mut depth = 0_usize;
    loop {
        match token(text)? {
            "{" | "[" => depth += 1,
            "}" | "]" => depth = depth.checked_sub(1)?,
            _ => {}
        }
        if depth == 0 {
            return Some(&start[..start.len() - text.len()]);
        }
    }
}

/// [`valid`] JSON with one member or element on each line.
pub fn indent(mut text: &str) -> String {
    let mut out = String::new();
    let mut depth = 0_usize;
    let mut previous = "";
    while let Some(token) = token(&mut text) {
        let opened = matches!(previous, "{" | "[");
        let closes = matches!(token, "}" | "]");
        depth = (depth + usize::from(opened)).saturating_sub(usize::from(closes));
        if opened != closes || previous == "," {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", depth.min(INDENT_MAX)));
        } else if previous == ":" {
            out.push(' ');
        }
        out.push_str(token);
        previous = token;
    }
    out
}

/// The members of an object, each with its quoted key, or the elements of an array. They end early in text
/// that is malformed.
pub fn children(mut text: &str) -> impl Iterator<Item = (Option<&str>, &str)> {
    let opening = token(&mut text);
    let mut has_next = matches!(opening, Some("{" | "["));
    std::iter::from_fn(move || {
        if !std::mem::take(&mut has_next) {
            return None;
        }

        let mut key = None;
        if opening == Some("{") {
            key = token(&mut text);
            if token(&mut text) != Some(":") {
                return None;
            }
        }
        let value = value(&mut text)?;

        has_next = token(&mut text) == Some(",");
        Some((key, value))
    })
}

/// The text of an object's member or an array's element.
pub fn child<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    for (index, (key, value)) in children(text).enumerate() {
        let is_match = match key {
            Some(key) => string(key)? == name,
            None => name.parse() == Ok(index),
        };
        if is_match {
            return Some(value);
        }
    }
    None
}

/// The content of a JSON string; `None` for any other value.
pub fn string(text: &str) -> Option<Cow<'_, str>> {
    Some(escapes::decode(text.strip_circumfix('"', '"')?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    fn json() -> impl Strategy<Value = Value> {
        const TEXT: &str = r#"[a\\"{\]:, é\n]{0,5}"#;
        let leaf =
            prop_oneof![Just(Value::Null), any::<i64>().prop_map(Value::from), TEXT.prop_map(Value::from)];
        leaf.prop_recursive(4, 20, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::vec((TEXT, inner), 0..4).prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn agrees_with_a_parser(value in json()) {
            let text = value.to_string();
            prop_assert_eq!(indent(&text), format!("{value:#}"));
            for (name, member) in value.as_object().into_iter().flatten() {
                prop_assert_eq!(child(&text, name).map(str::to_owned), Some(member.to_string()));
            }
        }

        #[test]
        fn malformed_text_never_panics(text in r#"[1\\"{}\[\]:, é]{0,20}"#) {
            let _ = (indent(&text), child(&text, "1"));
        }
    }

    #[test]
    fn numbers_keep_their_digits() {
        let text = valid(b"[123456789012345678901234567890,1.10,1e999]").unwrap();
        assert_eq!(indent(text), "[\n  123456789012345678901234567890,\n  1.10,\n  1e999\n]");
    }
}

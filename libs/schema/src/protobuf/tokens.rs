//! What the words of a text tell without parsing it.

use std::collections::BTreeSet;

use super::screen::string_len;
use crate::identity::hash;

/// Words, strings and punctuation, without white space and comments.
pub fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    let next = move || {
        rest = rest.trim_start();
        let length = match rest.as_bytes() {
            [] => return None,
            [b'/', b'/', ..] => rest.find('\n'),
            [b'/', b'*', ..] => rest[2..].find("*/").map(|end| end + 4),
            [quote @ (b'"' | b'\''), after @ ..] => string_len(*quote, after).map(|length| length + 1),
            _ => rest.find(|next: char| !next.is_ascii_alphanumeric() && next != '_').map(|end| end.max(1)),
        };

        let (token, after) = rest.split_at(rest.ceil_char_boundary(length.unwrap_or(rest.len())));
        rest = after;
        Some(token)
    };
    std::iter::from_fn(next).filter(|token| !token.starts_with("//") && !token.starts_with("/*"))
}

/// A hash of the package, the fields and the symbols that a Protobuf text names. The spellings of one schema
/// share it, so a search for them parses only the texts that have it.
pub fn outline(text: &str) -> [u8; 32] {
    let mut names = BTreeSet::new();
    let mut previous = "";
    let mut is_option = false;
    let mut is_package = false;
    for token in tokens(text) {
        match token {
            ";" => {
                is_option = false;
                is_package = false;
            }
            "[" => is_option = true,
            "option" | "package" if ["", ";", "{", "}"].contains(&previous) => {
                is_option = token == "option";
                is_package = token == "package";
            }
            // A map can be spelled as a message with these fields.
            "=" if !is_option && !["syntax", "key", "value"].contains(&previous) => {
                _ = names.insert(previous)
            }
            _ if is_package => _ = names.insert(token),
            _ => {}
        }
        previous = token;
    }
    hash(names)
}

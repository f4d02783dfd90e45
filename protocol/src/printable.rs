//! Text that a user has chosen, made safe for a terminal, a log line or a shell command.

use std::borrow::Cow;

/// Whether a character can end a line, command a terminal or reorder the text around it: C0, C1, DEL, the
/// line and paragraph separators, and the bidirectional controls.
pub const fn is_control(character: char) -> bool {
    matches!(
        character,
        '\0'..='\x1f'
            | '\x7f'..='\u{9f}'
            | '\u{61c}'
            | '\u{200e}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2066}'..='\u{2069}'
    )
}

/// The text with its [control characters](is_control) written as `\n`, `\x1b` or `\u202e`, as bash reads them
/// in `$'…'`.
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(is_control) {
        return text.into();
    }

    let escape = |character| match character {
        '\n' | '\r' | '\t' => character.escape_default().to_string(),
        _ if !is_control(character) => character.to_string(),
        '\0'..='\x7f' => format!("\\x{:02x}", u32::from(character)),
        _ => format!("\\u{:04x}", u32::from(character)),
    };
    text.chars().map(escape).collect()
}

/// The text as one word of a shell command.
pub fn shell_word(text: &str) -> Cow<'_, str> {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "._-@/:".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.into();
    }

    // In fish, a backslash is special even between single quotes.
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', r"'\''").replace(r"\\", r"'\\'")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_all_others_stay() {
        assert_eq!(escape("a\r\n\x1b[0m\u{9b}\u{202e}\u{2028}"), r"a\r\n\x1b[0m\u009b\u202e\u2028");
        assert_eq!(escape(r"zoë 注文 CN=a\,b"), r"zoë 注文 CN=a\,b");
        let escaped = escape(&('\0'..='\u{ffff}').collect::<String>()).into_owned();
        assert!(!escaped.contains(is_control) && !escaped.contains(char::is_control));
    }

    #[test]
    fn a_shell_word_is_quoted_unless_it_is_plain() {
        let words = ["orders", "", "a b", "it's", r"a\'; b"].map(shell_word);
        assert_eq!(words, ["orders", "''", "'a b'", r"'it'\''s'", r"'a'\\''\''; b'"]);
    }
}

//! Limits the length of text that a client chose, before the broker stores or logs the text. Pure.

use loggos_protocol::printable::is_control;

/// The most characters of a client-chosen name that are logged.
const NAME_MAX: usize = 400;

pub fn truncate(text: &str, length: usize) -> String {
    text.chars().take(length).collect()
}

/// The first `length` characters, with blanks for control characters.
pub fn one_line(text: &str, length: usize) -> String {
    text.chars().take(length).map(|character| if is_control(character) { ' ' } else { character }).collect()
}

/// A client-chosen name as a single line of bounded length, safe to log.
pub fn printable(text: &str) -> String {
    one_line(text, NAME_MAX)
}

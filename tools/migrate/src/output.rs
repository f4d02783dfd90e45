//! Progress and findings on stdout. A closed stdout must not end a step halfway, so write errors are ignored.

use std::fmt::Display;
use std::io::Write;

use loggos_runtime::{table, terminal};

pub fn line(text: impl Display) {
    let _ = writeln!(terminal::stdout(), "{text}");
}

/// A heading with its items, or nothing if there are none.
pub fn section(heading: &str, items: impl IntoIterator<Item = impl Display>) {
    for (index, item) in items.into_iter().enumerate() {
        if index == 0 {
            line(format_args!("{heading}:"));
        }
        line(format_args!("  {item}"));
    }
}

pub fn rows<const N: usize>(heading: [&str; N], rows: impl Iterator<Item = [String; N]>) {
    let _ = table::show(heading, rows);
}

pub fn joined(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Such as `1 topic` or `2 topics`.
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

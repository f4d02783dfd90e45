//! Writes samples in Prometheus' text format, grouped by family. Pure.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

/// The names and values of a series' labels.
pub type Labels<'a> = [(&'a str, &'a str)];

/// The lines of each family.
#[derive(Default)]
pub struct Exposition(BTreeMap<&'static str, String>);

impl Exposition {
    /// Adds a sample. A family is a counter if its name ends in `_total`, and a gauge otherwise.
    pub fn add(&mut self, family: &'static str, labels: &Labels<'_>, value: impl Display) {
        let _ = writeln!(self.begin(family, labels), " {value}");
    }

    /// Adds a sample if its value is known.
    pub fn add_known(&mut self, family: &'static str, labels: &Labels<'_>, value: Option<impl Display>) {
        if let Some(value) = value {
            self.add(family, labels, value);
        }
    }

    fn begin(&mut self, family: &'static str, labels: &Labels<'_>) -> &mut String {
        let lines = self.0.entry(family).or_default();
        lines.push_str(family);
        for (index, (name, value)) in labels.iter().enumerate() {
            lines.extend([if index == 0 { "{" } else { "," }, name, "=\""]);
            for character in value.chars() {
                match character {
                    '\\' | '"' | '\n' => lines.extend(character.escape_default()),
                    _ => lines.push(character),
                }
            }
            lines.push_str(if index + 1 == labels.len() { "\"}" } else { "\"" });
        }
        lines
    }

    /// The text, with each family's HELP from `meanings`.
    pub fn finish(self, meanings: &[(&str, &str)]) -> String {
        let mut text = String::new();
        for (family, lines) in self.0 {
            if let Some((_, meaning)) = meanings.iter().find(|(name, _)| *name == family) {
                let _ = writeln!(text, "# HELP {family} {meaning}");
            }
            let kind = if family.ends_with("_total") { "counter" } else { "gauge" };
            let _ = writeln!(text, "# TYPE {family} {kind}\n{lines}");
        }
        text
    }
}

//! Writes samples in Prometheus' text format, grouped by family. Pure.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

use loggos_metrics::{Descriptor, Kind, Metric};

/// The names and values of a series' labels.
pub type Labels<'a> = [(&'a str, &'a str)];

/// The lines of each family.
#[derive(Default)]
pub struct Exposition(BTreeMap<&'static str, (Descriptor, String)>);

impl Exposition {
    /// Adds a sample of a counter or a gauge.
    pub fn add<H>(&mut self, family: &Metric<H>, labels: &Labels<'_>, value: impl Display) {
        let _ = writeln!(self.begin(family.descriptor, labels), " {value}");
    }

    /// Adds a sample if its value is known.
    pub fn add_known<H>(&mut self, family: &Metric<H>, labels: &Labels<'_>, value: Option<impl Display>) {
        if let Some(value) = value {
            self.add(family, labels, value);
        }
    }

    fn begin(&mut self, family: Descriptor, labels: &Labels<'_>) -> &mut String {
        let (_, lines) = self.0.entry(family.name).or_insert((family, String::new()));
        lines.push_str(family.name);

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

    pub fn finish(self) -> String {
        let mut text = String::new();
        for (Descriptor { name, kind, help, .. }, lines) in self.0.into_values() {
            let kind = if kind == Kind::Counter { "counter" } else { "gauge" };
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{lines}");
        }
        text
    }
}

//! The log as one JSON object per line: `time`, `level`, `target`, `message`, and the event's own fields
//! beside them.

use std::fmt::{self, Debug};

use loggos_protocol::printable;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

const RESERVED: [&str; 3] = ["time", "level", "target"];

pub struct JsonLines;

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = Fields(Map::new());
        event.record(&mut fields);

        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        let level = event.metadata().level().as_str();
        let target = event.metadata().target();
        writeln!(out, "{}", line(&time, level, target, fields.0))
    }
}

/// The line: the standard fields come first.
fn line(time: &str, level: &str, target: &str, mut fields: Map<String, Value>) -> String {
    let message = fields.remove("message").unwrap_or_default();
    let own =
        [("time", time.into()), ("level", level.into()), ("target", target.into()), ("message", message)];
    let own = own.into_iter().map(|(name, value)| (name.to_owned(), value));
    let theirs = fields.into_iter().map(|(name, value)| {
        let name = if RESERVED.contains(&name.as_str()) { format!("{name}_") } else { name };
        (name, value)
    });
    let pairs = own.chain(theirs).map(|(name, value)| format!("{}:{value}", Value::String(name)));

    let mut line = String::from("{");
    for character in pairs.collect::<Vec<_>>().join(",").chars() {
        // JSON need not escape C1 and bidirectional controls, but logs are read in terminals.
        if printable::is_control(character) {
            line += &format!("\\u{:04x}", u32::from(character));
        } else {
            line.push(character);
        }
    }
    line + "}"
}

struct Fields(Map<String, Value>);

impl Fields {
    fn keep(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl Visit for Fields {
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.keep(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.keep(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.keep(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.keep(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.keep(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.keep(field, format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_one_object_whatever_is_in_it() {
        let mut fields = Map::new();
        fields.insert("message".to_owned(), "two\nlines \u{9b}\"quoted\"".into());
        fields.insert("level".to_owned(), 3.into());
        let line = line("2026-01-01T00:00:00Z", "INFO", "loggos_broker", fields);
        assert!(!line.contains(printable::is_control) && line.starts_with("{\"time\":"), "{line}");
        let read: Value = serde_json::from_str(&line).expect("JSON");
        assert_eq!((&read["level"], &read["level_"]), (&"INFO".into(), &3.into()));
        assert_eq!(read["message"], "two\nlines \u{9b}\"quoted\"");
    }
}

//! Logging to stderr. Started once, by the role or tool that runs.

use std::io::IsTerminal;

use loggos_protocol::printable;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

use crate::json_log::JsonLines;

/// The default log filter of long-running roles.
pub const DEFAULT_FILTER: &str = "info";
/// A tool's log filter unless `LOGGOS_LOG` says otherwise: its own output is what the user asked for. A consumer of
/// a group warns when there are more consumers than partitions, or when others don't let theirs go.
const TOOL_FILTER: &str = "error,loggos_client::consumer=warn";
/// Words that a filter begins with; crates of ours may stand alone too.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// The word for a JSON object per line, among those of the filter.
pub const JSON: &str = "json";
/// The word for lines that people read.
pub const TEXT: &str = "text";

/// The parsed `--log`: the filter, and whether lines are JSON.
#[derive(Debug, PartialEq, Eq)]
struct Wanted {
    filter: String,
    json: bool,
}

/// Reads `json`, a level, or a filter as `tracing_subscriber::EnvFilter` has it, in any mixture.
fn wanted(text: &str) -> Result<Wanted, String> {
    let (mut json, mut directives) = (false, Vec::new());
    for word in text.split(',').map(str::trim).filter(|word| !word.is_empty()) {
        let lower = word.to_ascii_lowercase();
        if lower == JSON || lower == TEXT {
            json = lower == JSON;
        } else if word.contains(['=', '[']) || word.starts_with("loggos") || LEVELS.contains(&lower.as_str())
        {
            directives.push(word);
        } else {
            return Err(format!(
                "--log: '{word}' is no level (error, warn, info, debug, trace) and no filter, as in \
                 warn,loggos_broker=debug; 'json' has a JSON object per line"
            ));
        }
    }
    let filter = if directives.is_empty() { DEFAULT_FILTER.to_owned() } else { directives.join(",") };
    Ok(Wanted { filter, json })
}

/// Starts logging for a server: lines as `text` wants them, in colours where a terminal shows them.
pub fn start_for_server(text: &str) -> Result<(), String> {
    let Wanted { filter, json } = wanted(text)?;
    let filter = EnvFilter::try_new(&filter).map_err(|error| {
        format!("--log: '{filter}' is not a log filter ({error}); try info, or warn,loggos_broker=debug")
    })?;
    start(filter, json);
    Ok(())
}

/// Starts logging for a short-lived command. An invalid `LOGGOS_LOG` is ignored: it is meant for another program.
pub fn start_for_tool() {
    let given = std::env::var("LOGGOS_LOG").ok().filter(|text| !text.is_empty());
    let given = given.and_then(|text| wanted(&text).ok());
    let filter = given.as_ref().and_then(|wanted| EnvFilter::try_new(&wanted.filter).ok());
    start(filter.unwrap_or_else(|| EnvFilter::new(TOOL_FILTER)), given.is_some_and(|wanted| wanted.json));
}

fn start(filter: EnvFilter, json: bool) {
    let lines =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(crate::systemd::Stderr::detect());
    // A failed write would be reported on stderr again, which panics when its disk is full.
    let lines = lines.log_internal_errors(false);
    if json {
        lines.event_format(JsonLines).init();
    } else {
        let no_colours = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let colours = std::io::stderr().is_terminal() && !no_colours;
        lines.fmt_fields(EscapedFields).with_target(false).with_ansi(colours).init();
    }
}

/// The usual `message name=value`, on one line whatever clients have put into the values.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut out: Writer<'a>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        out.write_str(&printable::escape(&text))
    }
}

/// One sentence on stderr for a person, outside the log.
pub fn complain(sentence: &str) {
    complain_with_list(sentence, &[]);
}

/// The same, with a line below it for each item. Control characters are shown as text.
#[expect(clippy::print_stderr, reason = "the one place where the binary speaks to its user about errors")]
pub fn complain_with_list(sentence: &str, items: &[String]) {
    eprintln!("loggos: {}", printable::escape(sentence));
    items.iter().for_each(|item| eprintln!("  {}", printable::escape(item)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_that_means_nothing_is_no_filter() {
        let read = |text| wanted(text).map(|wanted| (wanted.filter, wanted.json));
        assert_eq!(read("info"), Ok(("info".to_owned(), false)));
        assert_eq!(read("json"), Ok(("info".to_owned(), true)));
        assert_eq!(read("JSON, debug"), Ok(("debug".to_owned(), true)));
        assert_eq!(read("warn,loggos_broker=debug"), Ok(("warn,loggos_broker=debug".to_owned(), false)));
        assert_eq!(read(""), Ok(("info".to_owned(), false)));
        for word in ["yaml", "warning", "verbose", "info;json", "info debug"] {
            assert!(read(word).expect_err(word).contains(word));
        }
    }
}

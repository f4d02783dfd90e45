//! Logging to stderr. Started once, by the role or tool that runs.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use loggos_protocol::printable;
use loggos_protocol::sentences::FORMER_OFFSETS_TARGET;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{LevelFilter, ParseError};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::{EnvFilter, reload};

use crate::json_log::JsonLines;
use crate::log_queue::{self, Stderr};

pub const DEFAULT_FILTER: &str = "info";
/// A tool's default log filter, which keeps its output free of log lines. A group consumer warns when there
/// are more consumers than partitions, or when others don't release theirs.
const TOOL_FILTER: &str = "error,loggos_client::consumer=warn";
/// Selects the client's warnings of failures that it retries. It logs one for each cause that persists.
const RETRIED_FAILURES: &str = "loggos_client::cluster=warn";
/// The directives without a target. A target of ours may also stand without a level.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// The word in `--log` that selects one JSON object per line.
pub const JSON: &str = "json";
/// The word in `--log` that selects plain text.
pub const TEXT: &str = "text";

/// Replaces the filter of the running log.
static SET_FILTER: OnceLock<Box<dyn Fn(EnvFilter) + Send + Sync>> = OnceLock::new();
/// The directives of a server's filter.
static DIRECTIVES: Mutex<String> = Mutex::new(String::new());

#[derive(Debug, thiserror::Error)]
pub enum LogFilterError {
    #[error(
        "--log: '{0}' is no level (error, warn, info, debug, trace) and no filter, as in \
         warn,loggos=debug; 'json' has a JSON object per line"
    )]
    UnknownWord(String),
    #[error("--log: '{0}' is not a log filter ({1}); try info, or warn,loggos=debug")]
    Syntax(String, #[source] ParseError),
}

/// The parsed `--log`: the filter's directives, and whether lines are JSON.
#[derive(Debug)]
struct LogOptions<'a> {
    directives: Vec<&'a str>,
    json: bool,
}

impl<'a> LogOptions<'a> {
    /// Parses any mixture of `json`, levels and the directives of `tracing_subscriber::EnvFilter`.
    fn parse(text: &'a str) -> Result<Self, LogFilterError> {
        let mut json = false;
        let mut directives = Vec::new();
        for word in text.split(',').map(str::trim).filter(|word| !word.is_empty()) {
            let lower = word.to_ascii_lowercase();
            if lower == JSON || lower == TEXT {
                json = lower == JSON;
            } else if word.contains(['=', '['])
                || word.starts_with("loggos")
                || LEVELS.contains(&lower.as_str())
            {
                directives.push(word);
            } else {
                return Err(LogFilterError::UnknownWord(word.to_owned()));
            }
        }

        if directives.is_empty() {
            directives.push(DEFAULT_FILTER);
        }
        Ok(Self { directives, json })
    }

    fn filter(&self) -> Result<EnvFilter, LogFilterError> {
        EnvFilter::try_new(effective_filter(&self.directives))
            .map_err(|error| LogFilterError::Syntax(self.directives.join(","), error))
    }
}

/// The filter that a user's directives stand for.
fn effective_filter(directives: &[&str]) -> String {
    let mut filter = directives.join(",");

    // Former offsets are no warning, but they are the only way to undo a reset or a deletion.
    if level_of(FORMER_OFFSETS_TARGET, &filter) == LevelFilter::WARN {
        filter += &format!(",{FORMER_OFFSETS_TARGET}=info");
    }
    filter
}

/// The level that the nearest directive of a filter gives a target.
fn level_of(target: &str, filter: &str) -> LevelFilter {
    let levels = filter.split(',').filter_map(target_and_level);
    let parents = levels.filter(|(parent, _)| target.starts_with(parent));
    let nearest = parents.max_by_key(|(parent, _)| parent.len());
    nearest.map_or(LevelFilter::OFF, |(_, level)| level)
}

/// Starts logging for a long-running command, as `--log` specifies. No thread waits for the log's reader
/// from then on, so the process must [drain](log_queue::drain) the queue before it exits.
pub fn start_for_server(text: &str) -> Result<(), LogFilterError> {
    let options = LogOptions::parse(text)?;
    start(options.filter()?, options.json);
    log_queue::start();
    *directives() = options.directives.join(",");
    Ok(())
}

/// Applies another `--log` to the running log, which keeps its format.
pub fn set_filter(text: &str) -> Result<(), LogFilterError> {
    apply(&LogOptions::parse(text)?, &mut directives())
}

fn directives() -> MutexGuard<'static, String> {
    DIRECTIVES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn apply(options: &LogOptions<'_>, current: &mut String) -> Result<(), LogFilterError> {
    let filter = options.filter()?;
    if let Some(set) = SET_FILTER.get() {
        set(filter);
    }
    *current = options.directives.join(",");
    Ok(())
}

/// The target and level of a directive, unless it selects spans. The default level has an empty target.
fn target_and_level(directive: &str) -> Option<(&str, LevelFilter)> {
    match directive.split_once('=') {
        _ if directive.contains(['[', ']']) => None,
        Some((target, level)) => Some((target, level.parse().ok()?)),
        None => Some(directive.parse().map_or((directive, LevelFilter::TRACE), |level| ("", level))),
    }
}

/// The effective levels of these targets, and of those that the filter names.
pub fn levels(targets: &[&str]) -> BTreeMap<String, LevelFilter> {
    let current = directives();
    let given = Vec::from_iter(current.split(','));
    let filter = effective_filter(&given);
    let named = given.iter().filter_map(|directive| Some(target_and_level(directive)?.0));

    let targets = named.chain(targets.iter().copied());
    targets.map(|target| (target.to_owned(), level_of(target, &filter))).collect()
}

/// Sets or removes the level of one target in the running log.
pub fn set_level(target: &str, level: Option<LevelFilter>) {
    let mut current = directives();
    let before = current.clone();
    let added = level.map(|level| format!("{target}={level}"));
    let others =
        before.split(',').filter(|one| target_and_level(one).is_none_or(|(other, _)| other != target));
    let directives = others.chain(added.as_deref().map(|added| added.trim_start_matches('='))).collect();

    if let Err(error) = apply(&LogOptions { directives, json: false }, &mut current) {
        tracing::error!(%error, "can't change a log level");
    }
}

/// Starts logging for a short-lived command. An invalid `LOGGOS_LOG` is ignored: it is meant for another
/// program.
pub fn start_for_tool() {
    let (filter, json) = log_of_environment().unwrap_or_else(|| (EnvFilter::new(TOOL_FILTER), false));
    start(filter, json);
}

/// Has a tool say why the client keeps retrying, unless `LOGGOS_LOG` chooses the log. Without a deadline, a
/// command would otherwise wait in silence for a cluster that is gone, or that refuses its login.
pub fn report_retried_failures() {
    if log_of_environment().is_none()
        && let Some(set_filter) = SET_FILTER.get()
    {
        set_filter(EnvFilter::new(format!("{TOOL_FILTER},{RETRIED_FAILURES}")));
    }
}

/// The filter in a valid `LOGGOS_LOG`, and whether it asks for JSON.
fn log_of_environment() -> Option<(EnvFilter, bool)> {
    let text = std::env::var("LOGGOS_LOG").ok().filter(|text| !text.is_empty())?;
    let options = LogOptions::parse(&text).ok()?;
    Some((options.filter().ok()?, options.json))
}

fn start(filter: EnvFilter, json: bool) {
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(Stderr::detect());
    // A failed write would be reported on stderr again, which panics when its disk is full.
    let lines = lines.log_internal_errors(false);

    if json {
        let lines = lines.event_format(JsonLines).with_filter_reloading();
        keep(lines.reload_handle());
        lines.init();
    } else {
        let no_colours = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let colours = std::io::stderr().is_terminal() && !no_colours;
        let lines =
            lines.fmt_fields(EscapedFields).with_target(false).with_ansi(colours).with_filter_reloading();
        keep(lines.reload_handle());
        lines.init();
    }
}

fn keep<S: 'static>(handle: reload::Handle<EnvFilter, S>) {
    // A reload fails only without a subscriber, and ours lives as long as the process.
    SET_FILTER.get_or_init(|| Box::new(move |filter| drop(handle.reload(filter))));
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

/// Prints a message for the user on stderr, outside the log.
pub fn complain(message: &str) {
    complain_with_list(message, &[]);
}

/// Prints a message for the user on stderr, with a line below it for each item. Control characters are shown
/// as text.
pub fn complain_with_list(message: &str, items: &[String]) {
    let mut text = format!("loggos: {}\n", printable::escape(message));
    for item in items {
        text += &format!("  {}\n", printable::escape(item));
    }
    log_queue::print_to_stderr(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_offsets_pass_the_level_warn_and_no_stricter_one() {
        let level = |directives: &[&str]| level_of(FORMER_OFFSETS_TARGET, &effective_filter(directives));
        assert_eq!(level(&["warn"]), LevelFilter::INFO);
        assert_eq!(level(&["debug", "loggos_control=WARN"]), LevelFilter::INFO);
        assert_eq!(level(&["error"]), LevelFilter::ERROR);
        assert_eq!(level_of("loggos_control::group", &effective_filter(&["warn"])), LevelFilter::WARN);
    }

    #[test]
    fn the_filter_in_the_help_selects_every_crate_of_ours() {
        let filter = effective_filter(&["warn", "loggos=debug"]);
        for target in ["loggos::roles", "loggos_broker::api", "loggos_control::group", "loggos_log"] {
            assert_eq!(level_of(target, &filter), LevelFilter::DEBUG, "{target}");
        }
        assert_eq!(level_of("zookeeper_client", &filter), LevelFilter::WARN);
    }

    #[test]
    fn an_unknown_word_is_rejected() {
        let read = |text| {
            LogOptions::parse(text)
                .map(|options| (options.directives.join(","), options.json))
                .map_err(|error| error.to_string())
        };
        assert_eq!(read("info"), Ok(("info".to_owned(), false)));
        assert_eq!(read("json"), Ok(("info".to_owned(), true)));
        assert_eq!(read("JSON, debug"), Ok(("debug".to_owned(), true)));
        assert_eq!(read("warn,loggos=debug"), Ok(("warn,loggos=debug".to_owned(), false)));
        assert_eq!(read(""), Ok(("info".to_owned(), false)));
        for word in ["yaml", "warning", "verbose", "info;json", "info debug"] {
            assert!(read(word).expect_err(word).contains(word));
        }
    }
}

//! The config resource `BROKER_LOGGER` (KIP-412), which reads and changes the log levels of this process. A
//! change lasts until the process restarts or reloads its options. A logger's name is a Rust module path, as
//! in the `--log` option.

use std::collections::BTreeMap;

use loggos_protocol::kafka::ErrorCode;
use tracing::level_filters::LevelFilter;

use crate::api::{BrokerContext, invalid_request};
use crate::config::change::Change;
use crate::controller::AdminError;

const ROOT: &str = "root";
/// The log target of the audit lines, which no request may silence.
const AUDIT: &str = "audit";
/// The loggers that are always listed, even without a level of their own, because `kafka-configs.sh` alters
/// only listed loggers.
const LOGGERS: [&str; 12] = [
    ROOT,
    "loggos_broker",
    "loggos_broker::api",
    "loggos_broker::partition",
    "loggos_broker::server",
    "loggos_control",
    "loggos_control::controller",
    "loggos_control::group",
    "loggos_control::security",
    "loggos_control::transaction",
    "loggos_log",
    "loggos_registry",
];
const LEVELS: [(&str, LevelFilter); 6] = [
    ("DEBUG", LevelFilter::DEBUG),
    ("ERROR", LevelFilter::ERROR),
    ("FATAL", LevelFilter::OFF),
    ("INFO", LevelFilter::INFO),
    ("TRACE", LevelFilter::TRACE),
    ("WARN", LevelFilter::WARN),
];

/// Functions that read and change the process's log filter, which the binary owns. The root logger's target
/// is the empty string.
#[derive(Clone, Copy, Debug)]
pub struct LogLevels {
    /// Returns the effective level of each given log target (a module path), and of every other target for
    /// which a level is set explicitly.
    pub get: fn(&[&str]) -> BTreeMap<String, LevelFilter>,
    /// Sets the level of a log target (a module path). With `None`, the target inherits its level again.
    pub set: fn(&str, Option<LevelFilter>),
}

fn target_of(logger: &str) -> &str {
    if logger == ROOT { "" } else { logger }
}

fn levels_of(context: &BrokerContext, broker: &str) -> Result<LogLevels, AdminError> {
    let me = context.me;
    if broker.parse() != Ok(me.raw()) {
        return Err(invalid_request(format!(
            "Unexpected broker id, expected {me} but received {broker:.100}"
        )));
    }
    context.log_levels.ok_or_else(|| invalid_request("This broker does not control its log."))
}

/// The level of each logger, by logger name.
pub(crate) fn describe(
    context: &BrokerContext,
    broker: &str,
) -> Result<BTreeMap<String, &'static str>, AdminError> {
    let levels = (levels_of(context, broker)?.get)(&LOGGERS.map(target_of));
    let named = levels.into_iter().filter(|(target, _)| target != AUDIT).filter_map(|(target, level)| {
        let (level, _) = LEVELS.iter().find(|(_, known)| *known == level)?;
        Some((if target.is_empty() { ROOT.to_owned() } else { target }, *level))
    });
    Ok(named.collect())
}

/// Changes log levels. If any change is invalid, none is applied.
pub(crate) fn alter(
    context: &BrokerContext,
    broker: &str,
    changes: &[(&str, Change<'_>)],
    validate_only: bool,
) -> Result<(), AdminError> {
    let levels = changes.iter().map(level_after).collect::<Result<Vec<_>, _>>()?;
    let loggers = describe(context, broker)?;
    let LogLevels { get, set } = levels_of(context, broker)?;
    if let Some((logger, _)) = changes.iter().find(|(logger, _)| !loggers.contains_key(*logger)) {
        return Err(AdminError::new(
            ErrorCode::INVALID_CONFIG,
            format!("Logger {logger:.100} does not exist!"),
        ));
    }
    if validate_only {
        return Ok(());
    }

    for ((logger, change), level) in changes.iter().zip(levels) {
        tracing::info!(logger, ?change, "changing a log level");
        // Set the audit logger explicitly to its current level first. Otherwise that logger could inherit a
        // new level of the root logger, and go silent.
        set(AUDIT, get(&[AUDIT]).remove(AUDIT));
        set(target_of(logger), level);
    }
    Ok(())
}

fn level_after(change: &(&str, Change<'_>)) -> Result<Option<LevelFilter>, AdminError> {
    match *change {
        (_, Change::Set(value)) => {
            LEVELS.iter().find(|(name, _)| *name == value).map(|(_, level)| Some(*level)).ok_or_else(|| {
                let valid = LEVELS.map(|(name, _)| name).join(", ");
                let message =
                    format!("{value:.100} is not a supported log level. Valid log levels are {valid}");
                AdminError::new(ErrorCode::INVALID_CONFIG, message)
            })
        }
        (ROOT, Change::Delete) => {
            Err(invalid_request("Removing the log level of the root logger is not allowed"))
        }
        (_, Change::Delete) => Ok(None),
        (_, Change::Append(_) | Change::Subtract(_)) => {
            Err(invalid_request("APPEND and SUBTRACT are not allowed for the BROKER_LOGGER resource"))
        }
    }
}

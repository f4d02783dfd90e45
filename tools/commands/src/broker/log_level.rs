//! `loggos broker log-level`: shows and changes the log levels of running brokers.

use clap::Args;
use loggos_client::admin::{Admin, ConfigChange};
use loggos_protocol::ids::BrokerId;
use loggos_runtime::options::Bootstrap;
use serde_json::json;

use super::survey::{Row, Survey};
use crate::configs::{self, Resource};
use crate::json::{self, Shown};
use crate::{Failure, table};

pub const EXAMPLES: &str = "Examples:
  loggos broker log-level                                  the levels of all loggers
  loggos broker log-level debug --broker 2                 everything, on one broker
  loggos broker log-level loggos_control::group=debug      one logger, on all brokers
  loggos broker log-level --reset loggos_control::group

A level lasts until the broker restarts or gets SIGHUP.";

/// The logger from which the others inherit their level.
const ROOT: &str = "root";
/// Each level as `--log` spells it, and as Kafka's protocol does.
const LEVELS: [(&str, &str); 6] = [
    ("off", "FATAL"),
    ("error", "ERROR"),
    ("warn", "WARN"),
    ("info", "INFO"),
    ("debug", "DEBUG"),
    ("trace", "TRACE"),
];

/// Options of `log-level`.
#[derive(Args)]
pub struct Options {
    /// off, error, warn, info, debug or trace, for a logger or else for root
    #[arg(value_name = "[LOGGER=]LEVEL", value_parser = setting)]
    levels: Vec<ConfigChange>,

    /// Let a logger inherit its level again; may be given several times
    #[arg(long, value_name = "LOGGER")]
    reset: Vec<String>,

    /// Only this broker; by default all live ones
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,

    #[command(flatten)]
    bootstrap: Bootstrap,
}

fn setting(text: &str) -> Result<ConfigChange, &'static str> {
    let (logger, typed) = text.split_once('=').unwrap_or((ROOT, text));
    let is_typed = |name: &str| name.eq_ignore_ascii_case(typed.trim());
    match LEVELS.iter().find(|(ours, kafkas)| is_typed(ours) || is_typed(kafkas)) {
        Some((_, level)) => Ok(ConfigChange::Set(logger.trim().to_owned(), (*level).to_owned())),
        None => Err("a level is off, error, warn, info, debug or trace"),
    }
}

/// Changes the levels that the options name, and prints them. Without any it prints all.
pub async fn run(Shown { options, json }: Shown<Options>) -> Result<(), Failure> {
    let mut changes = options.levels;
    changes.extend(options.reset.into_iter().map(ConfigChange::Delete));

    let admin = options.bootstrap.admin().await?;
    let brokers = configs::chosen_brokers(&admin, options.broker).await?;
    if !changes.is_empty() {
        change(&admin, &brokers, &changes).await?;
    }

    let mut survey = Survey::of(&admin, &brokers, Resource::Loggers).await;
    if !changes.is_empty() {
        let loggers = Vec::from_iter(changes.iter().map(|change| configs::key_and_value(change).0));
        survey.rows.retain(|row| loggers.contains(&row.config.name.as_str()));
    }
    print(&survey.rows, json)?;
    survey.check_complete()
}

/// A broker that fails doesn't keep the others from their change.
async fn change(admin: &Admin, brokers: &[BrokerId], changes: &[ConfigChange]) -> Result<(), Failure> {
    let mut failures = Vec::new();
    for id in brokers {
        if let Err(error) = Resource::Loggers(*id).alter(admin, changes).await {
            failures.push(error.to_string());
        }
    }

    if failures.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{} of {} brokers kept their levels; `loggos broker log-level` lists the loggers",
        failures.len(),
        brokers.len()
    );
    Err(Failure::Listed(message, failures))
}

fn print(rows: &[Row], as_json: bool) -> Result<(), Failure> {
    let level = |row: &Row| {
        let reported = row.config.value.clone().unwrap_or_default();
        let known = LEVELS.iter().find(|(_, kafkas)| *kafkas == reported);
        known.map_or(reported.to_lowercase(), |(ours, _)| (*ours).to_owned())
    };

    if as_json {
        let object =
            |row: &Row| json!({ "logger": row.config.name, "level": level(row), "brokers": row.brokers });
        return json::print(&rows.iter().map(object).collect());
    }
    let cells = rows.iter().map(|row| [row.config.name.clone(), level(row), row.broker_list()]);
    table::show(["logger", "level", "brokers"], cells)
}

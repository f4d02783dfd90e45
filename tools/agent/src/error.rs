//! The errors that end the agent.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use loggos_runtime::client_config::ClientConfigError;
use loggos_runtime::config_file::ReadError;
use loggos_runtime::exit::Failure;
use loggos_runtime::http::HttpError;
use loggos_runtime::telemetry::LogFilterError;

use crate::config::ConfigError;
use crate::listener::ListenError;
use crate::pattern::PatternError;

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    #[error(transparent)]
    LogFilter(#[from] LogFilterError),
    #[error(transparent)]
    ConfigFile(#[from] ReadError),
    #[error(transparent)]
    ClientConfig(#[from] ClientConfigError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Pattern(#[from] PatternError),
    #[error(transparent)]
    Regex(#[from] regex::Error),
    #[error("units: {0}")]
    Unit(#[from] glob::PatternError),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("state-dir: can't make {}: {}", .0.display(), .1)]
    CreateStateDir(PathBuf, #[source] io::Error),
    #[error("state-dir: {}: {}", .0.display(), .1)]
    StateFile(PathBuf, #[source] io::Error),
    #[error("state-dir: another agent uses {}", .0.display())]
    StateDirInUse(PathBuf),
    #[error("positions in {}: {}", .0.display(), .1)]
    OpenPositions(PathBuf, #[source] io::Error),
    #[error("the spool in {}: {}", .0.display(), .1)]
    OpenSpool(PathBuf, #[source] io::Error),
    #[error("can't save the files' read positions in state-dir: {0}")]
    Positions(#[source] io::Error),
    #[error("can't use the spool in state-dir: {0}")]
    Spool(#[source] io::Error),
    #[error("can't handle signals: {0}")]
    Signals(#[source] io::Error),
    #[error("can't start a thread: {0}")]
    Thread(#[source] io::Error),
    #[error("can't read stdin: {0}")]
    Stdin(#[source] io::Error),
    #[error("stopped before the end; the next run ships the rest")]
    Interrupted,
    /// `--once` ended with faults: the reason of each, by subject.
    #[error("the run ended with faults")]
    Faults(BTreeMap<String, String>),
    #[error("can't deliver records to {bootstrap}")]
    Undeliverable { bootstrap: String },
    #[error("{path} was not read: {detail}{}", more_paths(*.others))]
    Unread { path: Arc<str>, detail: Box<str>, others: u64 },
}

impl AgentError {
    /// Whether a later start may succeed with the same options.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::StateDirInUse(_)) || loggos_runtime::exit::has_transient_source(self)
    }
}

impl From<AgentError> for Failure {
    fn from(error: AgentError) -> Self {
        let AgentError::Faults(faults) = &error else { return Self::failed(error) };
        let lines = faults.iter().map(|(subject, reason)| format!("{subject}: {reason}"));
        Self::Listed(format!("{error}:"), lines.collect())
    }
}

fn more_paths(count: u64) -> String {
    if count > 0 { format!("; {count} more paths were not read either") } else { String::new() }
}

//! One result of `loggos doctor`.

use std::fmt;

use loggos_protocol::printable::escape;
use serde::Serialize;

/// How bad a result is. The worst one is the command's exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    Ok = 0,
    Warning = 1,
    Error = 2,
}

/// What was found, and what to do unless that is fine.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// A stable name, for scripts.
    pub name: &'static str,
    pub status: Status,
    finding: String,
    remedy: Option<String>,
}

impl Check {
    pub const fn ok(name: &'static str, finding: String) -> Self {
        Self { name, status: Status::Ok, finding, remedy: None }
    }

    pub fn warning(name: &'static str, finding: String, remedy: &str) -> Self {
        Self { name, status: Status::Warning, finding, remedy: Some(remedy.to_owned()) }
    }

    pub fn error(name: &'static str, finding: String, remedy: &str) -> Self {
        Self { status: Status::Error, ..Self::warning(name, finding, remedy) }
    }

    pub fn warn_if(self, is_bad: bool, remedy: &str) -> Self {
        if is_bad { Self::warning(self.name, self.finding, remedy) } else { self }
    }

    pub fn fail_if(self, is_bad: bool, remedy: &str) -> Self {
        if is_bad { Self::error(self.name, self.finding, remedy) } else { self }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = match self.status {
            Status::Ok => "ok",
            Status::Warning => "warning",
            Status::Error => "error",
        };
        write!(f, "{status:<9}{}", escape(&self.finding))?;
        self.remedy.iter().try_for_each(|remedy| write!(f, "\n{:<9}-> {}", "", escape(remedy)))
    }
}

//! One result of `loggos doctor`.

use std::fmt;

use loggos_inspect::Kind;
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
    #[serde(rename = "name")]
    pub kind: Kind,
    pub status: Status,
    finding: String,
    remedy: Option<String>,
    /// Whether it could not tell good from bad. The status is then a warning, which scripts know.
    #[serde(rename = "unknown", skip_serializing_if = "std::ops::Not::not")]
    is_unknown: bool,
    /// The kind of the check that explains this one. Only scripts are told of both.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Kind>,
}

impl Check {
    pub const fn ok(kind: Kind, finding: String) -> Self {
        Self { kind, status: Status::Ok, finding, remedy: None, is_unknown: false, cause: None }
    }

    /// What could be better in a healthy cluster. It has a remedy, but leaves the exit code at 0.
    pub fn advice(kind: Kind, finding: String, remedy: &str) -> Self {
        Self { remedy: Some(remedy.to_owned()), ..Self::ok(kind, finding) }
    }

    pub fn is_advice(&self) -> bool {
        self.status == Status::Ok && self.remedy.is_some()
    }

    pub fn warning(kind: Kind, finding: String, remedy: &str) -> Self {
        Self { status: Status::Warning, remedy: Some(remedy.to_owned()), ..Self::ok(kind, finding) }
    }

    pub fn error(kind: Kind, finding: String, remedy: &str) -> Self {
        Self { status: Status::Error, ..Self::warning(kind, finding, remedy) }
    }

    pub fn unknown(kind: Kind, finding: String, remedy: &str) -> Self {
        Self { is_unknown: true, ..Self::warning(kind, finding, remedy) }
    }

    pub fn warn_if(self, is_bad: bool, remedy: &str) -> Self {
        if is_bad { Self::warning(self.kind, self.finding, remedy) } else { self }
    }

    pub fn fail_if(self, is_bad: bool, remedy: &str) -> Self {
        if is_bad { Self::error(self.kind, self.finding, remedy) } else { self }
    }

    /// Replaces a remedy that doesn't fit the cause.
    pub fn replace_remedy(&mut self, unfit: &str, remedy: &str) {
        if self.remedy.as_deref() == Some(unfit) {
            self.remedy = Some(remedy.to_owned());
        }
    }

    /// `cause` must be the kind of a failed check that is at least as bad.
    pub fn caused_by(self, cause: Option<Kind>) -> Self {
        Self { cause, ..self }
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = match self.status {
            _ if self.is_unknown => "unknown",
            _ if self.is_advice() => "advice",
            Status::Ok => "ok",
            Status::Warning => "warning",
            Status::Error => "error",
        };
        write!(f, "{status:<9}{}", escape(&self.finding))?;
        self.remedy.iter().try_for_each(|remedy| write!(f, "\n{:<9}-> {}", "", escape(remedy)))
    }
}

//! What the HTTP port allows, whatever a user's ACLs are.

use clap::Args;
use serde::{Deserialize, Serialize};

/// The options that `loggos serve` and `loggos console` share.
#[derive(Args, Clone, Debug, Serialize, Deserialize)]
#[group(id = "console-options")]
#[serde(rename_all = "kebab-case")]
pub struct Options {
    /// What the web console and the other routes of its port may do: full, read or off; auto is full if the
    /// port is on loopback or after a login, and otherwise read
    #[arg(long, env = "LOGGOS_CONSOLE", value_name = "MODE", default_value = "auto")]
    console: String,

    /// Whether the console shows and sends records: on or off; auto is on where --console is full or read, or
    /// the user is on loopback or logged in
    #[arg(long, env = "LOGGOS_CONSOLE_RECORDS", value_name = "MODE", default_value = "auto")]
    console_records: String,
}

/// The checked options. `None` allows a thing on loopback, or after a login.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    pub(super) is_on: bool,
    writes: Option<bool>,
    pub(super) records: Option<bool>,
}

impl Policy {
    /// The policy of `--console auto`.
    pub const AUTO: Self = Self { is_on: true, writes: None, records: None };

    /// Whether a request may change anything, on any route of the port. A user `is_trusted` after a login, or
    /// if the port listens on loopback. The request's own address doesn't count, since it may be a proxy's.
    pub fn allows_changes(self, is_trusted: bool) -> bool {
        self.writes.unwrap_or(is_trusted)
    }

    /// Whether records may be read, and whether they may be sent, by a user who is on loopback or logged in,
    /// or by one who is neither.
    pub fn allows_records(self, is_trusted: bool) -> (bool, bool) {
        let reads = self.is_on && self.records.unwrap_or(is_trusted);
        (reads, reads && self.allows_changes(is_trusted))
    }

    /// Whether schemas may be read, and whether they may be changed. A user on loopback or with a login
    /// `is_trusted`.
    pub fn allows_schemas(self, is_trusted: bool) -> (bool, bool) {
        (self.is_on, self.allows_changes(is_trusted))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum InvalidOption {
    #[error("--console: '{0}' is none of auto, full, read and off")]
    Console(String),
    #[error("--console-records: '{0}' is none of auto, on and off")]
    Records(String),
}

impl Options {
    pub fn policy(&self) -> Result<Policy, InvalidOption> {
        let (is_on, writes) = match self.console.to_ascii_lowercase().as_str() {
            "auto" => (true, None),
            "full" => (true, Some(true)),
            "read" => (true, Some(false)),
            "off" | "false" => (false, Some(false)),
            _ => return Err(InvalidOption::Console(self.console.clone())),
        };

        let records = match self.console_records.to_ascii_lowercase().as_str() {
            // A port that was opened for Prometheus must not start to show records by itself.
            "auto" => writes.map(|_| true),
            "on" | "true" => Some(true),
            "off" | "false" => Some(false),
            _ => return Err(InvalidOption::Records(self.console_records.clone())),
        };
        Ok(Policy { is_on, writes, records })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_was_opened_for_metrics_neither_shows_nor_takes_records() {
        let allowed = |console: &str, records: &str, is_trusted| {
            let options = Options { console: console.to_owned(), console_records: records.to_owned() };
            options.policy().unwrap().allows_records(is_trusted)
        };
        assert_eq!(
            [allowed("auto", "auto", false), allowed("auto", "auto", true)],
            [(false, false), (true, true)]
        );
        assert_eq!([allowed("off", "on", true), allowed("full", "off", true)], [(false, false); 2]);
        assert_eq!([allowed("read", "auto", true), allowed("auto", "on", false)], [(true, false); 2]);
    }

    #[test]
    fn a_port_that_was_opened_for_metrics_changes_no_schemas() {
        let allowed = |console: &str, is_trusted| {
            let options = Options { console: console.to_owned(), console_records: "off".to_owned() };
            options.policy().unwrap().allows_schemas(is_trusted)
        };
        assert_eq!([allowed("auto", true), allowed("full", false)], [(true, true); 2]);
        assert_eq!([allowed("auto", false), allowed("read", true)], [(true, false); 2]);
        assert_eq!(allowed("off", true), (false, false));
    }
}

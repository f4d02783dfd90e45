//! Asks `journalctl` about what would cost entries without an error: missing access, several hosts in one
//! section, and misspelt units. Each is a warning and no fault, since the user may mean it.

use std::collections::BTreeSet;
use std::process::Output;
use std::time::Duration;

use super::{Follower, PAUSE};
use crate::journal_selection::UNIT_FIELDS;
use crate::loss::log_loss;

/// A part of the hint that `journalctl` gives to a user who may not read all files.
const PARTIAL_ACCESS: &str = "not seeing messages from";
/// A large journal is slow to open, above all during a boot.
const TIMEOUT: Duration = Duration::from_secs(60);

impl Follower {
    /// Returns whether this user may read all of the journal, and warns if not. With JSON output,
    /// `journalctl` doesn't say so.
    pub(super) async fn check_access(&self) -> bool {
        let Some(output) = self.ask("--lines=0").await else { return false };
        let is_partial = String::from_utf8_lossy(&output.stderr).contains(PARTIAL_ACCESS);
        if is_partial {
            log_loss!(
                WARN,
                input = %self.input,
                "this user may read only a part of the journal, and the other entries will be missing; add the \
                 user to the group systemd-journal"
            );
        }
        !is_partial
    }

    /// Warns of each selected unit of which the journal has no entry.
    pub(super) async fn check_units(&self) {
        let mut unknown = Vec::from_iter(self.selection.units());
        for field in UNIT_FIELDS {
            if unknown.is_empty() {
                return;
            }
            let Some(units) = self.values(field).await else { return };
            unknown.retain(|pattern| !units.iter().any(|unit| pattern.matches(unit)));
        }

        for unit in unknown {
            tracing::warn!(
                input = %self.input,
                unit = unit.as_str(),
                "the journal has no entry of this unit; check its spelling in units"
            );
        }
    }

    /// Warns if the section's files are of several hosts. Returns whether it has.
    pub(super) async fn check_hosts(&self) -> bool {
        let mut hosts = self.values("_MACHINE_ID").await.unwrap_or_default();
        if hosts.is_empty() {
            hosts = self.values("_HOSTNAME").await.unwrap_or_default();
        }

        if hosts.len() > 1 {
            log_loss!(
                WARN,
                input = %self.input,
                hosts = hosts.len(),
                "this journal has several hosts, and entries that arrive late are passed over uncounted; give \
                 each host a [[journal]] section of its own, with files that match only that host's"
            );
        }
        hosts.len() > 1
    }

    /// Checks the hosts again whenever a directory of the section has got a file. Ends with the first
    /// warning.
    pub(super) async fn watch_hosts(&self) {
        let modified = || {
            let of_files = self.options.files.iter().filter_map(|file| file.parent());
            let directories = of_files.chain(self.options.directory.as_deref());
            directories.filter_map(|directory| directory.metadata().ok()?.modified().ok()).max()
        };

        // A new file may have no entry yet, so each change is checked twice.
        let mut seen = [None; 2];
        loop {
            tokio::time::sleep(PAUSE).await;
            let now = modified();
            if seen != [now; 2] && self.check_hosts().await {
                return;
            }
            seen = [seen[1], now];
        }
    }

    /// The values that a field has in the journal, unless `journalctl` fails.
    async fn values(&self, field: &str) -> Option<BTreeSet<String>> {
        let output = self.ask(&format!("--field={field}")).await.filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
    }

    /// The runs that read the journal report their own failures, so this reports only a timeout.
    async fn ask(&self, argument: &str) -> Option<Output> {
        let mut command = self.journalctl();
        command.arg(argument);
        let Ok(output) = tokio::time::timeout(TIMEOUT, command.output()).await else {
            tracing::warn!(input = %self.input, argument, "journalctl has timed out, so the journal is not checked in full");
            return None;
        };
        output.ok()
    }
}

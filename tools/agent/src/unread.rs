//! The files that aren't read, and why: logged once, listed in `/status`, and the cause of a failed `--once`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};

use crate::error::AgentError;
use crate::loss::log_loss;

/// Paths that are remembered for each reason.
const ENTRY_LIMIT: usize = 100_000;
/// Paths that `/status` lists for each reason.
const LIST_LIMIT: usize = 100;
/// Log lines for each reason within `LOG_PERIOD`.
const LOG_LIMIT: usize = 10;
const LOG_PERIOD: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// A link leads nowhere.
    Absent,
    /// A pattern matches no file.
    #[serde(rename = "absent")]
    NoMatch,
    /// A wildcard matches no file in a directory that exists, and another input has a file. One config often
    /// serves machines that run different programs.
    #[serde(rename = "absent")]
    NoMatchHere,
    /// A file or directory can't be opened or read.
    Unreadable,
    /// It is a pipe, socket or device.
    NotAFile,
    Excluded,
    /// It is excluded, and may be the rotated form of a selected file that the agent has not seen.
    #[serde(rename = "excluded")]
    ExcludedOrphan,
    /// `ignore-older-ms` applies.
    TooOld,
    /// It is a tar file, or is compressed and no rotated file with unread lines.
    Compressed,
    /// It is read under another path.
    Duplicate,
    /// It went away before the agent had seen its end.
    Lost,
    /// It was rotated unseen, to a directory or a name that the agent doesn't read.
    #[serde(rename = "lost")]
    Skipped,
    /// It was rotated unseen, to a name that is excluded.
    #[serde(rename = "lost")]
    SkippedAsExcluded,
}

impl Reason {
    const fn message(self) -> &'static str {
        match self {
            Self::Absent => "the file is absent; it will be read when it appears",
            Self::NoMatch | Self::NoMatchHere => {
                "no file matches the pattern; absent files will be read when they appear"
            }
            Self::Unreadable => "the path is unreadable; the agent will try again",
            Self::NotAFile => "the path is not read because it is not a regular file",
            Self::Excluded => "the file is not read because it is excluded",
            Self::ExcludedOrphan => {
                "the file is not read because it is excluded; if it is a rotated log, its lines are missing"
            }
            Self::TooOld => "the file is too old; only new lines will be read",
            Self::Compressed => "the file is not followed because it is compressed or a tar file",
            Self::Duplicate => "the file is not read a second time",
            Self::Lost => {
                "a file of this log has gone; any lines after the last position are lost; keep more rotated \
                 files, and if they go to another directory, name it in rotated-to"
            }
            Self::Skipped => {
                "a rotated file of this log was skipped, and its lines are missing; name its directory in \
                 rotated-to, or if it is beside the log, match its name in paths"
            }
            Self::SkippedAsExcluded => {
                "a rotated file of this log was skipped because it is excluded, and its lines are missing; to \
                 have such files read, remove their pattern from exclude"
            }
        }
    }

    /// Whether it tells of an event in the past, and not of a path's present state.
    const fn is_loss(self) -> bool {
        matches!(self, Self::Lost | Self::Skipped | Self::SkippedAsExcluded)
    }

    /// Whether it is about a pattern, and not about a path.
    const fn is_of_pattern(self) -> bool {
        matches!(self, Self::NoMatch | Self::NoMatchHere)
    }

    /// Whether the file should have been read.
    const fn is_failure(self) -> bool {
        matches!(self, Self::Absent | Self::NoMatch | Self::Unreadable | Self::NotAFile)
    }
}

#[derive(Debug, Default)]
pub struct Unread(Mutex<BTreeMap<Reason, Group>>);

#[derive(Debug, Default)]
struct Group {
    details: BTreeMap<Arc<str>, Box<str>>,
    /// When the last lines were logged.
    logged: VecDeque<Instant>,
}

impl Unread {
    /// Records that a path isn't read, and logs it the first time.
    pub fn report(&self, path: &Arc<str>, reason: Reason, detail: &str) {
        let mut groups = self.0.lock();
        let group = groups.entry(reason).or_default();
        if group.details.len() >= ENTRY_LIMIT {
            return;
        }
        let was_reported = group.details.insert(Arc::clone(path), detail.into()).is_some();
        if was_reported {
            return;
        }

        group.logged.retain(|at| at.elapsed() < LOG_PERIOD);
        if group.logged.len() == LOG_LIMIT {
            return;
        }
        group.logged.push_back(Instant::now());
        let more = if group.logged.len() == LOG_LIMIT { " (see /status for further ones)" } else { "" };
        drop(groups);

        let path = &**path;
        let detail = Some(detail).filter(|detail| !detail.is_empty());
        if reason.is_failure() || reason.is_of_pattern() || reason == Reason::ExcludedOrphan {
            tracing::warn!(path, detail, "{}{more}", reason.message());
        } else {
            tracing::info!(path, detail, "{}{more}", reason.message());
        }
    }

    /// Records that a file of the log at `path` is lost. Every loss is logged, since only the log outlasts
    /// the process.
    pub fn report_loss(&self, path: &Arc<str>, reason: Reason, detail: &str) {
        assert!(reason.is_loss());
        log_loss!(WARN, path = &**path, detail, "{}", reason.message());

        // No loss is ever resolved, so the list makes room by itself.
        let mut groups = self.0.lock();
        let listed = &mut groups.entry(reason).or_default().details;
        if !listed.contains_key(path) && listed.len() >= LIST_LIMIT {
            listed.pop_first();
        }
        listed.insert(Arc::clone(path), detail.into());
    }

    /// Removes what was reported about the present state of a path, except for one reason.
    pub fn resolve(&self, path: &str, except: Option<Reason>) {
        for (reason, group) in self.0.lock().iter_mut() {
            if !reason.is_loss() && !reason.is_of_pattern() && Some(*reason) != except {
                group.details.remove(path);
            }
        }
    }

    /// Removes the report that a pattern matches nothing, except for one reason.
    pub fn resolve_pattern(&self, pattern: &str, except: Option<Reason>) {
        for (reason, group) in self.0.lock().iter_mut() {
            if reason.is_of_pattern() && Some(*reason) != except {
                group.details.remove(pattern);
            }
        }
    }

    /// The directories that can't be listed.
    pub fn unreadable_directories(&self) -> Vec<Arc<str>> {
        let groups = self.0.lock();
        let paths = groups.get(&Reason::Unreadable).into_iter().flat_map(|group| group.details.keys());
        paths.filter(|path| path.ends_with('/')).cloned().collect()
    }

    /// How many paths aren't read because of a failure, and how many on purpose.
    pub fn counts(&self) -> (u64, u64) {
        let groups = self.0.lock();
        let count = |is_counted: fn(Reason) -> bool| {
            let chosen = groups.iter().filter(|(reason, _)| is_counted(**reason));
            chosen.map(|(_, group)| group.details.len() as u64).sum()
        };
        let is_on_purpose =
            |reason: Reason| !(reason.is_failure() || reason.is_loss() || reason.is_of_pattern());
        (count(Reason::is_failure), count(is_on_purpose))
    }

    pub fn to_json(&self) -> Value {
        let groups = self.0.lock();
        let entries = groups.iter().flat_map(|(reason, group)| {
            let listed = group.details.iter().take(LIST_LIMIT);
            listed.map(move |(path, detail)| json!({ "path": path, "reason": reason, "detail": detail }))
        });
        entries.collect()
    }

    /// The outcome of `--once`.
    pub fn check(&self) -> Result<(), AgentError> {
        let (count, _) = self.counts();
        let groups = self.0.lock();
        let mut failures =
            groups.iter().filter(|(reason, _)| reason.is_failure()).flat_map(|(_, group)| &group.details);
        let Some((path, detail)) = failures.next() else { return Ok(()) };
        Err(AgentError::Unread {
            path: Arc::clone(path),
            detail: detail.clone(),
            others: count.saturating_sub(1),
        })
    }
}

//! How long clients wait from one success to the next.

use std::collections::BTreeMap;
use std::time::Duration;

/// How long one fault of the network may stop a client.
pub const GAP_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Write,
    Commit,
    Transaction,
    Read,
}

#[derive(Default)]
pub struct Gaps {
    /// By the clients' names.
    last_progress: BTreeMap<String, Duration>,
    longest: BTreeMap<Operation, Duration>,
}

impl Gaps {
    /// A client has started, or had a success.
    pub fn note_progress(&mut self, operation: Operation, client: &str, now: Duration) {
        let previous = self.last_progress.insert(client.to_owned(), now).unwrap_or(now);
        let longest = self.longest.entry(operation).or_default();
        *longest = (now - previous).max(*longest);
    }

    /// The clients that have had no success since this time.
    pub fn stalled_since(&self, time: Duration) -> Vec<String> {
        let stalled = self.last_progress.iter().filter(|(_, last)| **last < time);
        stalled.map(|(client, _)| client.clone()).collect()
    }

    /// The longest gap that has ended, of any client of each operation.
    pub fn longest(&self) -> BTreeMap<Operation, Duration> {
        self.longest.clone()
    }
}

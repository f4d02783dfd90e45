//! The promise of a share group that keeps each key's order, as the members of one partition see it.

use std::collections::BTreeMap;
use std::time::Duration;

/// A record on which a member works, even after it has lost its connection or its leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Job {
    pub offset: i64,
    pub key: u8,
    /// Its lock lasts at least until then.
    pub deadline: Duration,
}

#[derive(Default)]
pub struct KeyOrder {
    /// The time from which all brokers keep the order; `None` while they may not.
    since: Option<Duration>,
    jobs: Vec<Job>,
    /// The highest offset of each key that a member has got.
    last: BTreeMap<u8, i64>,
}

impl KeyOrder {
    /// Forgets all jobs, and checks those that are requested from `since` on.
    pub fn restart(&mut self, since: Option<Duration>) {
        *self = Self { since, ..Self::default() };
    }

    pub fn covers(&self, requested_at: Duration) -> bool {
        self.since.is_some_and(|since| since <= requested_at)
    }

    /// Forgets the jobs that hold their key no longer.
    pub fn end_jobs(&mut self, is_ended: impl Fn(&Job) -> bool) {
        self.jobs.retain(|job| !is_ended(job));
    }

    /// A member gets a record. Returns how that breaks the promise, if it does.
    pub fn begin_job(&mut self, job: Job) -> Option<String> {
        let offset = job.offset;
        if let Some(running) = self.jobs.iter().find(|running| running.key == job.key) {
            return Some(format!("offset {offset} runs beside {} of its key", running.offset));
        }
        self.jobs.push(job);

        let last = self.last.insert(job.key, offset).unwrap_or(0);
        (last > offset).then(|| format!("offset {offset} runs after {last} of its key"))
    }
}

//! The promise of the order by key, as the members see it.

use std::collections::{BTreeMap, BTreeSet};

use super::Invariant;
use super::world::{Kind, World};

/// A record that a member has got, and may be working on.
pub struct Job {
    claim: usize,
    member: usize,
    offset: i64,
    key: u64,
    /// Until then its lock must hold, whatever becomes of its connection or its leader.
    deadline: i64,
}

/// What has happened since the last reset, or switch of the order.
#[derive(Default)]
pub struct Order {
    /// Counts those events.
    pub era: usize,
    jobs: Vec<Job>,
    /// The highest offset of each key that a member has got.
    last: BTreeMap<u64, i64>,
    pub redriven: BTreeSet<i64>,
}

impl Order {
    pub fn begin_anew(&mut self) {
        *self = Self { era: self.era + 1, ..Self::default() };
    }

    pub fn truncate(&mut self, end: i64) {
        self.jobs.retain(|job| job.offset < end);
        self.last.retain(|_, offset| *offset < end);
    }

    /// A member stops working on the selected offsets.
    pub fn end_jobs(&mut self, claim: usize, member: usize, is_selected: impl Fn(i64) -> bool) {
        self.jobs.retain(|job| (job.claim, job.member) != (claim, member) || !is_selected(job.offset));
    }

    /// A renewal is confirmed.
    pub fn extend_job(&mut self, claim: usize, member: usize, offset: i64, deadline: i64) {
        for job in
            self.jobs.iter_mut().filter(|job| (job.claim, job.member, job.offset) == (claim, member, offset))
        {
            job.deadline = deadline;
        }
    }
}

impl World {
    /// `None` for a null key, and for an offset without a record.
    pub fn key_of(&self, offset: i64) -> Option<u64> {
        let batch = self.log.get(self.log.partition_point(|batch| batch.offsets.end <= offset))?;
        let random = (offset as u64 + ((batch.epoch as u64) << 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let has_key = batch.kind == Kind::Committed && offset >= self.log_start && !random.is_multiple_of(10);
        has_key.then_some(random / 10 % self.keys)
    }

    /// A member gets a record of a group with order.
    pub fn begin_job(&mut self, claim: usize, member: usize, offset: i64, deadline: i64) {
        let Some(key) = self.key_of(offset) else { return };

        // A wrong clock may shorten a stored lock, and a removed record counts as finished.
        let now = self.now.monotonic.0;
        self.order.jobs.retain(|job| job.deadline > now);
        let is_running = |job: &&Job| job.key == key && self.key_of(job.offset).is_some();
        let running = self.order.jobs.iter().find(is_running).map(|job| job.offset);
        let is_alone = running.is_none() || !self.is_clock_steady;
        self.check(is_alone, Invariant::OneJobOfAKey, || format!("{offset} runs beside {running:?}"));
        self.order.jobs.push(Job { claim, member, offset, key, deadline });

        if !self.order.redriven.contains(&offset) {
            let last = self.order.last.insert(key, offset).unwrap_or(0);
            self.check(last <= offset, Invariant::KeyOrder, || format!("{offset} runs after {last}"));
        }
    }
}

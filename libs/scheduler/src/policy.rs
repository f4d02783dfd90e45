//! The share of time that background work gets, and the floors that let it finish. Pure.

use std::time::{Duration, Instant};

/// The load is averaged over at least this long.
const WINDOW: Duration = Duration::from_millis(50);
/// Below this utilisation of the journal, background work is unhindered.
const BUSY_FROM: f64 = 0.1;
/// The least share of time for all background work together.
const SHARE_MIN: f64 = 0.25;
/// Each job may go so many times as fast as producers append, so that it gains on them.
const GAIN: f64 = 3.0;
/// No job waits longer for its next step, however many others there are.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// The longest pause for a job's own limit, so that a new limit takes effect soon.
const LIMIT_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A device's counters since the start of the process.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub appended_bytes: u64,
    pub journal_time: Duration,
}

#[derive(Debug)]
pub(crate) struct Policy {
    observed: (Instant, Totals),
    utilisation: f64,
    /// In bytes per second.
    append_rate: f64,
    /// When the pauses of all steps so far are over.
    paused_until: Instant,
    pub pauses: u64,
}

impl Policy {
    pub const fn new(now: Instant, totals: Totals) -> Self {
        Self { observed: (now, totals), utilisation: 0.0, append_rate: 0.0, paused_until: now, pauses: 0 }
    }

    pub fn observe(&mut self, now: Instant, totals: Totals) {
        let elapsed = now - self.observed.0;
        let before = self.observed.1;
        if elapsed >= WINDOW {
            self.utilisation = (totals.journal_time - before.journal_time).div_duration_f64(elapsed);
            self.append_rate = (totals.appended_bytes - before.appended_bytes) as f64 / elapsed.as_secs_f64();
            self.observed = (now, totals);
        }
    }

    pub fn is_busy(&self) -> bool {
        self.append_rate > 0.0 && self.utilisation >= BUSY_FROM
    }

    pub fn pause_after(
        &mut self,
        now: Instant,
        took: Duration,
        bytes: usize,
        limit: Option<f64>,
    ) -> Duration {
        let to_keep = |rate: f64| {
            Duration::try_from_secs_f64(bytes as f64 / rate).unwrap_or_default().saturating_sub(took)
        };
        let for_limit = limit.map_or(Duration::ZERO, to_keep).min(LIMIT_PAUSE_MAX);
        if !self.is_busy() {
            return for_limit;
        }

        // Queues grow long before the disk is full, so requests get twice the time that they take.
        let share = (1.0 - 2.0 * self.utilisation).max(SHARE_MIN);
        let owed = (self.paused_until.saturating_duration_since(now) + took.mul_f64(1.0 / share - 1.0))
            .min(PAUSE_MAX);
        let pause = owed.min(to_keep(GAIN * self.append_rate));

        self.paused_until = self.paused_until.max(now + pause);
        self.pauses += u64::from(pause > for_limit);
        pause.max(for_limit)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const MB: usize = 1_000_000;

    /// After a second with this load.
    fn loaded(appended_bytes: usize, journal_ms: u32) -> (Policy, Instant) {
        let began = Instant::now();
        let mut policy = Policy::new(began, Totals::default());
        let now = began + MS * 1000;
        policy.observe(now, Totals { appended_bytes: appended_bytes as u64, journal_time: MS * journal_ms });
        (policy, now)
    }

    #[test]
    fn the_pause_grows_with_the_load_of_producers() {
        let pauses = [(0, 900), (MB, 50), (MB, 250), (MB, 1000)].map(|(bytes, journal_ms)| {
            let (mut policy, now) = loaded(bytes, journal_ms);
            policy.pause_after(now, MS, MB, None).as_millis()
        });
        assert_eq!(pauses, [0, 0, 1, 3]);
    }

    #[test]
    fn jobs_divide_the_share_and_keep_their_own_limits() {
        let (mut policy, now) = loaded(MB, 1000);
        let pauses = [None, Some(1e6), None, Some(1.0)].map(|limit| policy.pause_after(now, MS, MB, limit));
        assert_eq!(pauses, [MS * 3, MS * 999, MS * 9, LIMIT_PAUSE_MAX]);
    }

    proptest! {
        #[test]
        fn no_pause_keeps_a_job_from_gaining_on_producers(
            appended in 1..2000 * MB,
            journal_ms in 0..3000u32,
            steps in prop::collection::vec((0..100_000u64, 0..8 * MB), 1..100),
        ) {
            let (mut policy, now) = loaded(appended, journal_ms);
            for (micros, bytes) in steps {
                let took = Duration::from_micros(micros);
                let pause = policy.pause_after(now, took, bytes, None);
                prop_assert!(pause <= PAUSE_MAX);
                prop_assert!(pause.is_zero() || bytes as f64 / (took + pause).as_secs_f64() > appended as f64);
            }
        }
    }
}

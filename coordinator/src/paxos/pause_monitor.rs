//! Tracks the pauses (*stalls*) of this server's own process, so that a CPU-starved server doesn't mistake
//! its own pauses for a dead leader. Pure.
//!
//! The driver measures how late its timer fires. A single stall is ignored. After `REPEATS` stalls within
//! `WINDOW`, the election timeout allows for the shortest of the `REPEATS` longest stalls.

use std::collections::VecDeque;
use std::time::Duration;

use super::event::PaxosOptions;
use super::monotonic_time::MonotonicTime;

/// The election timeout is extended only once the process has paused this many times within `WINDOW`.
const REPEATS: usize = 4;
/// The period within which pauses of this process are counted.
const WINDOW: Duration = Duration::from_secs(10);
/// The limit on how many recent pauses of this process are remembered.
const KEPT: usize = 64;
/// The election timeout is extended by at most this fraction of `PaxosOptions::election_min`. A process that
/// was suspended a few times looks like a starved process, and its failover must stay below a second.
const STRETCH_LIMIT: f64 = 2.0 / 3.0;

/// The recent pauses of this process, from which the election timeout is extended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct PauseMonitor {
    recent: VecDeque<(MonotonicTime, Duration)>,
}

impl PauseMonitor {
    /// Records that this process was paused for `span`, until `now`.
    pub fn note(&mut self, now: MonotonicTime, span: Duration) {
        if self.recent.len() == KEPT {
            self.recent.pop_front();
        }
        self.recent.push_back((now, span));
    }

    /// The length of this process's recurring pauses: the shortest of the `REPEATS` longest pauses within
    /// `WINDOW`, or zero if there were fewer.
    pub fn recurring(&self, now: MonotonicTime) -> Duration {
        let recent = self.recent.iter().filter(|(at, _)| at.after(WINDOW) > now);
        let mut spans: Vec<Duration> = recent.map(|(_, span)| *span).collect();
        spans.sort_unstable_by(|one, other| other.cmp(one));
        spans.get(REPEATS - 1).copied().unwrap_or_default()
    }

    /// By how much to extend the election timeout because this process keeps being paused. It is zero while
    /// the timeout is at least twice as long as the recurring pause.
    pub fn stretch(&self, now: MonotonicTime, options: &PaxosOptions) -> Duration {
        let most = options.election_min.mul_f64(STRETCH_LIMIT);
        (self.recurring(now) * 2).saturating_sub(options.election_min).min(most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn stalls(spans: &[u64], every_ms: u64) -> (PauseMonitor, MonotonicTime) {
        let mut stalls = PauseMonitor::default();
        let mut now = MonotonicTime::from_millis(1_000);
        for span in spans {
            now = now.after(Duration::from_millis(every_ms));
            stalls.note(now, Duration::from_millis(*span));
        }
        (stalls, now)
    }

    #[test]
    fn a_long_pause_now_and_then_stretches_nothing() {
        let options = PaxosOptions::default();
        let (stalls, now) = stalls(&[900, 900, 900], 1_000);
        assert_eq!(stalls.stretch(now, &options), Duration::ZERO);
    }

    #[test]
    fn a_starved_machine_waits_longer_until_the_stalls_end() {
        let options = PaxosOptions::default();
        let (stalls, now) = stalls(&[200; 8], 500);
        assert_eq!(stalls.stretch(now, &options), Duration::from_millis(2 * 200 - 300));
        assert_eq!(stalls.stretch(now.after(WINDOW), &options), Duration::ZERO);
    }

    #[test]
    fn short_stalls_stretch_nothing_however_many() {
        let (stalls, now) = stalls(&[140; 60], 100);
        assert_eq!(stalls.stretch(now, &PaxosOptions::default()), Duration::ZERO);
    }

    proptest! {
        #[test]
        fn the_stretch_is_bounded_and_covers_the_recurring_stall(spans in prop::collection::vec(0u64..10_000, 0..200)) {
            let options = PaxosOptions::default();
            let (stalls, now) = stalls(&spans, 20);
            let stretch = stalls.stretch(now, &options);
            let most = options.election_min.mul_f64(STRETCH_LIMIT);
            prop_assert!(stretch <= most);
            let recurring = stalls.recurring(now);
            prop_assert!(stretch == most || options.election_min + stretch >= recurring * 2);
            prop_assert!(stalls.recent.len() <= KEPT);
        }
    }
}

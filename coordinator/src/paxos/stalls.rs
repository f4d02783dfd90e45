//! The stalls of this server's own machine. A starved server must not mistake its own pauses for a dead leader.
//!
//! A single stall is ignored. After `REPEATS` stalls within `WINDOW`, time-outs allow for the shortest of the `REPEATS`
//! longest. The shell measures how late it wakes up. Pure; called by `engine`.

use std::collections::VecDeque;
use std::time::Duration;

use super::event::Options;
use super::moment::Moment;

/// So many stalls are a habit.
const REPEATS: usize = 4;
/// If they fall into this time.
const WINDOW: Duration = Duration::from_secs(10);
/// Stalls that are remembered.
const KEPT: usize = 64;
/// Time-outs are never stretched by more than this part of the shortest: a process that was stopped and went on a few
/// times looks like a starved one, and its fail-over must stay below a second.
const STRETCH_LIMIT: f64 = 2.0 / 3.0;

/// The stalls of late.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stalls {
    recent: VecDeque<(Moment, Duration)>,
}

impl Stalls {
    /// The server stood still for `span` until `now`.
    pub fn note(&mut self, now: Moment, span: Duration) {
        if self.recent.len() == KEPT {
            self.recent.pop_front();
        }
        self.recent.push_back((now, span));
    }

    /// How long the machine is used to stand still.
    pub fn habit(&self, now: Moment) -> Duration {
        let recent = self.recent.iter().filter(|(at, _)| at.after(WINDOW) > now);
        let mut spans: Vec<Duration> = recent.map(|(_, span)| *span).collect();
        spans.sort_unstable_by(|one, other| other.cmp(one));
        spans.get(REPEATS - 1).copied().unwrap_or_default()
    }

    /// By how much longer than the options say a leader must be silent: nothing, as long as twice the habit fits into
    /// the time-out.
    pub fn stretch(&self, now: Moment, options: &Options) -> Duration {
        let most = options.election_min.mul_f64(STRETCH_LIMIT);
        (self.habit(now) * 2).saturating_sub(options.election_min).min(most)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn stalls(spans: &[u64], every_ms: u64) -> (Stalls, Moment) {
        let mut stalls = Stalls::default();
        let mut now = Moment::from_millis(1_000);
        for span in spans {
            now = now.after(Duration::from_millis(every_ms));
            stalls.note(now, Duration::from_millis(*span));
        }
        (stalls, now)
    }

    #[test]
    fn a_long_pause_now_and_then_stretches_nothing() {
        let options = Options::default();
        let (stalls, now) = stalls(&[900, 900, 900], 1_000);
        assert_eq!(stalls.stretch(now, &options), Duration::ZERO);
    }

    #[test]
    fn a_starved_machine_waits_longer_and_a_mended_one_no_more() {
        let options = Options::default();
        let (stalls, now) = stalls(&[200; 8], 500);
        assert_eq!(stalls.stretch(now, &options), Duration::from_millis(2 * 200 - 300));
        assert_eq!(stalls.stretch(now.after(WINDOW), &options), Duration::ZERO);
    }

    #[test]
    fn short_stalls_stretch_nothing_however_many() {
        let (stalls, now) = stalls(&[140; 60], 100);
        assert_eq!(stalls.stretch(now, &Options::default()), Duration::ZERO);
    }

    proptest! {
        #[test]
        fn the_stretch_is_bounded_and_covers_the_habit(spans in prop::collection::vec(0u64..10_000, 0..200)) {
            let options = Options::default();
            let (stalls, now) = stalls(&spans, 20);
            let stretch = stalls.stretch(now, &options);
            let most = options.election_min.mul_f64(STRETCH_LIMIT);
            prop_assert!(stretch <= most);
            let habit = stalls.habit(now);
            prop_assert!(stretch == most || options.election_min + stretch >= habit * 2);
            prop_assert!(stalls.recent.len() <= KEPT);
        }
    }
}

//! Detects whether a disk's bottleneck is bandwidth or I/O operations (write-path.md). Pure.
//!
//! The journal saves operations but writes each byte twice, while a bypass writes each byte once. A short
//! probe can't choose between them, because a cloud volume lets any burst through. So when the journal holds
//! producers back, the directory starts a *trial* of the bypass, and stays with the bypass while its rate is
//! higher.

use std::time::Duration;

/// Multiples of the journal's rate. A trial ends below `KEPT_FROM`, and must reach `GAIN_MIN` after
/// `GAIN_DUE_AFTER`.
const KEPT_FROM: f64 = 0.9;
const GAIN_MIN: f64 = 1.1;
/// How long a trial may run without a gain. At first, the producers may still wait for another directory or
/// for a follower, whose own trial can only gain while this trial lasts.
const GAIN_DUE_AFTER: Duration = Duration::from_secs(4);
/// A trial that has lasted this long counts as a success, whatever ends it.
const PROVEN_AFTER: Duration = Duration::from_secs(8);
/// A trial ends after this many slow samples in a row. A single slow sample may be due to a checkpoint.
const MISSES_MAX: u32 = 3;
/// Only a journal write ends a sample, so a sample of this length shows that the producers have paused.
const IDLE_FROM: Duration = Duration::from_millis(1500);
/// A trial ends after this time, so that the journal's rate is measured again.
const VALID_FOR: Duration = Duration::from_secs(60);
/// The pause after a failed trial doubles with each failure, within these bounds.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(120);

/// The bytes that a log directory has written in one period, by route.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ThroughputSample {
    pub period: Duration,
    pub journalled: u64,
    /// The part of `journalled` that came from logs whose backlog was worth a sync of its own.
    pub backlogged: u64,
    /// The bytes written back to segments, which are the second copies of journalled bytes.
    pub written_back: u64,
    pub bypassed: u64,
    /// The time spent in journal writes that held producers back, because the writes were slow or had the
    /// maximum size.
    pub congested: Duration,
}

impl ThroughputSample {
    /// The bytes of records per second that the disk could keep up. Each copy of a journalled byte counts as
    /// half, so that writeback which lags or catches up doesn't distort the rate.
    fn rate(&self) -> f64 {
        let bytes = self.bypassed + (self.journalled + self.written_back) / 2;
        bytes as f64 / self.period.as_secs_f64()
    }

    /// Whether the disk holds producers back, and enough of their bytes could bypass the journal.
    fn is_worth_a_trial(&self) -> bool {
        self.congested >= self.period / 3 && self.backlogged > (self.journalled + self.bypassed) / 16
    }
}

/// Decides from throughput samples whether a disk's bandwidth is the bottleneck, so that logs should bypass
/// the journal.
#[derive(Debug, Default)]
pub(super) struct BottleneckDetector {
    /// The running trial of the bypass. `None` while I/O operations count as the bottleneck.
    trial: Option<BypassTrial>,
    /// The length of the last pause between trials. `pause` is the time that remains of that pause.
    backoff: Duration,
    pause: Duration,
}

/// A period in which backlogged logs bypass the journal, to measure whether that is faster.
#[derive(Debug, Default)]
struct BypassTrial {
    /// The rate through the journal before the trial. `best_rate` is the highest rate during the trial.
    journal_rate: f64,
    best_rate: f64,
    misses: u32,
    age: Duration,
}

impl BypassTrial {
    /// An estimate of the disk's bandwidth, of which the journal route gets half. The journal's measured rate
    /// may have been lower, while the journal was preparing new files.
    fn bandwidth(&self) -> f64 {
        self.best_rate.max(2.0 * self.journal_rate)
    }
}

impl BottleneckDetector {
    pub(super) const fn is_bandwidth_scarce(&self) -> bool {
        self.trial.is_some()
    }

    pub(super) fn observe(&mut self, sample: &ThroughputSample) {
        self.pause = self.pause.saturating_sub(sample.period);

        // An idle sample describes a burst that is over. Such a sample begins no trial, and ends a running
        // trial without counting a failure.
        if sample.period >= IDLE_FROM {
            let ended = self.trial.take();
            if ended.is_some_and(|trial| trial.age >= PROVEN_AFTER) {
                self.backoff = Duration::ZERO;
            }
            return;
        }

        let rate = sample.rate();
        let Some(trial) = &mut self.trial else {
            if self.pause.is_zero() && sample.is_worth_a_trial() {
                self.trial = Some(BypassTrial { journal_rate: rate, ..BypassTrial::default() });
            }
            return;
        };

        trial.age += sample.period;
        trial.best_rate = trial.best_rate.max(rate);
        let lacks_gain = trial.age > GAIN_DUE_AFTER && rate < trial.journal_rate * GAIN_MIN;
        if !lacks_gain && rate >= trial.bandwidth() / 2.0 * KEPT_FROM {
            trial.misses = 0;
        } else {
            trial.misses += 1;
        }
        if trial.misses < MISSES_MAX && trial.age < VALID_FOR {
            return;
        }

        self.backoff = if trial.age >= PROVEN_AFTER {
            Duration::ZERO
        } else {
            (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX)
        };
        self.pause = self.backoff;
        self.trial = None;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PERIOD: Duration = Duration::from_millis(500);
    const MB: u64 = 1_000_000;

    /// The MB per period that producers offer, and that the disk can take by each route.
    struct Load {
        offered: u64,
        by_journal: u64,
        by_syncs: u64,
    }

    /// Runs the load for an hour. Returns the MB per period, and the share of periods that bypassed the
    /// journal.
    fn run(scarcity: &mut BottleneckDetector, load: &Load) -> (f64, f64) {
        const PERIODS: u32 = 7200;
        let mut bytes = 0;
        let mut written_once = 0;

        for _ in 0..PERIODS {
            let mut sample = ThroughputSample { period: PERIOD, ..ThroughputSample::default() };
            if scarcity.is_bandwidth_scarce() {
                sample.bypassed = load.offered.min(load.by_syncs) * MB;
                written_once += 1;
            } else {
                sample.journalled = load.offered.min(load.by_journal) * MB;
                sample.written_back = sample.journalled;
                sample.backlogged = sample.journalled;
                sample.congested = if load.offered > load.by_journal { PERIOD } else { Duration::ZERO };
            }

            bytes += sample.journalled + sample.bypassed;
            scarcity.observe(&sample);
        }
        ((bytes / MB) as f64 / f64::from(PERIODS), f64::from(written_once) / f64::from(PERIODS))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn the_better_route_is_found_after_each_change(
            loads in prop::collection::vec((1..300u64, 1..100u64, 1..200u64), 1..4),
        ) {
            let mut scarcity = BottleneckDetector::default();
            for (offered, by_journal, by_syncs) in loads {
                let (rate, written_once) = run(&mut scarcity, &Load { offered, by_journal, by_syncs });

                let best = offered.min(by_journal.max(by_syncs)) as f64;
                prop_assert!(rate >= 0.88 * best, "{rate} of {best}");
                if offered <= by_journal {
                    prop_assert!(written_once < 0.02, "the journal has the lower latency");
                }
            }
        }
    }

    #[test]
    fn a_trial_without_a_gain_waits_for_other_disks_but_not_for_long() {
        let load = Load { offered: 100, by_journal: 30, by_syncs: 30 };
        let (_, written_once) = run(&mut BottleneckDetector::default(), &load);
        let least = GAIN_DUE_AFTER.div_duration_f64(BACKOFF_MAX);
        assert!((least..0.1).contains(&written_once), "{written_once}");
    }

    /// A sample in which the journal has held producers back all the time.
    fn congested(period: Duration) -> ThroughputSample {
        ThroughputSample {
            period,
            journalled: 30 * MB,
            backlogged: 30 * MB,
            congested: period,
            ..ThroughputSample::default()
        }
    }

    #[test]
    fn a_trial_ends_with_its_burst_and_the_next_burst_gets_one_at_once() {
        let mut scarcity = BottleneckDetector::default();
        for burst in 0..10 {
            scarcity.observe(&congested(PERIOD));
            assert!(scarcity.is_bandwidth_scarce(), "burst {burst}");

            let period = Duration::from_secs(3);
            scarcity.observe(&ThroughputSample { period, bypassed: 30 * MB, ..ThroughputSample::default() });
            assert!(!scarcity.is_bandwidth_scarce(), "burst {burst}");
        }
    }

    #[test]
    fn a_burst_that_is_over_begins_no_trial() {
        // The times of overlapping writes add up, so a short burst can be congested for seconds.
        let mut scarcity = BottleneckDetector::default();
        scarcity.observe(&congested(Duration::from_secs(3)));
        assert!(!scarcity.is_bandwidth_scarce());
    }

    #[test]
    fn writeback_that_lags_does_not_flatter_the_journal() {
        let mut scarcity = BottleneckDetector::default();
        let empty = ThroughputSample { period: PERIOD, ..ThroughputSample::default() };
        scarcity.observe(&ThroughputSample {
            journalled: 62 * MB,
            backlogged: 62 * MB,
            congested: PERIOD,
            ..empty
        });

        for _ in 0..MISSES_MAX {
            scarcity.observe(&ThroughputSample { bypassed: 25 * MB, written_back: 31 * MB, ..empty });
        }
        assert!(scarcity.is_bandwidth_scarce());
    }
}

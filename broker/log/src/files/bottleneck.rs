//! Detects whether a disk's bottleneck is bandwidth or I/O operations (write-path.md). Pure.
//!
//! Flushing through the journal (the write-ahead log that all partitions share) saves operations, but writes
//! each byte twice. A *bypass* syncs each log's segment instead, and writes each byte once. A short probe
//! can't choose between them, because a cloud volume lets any burst through. So when the journal holds
//! producers back, the directory starts a *trial* of the bypass, and stays with the bypass while its rate is
//! higher.

use std::time::Duration;

/// Thresholds for a trial of bypassing the journal, as multiples of the throughput through the journal. A
/// sample counts as slow below `KEPT_FROM`, and also below `GAIN_MIN` once the trial is older than
/// `GAIN_DUE_AFTER`. `MISSES_MAX` slow samples in a row end the trial.
const KEPT_FROM: f64 = 0.9;
const GAIN_MIN: f64 = 1.1;
/// How long a trial of bypassing the journal may run without raising the throughput. At first, the producers
/// may be limited by another log directory or by a follower. That disk's own trial can only show a gain while
/// this trial is still running.
const GAIN_DUE_AFTER: Duration = Duration::from_secs(4);
/// A trial of bypassing the journal that has lasted this long counts as a success, whatever ends the trial,
/// so the next trial needs no back-off.
const PROVEN_AFTER: Duration = Duration::from_secs(8);
/// A trial of bypassing the journal ends after this many slow throughput samples in a row. A single slow
/// sample may be due to a checkpoint.
const MISSES_MAX: u32 = 3;
/// A throughput sample that lasts this long counts as idle. A sample ends only at a journal write, so such a
/// long sample shows that the producers have paused.
const IDLE_FROM: Duration = Duration::from_millis(1500);
/// A trial of bypassing the journal ends after this time at the latest, so that the throughput through the
/// journal is measured again.
const VALID_FOR: Duration = Duration::from_secs(60);
/// The pause after a failed trial of bypassing the journal doubles with each failure, within these bounds.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(120);

/// The bytes that a log directory has written in one period, divided into those that went through the journal
/// and those that bypassed the journal by a sync of their segment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ThroughputSample {
    pub period: Duration,
    pub journalled: u64,
    /// The part of `journalled` from logs with so many unflushed bytes that syncing their segments, instead
    /// of journalling, would have been worthwhile.
    pub backlogged: u64,
    /// The bytes written back to segments, which are the second copies of journalled bytes.
    pub written_back: u64,
    pub bypassed: u64,
    /// The time spent in journal writes that held producers back, because the writes were slow or had the
    /// maximum size.
    pub congested: Duration,
}

impl ThroughputSample {
    /// The sustainable throughput in this sample, in bytes of records per second. A journalled byte is
    /// written twice, to the journal and later to its segment. Each write counts as half a byte, so that a
    /// segment writeback which lags or catches up doesn't distort the rate.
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
    /// The running trial, during which busy logs sync their segments instead of using the journal. `None`
    /// while I/O operations, not bandwidth, count as the bottleneck.
    trial: Option<BypassTrial>,
    /// The length of the last pause between two trials of bypassing the journal. `pause` is the time that
    /// remains of that pause.
    backoff: Duration,
    pause: Duration,
}

/// A period in which logs with many unflushed bytes sync their segments instead of using the journal, to
/// measure whether that is faster.
#[derive(Debug, Default)]
struct BypassTrial {
    /// The rate through the journal before the trial. `best_rate` is the highest rate during the trial.
    journal_rate: f64,
    best_rate: f64,
    misses: u32,
    age: Duration,
}

impl BypassTrial {
    /// An estimate of the disk's bandwidth: the best rate during the trial, or twice the rate through the
    /// journal, which writes each byte twice. The journal's rate alone may be too low, if it was measured
    /// while the journal was preparing new files.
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

        // A sample this long means that the producers have paused, so its figures describe a burst that is
        // over. Such a sample begins no trial of bypassing the journal, and ends a running trial without
        // counting a failure.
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

    /// The MB per period that producers offer, and that the disk can take through the journal (`by_journal`)
    /// and by syncs of the segments (`by_syncs`).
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
        // `congested` sums the durations of overlapping journal writes, so a short burst followed by a pause
        // can yield a sample that looks congested for all of its three seconds.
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

//! Measures the throughput of a log directory's disk under its real load. The measurement decides the window
//! (the bytes in flight), whether to use direct I/O, and whether bandwidth is the bottleneck (write-path.md).
//!
//! Every flush ends with a journal write, so those writes take the samples, and no timer is needed.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use loggos_storage::journal::WriteReport;
use loggos_storage::sizing::{WINDOW_BYTES_MIN, largest_window_bytes};
use loggos_sync::{Instant, Mutex};

use super::bottleneck::{BottleneckDetector, ThroughputSample};

/// A throughput sample lasts `SAMPLE_PERIOD`, or ends earlier once `SAMPLE_BYTES` have bypassed the journal.
/// Either is long enough to outlast the burst that a throttled cloud volume lets through.
const SAMPLE_PERIOD: Duration = Duration::from_millis(500);
const SAMPLE_BYTES: u64 = 128 << 20;
/// A journal write that takes this long is taken as a sign that the disk's bandwidth is exhausted.
const CONGESTED_FROM: Duration = Duration::from_millis(3);
/// How long the highest measured rate counts as the disk's bandwidth. The rate expires because a volume's
/// burst credits run out.
const BANDWIDTH_VALID_FOR: Duration = Duration::from_secs(600);
/// A disk with at least this throughput counts as fast, and large appends may use direct I/O. At such rates,
/// copying appends into the page cache costs more than reading them back from the disk.
const FAST_BYTES_PER_SECOND: u64 = 300_000_000;
/// The limit on the bytes in flight to the disk (the window) is what the disk was measured to write in this
/// time. A flush takes less time. So if the window is what limits the throughput, the next measurement is
/// higher, and the window grows.
const WINDOW_MILLIS: u64 = 64;

/// The measured throughput of a log directory's disk.
#[derive(Default)]
pub(crate) struct DiskThroughput {
    /// Whether the journal is on the same disk as the segments, and so shares their bandwidth.
    is_journal_shared: bool,
    window_bytes_max: usize,
    pub counts: WrittenByteCounts,
    /// The time spent in segment syncs during the current sample, in microseconds.
    sync_micros: AtomicU64,
    history: Mutex<ThroughputHistory>,
    /// The highest recent rate, in bytes per second. The disk's bandwidth is at least this high.
    bandwidth: AtomicU64,
    /// A copy of the result of [`BottleneckDetector`], for readers that take no lock.
    is_bandwidth_scarce: AtomicBool,
}

/// The bytes written since the last [`ThroughputSample`], which has fields of the same names: through the
/// journal, by writeback of segments, and by segment syncs that bypass the journal.
#[derive(Default)]
pub(crate) struct WrittenByteCounts {
    pub journalled: ByteCount,
    pub backlogged: ByteCount,
    pub written_back: ByteCount,
    pub bypassed: ByteCount,
}

#[derive(Default)]
pub(crate) struct ByteCount(AtomicU64);

impl ByteCount {
    #[inline]
    pub(crate) fn add(&self, bytes: u64) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    fn take(&self) -> u64 {
        self.0.swap(0, Ordering::Relaxed)
    }
}

/// The state that the measurement carries from one sample to the next.
#[derive(Default)]
struct ThroughputHistory {
    sample_began: Option<Instant>,
    congested: Duration,
    bandwidth_age: Duration,
    scarcity: BottleneckDetector,
}

impl DiskThroughput {
    pub(crate) fn new(is_journal_shared: bool, window_bytes_max: usize) -> Self {
        Self { is_journal_shared, window_bytes_max, ..Self::default() }
    }

    /// For simulations: a throughput that is fixed instead of measured. The disk counts as fast, or with
    /// `is_bandwidth_scarce` as limited by its bandwidth. The caller must not call `note_journal_write` on
    /// the result.
    pub(crate) fn assumed(is_bandwidth_scarce: bool) -> Self {
        let assumed = Self::new(false, usize::MAX);
        if is_bandwidth_scarce {
            assumed.is_bandwidth_scarce.store(true, Ordering::Relaxed);
        } else {
            assumed.bandwidth.store(FAST_BYTES_PER_SECOND, Ordering::Relaxed);
        }
        assumed
    }

    /// The bytes that must be in flight to keep the disk busy, limited by the memory that the machine can
    /// afford.
    #[inline]
    pub(crate) fn window_bytes(&self) -> usize {
        let needed = self.bandwidth.load(Ordering::Relaxed) * WINDOW_MILLIS / 1000;
        (needed as usize).clamp(WINDOW_BYTES_MIN, largest_window_bytes()).min(self.window_bytes_max)
    }

    /// Whether the disk has spare bandwidth to read fresh records back, so that appends can use direct I/O.
    #[inline]
    pub(crate) fn is_fast(&self) -> bool {
        self.bandwidth.load(Ordering::Relaxed) >= FAST_BYTES_PER_SECOND && !self.is_bandwidth_scarce()
    }

    #[inline]
    pub(crate) fn is_bandwidth_scarce(&self) -> bool {
        self.is_bandwidth_scarce.load(Ordering::Relaxed)
    }

    pub(crate) fn note_sync(&self, took: Duration) {
        self.sync_micros.fetch_add(took.as_micros() as u64, Ordering::Relaxed);
    }

    pub(crate) fn note_journal_write(&self, write: WriteReport, now: Instant) {
        let mut history = self.history.lock();

        // Count the time of the journal writes that made producers wait: slow writes, and writes of the
        // maximum size. A fast drive finishes even the largest write quickly, so there only the size shows
        // that producers wait.
        if write.took >= CONGESTED_FROM || write.is_full {
            history.congested += write.took;
        }
        let Some(sample) = self.take_sample(&mut history, now) else { return };

        let mut flushed = sample.bypassed;
        if self.is_journal_shared {
            flushed += sample.journalled;
            history.scarcity.observe(&sample);
            self.is_bandwidth_scarce.store(history.scarcity.is_bandwidth_scarce(), Ordering::Relaxed);
        }

        let mut rate = (flushed as f64 / sample.period.as_secs_f64()) as u64;
        let sync_micros = self.sync_micros.swap(0, Ordering::Relaxed);
        if sample.bypassed >= SAMPLE_BYTES / 2 {
            // Also compute the rate over just the time spent in syncs, and take the higher rate. Copying into
            // the page cache may limit the overall rate while the disk is mostly idle.
            rate = rate.max(sample.bypassed * 1_000_000 / sync_micros.max(1));
        }

        history.bandwidth_age += sample.period;
        if rate > self.bandwidth.load(Ordering::Relaxed) || history.bandwidth_age > BANDWIDTH_VALID_FOR {
            self.bandwidth.store(rate, Ordering::Relaxed);
            history.bandwidth_age = Duration::ZERO;
        }
        tracing::trace!(?sample, is_bandwidth_scarce = self.is_bandwidth_scarce(), "measured the disk");
    }

    /// Ends the current sample, if it is long enough.
    fn take_sample(&self, history: &mut ThroughputHistory, now: Instant) -> Option<ThroughputSample> {
        let period = now.duration_since(*history.sample_began.get_or_insert(now));
        let has_enough_bytes = self.counts.bypassed.0.load(Ordering::Relaxed) >= SAMPLE_BYTES;
        let period_min = if has_enough_bytes { SAMPLE_PERIOD / 10 } else { SAMPLE_PERIOD };
        if period < period_min {
            return None;
        }

        history.sample_began = Some(now);
        Some(ThroughputSample {
            period,
            journalled: self.counts.journalled.take(),
            backlogged: self.counts.backlogged.take(),
            written_back: self.counts.written_back.take(),
            bypassed: self.counts.bypassed.take(),
            congested: std::mem::take(&mut history.congested),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a second of back-to-back journal writes for busy logs. Each write lasts `took`, and has the
    /// maximum size if `is_full`. Returns whether the disk then starts a trial of bypassing the journal.
    fn begins_a_trial(took: Duration, is_full: bool) -> bool {
        const WRITE_BYTES: u64 = 1 << 20;
        let throughput = DiskThroughput::new(true, usize::MAX);
        let began = Instant::now();
        let writes = (2 * SAMPLE_PERIOD).div_duration_f64(took) as u32;

        for write in 0..writes {
            let now = began + took * write;
            throughput.counts.journalled.add(WRITE_BYTES);
            throughput.counts.backlogged.add(WRITE_BYTES);
            throughput.note_journal_write(WriteReport { entries: 70, took, is_full }, now);
        }
        throughput.is_bandwidth_scarce()
    }

    #[test]
    fn a_saturated_journal_begins_a_trial_however_fast_its_drive_is() {
        assert!(begins_a_trial(Duration::from_millis(16), false), "a cloud volume");
        assert!(begins_a_trial(Duration::from_micros(1400), true), "a fast drive");
    }

    #[test]
    fn a_journal_that_keeps_up_begins_no_trial() {
        assert!(!begins_a_trial(Duration::from_micros(1400), false));
    }
}

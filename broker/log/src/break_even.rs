//! The backlog from which a log bypasses the journal. Journalling writes its bytes a second time; bypassing
//! costs a sync of its own. The two are equal at the disk's bandwidth-delay product, or at a part of it if
//! the disk overlaps syncs. The latency is measured soon after the start, when the disk is most likely idle,
//! and both again while large appends come.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use loggos_storage::disk::Disk;
use loggos_storage::probe::AppendCost;
use loggos_sync::{Instant, Mutex};

loggos_metrics::declare! {
    JOURNAL_BYPASS_THRESHOLD_BYTES: Gauge(Bytes) = "loggos_journal_bypass_threshold_bytes",
        "The backlog from which a log bypasses the journal, as measured";
}

/// Bounds on the result, against a measurement in a bad moment.
const BYTES_MIN: usize = 128 << 10;
const BYTES_MAX: usize = 4 << 20;
/// The size until the disk is measured.
const BYTES_ASSUMED: usize = 512 << 10;
/// The pause between measurements doubles up to the second of these: the first may have met a burst.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(600);
const FILE: &str = "probe";

pub(super) struct BreakEven {
    bytes: AtomicUsize,
    bandwidth_delay_product: AtomicUsize,
    /// Whether a backlog was large enough for the measurement to matter.
    is_needed: AtomicBool,
    /// `None` if the size is fixed.
    history: Option<Mutex<History>>,
}

#[derive(Default)]
struct History {
    cost: AppendCost,
    last: Option<Instant>,
    pause: Duration,
}

impl BreakEven {
    pub(super) fn new(fixed: Option<usize>) -> Self {
        Self {
            bytes: AtomicUsize::new(fixed.unwrap_or(BYTES_ASSUMED)),
            bandwidth_delay_product: AtomicUsize::new(0),
            is_needed: AtomicBool::new(false),
            history: fixed.is_none().then(Mutex::default),
        }
    }

    pub(super) fn is_reached_by(&self, backlog: usize) -> bool {
        if backlog >= BYTES_MIN {
            self.is_needed.store(true, Ordering::Relaxed);
        }
        backlog >= self.bytes.load(Ordering::Relaxed)
    }

    /// The disk's bandwidth-delay product in bytes; 0 while the disk is not measured.
    pub(super) fn bandwidth_delay_product(&self) -> usize {
        self.bandwidth_delay_product.load(Ordering::Relaxed)
    }

    /// Measures the disk under `dir` for so many `syncs` in flight, if that is due. Waits for the disk.
    pub(super) fn refresh(&self, disk: &dyn Disk, dir: &Path, syncs: usize) {
        let Some(history) = &self.history else { return };
        let mut history = history.lock();
        let History { cost, last, pause } = &mut *history;
        if last.is_some_and(|last| last.elapsed() < *pause) {
            return;
        }
        let is_needed = self.is_needed.swap(false, Ordering::Relaxed);
        if last.is_some() && !is_needed {
            return;
        }

        let path = dir.join(FILE);
        let mut measured = cost.measure_latency(disk, &path, syncs);
        if is_needed && measured.is_ok() {
            measured = cost.measure_bandwidth(disk, &path);
        }
        if let Err(error) = measured {
            tracing::debug!(%error, "can't measure the disk; retrying later");
        }

        if let Some(bytes) = cost.break_even_bytes() {
            self.bytes.store(bytes.clamp(BYTES_MIN, BYTES_MAX), Ordering::Relaxed);
        }
        let product = cost.bandwidth_delay_product().unwrap_or(0);
        self.bandwidth_delay_product.store(product.min(BYTES_MAX), Ordering::Relaxed);
        JOURNAL_BYPASS_THRESHOLD_BYTES.set(self.bytes.load(Ordering::Relaxed) as f64);

        *last = Some(Instant::now());
        *pause = (*pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
    }
}

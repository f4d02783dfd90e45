//! How many writes to keep in flight, and how far apart to begin them, from their measured durations. Pure.
//!
//! An append waits half an interval for its write to begin, so more writes help until the disk queues them:
//! a volume at its limit of operations, or a device that flushes one at a time (write-path.md).

use std::time::Duration;

const DEPTH_MAX: u32 = 8;
/// Writes that begin closer together cost more CPU time than they save in latency.
const INTERVAL_MIN: Duration = Duration::from_micros(125);
/// The writes whose median decides each step.
const WINDOW: usize = 32;
/// The windows to wait after a step down.
const BACKOFF: u32 = 8;

#[derive(Debug)]
pub(super) struct Pacing {
    depth: u32,
    /// The duration of a write that the disk doesn't queue.
    unqueued: Duration,
    backoff: u32,
    samples: Vec<Duration>,
}

impl Default for Pacing {
    fn default() -> Self {
        Self { depth: 1, unqueued: Duration::ZERO, backoff: 0, samples: Vec::new() }
    }
}

impl Pacing {
    pub(super) const fn depth(&self) -> usize {
        self.depth as usize
    }

    /// The least time between the beginnings of two writes, so that a burst doesn't use them all at once.
    pub(super) fn interval(&self) -> Duration {
        self.unqueued / self.depth
    }

    pub(super) fn record(&mut self, took: Duration) {
        self.samples.push(took);
        if self.samples.len() < WINDOW {
            return;
        }

        let median = *self.samples.select_nth_unstable(WINDOW / 2).1;
        self.samples.clear();
        if self.depth == 1 || median < self.unqueued {
            self.unqueued = median;
        }

        // Writes that take a quarter longer are taken to be queued by the disk.
        if median > self.unqueued * 5 / 4 {
            self.depth /= 2;
            self.backoff = BACKOFF;
        } else if self.backoff > 0 {
            self.backoff -= 1;
        } else {
            self.depth *= 2;
        }

        let useful = self.unqueued.div_duration_f32(INTERVAL_MIN) as u32;
        self.depth = self.depth.min(useful).clamp(1, DEPTH_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The depths that are chosen for a disk whose writes take `micros(depth)`, once they have settled.
    fn depths(pacing: &mut Pacing, micros: impl Fn(u64) -> u64) -> Vec<usize> {
        let write = |_| {
            pacing.record(Duration::from_micros(micros(pacing.depth() as u64)));
            pacing.depth()
        };
        (0..100 * WINDOW).map(write).skip(20 * WINDOW).collect()
    }

    fn share(depths: &[usize], depth: usize) -> f64 {
        depths.iter().filter(|chosen| **chosen == depth).count() as f64 / depths.len() as f64
    }

    #[test]
    fn the_depth_follows_the_disk_as_it_changes() {
        let pacing = &mut Pacing::default();
        assert_eq!(share(&depths(pacing, |_| 40), 1), 1.0, "a local disk");
        assert_eq!(share(&depths(pacing, |_| 1000), 8), 1.0, "a network volume");
        assert_eq!(pacing.interval(), Duration::from_micros(125));
        assert!(share(&depths(pacing, |depth| 1000.max(depth * 333)), 2) > 0.85, "3,000 operations a second");
        assert!(share(&depths(pacing, |depth| depth * 5000), 1) > 0.85, "one flush at a time");
        assert_eq!(share(&depths(pacing, |_| 5000), 8), 1.0, "slow, and not queuing");
    }
}

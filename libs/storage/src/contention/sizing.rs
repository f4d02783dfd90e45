//! How many bulk bytes a device may have in flight, from the times of its steps (decision 0069). Pure.
//!
//! A disk serves its queue in order, so a small write waits about as long as a step does. The budget grows
//! while steps are quicker than a target, and shrinks while they are slower. Neither the disk's bandwidth nor
//! its latency has to be known.

use std::time::Duration;

use super::STEP_BYTES;

const BYTES_MIN: usize = 2 * STEP_BYTES;
const BYTES_MAX: usize = 32 << 20;
/// With fewer steps in flight, a disk would idle while one of them travels.
const STEPS_IN_FLIGHT: usize = 4;
/// How long a step may take on any disk.
const TARGET_MIN: Duration = Duration::from_micros(2500);
/// On a distant disk, a step may take so many times as long as under the least budget.
const TARGET_FACTOR: f64 = 1.25;
/// A lone step may take so many times as long, because the disk idles until the next one arrives.
const LONE_STEP_FACTOR: f64 = 1.5;
/// A distant disk's latency is measured again after so long, since other programs may have caused it.
const LATENCY_VALID_FOR: Duration = Duration::from_secs(10);
/// The budget changes after this time and this many steps.
const PERIOD: Duration = Duration::from_millis(20);
const SAMPLES_MIN: usize = 3;
const SAMPLES_MAX: usize = 1024;
/// A throttled volume lets a burst through, so the budget must grow too slowly to follow that.
const GROWTH_MAX: f64 = 1.4;

/// A step that has returned.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub took: Duration,
    /// Whether no other step was in flight meanwhile.
    pub was_alone: bool,
    /// Whether the step had to wait, or got fewer bytes than it wanted.
    pub was_limited: bool,
}

#[derive(Debug)]
pub(super) struct Sizing {
    bytes: usize,
    /// A step's time while the disk queues little, and when that was measured.
    latency: Duration,
    latency_measured_at: Duration,
    period_began_at: Duration,
    times: Vec<Duration>,
    was_limited: bool,
}

impl Sizing {
    pub(super) const fn new(now: Duration) -> Self {
        Self {
            bytes: BYTES_MIN,
            latency: Duration::ZERO,
            latency_measured_at: now,
            period_began_at: now,
            times: Vec::new(),
            was_limited: false,
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The most bytes of one step. A multiple of [`STEP_BYTES`], so that direct I/O stays aligned.
    pub(super) fn step_bytes(&self) -> usize {
        (self.bytes / STEPS_IN_FLIGHT / STEP_BYTES).max(1) * STEP_BYTES
    }

    /// How long a step should take.
    pub(super) fn target(&self) -> Duration {
        self.latency.mul_f64(TARGET_FACTOR).max(TARGET_MIN)
    }

    pub(super) fn observe(&mut self, sample: Sample, now: Duration) {
        let time = if sample.was_alone { sample.took.div_f64(LONE_STEP_FACTOR) } else { sample.took };
        self.times.push(time);
        self.was_limited |= sample.was_limited;

        let is_due = now >= self.period_began_at + PERIOD && self.times.len() >= SAMPLES_MIN;
        if is_due || self.times.len() >= SAMPLES_MAX {
            self.resize(now);
            self.times.clear();
            self.was_limited = false;
            self.period_began_at = now;
        }
    }

    fn resize(&mut self, now: Duration) {
        let typical = median_by_time(&mut self.times);
        self.measure_latency(typical, now);
        if self.target() > TARGET_MIN && now > self.latency_measured_at + LATENCY_VALID_FOR {
            self.bytes = BYTES_MIN;
            return;
        }

        // A budget that has held nothing back hasn't shown that the disk could take more.
        let growth_max = if self.was_limited { GROWTH_MAX } else { 1.0 };
        let factor = self.target().div_duration_f64(typical).min(growth_max);
        self.bytes = ((self.bytes as f64 * factor) as usize).clamp(BYTES_MIN, BYTES_MAX);
    }

    fn measure_latency(&mut self, typical: Duration, now: Duration) {
        if self.bytes == BYTES_MIN {
            self.latency = typical;
            self.latency_measured_at = now;
            return;
        }

        // A stall may have caused that measurement, so the first growth and much quicker steps correct it.
        // Later the lowest of many times would understate a disk whose latency varies.
        if self.bytes < 2 * BYTES_MIN || typical < self.latency / 2 {
            self.latency = self.latency.min(typical);
        }
    }
}

/// The time of the step that a random moment falls into. Reads from the page cache hardly count so.
fn median_by_time(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    let half = times.iter().sum::<Duration>() / 2;

    let mut sum = Duration::ZERO;
    for time in times {
        sum += *time;
        if sum >= half {
            return *time;
        }
    }
    Duration::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn cached_reads_and_one_descheduled_step_do_not_decide() {
        let mut times = vec![Duration::from_micros(20); 200];
        times.extend([MS * 4; 12]);
        times.push(MS * 15);
        assert_eq!(median_by_time(&mut times), MS * 4);
    }

    #[test]
    fn a_budget_that_holds_nothing_back_does_not_grow() {
        let mut sizing = Sizing::new(Duration::ZERO);
        for number in 0..1000 {
            sizing.observe(Sample { took: MS / 10, was_alone: true, was_limited: false }, MS * number);
        }
        assert_eq!(sizing.bytes(), BYTES_MIN);
    }
}

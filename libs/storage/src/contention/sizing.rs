//! How many bulk bytes a device may have in flight, from the times of its steps (decision 0069). Pure.
//!
//! A disk serves its queue in order, so a small write waits about as long as a step does. The budget begins
//! with a single step, which shows the disk's latency. The budget then grows while steps are quicker than a
//! target that follows from that latency, and shrinks while they are slower. The sizing starts over
//! every few seconds.

use std::time::Duration;

use super::STEP_BYTES;

/// The least budget is one step, because two would queue on a slow disk, and so overstate its latency.
const BYTES_MIN: usize = STEP_BYTES;
const BYTES_MAX: usize = 32 << 20;
/// With fewer steps in flight, a disk would idle while one of them travels.
const STEPS_IN_FLIGHT: usize = 4;
/// How long a step may take on any disk.
const TARGET_MIN: Duration = Duration::from_micros(2500);
/// A step may take so many times the latency. Where the latency varies, a shorter queue often runs empty.
const TARGET_FACTOR: u32 = 2;
/// The budget changes after this time and this many steps.
const PERIOD: Duration = Duration::from_millis(20);
const SAMPLES_MIN: usize = 8;
const SAMPLES_MAX: usize = 1024;
/// A throttled volume lets a burst through, so the budget must grow too slowly to follow that.
const GROWTH_MAX: f64 = 1.5;
/// A volume changes with its credits and with other programs, so a sizing holds only for so long.
const VALID_FOR: Duration = Duration::from_secs(5);
/// After this long without a step the load has probably changed, so the sizing starts over.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A step that has returned.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub took: Duration,
    /// Whether the step had to wait, or got fewer bytes than it wanted.
    pub was_limited: bool,
}

#[derive(Debug)]
pub(super) struct Sizing {
    bytes: usize,
    /// A step's time while the disk queues little.
    latency: Duration,
    began_at: Duration,
    last_step_ended_at: Duration,
    period_began_at: Duration,
    times: Vec<Duration>,
    was_limited: bool,
}

impl Sizing {
    pub(super) const fn new(now: Duration) -> Self {
        Self {
            bytes: BYTES_MIN,
            latency: Duration::ZERO,
            began_at: now,
            last_step_ended_at: now,
            period_began_at: now,
            times: Vec::new(),
            was_limited: false,
        }
    }

    /// Whether a new sizing has to replace this one.
    pub(super) fn is_outdated(&self, now: Duration) -> bool {
        now > self.began_at + VALID_FOR || now > self.last_step_ended_at + PAUSE_MAX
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
        (self.latency * TARGET_FACTOR).max(TARGET_MIN)
    }

    pub(super) fn observe(&mut self, sample: Sample, now: Duration) {
        self.last_step_ended_at = now;

        // A step that began before this period shows the queue of an earlier budget.
        if now < self.period_began_at + sample.took {
            return;
        }
        self.times.push(sample.took);
        self.was_limited |= sample.was_limited;

        let is_due = now >= self.period_began_at + PERIOD && self.times.len() >= SAMPLES_MIN;
        if is_due || self.times.len() >= SAMPLES_MAX {
            self.resize();
            self.times.clear();
            self.was_limited = false;
            self.period_began_at = now;
        }
    }

    fn resize(&mut self) {
        let typical = lower_quartile_by_time(&mut self.times);

        // If steps beat the latency by far, a stall has spoilt its measurement, or the page cache serves
        // them. In neither case has the disk shown that it can take this budget.
        if typical < self.latency / 2 {
            self.bytes = BYTES_MIN;
        }
        if self.bytes == BYTES_MIN {
            self.latency = typical;
        }

        // A budget that has held nothing back hasn't shown that the disk could take more.
        let growth_max = if self.was_limited { GROWTH_MAX } else { 1.0 };
        let factor = self.target().div_duration_f64(typical).min(growth_max);
        self.bytes = ((self.bytes as f64 * factor) as usize).clamp(BYTES_MIN, BYTES_MAX);
    }
}

/// The lower quartile of the steps' times, each weighted by its duration. A queue delays every step, and so
/// raises the quartile, while reads from the page cache and a few slow steps hardly move it.
fn lower_quartile_by_time(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    let quarter = times.iter().sum::<Duration>() / 4;

    let mut sum = Duration::ZERO;
    for time in times {
        sum += *time;
        if sum >= quarter {
            return *time;
        }
    }
    Duration::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Ends `count` steps of that time, one after the other, and returns when the last has ended.
    fn observe_steps(sizing: &mut Sizing, from: Duration, count: u32, took: Duration) -> Duration {
        for number in 1..=count {
            sizing.observe(Sample { took, was_limited: true }, from + took * number);
        }
        from + took * count
    }

    #[test]
    fn cached_reads_and_one_descheduled_step_do_not_decide() {
        let mut times = vec![Duration::from_micros(20); 200];
        times.extend([MS * 4; 12]);
        times.push(MS * 100);
        assert_eq!(lower_quartile_by_time(&mut times), MS * 4);
    }

    #[test]
    fn a_budget_that_holds_nothing_back_does_not_grow() {
        let mut sizing = Sizing::new(Duration::ZERO);
        for number in 0..1000 {
            sizing.observe(Sample { took: MS / 10, was_limited: false }, MS * number);
        }
        assert_eq!(sizing.bytes(), BYTES_MIN);
    }

    #[test]
    fn the_steps_of_an_earlier_budget_do_not_count_as_latency() {
        let mut sizing = Sizing::new(MS * 100);
        for number in 0..40 {
            sizing.observe(Sample { took: MS * 50, was_limited: true }, MS * (101 + number));
        }
        assert_eq!((sizing.bytes(), sizing.target()), (BYTES_MIN, TARGET_MIN));
    }

    #[test]
    fn quick_steps_correct_the_latency_of_a_stall() {
        let mut sizing = Sizing::new(Duration::ZERO);
        let now = observe_steps(&mut sizing, Duration::ZERO, 8, MS * 30);
        assert_eq!(sizing.target(), MS * 60);

        observe_steps(&mut sizing, now, 8, MS * 3);
        assert_eq!(sizing.target(), MS * 6);
    }

    #[test]
    fn a_short_run_of_cached_reads_does_not_add_to_a_grown_budget() {
        let mut sizing = Sizing::new(Duration::ZERO);
        let now = observe_steps(&mut sizing, Duration::ZERO, 100, MS);
        let grown = sizing.bytes();

        observe_steps(&mut sizing, now, 500, MS / 10);
        assert!(sizing.bytes() < grown, "{sizing:?}");
    }

    #[test]
    fn a_sizing_ends_with_a_pause_and_with_its_age() {
        let mut sizing = Sizing::new(Duration::ZERO);
        let now = observe_steps(&mut sizing, Duration::ZERO, 2000, MS);
        assert!(!sizing.is_outdated(now + PAUSE_MAX));
        assert!(sizing.is_outdated(now + PAUSE_MAX + MS));

        let now = observe_steps(&mut sizing, now, 3000, MS);
        assert!(!sizing.is_outdated(now));
        assert!(sizing.is_outdated(now + MS));
    }
}

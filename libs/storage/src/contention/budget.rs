//! Which steps of bulk work a device has in flight, and which go next (decision 0069). Pure.
//!
//! Producers wait for bulk writes, so only other writes count against a write. A reader that hangs, or has
//! lost its processor, therefore delays no acknowledgement. Reads get what writes leave, and at least the
//! bytes of one step, so that a consumer advances beside any backfill.

use std::time::Duration;

use super::Bulk;
use super::sizing::{Sample, Sizing};

/// A step that has lasted so many times its target no longer counts, so that a hung step stops no other.
const HUNG_AFTER_TARGETS: u32 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket(u64);

#[derive(Debug)]
struct Step<Waker> {
    ticket: Ticket,
    kind: Bulk,
    /// The wanted bytes, and after the admission the granted ones.
    bytes: usize,
    admitted_at: Option<Duration>,
    is_limited: bool,
    waker: Waker,
}

/// `Waker` is the caller's means to wake the thread of a step. All times count from any fixed moment.
#[derive(Debug)]
pub(super) struct Budget<Waker> {
    sizing: Sizing,
    /// The waiting and the admitted steps, in the order of their requests. Each belongs to a thread.
    steps: Vec<Step<Waker>>,
    requests: u64,
}

impl<Waker> Budget<Waker> {
    pub(super) const fn new() -> Self {
        Self { sizing: Sizing::new(Duration::ZERO), steps: Vec::new(), requests: 0 }
    }

    /// Queues a step of up to so many `bytes`. [`Budget::admit`] must follow.
    pub(super) fn request(&mut self, kind: Bulk, bytes: usize, waker: Waker, now: Duration) -> Ticket {
        if self.sizing.is_outdated(now) {
            self.sizing = Sizing::new(now);
        }

        self.requests += 1;
        let ticket = Ticket(self.requests);
        self.steps.push(Step { ticket, kind, bytes, admitted_at: None, is_limited: false, waker });
        ticket
    }

    /// Admits the waiting steps that fit, and wakes each.
    pub(super) fn admit(&mut self, now: Duration, mut wake: impl FnMut(&Waker)) {
        let step_bytes = self.sizing.step_bytes();

        for kind in [Bulk::Write, Bulk::Read] {
            while let Some(index) = self.steps.iter().position(|step| step.kind == kind && step.waits()) {
                let bytes = self.steps[index].bytes.min(step_bytes);
                if !self.has_room(kind, bytes, now) {
                    break;
                }

                let step = &mut self.steps[index];
                step.is_limited |= bytes < step.bytes;
                step.bytes = bytes;
                step.admitted_at = Some(now);
                wake(&step.waker);
            }
        }

        for step in &mut self.steps {
            step.is_limited |= step.waits();
        }
    }

    fn has_room(&self, kind: Bulk, bytes: usize, now: Duration) -> bool {
        let budget = self.sizing.bytes();
        let share = match kind {
            Bulk::Write => budget,
            Bulk::Read => {
                budget.saturating_sub(self.in_flight(Bulk::Write, now)).max(self.sizing.step_bytes())
            }
        };
        self.in_flight(kind, now) + bytes <= share
    }

    fn in_flight(&self, kind: Bulk, now: Duration) -> usize {
        let hung_after = self.hung_after();
        let counts = |step: &&Step<Waker>| {
            step.kind == kind && step.admitted_at.is_some_and(|admitted| now < admitted + hung_after)
        };
        self.steps.iter().filter(counts).map(|step| step.bytes).sum()
    }

    /// After this time, [`Budget::admit`] may make room although no step has finished.
    pub(super) fn hung_after(&self) -> Duration {
        self.sizing.target() * HUNG_AFTER_TARGETS
    }

    /// The bytes of a step, once it is admitted.
    pub(super) fn granted(&self, ticket: Ticket) -> Option<usize> {
        let step = self.steps.iter().find(|step| step.ticket == ticket)?;
        step.admitted_at.map(|_| step.bytes)
    }

    /// Ends an admitted step, whose I/O `took` so long. [`Budget::admit`] must follow.
    pub(super) fn finish(&mut self, ticket: Ticket, took: Duration, now: Duration) {
        let index = self.steps.iter().position(|step| step.ticket == ticket).expect("a step ends once");
        let step = self.steps.remove(index);
        assert!(!step.waits(), "only an admitted step ends");

        self.sizing.observe(Sample { took, was_limited: step.is_limited }, now);
    }
}

impl<Waker> Step<Waker> {
    const fn waits(&self) -> bool {
        self.admitted_at.is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::contention::STEP_BYTES;

    const MS: Duration = Duration::from_millis(1);
    const LARGE: usize = 8 << 20;

    /// One queue, which lets a burst through after a rest and adds a latency to each operation.
    #[derive(Clone, Copy, Debug)]
    struct Volume {
        megabytes_per_second: u32,
        /// The mean.
        latency: Duration,
        /// The standard deviation of the latency's logarithm.
        spread: f64,
        burst: Duration,
        seed: u64,
    }

    impl Volume {
        fn draw_latency(self, rng: &mut SmallRng) -> Duration {
            let about_normal = (0..12).map(|_| rng.random_range(-0.5..0.5)).sum::<f64>();
            self.latency.mul_f64((self.spread * (about_normal - self.spread / 2.0)).exp())
        }
    }

    /// What threads that always want more got in the second half of a run.
    #[derive(Debug, Default)]
    struct Outcome {
        share_of_bandwidth: f64,
        share_of_reads: f64,
        /// The longest that a small write would have queued.
        longest_queue: Duration,
    }

    fn run(budget: &mut Budget<usize>, volume: Volume, threads: &[Bulk], from: Duration) -> Outcome {
        run_for(budget, volume, threads, from, Duration::from_secs(2))
    }

    fn run_for(
        budget: &mut Budget<usize>,
        volume: Volume,
        threads: &[Bulk],
        from: Duration,
        length: Duration,
    ) -> Outcome {
        let half = length / 2;
        let mut now = from;
        let mut busy_until = Duration::ZERO;
        let mut in_flight = BTreeSet::new();
        let mut rng = SmallRng::seed_from_u64(volume.seed);
        let mut outcome = Outcome::default();
        let mut tickets: Vec<_> =
            (0..threads.len()).map(|n| budget.request(threads[n], LARGE, n, now)).collect();

        loop {
            let mut woken = Vec::new();
            budget.admit(now, |thread| woken.push(*thread));
            for thread in woken {
                let bytes = budget.granted(tickets[thread]).expect("a woken step is admitted");
                assert_eq!(bytes % STEP_BYTES, 0);
                let transfer = Duration::from_micros(bytes as u64) / volume.megabytes_per_second;
                busy_until = busy_until.max(now.saturating_sub(volume.burst)) + transfer;
                in_flight.insert((busy_until.max(now) + volume.draw_latency(&mut rng), now, thread));

                if (from + half..from + length).contains(&now) {
                    let share = transfer.div_duration_f64(half);
                    outcome.share_of_bandwidth += share;
                    outcome.share_of_reads += if threads[thread] == Bulk::Read { share } else { 0.0 };
                    outcome.longest_queue = outcome.longest_queue.max(busy_until.saturating_sub(now));
                }
            }

            let Some((ends, began, thread)) = in_flight.pop_first() else { return outcome };
            now = ends;
            budget.finish(tickets[thread], ends - began, now);
            if now < from + length {
                tickets[thread] = budget.request(threads[thread], LARGE, thread, now);
            }
        }
    }

    fn volumes() -> impl Strategy<Value = Volume> {
        let volume = |(megabytes_per_second, micros, burst_ms)| Volume {
            megabytes_per_second,
            latency: Duration::from_micros(micros),
            burst: MS * burst_ms,
            ..CLOUD
        };
        (prop_oneof![100..300u32, 300..2000u32], 50..2500u64, prop_oneof![Just(0), Just(100)])
            .prop_map(volume)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn any_volume_stays_busy_with_a_short_queue_also_after_a_change(
            volumes in [volumes(), volumes()],
            kind in prop_oneof![Just(Bulk::Read), Just(Bulk::Write)],
            threads in 6..20usize,
        ) {
            let mut budget = Budget::new();
            for (volume, from) in volumes.into_iter().zip([MS * 1000, MS * 5000]) {
                let outcome = run(&mut budget, volume, &vec![kind; threads], from);
                prop_assert!(outcome.share_of_bandwidth > 0.85, "{volume:?}: {outcome:?}");
                prop_assert!(outcome.longest_queue < MS * 8, "{volume:?}: {outcome:?}");
            }
        }
    }

    const CLOUD: Volume =
        Volume { megabytes_per_second: 125, latency: MS, spread: 0.0, burst: Duration::ZERO, seed: 0 };

    #[test]
    fn a_volume_whose_latency_varies_stays_busy_with_a_short_queue() {
        // Nine in ten operations take between a third and 2.3 times the mean.
        let varying = Volume { spread: 0.6, ..CLOUD };
        for (megabytes_per_second, latency) in [(125, MS), (125, MS * 3), (500, MS * 3), (2000, MS * 3)] {
            // A single sizing may measure too low a latency by chance.
            let mut mean_share = 0.0;
            for seed in 0..10 {
                let volume = Volume { megabytes_per_second, latency, seed, ..varying };
                let outcome = run(&mut Budget::new(), volume, &[Bulk::Read; 4], MS);
                assert!(outcome.longest_queue < latency * 5 + MS * 5, "{volume:?}: {outcome:?}");
                mean_share += outcome.share_of_bandwidth / 10.0;
            }
            assert!(mean_share > 0.85, "{megabytes_per_second} MB/s, {latency:?}: {mean_share}");
        }
    }

    #[test]
    fn a_volume_stays_busy_although_the_sizing_starts_over() {
        let volume = Volume { megabytes_per_second: 500, latency: MS * 3, spread: 0.6, ..CLOUD };
        let outcome = run_for(&mut Budget::new(), volume, &[Bulk::Read; 4], MS, Duration::from_secs(60));
        assert!(outcome.share_of_bandwidth > 0.85 && outcome.longest_queue < MS * 20, "{outcome:?}");
    }

    #[test]
    fn a_lone_thread_gets_larger_steps() {
        let outcome = run(&mut Budget::new(), CLOUD, &[Bulk::Write], MS);
        assert!(outcome.share_of_bandwidth > 0.7 && outcome.longest_queue < MS * 4, "{outcome:?}");
    }

    #[test]
    fn reads_advance_beside_a_backfill() {
        let outcome = run(&mut Budget::new(), CLOUD, &[[Bulk::Write; 6], [Bulk::Read; 6]].concat(), MS);
        assert!((0.2..0.5).contains(&outcome.share_of_reads), "{outcome:?}");
        assert!(outcome.longest_queue < MS * 6, "{outcome:?}");
    }

    #[test]
    fn small_reads_get_the_bytes_of_a_whole_step() {
        let mut budget = Budget::new();
        for _ in 0..2 {
            budget.request(Bulk::Write, LARGE, (), MS);
        }
        let reads = [(); 3].map(|waker| budget.request(Bulk::Read, STEP_BYTES / 2, waker, MS));
        budget.admit(MS, |()| {});
        assert_eq!(reads.map(|read| budget.granted(read).is_some()), [true, true, false]);
    }

    #[test]
    fn hung_reads_delay_no_write_and_other_reads_only_briefly() {
        let mut budget = Budget::new();
        let reads = [(); 2].map(|waker| budget.request(Bulk::Read, LARGE, waker, MS));
        budget.admit(MS, |()| {});
        assert_eq!(reads.map(|read| budget.granted(read)), [Some(STEP_BYTES), None]);

        let write = budget.request(Bulk::Write, LARGE, (), MS);
        budget.admit(MS, |()| {});
        assert_eq!(budget.granted(write), Some(STEP_BYTES));
        assert_eq!(budget.granted(reads[1]), None);

        budget.admit(MS + budget.hung_after(), |()| {});
        assert_eq!(budget.granted(reads[1]), Some(STEP_BYTES));
    }
}

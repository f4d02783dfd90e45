//! Decides the size and the rate of Fetch responses for a consumer with a backlog (decision 0043). No I/O.
//!
//! A consumer with a short round trip gets small responses, which fit its CPU cache. If the consumer then
//! stops fetching for about a second, it has overfilled its prefetch queue, and is paced below the rate that
//! caused this. If neither measure helps, the consumer gets as much as it requests.

use std::ops::Range;
use std::time::{Duration, Instant};

/// No further partition is added to a small response once it has this many bytes.
const SMALL_BYTES: f64 = (512 << 10) as f64;
/// A response may hold this rate times the round-trip time, so that round trips cost even a fast consumer
/// little throughput.
const BYTES_PER_SECOND: f64 = 4e9;
/// The *turnaround* is the time from a response to the next request. A turnaround above this value suggests a
/// distant consumer, whose round trip a proxy hides from TCP.
const NEAR_TURNAROUND: Duration = Duration::from_millis(10);
/// A connection's first turnarounds are slow, so the shortest turnaround is used only after this many
/// samples.
const TURNAROUND_SAMPLES: u8 = 4;
/// A turnaround longer than this counts as a pause of the consumer.
const PAUSE: Duration = Duration::from_millis(200);
/// The pauses that may be the backoff of a full queue, like librdkafka's `fetch.queue.backoff.ms`.
const BACKOFF: Range<Duration> = Duration::from_millis(800)..Duration::from_secs(2);
/// A shorter burst says little about the consumer's rate.
const BURST_BYTES_MIN: usize = 4 << 20;
/// The pacing rate grows with the cube of the time since pacing began, and has doubled after this time.
const DOUBLING: Duration = Duration::from_secs(10);
/// After this time, the pacing rate has grown so much that it no longer delays anything.
const PACE_LIFETIME: Duration = Duration::from_secs(30);
/// How much lost time a paced consumer may make up for, since timers are late.
const SLACK: Duration = Duration::from_millis(5);

/// Sizes and paces the Fetch responses of one consumer connection.
#[derive(Debug)]
pub(super) struct FetchPacer {
    round_trip: Duration,
    shortest_turnaround: Duration,
    turnarounds: u8,
    burst: Option<Burst>,
    pace: Option<Pace>,
    has_given_up: bool,
}

/// Consecutive responses that each left a backlog, without a pause between them.
#[derive(Clone, Copy, Debug)]
struct Burst {
    first: Instant,
    last: Instant,
    bytes: usize,
    next_due: Instant,
}

/// The rate to which a consumer is paced. Rates are in bytes per second.
#[derive(Clone, Copy, Debug)]
struct Pace {
    since: Instant,
    rate: f64,
    /// The consumer's average rate before it was paced, including its pause.
    unpaced: f64,
}

impl FetchPacer {
    /// Without a known round trip, responses are never limited.
    pub(super) fn new(round_trip: Option<Duration>) -> Self {
        Self {
            round_trip: round_trip.unwrap_or_default(),
            shortest_turnaround: Duration::MAX,
            turnarounds: 0,
            burst: None,
            pace: None,
            has_given_up: round_trip.is_none(),
        }
    }

    /// Records a Fetch whose own limits allow `requested_bytes`. Returns the time until which the response
    /// should be delayed, if any.
    pub(super) fn on_request(
        &mut self,
        now: Instant,
        requested_bytes: impl FnOnce() -> usize,
    ) -> Option<Instant> {
        let burst = self.burst?;
        let turnaround = now.saturating_duration_since(burst.last);
        if turnaround > PAUSE {
            self.pace = self.pace_after(burst, turnaround, requested_bytes() as f64);
            self.burst = None;
            self.has_given_up = self.pace.is_none();
            return None;
        }

        self.shortest_turnaround = self.shortest_turnaround.min(turnaround);
        self.turnarounds = self.turnarounds.saturating_add(1);
        Some(burst.next_due).filter(|due| *due > now)
    }

    /// The response size at which no further partition is added.
    pub(super) fn enough_bytes(&self) -> usize {
        if self.has_given_up {
            return usize::MAX;
        }

        let distance = match self.turnarounds {
            ..TURNAROUND_SAMPLES => 1.0,
            _ => self.shortest_turnaround.div_duration_f64(NEAR_TURNAROUND).max(1.0),
        };
        (SMALL_BYTES * distance * distance).max(BYTES_PER_SECOND * self.round_trip.as_secs_f64()) as usize
    }

    /// Notes a response that has reached [`FetchPacer::enough_bytes`].
    pub(super) fn on_backlog(&mut self, now: Instant, bytes: usize) {
        let burst = self.burst.get_or_insert(Burst { first: now, last: now, bytes: 0, next_due: now });
        burst.last = now;
        burst.bytes += bytes;

        if let Some(pace) = self.pace {
            let growth = now.saturating_duration_since(pace.since).div_duration_f64(DOUBLING).powi(3);
            let interval = Duration::from_secs_f64(bytes as f64 / (pace.rate * (1.0 + growth)));
            burst.next_due = burst.next_due.max(now.checked_sub(SLACK).unwrap_or(now)) + interval;
        }
    }

    /// Records a response below [`FetchPacer::enough_bytes`], which means that the consumer has caught up.
    pub(super) const fn on_caught_up(&mut self) {
        self.burst = None;
    }

    /// The pacing rate to apply after `burst` has ended in a pause. `None` if pacing promises no more
    /// throughput than unlimited responses.
    fn pace_after(&self, burst: Burst, pause: Duration, requested_bytes: f64) -> Option<Pace> {
        let bytes = burst.bytes as f64;
        let seconds = (burst.last - burst.first).as_secs_f64();
        if !BACKOFF.contains(&pause) || burst.bytes < BURST_BYTES_MIN || seconds == 0.0 {
            return None;
        }

        // The consumer's processing rate lies between the burst's peak rate and its average rate.
        let peak = bytes / seconds;
        let average = bytes / (seconds + pause.as_secs_f64());
        let rate = (peak * average).sqrt().max(peak / 2.0);
        // The rate with unlimited responses, if each of them were followed by such a pause.
        let whole = requested_bytes / (requested_bytes / peak + pause.as_secs_f64());

        let current =
            self.pace.filter(|pace| burst.last.saturating_duration_since(pace.since) < PACE_LIFETIME);
        let has_failed = current.is_some_and(|pace| average < pace.unpaced.max(whole));
        let unpaced = current.map_or(average, |pace| pace.unpaced);
        (!has_failed && rate > whole).then_some(Pace { since: burst.last + pause, rate, unpaced })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const NEAR: Duration = Duration::from_micros(50);

    /// A consumer with an endless backlog. Rates are in bytes a second, and times in seconds.
    #[derive(Clone, Copy, Debug)]
    struct Consumer {
        round_trip: f64,
        parses: f64,
        processes: f64,
        /// With more bytes than this in its queue, the consumer stops fetching for `backoff`.
        queue_bytes: f64,
        backoff: f64,
        /// The consumer also pauses for a second whenever it has received this many bytes.
        flush_bytes: f64,
        requested_bytes: usize,
    }

    /// Records of 100 bytes in 100 partitions, and librdkafka's defaults.
    const QUEUEING: Consumer = Consumer {
        round_trip: 0.0005,
        parses: 130e6,
        processes: 80e6,
        queue_bytes: 11e6,
        backoff: 1.0,
        flush_bytes: f64::INFINITY,
        requested_bytes: 50 * MIB,
    };

    impl Consumer {
        /// The bytes that the simulated consumer processes in a minute.
        fn bytes(self, mut pacer: FetchPacer) -> f64 {
            let began = Instant::now();
            let at = |seconds: f64| began + Duration::from_secs_f64(seconds);
            let mut now = 0.0;
            let mut queued = 0.0;
            let mut processed = 0.0;
            let mut unflushed = 0.0;
            let mut pass = |seconds: f64, arriving: f64| {
                let done = f64::min(queued + arriving, seconds * self.processes);
                queued = queued + arriving - done;
                processed += done;
                queued
            };
            while now < 60.0 {
                let due = pacer.on_request(at(now), || self.requested_bytes);
                let wait = due.map_or(0.0, |due| (due - at(now)).as_secs_f64());
                let bytes = pacer.enough_bytes().min(self.requested_bytes).next_multiple_of(MIB);
                if bytes >= pacer.enough_bytes() {
                    pacer.on_backlog(at(now + wait), bytes);
                } else {
                    pacer.on_caught_up();
                }
                let parsing = bytes as f64 / self.parses;
                pass(wait + self.round_trip, 0.0);
                let mut waiting = pass(parsing, bytes as f64);
                now = now + wait + self.round_trip + parsing;
                unflushed += bytes as f64;
                while waiting > self.queue_bytes {
                    now += self.backoff;
                    waiting = pass(self.backoff, 0.0);
                }
                if unflushed >= self.flush_bytes {
                    now += 1.0;
                    unflushed = 0.0;
                }
            }
            processed * 60.0 / now
        }

        /// The ratio of the consumer's throughput with pacing to its throughput with unlimited responses.
        fn gain(self, tcp_round_trip: Duration) -> f64 {
            self.bytes(FetchPacer::new(Some(tcp_round_trip))) / self.bytes(FetchPacer::new(None))
        }
    }

    #[test]
    fn a_consumer_that_overfills_its_queue_is_paced_near_its_own_rate() {
        for (processes, requested_bytes) in
            [(70e6, 50 * MIB), (90e6, 50 * MIB), (110e6, 50 * MIB), (50e6, 6 * MIB)]
        {
            let consumer = Consumer { processes, requested_bytes, ..QUEUEING };
            let share = consumer.bytes(FetchPacer::new(Some(NEAR))) / 60.0 / processes;
            assert!(
                share > 0.75 && consumer.gain(NEAR) > 1.4,
                "{share}, {}: {consumer:?}",
                consumer.gain(NEAR)
            );
        }
    }

    #[test]
    fn no_queueing_consumer_loses_much() {
        for processes in [1e6, 5e6, 10e6, 20e6, 30e6, 40e6, 50e6, 60e6, 125e6, 500e6] {
            for (queue_bytes, backoff) in
                [(11e6, 1.0), (11e6, 0.1), (11e6, 0.5), (11e6, 5.0), (1e5, 1.0), (64e6, 1.0)]
            {
                for requested_bytes in [MIB, 6 * MIB, 50 * MIB] {
                    let consumer = Consumer { processes, queue_bytes, backoff, requested_bytes, ..QUEUEING };
                    assert!(consumer.gain(NEAR) > 0.8, "{}: {consumer:?}", consumer.gain(NEAR));
                }
            }
        }
    }

    #[test]
    fn a_consumer_whose_pauses_have_another_cause_is_not_slowed_down() {
        for flush_bytes in [2e6, 20e6, 200e6, 2e9] {
            let consumer = Consumer { processes: 1e12, flush_bytes, ..QUEUEING };
            assert!(consumer.gain(NEAR) > 0.9, "{}: {consumer:?}", consumer.gain(NEAR));
        }
    }

    #[test]
    fn a_distant_consumer_gets_large_responses_also_through_a_proxy() {
        for round_trip in [0.001, 0.005, 0.02, 0.15, 0.3] {
            let consumer = Consumer { round_trip, parses: 1e9, processes: 1e12, ..QUEUEING };
            assert!(consumer.gain(Duration::from_secs_f64(round_trip)) > 0.8, "{consumer:?}");
            assert!(round_trip < 0.1 || consumer.gain(NEAR) > 0.9, "{consumer:?}");
        }
    }

    #[test]
    fn a_consumer_at_the_log_end_is_never_delayed() {
        let mut pacer = FetchPacer::new(Some(NEAR));
        let now = Instant::now();
        pacer.on_backlog(now, 10 * MIB);
        pacer.on_backlog(now + Duration::from_millis(100), 10 * MIB);
        let now = now + Duration::from_millis(1100);
        assert_eq!(pacer.on_request(now, || 50 * MIB), None);
        pacer.on_backlog(now, MIB);
        assert!(pacer.on_request(now, || 50 * MIB).is_some());
        pacer.on_caught_up();
        assert_eq!(pacer.on_request(now, || 50 * MIB), None);
    }
}

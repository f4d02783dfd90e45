//! Decides the size and the rate of Fetch responses for a consumer with a backlog (decision 0043). No I/O.
//!
//! A consumer with a short round trip gets small responses, which fit its CPU cache. If the consumer then
//! stops fetching for about a second, it has overfilled its prefetch queue, and is paced below the rate that
//! caused this. If neither measure helps, the consumer gets as much as it requests.

use std::ops::Range;
use std::time::{Duration, Instant};

/// The usual response size for a nearby consumer with a backlog. No further partition is added once a
/// response has this many bytes.
const SMALL_BYTES: f64 = (512 << 10) as f64;
/// The size limit of a response is at least this rate times the connection's round-trip time, so that waiting
/// for round trips costs even a fast consumer little throughput.
const BYTES_PER_SECOND: f64 = 4e9;
/// The *turnaround* is the time from a response to the consumer's next request. If even the shortest
/// turnaround is above this value, the consumer is probably far away, behind a proxy that makes TCP's
/// round-trip time look short. Such a consumer gets larger responses.
const NEAR_TURNAROUND: Duration = Duration::from_millis(10);
/// The shortest time from a response to the next request estimates how far away the consumer is. The estimate
/// is used only after this many samples, because a connection's first requests are slow.
const TURNAROUND_SAMPLES: u8 = 4;
/// If a consumer's next request comes more than this long after a response, the consumer counts as having
/// paused.
const PAUSE: Duration = Duration::from_millis(200);
/// If a consumer stops fetching for a time in this range, it may be backing off because its prefetch queue is
/// full, as with librdkafka's `fetch.queue.backoff.ms`.
const BACKOFF: Range<Duration> = Duration::from_millis(800)..Duration::from_secs(2);
/// The fewest bytes that a consumer must have fetched without a pause for its rate to be estimated. Fewer
/// bytes say too little about the rate.
const BURST_BYTES_MIN: usize = 4 << 20;
/// The limit on a consumer's rate is relaxed over time: the increase grows with the cube of the time since
/// the limit was set. After this time, the allowed rate has doubled.
const DOUBLING: Duration = Duration::from_secs(10);
/// A limit on a consumer's rate counts as expired after this time. The allowed rate keeps growing, and by
/// then no longer delays anything.
const PACE_LIFETIME: Duration = Duration::from_secs(30);
/// If a rate-limited response goes out late, the next responses may go out sooner to make up for it, by at
/// most this much. Timers fire late, and that would otherwise lower the rate.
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

/// A run of consecutive Fetch responses that each reached the size limit, during which the consumer didn't
/// pause.
#[derive(Clone, Copy, Debug)]
struct Burst {
    first: Instant,
    last: Instant,
    bytes: usize,
    next_due: Instant,
}

/// The limit on the rate of a consumer's Fetch responses, and since when it applies. Rates are in bytes per
/// second.
#[derive(Clone, Copy, Debug)]
struct Pace {
    since: Instant,
    rate: f64,
    /// The consumer's average rate before any limit was set, including the time in which it had stopped
    /// fetching.
    unpaced: f64,
}

impl FetchPacer {
    /// `round_trip` is the connection's TCP round-trip time. If it is unknown, neither the size nor the rate
    /// of responses is ever limited.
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

    /// Records a response of `bytes` that has reached [`FetchPacer::enough_bytes`], which means that the
    /// consumer still has a backlog. If its rate is limited, computes when the next response is due.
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

    /// The rate limit for a consumer that has fetched `burst`, a run of full responses, and then stopped
    /// fetching for `pause`. `requested_bytes` is the response size that its requests allow. `None` if a
    /// limit promises no more throughput than responses of that size.
    fn pace_after(&self, burst: Burst, pause: Duration, requested_bytes: f64) -> Option<Pace> {
        let bytes = burst.bytes as f64;
        let seconds = (burst.last - burst.first).as_secs_f64();
        if !BACKOFF.contains(&pause) || burst.bytes < BURST_BYTES_MIN || seconds == 0.0 {
            return None;
        }

        // Estimate how fast the consumer processes records. That rate lies between `peak`, the rate at which
        // it fetched before its pause, and `average`, which includes the pause.
        let peak = bytes / seconds;
        let average = bytes / (seconds + pause.as_secs_f64());
        let rate = (peak * average).sqrt().max(peak / 2.0);
        // `whole` is the throughput that the consumer would get with responses of the full requested size, if
        // it paused this long after each.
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

    /// A simulated librdkafka consumer with default settings, which reads records of 100 bytes from 100
    /// partitions, and fetches faster than it processes.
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

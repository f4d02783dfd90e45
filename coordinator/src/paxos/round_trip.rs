//! The measured round trip between servers, by which the engine stretches its timeouts. Pure.
//!
//! Only liveness depends on the measurement. The lease keeps its configured length: if a round trip is longer
//! than the lease, the leader waits for a round of heartbeats instead (`engine/keep_alive`).

use std::time::Duration;

use super::event::PaxosOptions;
use super::monotonic_time::MonotonicTime;

/// Estimates the round trip from the last two samples.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RoundTrip {
    samples: [Duration; 2],
    /// When the last sample was recorded. A request that was sent before then gives no new sample.
    sampled_at: Option<MonotonicTime>,
}

impl RoundTrip {
    /// Records a sample: a request sent at `sent` got its response after `trips` round trips.
    pub fn sample(&mut self, sent: MonotonicTime, now: MonotonicTime, trips: u32, options: &PaxosOptions) {
        let sample = (now.since(sent) / trips).min(options.round_trip_max);
        if sample < options.heartbeat / 2 {
            *self = Self::default();
        } else if self.sampled_at.is_none_or(|last| last <= sent) {
            // Requests that overlap in time may have been delayed by the same pause, so only the first
            // counts.
            *self = Self { samples: [self.samples[1], sample], sampled_at: Some(now) };
        }
    }

    /// The smaller of the two samples; zero on a network that is fast enough for the options.
    pub fn estimate(&self) -> Duration {
        self.samples[0].min(self.samples[1])
    }

    /// The configured options, with the timeouts stretched by the round trip. The range of election timeouts
    /// also widens, so that one candidate is heard before the next starts.
    pub fn stretch(&self, configured: &PaxosOptions) -> PaxosOptions {
        let round_trip = self.estimate();
        PaxosOptions {
            election_min: configured.election_min + round_trip,
            election_max: configured.election_max + round_trip * 2,
            resend: configured.resend + round_trip,
            ..configured.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate(samples: &[(u64, u64)]) -> u128 {
        let mut round_trip = RoundTrip::default();
        for (sent, received) in samples {
            round_trip.sample(
                MonotonicTime::from_millis(*sent),
                MonotonicTime::from_millis(*received),
                1,
                &PaxosOptions::default(),
            );
        }
        round_trip.estimate().as_millis()
    }

    #[test]
    fn distance_counts_and_a_pause_does_not() {
        assert_eq!(estimate(&[(0, 150), (150, 320)]), 150);
        assert_eq!(estimate(&[(0, 900), (50, 900), (100, 900)]), 0, "one pause");
        assert_eq!(estimate(&[(0, 150), (150, 300), (300, 301)]), 0, "near again");
        assert_eq!(estimate(&[(0, 9000), (9000, 18_000)]), 1000, "capped");
    }
}

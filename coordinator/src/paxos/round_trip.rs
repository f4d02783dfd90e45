//! The measured round trip between servers, by which the engine stretches its timeouts. Pure.
//!
//! Only liveness depends on it. The lease keeps its configured length: where a round trip outlasts it, the
//! leader waits for a round of heartbeats instead (`engine/keep_alive`).

use std::time::Duration;

use super::event::Options;
use super::moment::Moment;

/// The last two samples.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RoundTrip {
    samples: [Duration; 2],
    /// When the last slow sample ended.
    sampled_at: Option<Moment>,
}

impl RoundTrip {
    /// A request sent at `sent` has had its response, after `trips` round trips.
    pub fn sample(&mut self, sent: Moment, now: Moment, trips: u32, options: &Options) {
        let sample = (now.since(sent) / trips).min(options.round_trip_max);
        if sample < options.heartbeat / 2 {
            *self = Self::default();
        } else if self.sampled_at.is_none_or(|last| last <= sent) {
            // Requests that overlap were delayed by the same pause, and count once.
            *self = Self { samples: [self.samples[1], sample], sampled_at: Some(now) };
        }
    }

    /// The smaller of the two samples; zero on a network that is fast enough for the options.
    pub fn estimate(&self) -> Duration {
        self.samples[0].min(self.samples[1])
    }

    /// The configured options, stretched by the round trip. The election timeouts also spread, so that one
    /// candidate is heard before the next one starts.
    pub fn stretch(&self, configured: &Options) -> Options {
        let round_trip = self.estimate();
        Options {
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
                Moment::from_millis(*sent),
                Moment::from_millis(*received),
                1,
                &Options::default(),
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

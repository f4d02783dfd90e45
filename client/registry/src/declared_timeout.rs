//! The session timeout that a broker declares to the ensemble, and the one that its lease relies on. Pure.
//!
//! Both follow the latency of the probes. The lease never relies on more than the ensemble will wait: a
//! longer timeout counts once its write is acknowledged, and a shorter one is written only after the longer
//! leases have ended.

use std::time::Duration;

use crate::lease::Moment;

/// Probe latencies per timeout. A lease without gaps needs three and a half; the rest is for jitter.
const LATENCIES: u32 = 5;
/// A latency counts for one to two such periods.
const PERIOD: Duration = Duration::from_secs(5);

/// The timeout of one session.
#[derive(Debug)]
pub struct DeclaredTimeout {
    shortest: Duration,
    longest: Duration,
    last_latency: Duration,
    /// The highest latency that two probes in a row had, in the previous period and in this one.
    peaks: [Duration; 2],
    period_ends: Moment,
    /// The value in the ensemble; `None` while a write's outcome is unknown.
    declared: Option<Duration>,
    relied: Duration,
    /// Leases that rely on a longer timeout may hold until then.
    longer_until: Moment,
}

impl DeclaredTimeout {
    /// A session that has declared `shortest`, and negotiated `longest`.
    pub fn new(shortest: Duration, longest: Duration, now: Moment) -> Self {
        Self {
            shortest,
            longest,
            last_latency: Duration::ZERO,
            peaks: [Duration::ZERO; 2],
            period_ends: now.plus(PERIOD),
            declared: Some(shortest),
            relied: shortest,
            longer_until: now,
        }
    }

    /// A probe took `latency`. A single slow one is an election or an outage, and says nothing about the
    /// distance.
    pub fn measured(&mut self, latency: Duration, now: Moment) {
        if now >= self.period_ends {
            self.peaks = [self.peaks[1], Duration::ZERO];
            self.period_ends = now.plus(PERIOD);
        }

        let sustained = latency.min(self.last_latency);
        self.last_latency = latency;
        self.peaks[1] = self.peaks[1].max(sustained);
    }

    /// The timeout that the latencies call for: a multiple of the shortest, so that it seldom changes.
    pub fn needed(&self) -> Duration {
        let needed = (self.peaks[0].max(self.peaks[1]) * LATENCIES).as_millis();
        let steps = needed.div_ceil(self.shortest.as_millis().max(1)).max(1);
        self.shortest.saturating_mul(u32::try_from(steps).unwrap_or(u32::MAX)).min(self.longest)
    }

    /// The timeout to write before the next probe, if any.
    pub fn next_write(&mut self, now: Moment) -> Option<Duration> {
        let needed = self.needed();
        if needed < self.relied {
            self.longer_until = self.longer_until.max(now.plus(self.relied));
            self.relied = needed;
        }

        let is_raise = self.declared.is_some_and(|declared| needed > declared);
        if self.declared == Some(needed) {
            self.relied = needed;
        } else if is_raise || now >= self.longer_until {
            self.declared = None;
            return Some(needed);
        }
        None
    }

    /// The ensemble has acknowledged the write.
    pub const fn written(&mut self, timeout: Duration) {
        self.declared = Some(timeout);
        self.relied = timeout;
    }

    /// The timeout that a probe sent now may rely on.
    pub const fn relied(&self) -> Duration {
        self.relied
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Probes with these latencies, and returns the timeout after them.
    fn probe(timeout: &mut DeclaredTimeout, now: &mut Moment, latencies: &[u64]) -> Option<Duration> {
        for latency in latencies {
            *now = now.plus(ms(100 + latency));
            timeout.measured(ms(*latency), *now);
            if let Some(next) = timeout.next_write(*now) {
                timeout.written(next);
            }
        }
        timeout.declared
    }

    #[test]
    fn the_timeout_follows_the_distance_and_ignores_an_outage() {
        let mut now = Moment::new(0);
        let mut timeout = DeclaredTimeout::new(ms(600), ms(6000), now);
        assert_eq!(probe(&mut timeout, &mut now, &[1, 2000, 1]), Some(ms(600)));
        assert_eq!(probe(&mut timeout, &mut now, &[320, 400]), Some(ms(1800)));
        assert_eq!(probe(&mut timeout, &mut now, &[3000, 3000]), Some(ms(6000)));
        assert_eq!(probe(&mut timeout, &mut now, &[1; 200]), Some(ms(600)));
    }

    proptest! {
        /// A write without a response may have taken effect or not.
        #[test]
        fn no_lease_relies_on_more_than_the_ensemble_waits(
            runs in prop::collection::vec((0u64..900, 1usize..40, any::<bool>(), any::<bool>()), 1..30)
        ) {
            let mut now = Moment::new(0);
            let mut timeout = DeclaredTimeout::new(ms(600), ms(6000), now);
            let (mut in_ensemble, mut leases) = (ms(600), Vec::<(Moment, Duration)>::new());
            for (latency, probes, arrives, is_acknowledged) in runs {
                for _ in 0..probes {
                    if let Some(next) = timeout.next_write(now).filter(|_| arrives) {
                        in_ensemble = next;
                        if is_acknowledged {
                            timeout.written(next);
                        }
                    }
                    leases.push((now, timeout.relied()));
                    leases.retain(|(sent, relied)| sent.plus(*relied) > now);
                    prop_assert!(leases.iter().all(|(_, relied)| *relied <= in_ensemble));
                    now = now.plus(ms(100 + latency));
                    timeout.measured(ms(latency), now);
                }
            }
        }
    }
}

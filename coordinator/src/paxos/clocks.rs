//! Checks that other servers' clocks run at the same rate as this server's clock, as leases assume.
//!
//! A heartbeat's acknowledgement carries a reading of the peer's clock, taken between the heartbeat's sending
//! and the acknowledgement's receipt. That bounds the offset of the two clocks. If no message delays can
//! explain the offsets of two acknowledgements, the rates differ or a clock was set. The peer's lease grants
//! are then ignored, until its clock has passed a whole window without a fault.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ballot::ServerId;
use super::event::PaxosOptions;
use super::monotonic_time::MonotonicTime;

/// How long a peer's clock readings are compared with one base reading, before a new base is taken. A peer
/// with a clock fault is trusted again after a whole such window without a fault.
const WINDOW: Duration = Duration::from_secs(30);

/// Bounds of (other clock - own clock), in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ClockOffsetBounds {
    least: i64,
    most: i64,
}

/// One peer's clock during the current `WINDOW`: its offset from this server's clock at the window's start,
/// and whether a later reading has shown that the offset has drifted too far.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ClockObservation {
    /// When the heartbeat that measured the offset `base` was sent, and when its acknowledgement arrived.
    began: (MonotonicTime, MonotonicTime),
    base: ClockOffsetBounds,
    /// Whether a clock fault was found in this window, and whether in the previous window.
    fault: bool,
    fault_before: bool,
}

/// Checks the rates of the other servers' clocks, on a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClockRateMonitor {
    observations: BTreeMap<ServerId, ClockObservation>,
}

impl ClockRateMonitor {
    /// Records that `server`'s clock showed `clock` between `sent` and `now`.
    pub fn sample(
        &mut self,
        server: ServerId,
        clock: MonotonicTime,
        sent: MonotonicTime,
        now: MonotonicTime,
        options: &PaxosOptions,
    ) {
        let since = |own: MonotonicTime| clock.as_micros() as i64 - own.as_micros() as i64;
        let seen = ClockOffsetBounds { least: since(now), most: since(sent) };
        let fresh = ClockObservation { began: (sent, now), base: seen, fault: false, fault_before: false };
        let observation = self.observations.entry(server).or_insert(fresh);

        // The longest time that can lie between the peer's base reading and this reading of its clock.
        // Acknowledgements may arrive out of order, so either reading may be the earlier one.
        let span = now.since(observation.began.0).max(observation.began.1.since(sent));
        // By how much the peer's clock has at least gained (`ahead`) or lost (`behind`) since the base
        // reading, whatever the message delays were.
        let ahead = seen.least - observation.base.most;
        let behind = observation.base.least - seen.most;
        // The offset may change by half of the clock drift that leases allow for (`clock_drift_ppm`). More is
        // a fault.
        let allowed = span.as_micros() as i64 * i64::from(options.clock_drift_ppm) / 2_000_000;
        observation.fault |= ahead.max(behind) > allowed;

        if span >= WINDOW {
            *observation = ClockObservation {
                began: (sent, now),
                base: seen,
                fault: false,
                fault_before: observation.fault,
            };
        }
    }

    /// Whether the clock of `server` may be relied on.
    pub fn trusts(&self, server: ServerId) -> bool {
        self.observations
            .get(&server)
            .is_none_or(|observation| !observation.fault && !observation.fault_before)
    }

    /// Drops the samples of a server that has restarted, and may have another clock.
    pub fn reset(&mut self, server: ServerId) {
        self.observations.remove(&server);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Samples every 50 ms for `seconds`. The other clock shows `clock(true time)`.
    fn observation(seconds: u64, delays: &[u64], clock: impl Fn(u64) -> u64) -> ClockRateMonitor {
        let mut clocks = ClockRateMonitor::default();
        for n in 0..seconds * 20 {
            let sent = 1_000_000 + n * 50_000;
            let there = delays[n as usize % delays.len()];
            let back = delays[(n as usize + 1) % delays.len()];
            let (sent, now) =
                (MonotonicTime::from_micros(sent), MonotonicTime::from_micros(sent + there + back));
            let shown = MonotonicTime::from_micros(clock(sent.as_micros() + there));
            clocks.sample(ServerId::new(2), shown, sent, now, &PaxosOptions::default());
        }
        clocks
    }

    #[test]
    fn a_drifting_clock_is_detected_and_trusted_again_later() {
        let fast = |time: u64| time + time / 50;
        assert!(!observation(30, &[300, 900], fast).trusts(ServerId::new(2)));
        let slow = |time: u64| time - time / 50;
        assert!(!observation(30, &[300, 900], slow).trusts(ServerId::new(2)));
        let set_once = |time: u64| if time > 20_000_000 { time + 3_000_000 } else { time };
        assert!(!observation(30, &[300, 900], set_once).trusts(ServerId::new(2)));
        assert!(observation(200, &[300, 900], set_once).trusts(ServerId::new(2)));
    }

    #[test]
    fn a_late_first_acknowledgement_makes_no_clock_suspect() {
        let delays = [10, 257_547, 10, 10, 10];
        assert!(observation(100, &delays, |time| time + time / 400).trusts(ServerId::new(2)));
    }

    proptest! {
        #[test]
        fn delays_alone_never_make_a_clock_suspect(
            delays in proptest::collection::vec(10u64..400_000, 1..50), offset in 0u64..1_000_000_000
        ) {
            prop_assert!(observation(100, &delays, |time| time + offset).trusts(ServerId::new(2)));
        }

        #[test]
        fn a_rate_within_a_quarter_of_the_bound_is_trusted(delays in proptest::collection::vec(10u64..400_000, 1..50)) {
            prop_assert!(observation(100, &delays, |time| time + time / 400).trusts(ServerId::new(2)));
        }
    }
}

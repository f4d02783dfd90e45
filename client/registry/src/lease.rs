//! How long a session can be trusted. It cannot expire sooner than its timeout after a successful call was
//! *sent*, so no successor is elected and no lock changes hands while the lease holds (Gray & Cheriton 1989).
//! Pure.
//!
//! Every check compares the lease with the clock, so a process that was suspended finds it expired at once.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// The part of the session timeout that a broker uses. Clocks drift, and a ZooKeeper follower reports
/// activity to its leader only twice a tick, while a session may be as short as two ticks.
const USABLE_PERCENT: i64 = 75;
/// The time allowed between checking the lease and writing an acknowledgement to the socket.
const MARGIN_MS: i64 = 20;

/// Milliseconds since boot, on a monotonic clock that counts suspension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(i64);

impl Moment {
    /// From milliseconds since the machine's start.
    pub const fn new(millis: i64) -> Self {
        Self(millis)
    }

    /// Milliseconds since `earlier`.
    pub const fn since(self, earlier: Self) -> i64 {
        self.0.saturating_sub(earlier.0)
    }

    /// The moment `duration` later, rounded down.
    #[must_use]
    pub fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
    }
}

/// A broker's lease on its leaderships, or a client's on its locks. The default one does not hold.
#[derive(Debug)]
pub struct Lease {
    until: AtomicI64,
}

impl Default for Lease {
    fn default() -> Self {
        Self { until: AtomicI64::new(i64::MIN) }
    }
}

impl Lease {
    /// Renews a broker's lease: a call sent at `sent` has succeeded in a session with this `timeout`.
    pub fn confirm(&self, sent: Moment, timeout: Duration) {
        let timeout = i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX / 2);
        self.extend(Moment(sent.0.saturating_add(timeout / 100 * USABLE_PERCENT - MARGIN_MS)));
    }

    /// Makes the lease hold at least until `until`.
    pub fn extend(&self, until: Moment) {
        self.until.fetch_max(until.0, Ordering::AcqRel);
    }

    /// Revokes the lease because its session has ended.
    pub fn end(&self) {
        self.until.store(i64::MIN, Ordering::Release);
    }

    /// The first moment at which the lease no longer holds.
    #[inline]
    pub fn expiry(&self) -> Moment {
        Moment(self.until.load(Ordering::Acquire))
    }

    /// Whether the session is certain to be alive at `now`.
    #[inline]
    pub fn holds(&self, now: Moment) -> bool {
        now < self.expiry()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_before_the_session_can() {
        let lease = Lease::default();
        assert!(!lease.holds(Moment::new(0)));
        lease.confirm(Moment::new(1000), Duration::from_millis(600));
        assert!(lease.holds(Moment::new(1420)));
        assert!(!lease.holds(Moment::new(1430)));
        lease.confirm(Moment::new(900), Duration::from_millis(600));
        assert!(lease.holds(Moment::new(1420)), "an older response doesn't shorten it");
        lease.end();
        assert!(!lease.holds(Moment::new(1000)));
    }
}

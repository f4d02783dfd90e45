//! Clock readings, which are passed as arguments, because pure modules never read a clock.

use std::fmt;
use std::time::Duration;

use loggos_protocol::ids::Timestamp;

/// A reading of this server's monotonic clock (CLOCK_BOOTTIME in production, virtual time in the simulator).
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonotonicTime {
    micros: u64,
}

impl MonotonicTime {
    pub const ZERO: Self = Self { micros: 0 };
    /// Later than every moment: "never".
    pub const NEVER: Self = Self { micros: u64::MAX };

    pub const fn from_micros(micros: u64) -> Self {
        Self { micros }
    }

    pub const fn from_millis(millis: u64) -> Self {
        Self { micros: millis * 1000 }
    }

    /// Microseconds since the clock's zero.
    pub const fn as_micros(self) -> u64 {
        self.micros
    }

    /// The moment `span` later.
    pub const fn after(self, span: Duration) -> Self {
        Self { micros: self.micros.saturating_add(span.as_micros() as u64) }
    }

    /// How long ago `earlier` was; zero if it was not earlier.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.micros.saturating_sub(earlier.micros))
    }
}

impl fmt::Debug for MonotonicTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}s", self.micros / 1_000_000, self.micros % 1_000_000)
    }
}

/// The monotonic and wall-clock readings that are passed with one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReadings {
    /// The monotonic clock: durations, timeouts, leases.
    pub at: MonotonicTime,
    /// The wall clock, which is used only for the timestamps in proposed values.
    pub wall: Timestamp,
}

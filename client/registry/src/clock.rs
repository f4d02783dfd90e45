//! The two clocks of brokers and clients. Pure modules get the time as an argument.

use std::time::{SystemTime, UNIX_EPOCH};

use loggos_protocol::ids::Timestamp;

use crate::lease::Moment;

/// The wall-clock time.
pub fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::new(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// The monotonic time, suspension included. `Instant` stands still while Linux is suspended.
#[cfg(target_os = "linux")]
pub fn moment() -> Moment {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Moment::new(time.tv_sec.saturating_mul(1000).saturating_add(time.tv_nsec / 1_000_000))
}

/// The monotonic time. It counts suspension only if this system's `Instant` does.
#[cfg(not(target_os = "linux"))]
pub fn moment() -> Moment {
    static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    Moment::new(0).plus(START.get_or_init(std::time::Instant::now).elapsed())
}

//! The two clocks of brokers and clients. Pure modules get the time as an argument.

use std::time::{SystemTime, UNIX_EPOCH};

use loggos_protocol::ids::Timestamp;

use crate::lease::Moment;

thread_local! {
    /// The milliseconds that both clocks show on this thread, once a simulation has set them.
    #[doc(hidden)]
    pub static VIRTUAL_MS: std::cell::Cell<Option<i64>> = const { std::cell::Cell::new(None) };
}

/// The wall-clock time.
pub fn now() -> Timestamp {
    VIRTUAL_MS.get().map_or_else(system_time, Timestamp::new)
}

/// The monotonic time, suspension included.
pub fn moment() -> Moment {
    VIRTUAL_MS.get().map_or_else(boot_time, Moment::new)
}

fn system_time() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::new(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// `Instant` stands still while Linux is suspended.
#[cfg(target_os = "linux")]
fn boot_time() -> Moment {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Moment::new(time.tv_sec.saturating_mul(1000).saturating_add(time.tv_nsec / 1_000_000))
}

/// It counts suspension only if this system's `Instant` does.
#[cfg(not(target_os = "linux"))]
fn boot_time() -> Moment {
    static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    Moment::new(0).plus(START.get_or_init(std::time::Instant::now).elapsed())
}

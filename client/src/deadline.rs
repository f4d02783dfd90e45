//! Deadlines that saturate, so that `Duration::MAX` means "no timeout" instead of a panic.

use std::time::Duration;

use tokio::time::Instant;

/// Thirty years: as good as no timeout, and short enough for sums and small multiples.
const FOREVER: Duration = Duration::from_secs(30 * 365 * 86_400);

/// A caller's duration, made safe to add to an instant.
pub fn bounded(duration: Duration) -> Duration {
    duration.min(FOREVER)
}

/// The instant at which `timeout` ends, from now.
pub fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + bounded(timeout)
}

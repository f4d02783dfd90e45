//! Waiting with a deadline.

use std::time::{Duration, Instant};

/// The time allowed for a start, a clean stop, and any other condition that a test waits for.
pub const DEADLINE: Duration = Duration::from_secs(60);

const MIN_BACKOFF: Duration = Duration::from_millis(20);
/// An attempt that took longer than a third of this has mostly waited, and costs the other tests little.
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// Waits until `condition` holds, and panics with `what` after the deadline.
pub fn eventually(what: &str, condition: impl FnMut() -> bool) {
    eventually_within(DEADLINE, what, condition);
}

/// Waits until `condition` holds, and panics with `what` after `timeout`.
pub fn eventually_within(timeout: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + timeout;
    loop {
        let began = Instant::now();
        if condition() {
            return;
        }

        assert!(Instant::now() < deadline, "{what}: not within {timeout:?}");
        std::thread::sleep(backoff(began.elapsed()));
    }
}

/// The pause after a failed attempt. Attempts that start a process would otherwise keep a core busy.
fn backoff(attempt: Duration) -> Duration {
    (3 * attempt).clamp(MIN_BACKOFF, MAX_BACKOFF)
}

/// Waits until `attempt` gives a value, and panics with `what` after the deadline.
pub fn until<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    eventually(what, || {
        found = attempt();
        found.is_some()
    });
    found.expect("just found")
}

#[cfg(test)]
mod system_tests {
    use super::*;

    #[test]
    fn a_dear_attempt_is_followed_by_a_longer_pause() {
        assert_eq!(backoff(Duration::ZERO), MIN_BACKOFF);
        assert_eq!(backoff(Duration::from_millis(50)), Duration::from_millis(150));
        assert_eq!(backoff(DEADLINE), MAX_BACKOFF);
    }
}

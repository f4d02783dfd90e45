//! Waiting with a deadline.

use std::time::{Duration, Instant};

/// The time allowed for a start, a clean stop, and any other condition that a test waits for.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Waits until `condition` holds, and panics with `what` after the deadline.
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "{what}: not within {DEADLINE:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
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

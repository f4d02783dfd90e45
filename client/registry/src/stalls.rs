//! Session timeouts for a machine that stalls. A starved machine requests a longer session instead of losing
//! one after another. Pure.

use std::time::Duration;

use crate::lease::Moment;

/// How long a machine's stalls are remembered, in milliseconds.
const REMEMBERED_MS: i64 = 300_000;
/// The timeout is `STALLS` times the longest stall, up to `STRETCH` times the configured timeout.
const STALLS: u32 = 3;
const STRETCH: u32 = 4;

/// The timeout for the `attempt`th attempt to join. Losing a session that early shows a stall longer than
/// `base`.
pub fn stretched(base: Duration, attempt: u32) -> Duration {
    base * attempt.clamp(1, STRETCH)
}

/// The longest recent stall.
#[derive(Debug, Default)]
pub struct Stalls {
    worst: Option<(Moment, i64)>,
}

impl Stalls {
    /// A pause has lasted `stalled_ms` longer than it should have.
    pub fn measured(&mut self, now: Moment, stalled_ms: i64) {
        self.worst.take_if(|(at, _)| now.since(*at) > REMEMBERED_MS);
        if self.worst.is_none_or(|(_, worst)| stalled_ms >= worst) {
            self.worst = Some((now, stalled_ms));
        }
    }

    /// The timeout for the next session; `base` is the configured one.
    pub fn session_timeout(&self, now: Moment, base: Duration) -> Duration {
        let remembered = self.worst.filter(|(at, _)| now.since(*at) <= REMEMBERED_MS);
        let worst = Duration::from_millis(remembered.map_or(0, |(_, worst)| worst).max(0).unsigned_abs());
        (worst * STALLS).clamp(base, base * STRETCH)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_stalls_requests_longer_sessions_for_a_while() {
        let base = Duration::from_millis(600);
        let mut stalls = Stalls::default();
        let session_timeout = |stalls: &Stalls, at| stalls.session_timeout(Moment::new(at), base).as_millis();
        assert_eq!(session_timeout(&stalls, 0), 600);
        stalls.measured(Moment::new(1_000), 30);
        assert_eq!(session_timeout(&stalls, 1_000), 600, "what a session survives anyway");
        stalls.measured(Moment::new(2_000), 500);
        stalls.measured(Moment::new(3_000), 10);
        assert_eq!(session_timeout(&stalls, 3_000), 1_500);
        stalls.measured(Moment::new(4_000), 60_000);
        assert_eq!(session_timeout(&stalls, 4_000), 2_400, "a suspension is capped");
        assert_eq!(session_timeout(&stalls, 400_000), 600, "the stall has expired");
        assert_eq!(
            [1, 2, 4, 5].map(|attempt| stretched(base, attempt).as_millis()),
            [600, 1_200, 2_400, 2_400]
        );
    }
}

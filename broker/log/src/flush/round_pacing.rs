//! Decides when the next round of segment syncs may begin: once producers have refilled the backlog
//! (write-path.md). Pure.

use std::time::Duration;

use loggos_sync::Instant;

/// How long producers get to refill the backlog after a round, and how often that is checked.
const REFILL_TIMEOUT: Duration = Duration::from_millis(12);
const REFILL_CHECK: Duration = Duration::from_millis(1);
/// A round with this many bytes per log is efficient, and doesn't wait for more.
const AMPLE_BYTES_PER_LOG: usize = 192 << 10;
/// A round of fewer logs counts as this many, because it still costs the I/O operations of a file system
/// commit.
const ROUND_LOGS_MIN: usize = 12;

#[derive(Default)]
pub(super) struct RoundPacing {
    /// The backlog that producers have recently kept in flight. The next round waits for that backlog until
    /// `refill_until`.
    usual_backlog: usize,
    refill_until: Option<Instant>,
}

impl RoundPacing {
    /// `None` if a round of this many `logs` with `backlog` bytes may begin now. Otherwise the time at which
    /// to ask again.
    pub(super) fn delayed_until(&self, logs: usize, backlog: usize, now: Instant) -> Option<Instant> {
        let ample = AMPLE_BYTES_PER_LOG * logs.max(ROUND_LOGS_MIN);
        let is_refilled = backlog >= self.usual_backlog.min(ample);
        if !is_refilled && self.refill_until > Some(now) { Some(now + REFILL_CHECK) } else { None }
    }

    /// Records the end of a round. `backlog` still includes the bytes that the round has synced.
    pub(super) fn note_end(&mut self, backlog: usize, now: Instant) {
        // The peak decays, so that rounds soon stop waiting for producers that have left.
        let peak = self.usual_backlog.max(backlog);
        self.usual_backlog = peak - peak / 64;
        self.refill_until = Some(now + REFILL_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_waits_briefly_for_the_usual_or_an_ample_backlog() {
        let now = Instant::now();
        let mut pacing = RoundPacing::default();
        pacing.note_end(64_000, now);
        assert_eq!(pacing.delayed_until(1, 62_999, now), Some(now + REFILL_CHECK));
        assert_eq!(pacing.delayed_until(1, 63_000, now), None);
        assert_eq!(pacing.delayed_until(1, 0, now + REFILL_TIMEOUT), None);

        pacing.note_end(0, now);
        assert_eq!(pacing.delayed_until(1, 62_999, now), None, "the peak fades");

        pacing.note_end(64 << 20, now);
        let ample = 20 * AMPLE_BYTES_PER_LOG;
        assert_eq!(pacing.delayed_until(20, ample, now), None);
        assert_eq!(pacing.delayed_until(21, ample, now), Some(now + REFILL_CHECK));
    }
}

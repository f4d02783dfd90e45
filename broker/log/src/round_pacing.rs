//! When the next round of syncs may begin: once producers have refilled the backlog (write-path.md). Pure.

use std::time::Duration;

use loggos_sync::Instant;

/// How long producers get to refill the backlog after a round, and how often that is checked.
const REFILL_TIMEOUT: Duration = Duration::from_millis(12);
const REFILL_CHECK: Duration = Duration::from_millis(1);
/// A round with so many bytes for each log is efficient, and waits for no more.
const AMPLE_BYTES_PER_LOG: usize = 192 << 10;
/// A round of few logs counts as so many, because it still takes the operations of a commit.
const ROUND_LOGS_MIN: usize = 12;

#[derive(Default)]
pub(super) struct RoundPacing {
    /// The backlog that producers have lately kept in flight, and until when the next round waits for it.
    usual_backlog: usize,
    refill_until: Option<Instant>,
}

impl RoundPacing {
    /// When to ask again, unless a round of so many `logs` with `backlog` bytes may begin now.
    pub(super) fn delayed_until(&self, logs: usize, backlog: usize, now: Instant) -> Option<Instant> {
        let ample = AMPLE_BYTES_PER_LOG * logs.max(ROUND_LOGS_MIN);
        let is_refilled = backlog >= self.usual_backlog.min(ample);
        if !is_refilled && self.refill_until > Some(now) { Some(now + REFILL_CHECK) } else { None }
    }

    /// `backlog` still includes the bytes that the round has synced.
    pub(super) fn note_end(&mut self, backlog: usize, now: Instant) {
        // The peak fades, so that producers that have left are soon not waited for.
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

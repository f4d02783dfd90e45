//! Decides when the next round of segment syncs may begin (write-path.md). A round syncs all waiting logs
//! together, and begins once producers have again sent about as many unflushed bytes (the backlog) as usual.
//! Pure.

use std::time::Duration;

use loggos_sync::Instant;

/// After a round of segment syncs, the next round waits at most `REFILL_TIMEOUT` for producers to send more
/// data. The amount of data is checked every `REFILL_CHECK`.
const REFILL_TIMEOUT: Duration = Duration::from_millis(12);
const REFILL_CHECK: Duration = Duration::from_millis(1);
/// A round of segment syncs is efficient with this many unflushed bytes per log, and begins without waiting
/// for more.
const AMPLE_BYTES_PER_LOG: usize = 192 << 10;
/// When computing how many bytes make a round of segment syncs efficient, assume at least this many logs. A
/// round of fewer logs still costs the I/O operations of a whole file system commit.
const ROUND_LOGS_MIN: usize = 12;

#[derive(Default)]
pub(super) struct RoundPacing {
    /// The recent peak of the bytes that wait for a sync. The next round of syncs is delayed until that many
    /// bytes wait again, but not beyond `refill_until`.
    usual_backlog: usize,
    refill_until: Option<Instant>,
}

impl RoundPacing {
    /// `None` if a round of segment syncs may begin now, given that this many `logs` wait with `backlog`
    /// unflushed bytes in total. Otherwise the time at which to ask again.
    pub(super) fn delayed_until(&self, logs: usize, backlog: usize, now: Instant) -> Option<Instant> {
        let ample = AMPLE_BYTES_PER_LOG * logs.max(ROUND_LOGS_MIN);
        let is_refilled = backlog >= self.usual_backlog.min(ample);
        if !is_refilled && self.refill_until > Some(now) { Some(now + REFILL_CHECK) } else { None }
    }

    /// Records the end of a round of segment syncs. `backlog` is the unflushed bytes of all logs, still
    /// including the bytes that the round has synced.
    pub(super) fn note_end(&mut self, backlog: usize, now: Instant) {
        // Remember the highest backlog, less 1/64 per round, so that rounds soon stop waiting for the data of
        // producers that have left.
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

//! When the next round of syncs may begin: once the disk has had time for the last one, and producers have
//! refilled the backlog (write-path.md). Pure.

use std::time::Duration;

use loggos_sync::Instant;

/// How long producers get to refill the backlog after a round, and how often that is checked.
const REFILL_TIMEOUT: Duration = Duration::from_millis(12);
const REFILL_CHECK: Duration = Duration::from_millis(1);
/// A round with so many bytes for each log is efficient, and waits for no more.
const AMPLE_BYTES_PER_LOG: usize = 192 << 10;
/// A round of few logs counts as so many, because it still takes the operations of a commit.
const ROUND_LOGS_MIN: usize = 12;
/// The longest time that the next round leaves to a round of many logs.
const ROUND_INTERVAL_MAX: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct RoundPacing {
    next_round_at: Option<Instant>,
    /// The backlog that producers have lately kept in flight, and until when the next round waits for it.
    usual_backlog: usize,
    refill_until: Option<Instant>,
}

impl RoundPacing {
    /// When to ask again, unless a round of so many `logs` with `backlog` bytes may begin now.
    pub(super) fn delayed_until(&self, logs: usize, backlog: usize, now: Instant) -> Option<Instant> {
        if self.next_round_at > Some(now) {
            return self.next_round_at;
        }

        let ample = AMPLE_BYTES_PER_LOG * logs.max(ROUND_LOGS_MIN);
        let is_refilled = backlog >= self.usual_backlog.min(ample);
        if !is_refilled && self.refill_until > Some(now) { Some(now + REFILL_CHECK) } else { None }
    }

    /// Leaves the disk `sync_interval` for each of a round's `logs`.
    pub(super) fn note_begin(&mut self, logs: usize, sync_interval: Duration, now: Instant) {
        let disk_time = sync_interval * logs.max(ROUND_LOGS_MIN) as u32;
        self.next_round_at = Some(now + disk_time.min(ROUND_INTERVAL_MAX));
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
    fn a_round_leaves_the_disk_a_bounded_time_for_its_logs() {
        let now = Instant::now();
        for (logs, millis) in [(1, 12), (40, 40), (1_000, 100)] {
            let mut pacing = RoundPacing::default();
            assert_eq!(pacing.delayed_until(logs, 0, now), None);

            pacing.note_begin(logs, Duration::from_millis(1), now);
            let due = now + Duration::from_millis(millis);
            assert_eq!(pacing.delayed_until(logs, usize::MAX, now), Some(due));
            assert_eq!(pacing.delayed_until(logs, 0, due), None);
        }
    }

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

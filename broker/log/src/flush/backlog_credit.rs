//! Decides whether a log counts as backlogged, and so is worth its own sync while disk bandwidth is scarce
//! (write-path.md). Pure.
//!
//! Each produce response empties a log's backlog, and the next requests refill it. So a log keeps counting as
//! backlogged for some more bytes, but only briefly: otherwise a lone record after a burst would wait for a
//! round of syncs that no other log joins.

use std::time::Duration;

/// The smallest backlog that is worth a sync: three of the Java producer's default batches.
pub(crate) const BACKLOGGED_FROM: usize = 44 << 10;
const CREDIT_BYTES: usize = 256 << 10;
const CREDIT_TIME: Duration = Duration::from_millis(50);

/// For how many more bytes, and until when, a log counts as backlogged. Times are measured from any fixed
/// moment, and are read only when needed, so that a quiet log reads no clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BacklogCredit {
    bytes: usize,
    expires_at: Duration,
}

impl BacklogCredit {
    /// Whether the log counted as backlogged at its last append.
    pub(crate) const fn is_left(&self) -> bool {
        self.bytes > 0
    }

    /// Renews or spends the credit at an append. `backlog` includes the appended `bytes`.
    pub(crate) fn note_append(&mut self, bytes: usize, backlog: usize, now: impl FnOnce() -> Duration) {
        if backlog >= BACKLOGGED_FROM {
            self.bytes = CREDIT_BYTES;
            self.expires_at = now() + CREDIT_TIME;
        } else if self.is_left() && now() < self.expires_at {
            self.bytes = self.bytes.saturating_sub(bytes);
        } else {
            self.bytes = 0;
        }
    }

    /// Extends the credit if a large `backlog` has lasted until its sync returned, because the log's
    /// producers can refill the backlog only after their responses.
    pub(crate) fn note_sync(&mut self, backlog: usize, now: impl FnOnce() -> Duration) {
        if backlog >= BACKLOGGED_FROM {
            self.expires_at = now() + CREDIT_TIME;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> impl FnOnce() -> Duration {
        move || Duration::from_millis(ms)
    }

    fn backlogged() -> BacklogCredit {
        let mut credit = BacklogCredit::default();
        credit.note_append(60_000, 60_000, at(0));
        credit
    }

    #[test]
    fn the_credit_expires_by_bytes_and_by_time() {
        for (appends, ms, is_left) in [(8, 49, true), (9, 49, false), (1, 50, false)] {
            let mut credit = backlogged();
            for _ in 0..appends {
                credit.note_append(30_000, 30_000, at(ms));
            }
            assert_eq!(credit.is_left(), is_left, "{appends} appends after {ms} ms");
        }
    }

    #[test]
    fn the_time_counts_from_the_sync_of_a_backlog_but_not_of_a_lone_record() {
        for (synced_bytes, is_left) in [(60_000, true), (100, false)] {
            let mut credit = backlogged();
            credit.note_sync(synced_bytes, at(200));
            credit.note_append(100, 100, at(210));
            assert_eq!(credit.is_left(), is_left);
        }
    }
}

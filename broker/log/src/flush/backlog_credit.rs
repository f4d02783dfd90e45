//! Decides whether a log counts as backlogged: it has so many unflushed bytes (its backlog) that, while disk
//! bandwidth is scarce, syncing its segment is better than copying the bytes to the journal (write-path.md).
//! Pure.
//!
//! Each produce response empties a log's backlog, and the next requests refill it. So a log keeps counting as
//! backlogged for some more bytes, but only briefly. Backlogged logs are synced in groups, and a lone record
//! after a burst must not wait for a group that no other log joins.

use std::time::Duration;

/// The fewest unflushed bytes for which a log's own segment sync is worthwhile, instead of a copy in the
/// journal: three of the Java producer's default batches.
pub(crate) const BACKLOGGED_FROM: usize = 44 << 10;
const CREDIT_BYTES: usize = 256 << 10;
const CREDIT_TIME: Duration = Duration::from_millis(50);

/// For how many more appended bytes, and until when, a log still counts as backlogged (busy enough to be
/// worth its own segment sync) after it last had `BACKLOGGED_FROM` unflushed bytes. Times are measured from
/// any fixed moment, and are read only when needed, so that a quiet log reads no clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BacklogCredit {
    bytes: usize,
    expires_at: Duration,
}

impl BacklogCredit {
    /// Whether the log counted as backlogged (busy enough to be worth its own segment sync) at its last
    /// append.
    pub(crate) const fn is_left(&self) -> bool {
        self.bytes > 0
    }

    /// Updates how long the log still counts as backlogged, at an append of `bytes`. `backlog` is the log's
    /// unflushed bytes, including this append. A large backlog renews the allowance, and otherwise the append
    /// uses up a part of it.
    #[inline]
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

    /// Called when a segment sync returns, with the log's unflushed bytes as `backlog`. If the backlog was
    /// large, restarts the time for which the log counts as backlogged, because the log's producers can send
    /// more only after they have got their responses.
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

//! The limits of delivery: those of a group, and those of one fetch.

/// While so many records of a partition wait for a retry or a dead letter, no new one is acquired.
pub const WAITING_MAX: i64 = 10_000;
/// A back-off varies by this share, so that records that failed together don't return together.
const JITTER_PERCENT: i64 = 20;

/// Both clocks, in milliseconds. Due times are stored and so need the wall clock; locks must not depend on
/// it.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    pub wall: i64,
    pub monotonic: i64,
}

/// A group's configs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    pub lock_ms: i64,
    pub delivery_limit: u16,
    pub max_locks: i64,
    pub allows_renewal: bool,
    pub backoff_ms: i64,
    pub backoff_max_ms: i64,
    pub has_dead_letters: bool,
    /// [`WAITING_MAX`], or less while the broker is short of memory.
    pub waiting_max: i64,
}

impl Policy {
    /// When records from `offset` on are due after their delivery number `count`; 0 is at once.
    pub(crate) fn due(&self, offset: i64, count: u16, now: Now) -> i64 {
        let delay = self.backoff_ms.saturating_mul(1 << count.saturating_sub(1).min(32));
        let delay = i128::from(delay.min(self.backoff_max_ms));
        if delay <= 0 {
            return 0;
        }
        let random = (offset ^ now.wall << 20).cast_unsigned().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let percent = 100 - JITTER_PERCENT + random as i64 % (2 * JITTER_PERCENT + 1);
        let delay = (delay * i128::from(percent) / 100).min(self.backoff_max_ms.into());
        now.wall.saturating_add(delay as i64)
    }

    /// How many of `len` records that have failed `count` times go into one fetch, with no others. Halving
    /// finds a record that crashes its consumers before its neighbours reach the limit. `None` for records
    /// that are not suspect yet.
    pub(crate) fn suspects(&self, count: u16, len: i64) -> Option<i64> {
        if self.delivery_limit > 2 && count >= self.delivery_limit - 1 {
            return Some(1);
        }
        let failures = count.checked_sub(self.delivery_limit.div_ceil(2).max(2))?;
        Some((len >> (failures + 1).min(62)).max(1))
    }
}

/// What one fetch may still acquire, over all its partitions.
#[derive(Clone, Copy, Debug)]
pub struct Portion {
    pub(crate) left: i64,
    /// Whether `left` is exact, and not rounded up to the end of a batch.
    pub(crate) is_strict: bool,
    pub(crate) is_empty: bool,
}

impl Portion {
    pub const fn new(max_records: i64, is_strict: bool) -> Self {
        Self { left: max_records, is_strict, is_empty: true }
    }

    pub const fn is_full(&self) -> bool {
        self.left <= 0
    }
}

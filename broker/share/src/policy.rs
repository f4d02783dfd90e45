//! The limits of delivery: those of a group, and those of one fetch.

/// While so many records of a partition wait for a retry or a dead letter, no new one is acquired.
pub const WAITING_MAX: i64 = 10_000;
/// A back-off varies by this share, so that records that failed together don't return together.
const JITTER_PERCENT: i64 = 20;

/// Brokers take turns of this length at extra attempts, and deliver them at the beginning of their own. So a
/// member gets one at a time, although it fetches from all brokers at once.
const TURN_MS: i64 = 2000;
const TURN_OPEN_MS: i64 = 500;
/// A younger session gets no extra attempt, because its member may be crashing over other records.
const SESSION_AGE_MIN_MS: i64 = 1000;
/// So that no record starves, one of so many rounds is open to any session, and a record whose first delivery
/// is so long ago needs no turn.
const OPEN_ROUND: i64 = 8;
const OVERDUE_MS: i64 = 300_000;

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
    /// [`WAITING_MAX`], or less while the group takes too much memory.
    pub waiting_max: i64,
    /// Attempts beyond the limit for a record whose member may have crashed over another record.
    pub extra_attempts: u16,
    /// This broker's position among the live brokers, and their number.
    pub turn: (u16, u16),
}

impl Policy {
    /// When records from `offset` on are due after their delivery number `count`; 0 is at once.
    pub(crate) fn due(&self, offset: i64, count: u16, now: Now) -> i64 {
        let delay = self.backoff_ms.saturating_mul(1 << count.saturating_sub(1).min(32));
        let delay = i128::from(delay.min(self.backoff_max_ms));
        if self.turn.1 > 1 && count > self.delivery_limit && delay < i128::from(TURN_MS) {
            // A member that crashes in a loop must not use up all extra attempts in one turn.
            return now.wall.saturating_add(TURN_MS);
        } else if delay <= 0 {
            return 0;
        }
        let random = (offset ^ now.wall << 20).cast_unsigned().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let percent = 100 - JITTER_PERCENT + random as i64 % (2 * JITTER_PERCENT + 1);
        let delay = (delay * i128::from(percent) / 100).min(self.backoff_max_ms.into());
        now.wall.saturating_add(delay as i64)
    }

    /// When an extra attempt may be made next, unless this fetch may make one.
    pub(crate) fn next_turn(&self, portion: &Portion, since: i64, now: Now) -> Option<i64> {
        let (position, brokers) = self.turn;
        let elapsed = (now.wall - i64::from(position) * TURN_MS).rem_euclid(self.round_ms());
        let is_trusted =
            portion.session_age_ms >= SESSION_AGE_MIN_MS || now.wall / self.round_ms() % OPEN_ROUND == 0;
        if brokers <= 1 || now.wall - since >= OVERDUE_MS {
            None
        } else if elapsed >= TURN_OPEN_MS {
            Some(now.wall - elapsed + self.round_ms())
        } else {
            // Another member may still take this turn.
            (!is_trusted).then_some(now.wall + TURN_OPEN_MS / 5)
        }
    }

    fn round_ms(&self) -> i64 {
        i64::from(self.turn.1.max(1)) * TURN_MS
    }

    /// The longest that a record waits for its next attempt.
    pub(crate) fn delay_max_ms(&self) -> i64 {
        self.backoff_max_ms.max(if self.turn.1 > 1 { self.round_ms() } else { 0 })
    }

    /// How many of `len` records that have failed `count` times go into one fetch, with no others. Halving
    /// finds a record that crashes its consumers before its neighbours reach the limit. `None` for records
    /// that are not suspect yet.
    pub(crate) fn suspects(&self, count: u16, len: i64) -> Option<i64> {
        if count >= self.delivery_limit.saturating_sub(1).max(2) {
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
    pub session_age_ms: i64,
}

impl Portion {
    pub const fn new(max_records: i64, is_strict: bool) -> Self {
        Self { left: max_records, is_strict, is_empty: true, session_age_ms: 0 }
    }

    pub const fn is_full(&self) -> bool {
        self.left <= 0
    }
}

//! Exponential backoff. Pure.

use std::time::Duration;

/// A delay that doubles with each failure in a row, between two bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub first: Duration,
    pub max: Duration,
}

impl Backoff {
    pub const fn from_millis(first: u64, max: u64) -> Self {
        Self { first: Duration::from_millis(first), max: Duration::from_millis(max) }
    }

    /// The delay after `failures` in a row.
    pub fn delay(self, failures: u32) -> Duration {
        self.first.saturating_mul(2u32.saturating_pow(failures.saturating_sub(1))).min(self.max)
    }

    /// The delay that follows `previous`, which is zero before the first failure.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.first).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_never_overflow() {
        let backoff = Backoff::from_millis(100, 500);
        let mut previous = Duration::ZERO;
        for (failures, millis) in (1..).zip([100, 200, 400, 500, 500]) {
            previous = backoff.after(previous);
            assert_eq!([previous, backoff.delay(failures)], [Duration::from_millis(millis); 2]);
        }
        let endless = Backoff { first: Duration::MAX, max: Duration::MAX };
        assert_eq!([endless.delay(u32::MAX), endless.after(Duration::MAX)], [Duration::MAX; 2]);
    }
}

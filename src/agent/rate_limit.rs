//! The rate limit: a token bucket that fills at the user's limit. Called by `sender`. Pure.

use std::time::Duration;

/// A bucket of records that may be sent; times are since any fixed moment.
#[derive(Debug)]
pub struct RateLimit {
    per_second: f64,
    left: f64,
    at: Duration,
}

impl RateLimit {
    /// So many a second; 0 is no limit.
    pub const fn new(per_second: u64) -> Self {
        Self { per_second: per_second as f64, left: 0.0, at: Duration::ZERO }
    }

    /// Takes one record's place; the error is when there will be one.
    pub fn take(&mut self, now: Duration) -> Result<(), Duration> {
        if self.per_second <= 0.0 {
            return Ok(());
        }
        let since = now.saturating_sub(self.at).as_secs_f64();
        // A tenth of a second's records may be sent at once.
        self.left = (self.left + since * self.per_second).min((self.per_second / 10.0).max(1.0));
        self.at = now;
        if self.left >= 1.0 {
            self.left -= 1.0;
            return Ok(());
        }
        Err(now + Duration::from_secs_f64((1.0 - self.left) / self.per_second))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_kept_whatever_is_asked_and_no_limit_is_none() {
        let mut rate_limit = RateLimit::new(1_000);
        let (mut now, mut taken) = (Duration::ZERO, 0);
        while now < Duration::from_secs(10) {
            match rate_limit.take(now) {
                Ok(()) => taken += 1,
                Err(later) => now = later.max(now + Duration::from_nanos(1)),
            }
        }
        assert!((9_990..=10_010).contains(&taken), "{taken} in ten seconds");
        let mut free = RateLimit::new(0);
        assert!((0..100_000).all(|_| free.take(Duration::ZERO).is_ok()));
    }
}

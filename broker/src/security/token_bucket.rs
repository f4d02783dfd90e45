//! A token bucket that can go into debt. Work is never refused for its size: the debt is waited off afterwards.
//! Pure.

use std::time::{Duration, Instant};

/// Debt beyond this much waiting is forgiven.
const DEBT_MAX: Duration = Duration::from_secs(300);

/// Limits a rate, and allows a burst after a quiet time.
#[derive(Clone, Debug)]
pub struct TokenBucket {
    /// Tokens per second.
    rate: f64,
    /// The bucket holds the tokens of this long.
    window: Duration,
    tokens: f64,
    updated: Instant,
}

impl TokenBucket {
    /// A full bucket.
    pub fn new(rate: f64, window: Duration, now: Instant) -> Self {
        Self { rate, window, tokens: rate * window.as_secs_f64(), updated: now }
    }

    /// Changes the rate from now on. The debt stays.
    pub fn set_rate(&mut self, rate: f64, now: Instant) {
        self.take(0.0, now);
        self.rate = rate;
    }

    /// Takes tokens, and returns how long it is until the bucket is out of debt.
    pub fn take(&mut self, amount: f64, now: Instant) -> Duration {
        self.tokens = (self.tokens_at(now) - amount).max(-self.rate * DEBT_MAX.as_secs_f64());
        self.updated = self.updated.max(now);
        Duration::try_from_secs_f64((-self.tokens).max(0.0) / self.rate).unwrap_or(DEBT_MAX)
    }

    /// Whether it is as good as a new one.
    pub fn is_full(&self, now: Instant) -> bool {
        self.tokens_at(now) >= self.capacity()
    }

    fn capacity(&self) -> f64 {
        self.rate * self.window.as_secs_f64()
    }

    fn tokens_at(&self, now: Instant) -> f64 {
        let earned = self.rate * now.saturating_duration_since(self.updated).as_secs_f64();
        (self.tokens + earned).min(self.capacity())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const RATE: f64 = 1000.0;
    const WINDOW: Duration = Duration::from_secs(2);

    proptest! {
        #[test]
        fn a_client_that_waits_stays_within_the_rate_in_every_span(
            steps in prop::collection::vec((0..3000u64, 0.0..9000.0), 1..30),
        ) {
            let mut now = Instant::now();
            let (mut bucket, mut sent) = (TokenBucket::new(RATE, WINDOW, now), Vec::<(Instant, f64)>::new());
            for (pause, amount) in steps {
                now += Duration::from_millis(pause);
                let mut sum = 0.0;
                for (at, earlier) in sent.iter().rev() {
                    sum += earlier;
                    prop_assert!(sum <= RATE * (now - *at + WINDOW).as_secs_f64() + 0.01);
                }
                sent.push((now, amount));
                now += bucket.take(amount, now);
                prop_assert!(bucket.take(0.0, now) < Duration::from_micros(1), "the promised wait is enough");
            }
        }

        #[test]
        fn a_client_below_the_rate_never_waits(pauses in prop::collection::vec(0..2000u64, 1..50)) {
            let mut now = Instant::now();
            let mut bucket = TokenBucket::new(RATE, WINDOW, now);
            for pause in pauses.into_iter().map(Duration::from_millis) {
                now += pause;
                prop_assert_eq!(bucket.take(RATE * pause.as_secs_f64(), now), Duration::ZERO);
            }
        }
    }

    #[test]
    fn the_wait_follows_debt_and_rate_but_not_an_earlier_time() {
        let earlier = Instant::now();
        let now = earlier + WINDOW;
        let mut bucket = TokenBucket::new(RATE, WINDOW, now);
        assert_eq!(bucket.take(3000.0, now).as_secs(), 1);
        assert_eq!(bucket.take(1000.0, earlier).as_secs(), 2);
        assert_eq!(bucket.take(2000.0, now).as_secs(), 4);
        bucket.set_rate(2.0 * RATE, now);
        assert_eq!(bucket.take(0.0, now).as_secs(), 2);
    }
}

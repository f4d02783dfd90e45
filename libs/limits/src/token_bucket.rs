//! A token bucket that can go into debt: work is never rejected for its size, and the debt is waited off
//! afterwards. Pure.

use std::time::{Duration, Instant};

/// Debt beyond this much waiting is forgiven.
const DEBT_MAX: Duration = Duration::from_secs(300);
/// Larger bursts would delay other traffic.
const PACED_WINDOW: Duration = Duration::from_millis(100);

/// Limits a rate, and allows a burst after a quiet time.
#[derive(Clone, Debug)]
pub struct TokenBucket {
    /// Tokens per second.
    rate: f64,
    /// The bucket holds the tokens of this long.
    window: Duration,
    /// The bucket holds at least so many tokens, however low the rate.
    capacity_min: f64,
    forgives_debt: bool,
    tokens: f64,
    updated: Instant,
}

impl TokenBucket {
    /// A full bucket for a quota. It forgives debt beyond five minutes.
    pub fn new(rate: f64, window: Duration, now: Instant) -> Self {
        let tokens = rate * window.as_secs_f64();
        Self { rate, window, capacity_min: 0.0, forgives_debt: true, tokens, updated: now }
    }

    /// An empty bucket for an even flow. It holds a tenth of a second's tokens or one, and forgives no debt.
    pub const fn paced(rate: f64, now: Instant) -> Self {
        Self {
            rate,
            window: PACED_WINDOW,
            capacity_min: 1.0,
            forgives_debt: false,
            tokens: 0.0,
            updated: now,
        }
    }

    /// Changes the rate from now on. The debt stays.
    pub fn set_rate(&mut self, rate: f64, now: Instant) {
        self.take(0.0, now);
        self.rate = rate;
    }

    /// Takes tokens, and returns how long it is until the bucket is out of debt.
    pub fn take(&mut self, amount: f64, now: Instant) -> Duration {
        self.tokens = self.tokens_at(now) - amount;
        if self.forgives_debt {
            self.tokens = self.tokens.max(-self.rate * DEBT_MAX.as_secs_f64());
        }
        self.updated = self.updated.max(now);
        Duration::try_from_secs_f64((-self.tokens).max(0.0) / self.rate).unwrap_or(DEBT_MAX)
    }

    /// Takes one token without going into debt.
    ///
    /// # Errors
    /// How long it is until there is one.
    pub fn try_take(&mut self, now: Instant) -> Result<(), Duration> {
        if self.has_token(self.rate, now) {
            self.tokens -= 1.0;
            return Ok(());
        }
        Err(Duration::try_from_secs_f64((1.0 - self.tokens) / self.rate).unwrap_or(DEBT_MAX))
    }

    /// Whether the bucket holds a token, given that the rate has been `rate` since its last use.
    pub fn has_token(&mut self, rate: f64, now: Instant) -> bool {
        self.rate = rate;
        self.tokens = self.tokens_at(now);
        self.updated = self.updated.max(now);
        self.tokens >= 1.0
    }

    /// Whether the bucket is full.
    pub fn is_full(&self, now: Instant) -> bool {
        self.tokens_at(now) >= self.capacity()
    }

    fn capacity(&self) -> f64 {
        (self.rate * self.window.as_secs_f64()).max(self.capacity_min)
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

    /// The bytes that flow in a minute, in batches of `batch`.
    fn paced_minute(rate: f64, batch: f64) -> f64 {
        let start = Instant::now();
        let mut bucket = TokenBucket::paced(rate, start);
        let times = (0..60_000).step_by(10).map(|millis| start + Duration::from_millis(millis));
        let batches =
            times.filter(|now| bucket.has_token(rate, *now).then(|| bucket.take(batch, *now)).is_some());
        batches.count() as f64 * batch
    }

    #[test]
    fn a_paced_flow_keeps_its_rate_in_the_long_run() {
        assert!((59.0..=61.0).contains(&paced_minute(1.0, 1.0)));
        assert!((59e6..62e6).contains(&paced_minute(1e6, 700_000.0)));
    }

    #[test]
    fn single_tokens_are_taken_at_the_rate() {
        let start = Instant::now();
        let mut bucket = TokenBucket::paced(RATE, start);
        let mut now = start;
        let mut taken = 0;
        while now < start + Duration::from_secs(10) {
            match bucket.try_take(now) {
                Ok(()) => taken += 1,
                Err(wait) => now += wait.max(Duration::from_nanos(1)),
            }
        }
        assert!((9_990..=10_010).contains(&taken), "{taken} in ten seconds");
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

//! How much a reader asks for under Apache Kafka's fetch quota. Pure.
//!
//! Kafka discards a response that would take the client over its quota, and sends only a throttle time
//! (KIP-219). Beside other traffic of the same user, a large fetch may be discarded however long the reader
//! waits. So the reader asks for less after each discarded response, and for more after each served one.

use std::time::{Duration, Instant};

/// A smaller fetch would not help, because a broker sends the first batch whole.
const MIN_BYTES: usize = 4 << 10;
/// Each discarded response costs a throttle time of seconds, so the size falls faster than it rises.
const SHRINK_FACTOR: usize = 8;
const GROWTH_FACTOR: usize = 2;
/// A reader that has used up its quota gets nothing for Kafka's whole window, which is 11 s by default.
const MIN_PATIENCE: Duration = Duration::from_secs(30);

/// The limit on the fetches of one reader from one broker.
#[derive(Debug)]
pub(crate) struct FetchSize {
    limit: usize,
    /// Since when every response has been discarded.
    discarded_since: Option<Instant>,
    /// When the last response was discarded, if it was to a fetch of the least size.
    least_discarded_at: Option<Instant>,
}

impl Default for FetchSize {
    fn default() -> Self {
        Self { limit: usize::MAX, discarded_since: None, least_discarded_at: None }
    }
}

impl FetchSize {
    /// What the next request has instead of the `configured` number of bytes.
    pub(crate) fn cap(&self, configured: usize) -> usize {
        configured.min(self.limit)
    }

    pub(crate) const fn note_served(&mut self) {
        self.limit = self.limit.saturating_mul(GROWTH_FACTOR);
        self.discarded_since = None;
        self.least_discarded_at = None;
    }

    /// `configured` is what the request would have asked for without this limit.
    pub(crate) fn note_discarded(&mut self, configured: usize, now: Instant) {
        let asked = self.cap(configured);
        self.limit = (asked / SHRINK_FACTOR).max(MIN_BYTES);
        self.discarded_since.get_or_insert(now);
        self.least_discarded_at = (asked <= MIN_BYTES).then_some(now);
    }

    /// Whether neither waiting nor asking for less has helped.
    pub(crate) fn is_starved(&self, request_timeout: Duration) -> bool {
        let patience = request_timeout.max(MIN_PATIENCE);
        self.discarded_since
            .zip(self.least_discarded_at)
            .is_some_and(|(first, last)| last - first >= patience)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIGURED: usize = 16 << 20;

    #[test]
    fn the_size_falls_to_a_floor_and_returns_to_the_configured_one() {
        let mut size = FetchSize::default();
        let mut asked = Vec::new();
        for _ in 0..6 {
            asked.push(size.cap(CONFIGURED) >> 10);
            size.note_discarded(CONFIGURED, Instant::now());
        }
        assert_eq!(asked, [16_384, 2048, 256, 32, 4, 4]);

        (0..100).for_each(|_| size.note_served());
        assert_eq!(size.cap(CONFIGURED), CONFIGURED);
    }

    #[test]
    fn a_reader_is_starved_only_after_its_smallest_fetch_and_a_long_time_without_a_response() {
        let start = Instant::now();
        let mut size = FetchSize::default();
        let discard_at = |size: &mut FetchSize, second| {
            size.note_discarded(CONFIGURED, start + Duration::from_secs(second));
            size.is_starved(Duration::from_secs(1))
        };

        let starved = [0, 20, 40, 60, 80].map(|second| discard_at(&mut size, second));
        assert_eq!(starved, [false, false, false, false, true]);
        assert!(!size.is_starved(Duration::MAX));

        size.note_served();
        let starved = [100, 101, 129, 130].map(|second| discard_at(&mut size, second));
        assert_eq!(starved, [false, false, false, true]);
    }
}

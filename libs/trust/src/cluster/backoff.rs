//! Delays failed logins, longer for an address that keeps failing. No account is ever locked. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The delay doubles up to this.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The interval at which all failures expire.
const WINDOW: Duration = Duration::from_secs(60);
/// Addresses beyond so many get the longest delay.
const ADDRESSES_MAX: usize = 4096;

/// The current delays of one port.
#[derive(Debug, Default)]
pub struct Backoff {
    since: Option<Instant>,
    delays: BTreeMap<IpAddr, Duration>,
}

impl Backoff {
    /// Counts a failure, and gives its delay.
    pub fn failed(&mut self, address: IpAddr, first: Duration, now: Instant) -> Duration {
        if self.since.is_none_or(|since| now.saturating_duration_since(since) >= WINDOW) {
            *self = Self { since: Some(now), delays: BTreeMap::new() };
        }

        let longest = DELAY_MAX.max(first);
        if self.delays.len() >= ADDRESSES_MAX {
            return longest;
        }
        *self.delays.entry(address).and_modify(|delay| *delay = longest.min(*delay * 2)).or_insert(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_per_address_and_expires() {
        let mut backoff = Backoff::default();
        let now = Instant::now();
        let mut fail =
            |host, at| backoff.failed([10, 0, 0, host].into(), Duration::from_millis(300), at).as_millis();
        assert_eq!([1, 1, 2, 1, 1].map(|host| fail(host, now)), [300, 600, 300, 1000, 1000]);
        assert_eq!(fail(1, now + WINDOW), 300);
    }
}

//! How fast replicas that catch up are copied (KIP-73): a bucket of bytes that fills at the configured rate. Pure.
//!
//! Only replicas that their topic names, and only while they are not in sync: a replica in sync must not fall out for a
//! reassignment elsewhere. Called by the fetch handler for what is given, by `follower_session` for what is asked for.

use parking_lot::Mutex;

use loggos_registry::lease::Moment;

/// The bucket's capacity, in milliseconds of the rate: larger bursts would delay other traffic.
const SAVED_MS: i64 = 100;

/// A bucket of bytes.
#[derive(Debug, Default)]
pub struct Bucket(Mutex<Level>);

#[derive(Debug, Default)]
struct Level {
    bytes: i64,
    filled: Option<Moment>,
}

impl Bucket {
    /// Whether anything may flow now, at `rate` bytes a second.
    pub fn flows(&self, rate: i64, now: Moment) -> bool {
        let within = |ms: i64| i64::try_from(i128::from(rate) * i128::from(ms) / 1000).unwrap_or(i64::MAX);
        let mut level = self.0.lock();
        let more = level.filled.map_or(i64::MAX, |filled| within(now.since(filled).max(0)));
        // A slow rate needs a while for its first byte.
        if more > 0 {
            level.bytes = level.bytes.saturating_add(more).min(within(SAVED_MS).max(1));
            level.filled = Some(now);
        }
        level.bytes > 0
    }

    /// So many bytes have flowed: a batch goes whole, and is made up for afterwards.
    pub fn spend(&self, bytes: usize) {
        let mut level = self.0.lock();
        level.bytes = level.bytes.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_a_second_is_a_rate() {
        let bucket = Bucket::default();
        let flowed = (0..60_000).step_by(10).filter(|at| {
            let flows = bucket.flows(1, Moment::new(*at));
            bucket.spend(usize::from(flows));
            flows
        });
        assert!((59..=61).contains(&flowed.count()));
    }

    #[test]
    fn what_flows_in_the_long_run_is_the_rate() {
        let (bucket, mut flowed) = (Bucket::default(), 0);
        for at in (0..60_000).step_by(10) {
            if bucket.flows(1_000_000, Moment::new(at)) {
                bucket.spend(700_000);
                flowed += 700_000;
            }
        }
        assert!((59_000_000..62_000_000).contains(&flowed), "{flowed} bytes in a minute");
    }
}

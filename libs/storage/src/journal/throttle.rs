//! Slows the journal as its ring fills, so that producers don't run at full speed into a full ring and then
//! stand still until a checkpoint ends. The disk's time that this frees goes to the checkpoint. Pure.

use std::time::Duration;

/// The share of the ring from which writes are delayed. A checkpoint begins at a half.
const DELAYED_FROM: f64 = 0.56;
/// Only whole files are reused, so a ring is full before all of its bytes are.
const FULL_AT: f64 = 0.93;
/// The time for each MiB halfway between these two, and at most: 125 and 10 MiB/s.
const HALFWAY: Duration = Duration::from_millis(8);
const SLOWEST: Duration = Duration::from_millis(100);
const MEBIBYTE: f64 = (1 << 20) as f64;

/// A ring at one moment.
pub(super) struct Ring {
    pub capacity_bytes: u64,
    /// The share that is not released.
    pub used: f64,
    /// The estimated time until the next release; zero if it is unknown.
    pub release_in: Duration,
}

impl Ring {
    /// The least time from a write of `bytes` to the next write.
    pub(super) fn delay(&self, bytes: usize) -> Duration {
        if self.used <= DELAYED_FROM {
            return Duration::ZERO;
        }

        // At the second pace, the free bytes last until the release. The first covers a wrong estimate.
        let free = (FULL_AT - self.used).max(0.001);
        let by_fullness = HALFWAY.mul_f64((self.used - DELAYED_FROM) / free);
        let by_estimate = self.release_in.div_f64(free * self.capacity_bytes as f64 / MEBIBYTE);

        let per_mebibyte = by_fullness.max(by_estimate).min(SLOWEST);
        per_mebibyte.mul_f64(bytes as f64 / MEBIBYTE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delay of one more MiB, when so many of the default ring are `filled`.
    fn delay(filled: u32, release_in: Duration) -> Duration {
        Ring { capacity_bytes: 256 << 20, used: f64::from(filled) / 256.0, release_in }.delay(1 << 20)
    }

    #[test]
    fn the_delay_rises_gradually_and_gives_a_checkpoint_seconds() {
        // A checkpoint may exceed the ring.
        let delays: Vec<_> = (0..300).map(|filled| delay(filled, Duration::ZERO)).collect();

        assert_eq!(delays[128], Duration::ZERO);
        assert!(delays.is_sorted());
        assert_eq!(delays.last(), Some(&SLOWEST));
        assert!(delays[..240].iter().sum::<Duration>() > Duration::from_millis(1800));
    }

    #[test]
    fn the_ring_lasts_until_an_expected_release() {
        let mut release_in = Duration::from_secs(7);
        for filled in 128..239 {
            release_in = release_in.saturating_sub(delay(filled, release_in));
        }
        assert_eq!(release_in, Duration::ZERO);
    }
}

//! Slows the journal as its ring fills, so that producers don't run at full speed into a full ring and then
//! stand still until a checkpoint ends. The disk's time that this frees goes to the checkpoint. Pure.

use std::time::Duration;

/// The share of the ring from which writes are delayed. A checkpoint begins at a half.
const DELAYED_FROM: f64 = 0.6;
/// Only whole files are reused, so a ring is full before all of its bytes are.
const FULL_AT: f64 = 0.93;
/// The time for each MiB halfway between these two, and at most: 125 and 10 MiB/s.
const HALFWAY: Duration = Duration::from_millis(8);
const SLOWEST: Duration = Duration::from_millis(100);

/// The least time from a write of `bytes` to the next write, when this share of the ring is `used`.
pub(super) fn delay(bytes: usize, used: f64) -> Duration {
    if used <= DELAYED_FROM {
        return Duration::ZERO;
    }

    let steepness = (used - DELAYED_FROM) / (FULL_AT - used).max(0.001);
    let per_mebibyte = HALFWAY.mul_f64(steepness).min(SLOWEST);
    per_mebibyte.mul_f64(bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_rises_gradually_and_gives_a_checkpoint_seconds() {
        // Each MiB of the default ring, and of the files by which a checkpoint may exceed it.
        let delays: Vec<_> = (0..300).map(|filled| delay(1 << 20, f64::from(filled) / 256.0)).collect();

        assert_eq!(delays[128], Duration::ZERO);
        assert!(delays.is_sorted());
        assert_eq!(delays.last(), Some(&SLOWEST));
        assert!(delays[..240].iter().sum::<Duration>() > Duration::from_millis(1800));
    }
}

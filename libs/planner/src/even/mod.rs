//! Evens out the load of the available brokers.
//!
//! Each step brings two brokers closer together, so the sum of the squared loads falls, and each stage ends.

pub mod bytes;
mod candidates;
pub mod leaders;
pub mod replicas;

use crate::draft::Draft;

fn available(draft: &Draft<'_>) -> Vec<usize> {
    (0..draft.nodes.len()).filter(|node| draft.is_available(*node)).collect()
}

/// The counts that are close enough to the mean.
#[derive(Clone, Copy)]
struct Band {
    low: f64,
    high: f64,
}

impl Band {
    /// `tolerance` gives the allowed distance from the mean.
    fn around_mean(counts: impl ExactSizeIterator<Item = usize>, tolerance: impl Fn(f64) -> f64) -> Self {
        let brokers = counts.len().max(1);
        let mean = counts.sum::<usize>() as f64 / brokers as f64;
        Self { low: mean - tolerance(mean), high: mean + tolerance(mean) }
    }

    /// Whether a broker with `more` should give one to a broker with `fewer`.
    fn calls_for_move(self, more: usize, fewer: usize) -> bool {
        // An empty broker leaves the cluster while it restarts, which would shift the mean and move replicas.
        let is_empty = fewer == 0;
        more >= fewer + 2 && (is_empty || more as f64 > self.high || (fewer as f64) < self.low)
    }
}

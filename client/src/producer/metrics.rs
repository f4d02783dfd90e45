//! What a producer counts. Pure.

use std::time::Duration;

/// A producer's totals since its start, shared by its clones; see
/// [`Producer::metrics`](super::Producer::metrics).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerMetrics {
    /// Records that were accepted.
    pub records_queued: u64,
    /// Records that were acknowledged.
    pub records_written: u64,
    /// Accepted records that have failed, those with an unknown outcome included.
    pub records_failed: u64,
    /// Batches that were acknowledged.
    pub batches_written: u64,
    /// The bytes of the acknowledged batches, before compression.
    pub bytes_written: u64,
    /// The time from a batch's first record to its acknowledgement, summed over the acknowledged batches.
    pub batch_latency: Duration,
    /// How often a batch was queued again after a failed attempt.
    pub retries: u64,
    /// The bytes of `buffer_bytes` that are in use now.
    pub buffered_bytes: usize,
}

impl ProducerMetrics {
    /// Records that have no outcome yet.
    pub const fn records_pending(&self) -> u64 {
        self.records_queued - self.records_written - self.records_failed
    }
}

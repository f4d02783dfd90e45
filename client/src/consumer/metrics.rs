//! A consumer's counters and gauges.

use loggos_protocol::ids::TopicPartition;

/// A snapshot of a consumer. Counters run from its creation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerMetrics {
    /// Records that were delivered.
    pub records: u64,
    /// Bytes of fetched batches, before decompression.
    pub fetched_bytes: u64,
    /// Fetch requests.
    pub fetch_requests: u64,
    /// Failed fetches of a partition, retried ones included.
    pub fetch_errors: u64,
    /// Positions that became invalid by truncation, retention or the recreation of a topic.
    pub offset_resets: u64,
    /// Commit requests that succeeded.
    pub commits: u64,
    /// Commit requests that failed, retried ones included.
    pub commit_errors: u64,
    /// Partitions that were handed over in a rebalance.
    pub partitions_revoked: u64,
    /// Partitions that were lost together with the membership.
    pub partitions_lost: u64,
    /// Partitions that are read now.
    pub partitions: usize,
    /// Partitions that an error has stopped until a seek.
    pub stopped: Vec<TopicPartition>,
    /// Bytes that are fetched and not delivered yet.
    pub prefetched_bytes: usize,
    /// The offsets between the partitions' positions and their last known ends, summed.
    pub lag: u64,
}

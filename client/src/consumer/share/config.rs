//! The settings of a share consumer.

use std::time::Duration;

use loggos_protocol::ids::GroupId;

use crate::config::ClusterConfig;

/// How strictly a fetch keeps to `max_records` (KIP-1206).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AcquireMode {
    /// All leaders are fetched from at once, and each may round up to the end of a batch.
    #[default]
    BatchOptimized,
    /// One leader is fetched from at a time, and never for more. Take it for slow jobs.
    RecordLimit,
}

/// How a [`ShareConsumer`](super::ShareConsumer) fetches. The start, the isolation level, the lock's duration
/// and the retries are configs of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareConfig {
    /// How to connect to the cluster.
    pub cluster: ClusterConfig,
    /// The share group.
    pub group: GroupId,
    /// How strictly a fetch keeps to `max_records`. Default: `BatchOptimized`.
    pub acquire_mode: AcquireMode,
    /// The most records of one fetch. Default: 500.
    pub max_records: u32,
    /// The most bytes of one fetch, unless its first batch is larger. Default: 8 MiB (Kafka: 50 MiB).
    pub max_bytes: u32,
    /// How long a fetch waits for records. Default: 500 ms.
    pub max_wait: Duration,
    /// A record's lock is renewed for this long, so that a hung program loses it in the end. Default: 1 h.
    pub max_hold: Duration,
}

impl ShareConfig {
    /// The defaults with these addresses, as in `a:9092,b:9092`, and this group.
    pub fn new(addresses: &str, group: impl Into<GroupId>) -> Self {
        Self {
            cluster: ClusterConfig::new(addresses),
            group: group.into(),
            acquire_mode: AcquireMode::default(),
            max_records: 500,
            max_bytes: 8 << 20,
            max_wait: Duration::from_millis(500),
            max_hold: Duration::from_secs(3600),
        }
    }
}

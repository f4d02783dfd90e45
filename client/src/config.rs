//! Every setting of the clients, with its default. Defaults are Kafka's unless a comment says otherwise.

use std::time::Duration;

use loggos_protocol::batch::Compression;
use loggos_protocol::ids::GroupId;

/// How a client connects to a cluster. Every other config contains it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The `host:port` of some brokers; one live broker is enough. Default: `127.0.0.1:9092`.
    pub bootstrap: Vec<String>,
    /// The client's name in the broker's log. Default: `loggos`.
    pub client_id: String,
    /// The timeout for opening a connection. It begins after the DNS lookup, which has `request_timeout`.
    /// Default: 5 s.
    pub connect_timeout: Duration,
    /// The timeout for a response. It starts again while a large request or response is still moving.
    /// Default: 30 s.
    pub request_timeout: Duration,
    /// The first pause after a failed attempt. Default: 100 ms.
    pub retry_backoff: Duration,
    /// The longest that `retry_backoff` grows to by doubling. Default: 1 s.
    pub retry_backoff_max: Duration,
    /// Metadata is refreshed at this age, even if nothing has failed. Default: 5 min.
    pub metadata_max_age: Duration,
    /// Whether a metadata request may create a topic, if the brokers allow it. Default: false; Kafka's
    /// clients: true.
    pub auto_create_topics: bool,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            bootstrap: vec!["127.0.0.1:9092".to_owned()],
            client_id: "loggos".to_owned(),
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(30),
            retry_backoff: Duration::from_millis(100),
            retry_backoff_max: Duration::from_secs(1),
            metadata_max_age: Duration::from_secs(300),
            auto_create_topics: false,
        }
    }
}

impl ClusterConfig {
    /// The defaults with these addresses: `a:9092,b:9092`.
    pub fn new(addresses: &str) -> Self {
        let bootstrap = addresses.split(',').map(|address| address.trim().to_owned());
        Self { bootstrap: bootstrap.filter(|address| !address.is_empty()).collect(), ..Self::default() }
    }
}

/// The replicas that must have a record before it is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Acks {
    /// `acks=0`: the broker sends no response, and offsets are unknown.
    None,
    /// `acks=1`: the leader.
    Leader,
    /// `acks=all`: every in-sync replica.
    #[default]
    All,
}

impl Acks {
    /// The number on the wire.
    pub const fn raw(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Leader => 1,
            Self::All => -1,
        }
    }
}

/// How a producer batches, retries and waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerConfig {
    /// The cluster. Assigning it also replaces `auto_create_topics`; [`with_cluster`](Self::with_cluster)
    /// does not.
    pub cluster: ClusterConfig,
    /// The replicas that must have a record before it is acknowledged. Default: all.
    pub acks: Acks,
    /// The codec of the batches. Default: none.
    pub compression: Compression,
    /// The codec's level; its own default when absent.
    pub level: Option<i32>,
    /// How long an unfilled batch waits for more records. Default: 5 ms.
    pub linger: Duration,
    /// A batch is closed at this size before compression. Default: 64 KiB (Kafka: 16 KiB).
    pub batch_bytes: usize,
    /// The largest request, and so the largest record. Default: 1 MiB.
    pub max_request_bytes: usize,
    /// Records of this many bytes may wait for an acknowledgement; after that `send` waits. Default: 32 MiB.
    pub buffer_bytes: usize,
    /// The most requests in flight per broker. Default and, for idempotence, the limit: 5.
    pub max_in_flight: usize,
    /// Whether batches carry sequence numbers, so that a retry writes no duplicates. Needs `Acks::All`.
    /// Default: true.
    pub idempotence: bool,
    /// How long `send` waits for the topic's metadata and for buffer space. Default: 60 s.
    pub max_block: Duration,
    /// The time from `send` to the record's outcome, whatever the brokers do. Default: 120 s.
    pub delivery_timeout: Duration,
}

/// Brokers detect duplicates only among a producer's last five batches, so no more may be in flight.
pub const IDEMPOTENT_IN_FLIGHT: usize = 5;

impl Default for ProducerConfig {
    fn default() -> Self {
        Self {
            cluster: ClusterConfig { auto_create_topics: true, ..ClusterConfig::default() },
            acks: Acks::All,
            compression: Compression::None,
            level: None,
            linger: Duration::from_millis(5),
            batch_bytes: 64 * 1024,
            max_request_bytes: 1024 * 1024,
            buffer_bytes: 32 * 1024 * 1024,
            max_in_flight: IDEMPOTENT_IN_FLIGHT,
            idempotence: true,
            max_block: Duration::from_secs(60),
            delivery_timeout: Duration::from_secs(120),
        }
    }
}

impl ProducerConfig {
    /// The defaults with these addresses. As with `default()`, sending creates a missing topic if the brokers
    /// allow it.
    pub fn new(bootstrap: &str) -> Self {
        Self::default().with_cluster(ClusterConfig::new(bootstrap))
    }

    /// Replaces the connection settings, and keeps this producer's choice about creating topics.
    #[must_use]
    pub fn with_cluster(self, cluster: ClusterConfig) -> Self {
        let create = self.cluster.auto_create_topics;
        Self { cluster, ..self }.with_auto_create_topics(create)
    }

    /// Sets whether sending may create a missing topic.
    #[must_use]
    pub const fn with_auto_create_topics(mut self, create: bool) -> Self {
        self.cluster.auto_create_topics = create;
        self
    }

    /// Whether idempotence is enabled and `acks` allows it.
    pub const fn is_idempotent(&self) -> bool {
        self.idempotence && matches!(self.acks, Acks::All)
    }
}

/// Which records a consumer sees: Kafka's `isolation.level`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// All, those of open and aborted transactions included.
    #[default]
    ReadUncommitted,
    /// All except those of open and aborted transactions.
    ReadCommitted,
}

/// How a consumer fetches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// How to connect to the cluster.
    pub cluster: ClusterConfig,
    /// How long a broker waits for `min_bytes` before it responds. Default: 500 ms.
    pub max_wait: Duration,
    /// A broker responds as soon as it has this many bytes. Default: 1.
    pub min_bytes: usize,
    /// The size limit of a response, which a single batch may exceed. Default: 50 MiB.
    pub max_bytes: usize,
    /// The size limit for each partition in a response, which a single batch may exceed. Default: 1 MiB.
    pub partition_max_bytes: usize,
    /// Whether records of open and aborted transactions are returned. Default: read uncommitted.
    pub isolation: Isolation,
    /// Whether each batch's CRC is verified. Default: true.
    pub check_crcs: bool,
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self {
            cluster: ClusterConfig::default(),
            max_wait: Duration::from_millis(500),
            min_bytes: 1,
            max_bytes: 50 * 1024 * 1024,
            partition_max_bytes: 1024 * 1024,
            isolation: Isolation::ReadUncommitted,
            check_crcs: true,
        }
    }
}

impl ConsumerConfig {
    /// The defaults with these addresses.
    pub fn new(bootstrap: &str) -> Self {
        Self { cluster: ClusterConfig::new(bootstrap), ..Self::default() }
    }
}

/// Where a consumer starts if it has no offset, or one that is out of range: Kafka's `auto.offset.reset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OffsetReset {
    /// At the log start offset.
    Earliest,
    /// At the end of the log.
    #[default]
    Latest,
    /// Nowhere: the caller gets the error.
    Fail,
}

/// The settings of a group member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// The group id.
    pub group: GroupId,
    /// How records are fetched.
    pub fetch: ConsumerConfig,
    /// Where a partition without a committed offset starts. With `Latest`, one that is created after the
    /// member has subscribed starts at its beginning. Default: `Latest`.
    pub reset: OffsetReset,
    /// The interval of automatic commits. They cover processed records: those after which the caller has
    /// requested more. With `None`, only manual commits mark records as processed. Default: 5 s.
    pub auto_commit: Option<Duration>,
    /// The longest time between two polls, as Kafka's `max.poll.interval.ms`, and the longest that a
    /// rebalance waits for this member. A slower one gives up its partitions. Default: 5 min.
    pub rebalance_timeout: Duration,
    /// The bytes to prefetch for each stream, exceeded by at most one response per broker. Default: 16 MiB.
    pub prefetch_bytes: usize,
}

impl GroupConfig {
    /// The defaults, for a group on the cluster at these addresses.
    pub fn new(bootstrap: &str, group: impl Into<GroupId>) -> Self {
        Self {
            group: group.into(),
            fetch: ConsumerConfig::new(bootstrap),
            reset: OffsetReset::default(),
            auto_commit: Some(Duration::from_secs(5)),
            rebalance_timeout: Duration::from_secs(300),
            prefetch_bytes: 16 * 1024 * 1024,
        }
    }
}

/// The settings of a member of a member-run group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamsConfig {
    /// The group id, and how the member fetches and commits.
    pub group: GroupConfig,
    /// The coordinator, ours or a ZooKeeper: `host:port,…[/chroot]`. Default: `127.0.0.1:2181`.
    pub coordinator: String,
    /// A member that is silent for this long loses its partitions. Default: 6 s.
    pub session_timeout: Duration,
    /// The pause between claims of a partition that its last owner hasn't released. Default: 500 ms (Kafka
    /// 0.8: 2 s).
    pub rebalance_backoff: Duration,
    /// Failed claims before a warning is logged; the member keeps trying. Default: 4.
    pub rebalance_attempts: u32,
}

impl StreamsConfig {
    /// The defaults, for a group on the cluster and the coordinator at these addresses.
    pub fn new(bootstrap: &str, coordinator: &str, group: impl Into<GroupId>) -> Self {
        Self {
            group: GroupConfig::new(bootstrap, group),
            coordinator: coordinator.to_owned(),
            session_timeout: Duration::from_secs(6),
            rebalance_backoff: Duration::from_millis(500),
            rebalance_attempts: 4,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn naming_a_cluster_does_not_change_whether_a_producer_creates_topics() {
        assert_eq!(ProducerConfig::new("127.0.0.1:9092"), ProducerConfig::default());
        for create in [true, false] {
            let config = ProducerConfig::default().with_auto_create_topics(create);
            assert_eq!(config.with_cluster(ClusterConfig::new("a:1")).cluster.auto_create_topics, create);
        }
    }
}

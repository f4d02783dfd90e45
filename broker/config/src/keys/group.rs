//! The group configs, with the broker configs that give their defaults and bounds.

use std::time::Duration;

use super::{Key, configs};
use crate::offset_reset::OffsetReset;
use crate::typed::choice;
use crate::value::Kind::{self, Boolean, Int, List, Long, OneOf, Text};
use crate::value::{Bounds, at_least, between};

configs! {
    /// A group's effective configs.
    #[derive(Clone, Debug, PartialEq)]
    pub struct GroupConfig in GROUP_KEYS of "groups" {
        /// The least time between two assignments of a KIP-848 group, while every partition has a consumer.
        consumer_assignment_interval: Duration =
            ("consumer.assignment.interval.ms", Int(at_least(0)), "1000")
            broker("group.consumer.assignment.interval.ms");
        /// Heartbeat interval in a KIP-848 group.
        consumer_heartbeat_interval: Duration = ("consumer.heartbeat.interval.ms", Int(POSITIVE), "5000")
            broker("group.consumer.heartbeat.interval.ms");
        /// Session timeout in a KIP-848 group.
        consumer_session_timeout: Duration = ("consumer.session.timeout.ms", Int(POSITIVE), "45000")
            broker("group.consumer.session.timeout.ms");
        /// Whether a dead letter has the record's key, value and headers.
        errors_deadletterqueue_copy_record_enable: bool =
            ("errors.deadletterqueue.copy.record.enable", Boolean, "false");
        /// The topic for a share group's rejected and exhausted records; empty for none.
        errors_deadletterqueue_topic_name: String = ("errors.deadletterqueue.topic.name", Text, "");
        /// Until this time, in milliseconds since 1970, members get no partitions; see loggos group pause.
        loggos_group_paused_until: i64 = ("loggos.group.paused.until", Long(at_least(0)), "0");
        /// How long records may wait without a commit before their group counts as stuck.
        loggos_group_stall_ms: i64 = ("loggos.group.stall.ms", Int(at_least(1)), "20000")
            broker("loggos.group.stall.ms");
        /// With record_limit, no fetch acquires more records than it requests, whatever its client's mode.
        loggos_share_acquire_mode: AcquireMode =
            ("loggos.share.acquire.mode", OneOf(AcquireMode::NAMES), "batch_optimized");
        /// With key, a record waits until its key's earlier ones are finished. That implies record_limit.
        loggos_share_delivery_order: DeliveryOrder =
            ("loggos.share.delivery.order", OneOf(DeliveryOrder::NAMES), "none");
        /// Attempts beyond the limit for a record whose member may have crashed over another record.
        loggos_share_extra_attempts: u32 = ("loggos.share.extra.attempts", Int(between(0, 10)), "2");
        /// The most records of one fetch, with order by key. A worker must finish them within their lock.
        loggos_share_order_max_fetch_records: u32 =
            ("loggos.share.order.max.fetch.records", Int(POSITIVE), "1");
        /// The most bytes of a partition that are held beyond its retention.
        loggos_share_retention_hold_bytes: u64 =
            ("loggos.share.retention.hold.bytes", Long(at_least(0)), "1073741824");
        /// How long unfinished records are held beyond their topic's retention.ms.
        loggos_share_retention_hold_ms: i64 =
            ("loggos.share.retention.hold.ms", Long(at_least(0)), "604800000");
        /// The topics whose retention waits for this share group. It takes AlterConfigs on them.
        loggos_share_retention_hold_topics: Vec<String> =
            ("loggos.share.retention.hold.topics", List(&[]), "");
        /// The longest delay before a share group delivers a record again.
        loggos_share_retry_backoff_max: Duration =
            ("loggos.share.retry.backoff.max.ms", Int(at_least(0)), "900000");
        /// The delay before a record's second delivery. It doubles with each further one.
        loggos_share_retry_backoff: Duration = ("loggos.share.retry.backoff.ms", Int(at_least(0)), "0");
        /// Stored only; the assignment is computed whenever it changes.
        share_assignment_interval: Duration = ("share.assignment.interval.ms", Int(at_least(0)), "1000")
            broker("group.share.assignment.interval.ms");
        /// Where a share group starts: latest, earliest, or by_duration:PT1H with an ISO 8601 duration.
        share_auto_offset_reset: OffsetReset = ("share.auto.offset.reset", Kind::OffsetReset, "latest");
        /// How often a record is delivered at most.
        share_delivery_count_limit: u32 = ("share.delivery.count.limit", Int(DELIVERIES), "5")
            .with_synonyms(DELIVERY_COUNT_LIMIT);
        /// Heartbeat interval in a share group.
        share_heartbeat_interval: Duration = ("share.heartbeat.interval.ms", Int(POSITIVE), "5000")
            broker("group.share.heartbeat.interval.ms");
        /// Whether a share group gets records of open and aborted transactions.
        share_isolation_level: IsolationLevel =
            ("share.isolation.level", OneOf(IsolationLevel::NAMES), "read_uncommitted");
        /// Records of one partition that may be acquired at a time.
        share_partition_max_record_locks: usize = ("share.partition.max.record.locks", Int(POSITIVE), "2000")
            broker("group.share.partition.max.record.locks");
        /// How long a member may hold a record without acknowledging or renewing it.
        share_record_lock_duration: Duration = ("share.record.lock.duration.ms", Int(POSITIVE), "30000")
            broker("group.share.record.lock.duration.ms");
        /// Whether members may renew their locks.
        share_renew_acknowledge_enable: bool = ("share.renew.acknowledge.enable", Boolean, "true");
        /// Session timeout in a share group.
        share_session_timeout: Duration = ("share.session.timeout.ms", Int(POSITIVE), "45000")
            broker("group.share.session.timeout.ms");
        /// Stored only; the assignment is computed whenever it changes.
        streams_assignment_interval: Duration = ("streams.assignment.interval.ms", Int(at_least(0)), "1000")
            broker("group.streams.assignment.interval.ms");
        /// Heartbeat interval in a streams group.
        streams_heartbeat_interval: Duration = ("streams.heartbeat.interval.ms", Int(POSITIVE), "5000")
            broker("group.streams.heartbeat.interval.ms");
        /// How long an empty streams group waits for more members before it assigns tasks.
        streams_initial_rebalance_delay: Duration =
            ("streams.initial.rebalance.delay.ms", Int(at_least(0)), "3000")
            broker("group.streams.initial.rebalance.delay.ms");
        /// Standby replicas of each stateful task.
        streams_num_standby_replicas: usize = ("streams.num.standby.replicas", Int(at_least(0)), "0")
            broker("group.streams.num.standby.replicas");
        /// Session timeout in a streams group.
        streams_session_timeout: Duration = ("streams.session.timeout.ms", Int(POSITIVE), "45000")
            broker("group.streams.session.timeout.ms");
    }
    with {}
}

const POSITIVE: Bounds = at_least(1);
const DELIVERIES: Bounds = between(2, 25);
/// A share group gives a record up after its last delivery, so the brokers must agree on this default.
const DELIVERY_COUNT_LIMIT: &[Key] = &[Key::new(
    "group.share.delivery.count.limit",
    Int(DELIVERIES),
    "Default share.delivery.count.limit of groups.",
)
.with_default("5")
.agreed()];

choice! {
    /// How many records a share fetch acquires (KIP-1206).
    pub enum AcquireMode {
        /// Whole batches, unless the client requests otherwise.
        BatchOptimized = "batch_optimized",
        /// At most the requested number.
        RecordLimit = "record_limit",
    }

    /// The order in which a share group gets a partition's records.
    pub enum DeliveryOrder {
        /// Any.
        None = "none",
        /// Those of one key one after the other.
        Key = "key",
    }

    /// Which transactional records are delivered.
    pub enum IsolationLevel {
        /// All.
        ReadUncommitted = "read_uncommitted",
        /// Those of committed transactions.
        ReadCommitted = "read_committed",
    }
}

/// The broker configs that limit what a group may set `key` to.
pub(crate) struct Limits {
    pub(crate) key: &'static Key,
    pub(crate) min: Option<Key>,
    pub(crate) max: Key,
}

impl Limits {
    const fn with_agreed_max(self) -> Self {
        Self { max: self.max.agreed(), ..self }
    }
}

/// The limits are pairs of a broker config's name and its default.
const fn limits(
    key: &'static Key,
    min: Option<(&'static str, &'static str)>,
    max: (&'static str, &'static str),
) -> Limits {
    let min = match min {
        Some((name, default)) => {
            Some(Key::new(name, key.kind, "The lowest value that a group may set.").with_default(default))
        }
        None => None,
    };
    let max = Key::new(max.0, key.kind, "The highest value that a group may set.").with_default(max.1);
    Limits { key, min, max }
}

pub(crate) const LIMITS: &[Limits] = &[
    limits(
        consumer_heartbeat_interval,
        Some(("group.consumer.min.heartbeat.interval.ms", "5000")),
        ("group.consumer.max.heartbeat.interval.ms", "15000"),
    ),
    limits(
        consumer_session_timeout,
        Some(("group.consumer.min.session.timeout.ms", "45000")),
        ("group.consumer.max.session.timeout.ms", "60000"),
    ),
    limits(
        share_delivery_count_limit,
        Some(("group.share.min.delivery.count.limit", "2")),
        ("group.share.max.delivery.count.limit", "10"),
    )
    .with_agreed_max(),
    limits(
        share_heartbeat_interval,
        Some(("group.share.min.heartbeat.interval.ms", "5000")),
        ("group.share.max.heartbeat.interval.ms", "15000"),
    ),
    limits(
        share_partition_max_record_locks,
        Some(("group.share.min.partition.max.record.locks", "100")),
        ("group.share.max.partition.max.record.locks", "4000"),
    ),
    limits(
        share_record_lock_duration,
        Some(("group.share.min.record.lock.duration.ms", "15000")),
        ("group.share.max.record.lock.duration.ms", "60000"),
    ),
    limits(
        share_session_timeout,
        Some(("group.share.min.session.timeout.ms", "45000")),
        ("group.share.max.session.timeout.ms", "60000"),
    ),
    limits(
        streams_heartbeat_interval,
        Some(("group.streams.min.heartbeat.interval.ms", "5000")),
        ("group.streams.max.heartbeat.interval.ms", "15000"),
    ),
    limits(
        streams_session_timeout,
        Some(("group.streams.min.session.timeout.ms", "45000")),
        ("group.streams.max.session.timeout.ms", "60000"),
    ),
    limits(streams_num_standby_replicas, None, ("group.streams.max.standby.replicas", "2")),
];

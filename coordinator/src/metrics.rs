//! The coordinator's metrics.

use std::time::Duration;

use loggos_metrics::{Counter, Histogram};

loggos_metrics::declare! {
    REQUESTS: Counter(Count) = "loggos_coordinator_requests_total",
        "Completed requests of ZooKeeper clients";
    REQUEST_SECONDS: Histogram(Seconds) = "loggos_coordinator_request_seconds",
        "From a request's arrival to its reply";
    GROUP_ENTRIES: Histogram(Count) = "loggos_coordinator_group_entries",
        "Records that one durable write carried";
    GROUP_SECONDS: Histogram(Seconds) = "loggos_coordinator_group_seconds", "How long one durable write took";
    pub(crate) EXPIRED: Counter(Count) = "loggos_coordinator_sessions_expired_total",
        "Sessions whose client was silent for too long";
    pub(crate) SNAPSHOTS: Counter(Count) = "loggos_coordinator_snapshots_total",
        "Snapshots of the registry that were written";
    pub(crate) NOTIFICATIONS: Counter(Count) = "loggos_coordinator_notifications_total",
        "Notifications that were sent to watchers";
    pub(crate) CORRUPTION: Counter(Count) = "loggos_coordinator_damage_total",
        "Times that corruption was found in the ledger";
    pub(crate) REPAIRED: Counter(Count) = "loggos_coordinator_mended_total",
        "Times that corruption in the ledger was repaired";
    pub(crate) STATES_DIFFER: Counter(Count) = "loggos_coordinator_states_differ_total",
        "Slots after which full servers' states differed without a majority";
    pub(crate) STALL_SECONDS: Histogram(Seconds) = "loggos_coordinator_stall_seconds",
        "Stalls of 50 ms or more, in which the process was suspended or waited for a processor";
    pub(crate) CONNECTIONS: Gauge(Count) = "loggos_coordinator_connections", "Connected clients";
    pub(crate) SESSIONS: Gauge(Count) = "loggos_coordinator_sessions", "Live sessions";
    pub(crate) NODES: Gauge(Count) = "loggos_coordinator_nodes", "Nodes of the registry";
    pub(crate) REGISTRY_BYTES: Gauge(Bytes) = "loggos_coordinator_registry_bytes",
        "About how much memory the registry's nodes take";
    pub(crate) MEMORY_BYTES: Gauge(Bytes) = "loggos_coordinator_memory_bytes",
        "The memory limit of this server, or else the memory of its machine";
    pub(crate) WATCHES: Gauge(Count) = "loggos_coordinator_watches", "Watches that are set";
    pub(crate) LEADING: Gauge(Number) = "loggos_coordinator_leading", "Whether this server leads the coordinator";
    pub(crate) VOTERS_OUT_OF_SYNC: Gauge(Count) = "loggos_coordinator_voters_out_of_sync",
        "Voters that don't respond to the leader or have not caught up, by the leader's report";
    pub(crate) CLOSED_PORTS: Gauge(Count) = "loggos_coordinator_closed_ports",
        "Peer ports of live members to which this server can't connect";
    pub(crate) SLOW_LOOKUPS: Gauge(Count) = "loggos_coordinator_slow_lookups",
        "Live members whose names take this server a second or more to look up, or are not found";
    pub(crate) CLOCK_UNCONFIRMED: Gauge(Number) = "loggos_coordinator_clock_unconfirmed",
        "Whether no majority of voters confirms this server's clock";
    pub(crate) APPLIED_SLOT: Gauge(Number) = "loggos_coordinator_applied_slot",
        "The last slot of the log that is applied";
    pub(crate) ZXID: Gauge(Number) = "loggos_coordinator_zxid", "The newest zxid that is applied";
}

/// The metric handles for read and write requests. They are cached, because a lookup costs more than an
/// update.
pub(crate) struct ZkRequestMetrics([(Counter, Histogram); 2]);

impl Default for ZkRequestMetrics {
    fn default() -> Self {
        Self(
            ["read", "write"]
                .map(|kind| (REQUESTS.with([("kind", kind)]), REQUEST_SECONDS.with([("kind", kind)]))),
        )
    }
}

impl ZkRequestMetrics {
    pub fn record(&self, write: bool, took: Duration) {
        let (count, seconds) = &self.0[usize::from(write)];
        count.increment(1);
        seconds.record(took.as_secs_f64());
    }
}

/// The metrics of the durable writes to the ledger (the Paxos log on disk).
#[derive(Clone)]
pub(crate) struct LedgerWriteMetrics {
    entries: Histogram,
    seconds: Histogram,
}

impl Default for LedgerWriteMetrics {
    fn default() -> Self {
        Self { entries: GROUP_ENTRIES.handle(), seconds: GROUP_SECONDS.handle() }
    }
}

impl LedgerWriteMetrics {
    pub fn record(&self, entries: usize, took: Duration) {
        self.entries.record(u32::try_from(entries).unwrap_or(u32::MAX));
        self.seconds.record(took.as_secs_f64());
    }
}

//! The coordinator's numbers on `/metrics`, by their names; `loggos metrics` lists them from here.

use std::time::Duration;

use metrics::{Counter, Histogram};

/// Requests answered, by operation kind.
const REQUESTS: &str = "loggos_coordinator_requests_total";
/// Seconds from a request's arrival to its reply.
const REQUEST_SECONDS: &str = "loggos_coordinator_request_seconds";
/// Records of one durable write.
const GROUP_ENTRIES: &str = "loggos_coordinator_group_entries";
/// Seconds that one durable write took.
const GROUP_SECONDS: &str = "loggos_coordinator_group_seconds";
/// Sessions that ended because their client was silent for too long.
const EXPIRED: &str = "loggos_coordinator_sessions_expired_total";
/// Snapshots written.
const SNAPSHOTS: &str = "loggos_coordinator_snapshots_total";
/// Notifications sent.
const NOTIFICATIONS: &str = "loggos_coordinator_notifications_total";
/// Times that something on the disk could not be read any more.
const DAMAGE: &str = "loggos_coordinator_damage_total";
/// Times that such damage was written anew.
const MENDED: &str = "loggos_coordinator_mended_total";
/// Slots at which full servers' states differed, and no majority agreed.
const STATES_DIFFER: &str = "loggos_coordinator_states_differ_total";
/// Seconds that the process stood still, or waited for a processor.
const STALL_SECONDS: &str = "loggos_coordinator_stall_seconds";
/// Gauges, in the order of [`Gauges`].
const GAUGES: [&str; 7] = [
    "loggos_coordinator_connections",
    "loggos_coordinator_sessions",
    "loggos_coordinator_nodes",
    "loggos_coordinator_watches",
    "loggos_coordinator_leading",
    "loggos_coordinator_applied_slot",
    "loggos_coordinator_zxid",
];

/// Values that go up and down.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gauges {
    pub connections: usize,
    pub sessions: usize,
    pub nodes: usize,
    pub watches: usize,
    pub leading: bool,
    pub applied: u64,
    pub zxid: i64,
}

/// The name and the HELP text of each of the coordinator's metrics.
pub const METRICS: &[(&str, &str)] = &[
    (REQUESTS, "Requests of ZooKeeper clients that were answered"),
    (REQUEST_SECONDS, "From a request's arrival to its reply"),
    (GROUP_ENTRIES, "Records that one durable write carried"),
    (GROUP_SECONDS, "How long one durable write took"),
    (EXPIRED, "Sessions whose client was silent for too long"),
    (SNAPSHOTS, "Snapshots of the tree that were written"),
    (NOTIFICATIONS, "Notifications that were sent to watchers"),
    (DAMAGE, "Times that something kept on the disk could not be read any more"),
    (MENDED, "Times that damage on the disk was written anew"),
    (STATES_DIFFER, "Slots after which full servers' states differed without a majority"),
    (STALL_SECONDS, "Times of 50 ms or more that the process stood still or waited for a processor"),
    (GAUGES[0], "Connected clients"),
    (GAUGES[1], "Sessions that live"),
    (GAUGES[2], "Nodes of the tree"),
    (GAUGES[3], "Watches that are set"),
    (GAUGES[4], "Whether this server leads the cell"),
    (GAUGES[5], "The last slot of the log that is applied"),
    (GAUGES[6], "The newest zxid that is applied"),
];

/// Registers the texts, once at the start. The recorder keeps one text for a name, whatever its kind.
pub(crate) fn describe() {
    for (name, text) in METRICS {
        metrics::describe_gauge!(*name, *text);
    }
}

/// The metrics of answered requests, for reads and for writes. Looking them up costs more than updating them.
pub(crate) struct Requests([(Counter, Histogram); 2]);

impl Default for Requests {
    fn default() -> Self {
        Self(["read", "write"].map(|kind| {
            (
                metrics::counter!(REQUESTS, "kind" => kind),
                metrics::histogram!(REQUEST_SECONDS, "kind" => kind),
            )
        }))
    }
}

impl Requests {
    /// One request was answered.
    pub fn record(&self, write: bool, took: Duration) {
        let (count, seconds) = &self.0[usize::from(write)];
        count.increment(1);
        seconds.record(took.as_secs_f64());
    }
}

/// The metrics of durable writes.
#[derive(Clone)]
pub(crate) struct Groups {
    entries: Histogram,
    seconds: Histogram,
}

impl Default for Groups {
    fn default() -> Self {
        Self { entries: metrics::histogram!(GROUP_ENTRIES), seconds: metrics::histogram!(GROUP_SECONDS) }
    }
}

impl Groups {
    /// One group became durable.
    pub fn record(&self, entries: usize, took: Duration) {
        self.entries.record(u32::try_from(entries).unwrap_or(u32::MAX));
        self.seconds.record(took.as_secs_f64());
    }
}

/// Sessions expired.
pub(crate) fn expired(count: usize) {
    metrics::counter!(EXPIRED).increment(count as u64);
}

/// A snapshot stands.
pub(crate) fn snapshot() {
    metrics::counter!(SNAPSHOTS).increment(1);
}

/// Watchers were told.
pub(crate) fn notifications(count: usize) {
    metrics::counter!(NOTIFICATIONS).increment(count as u64);
}

/// The values of now.
pub(crate) fn gauges(now: Gauges) {
    let values = [now.connections, now.sessions, now.nodes, now.watches, now.leading.into()];
    for (name, value) in GAUGES.into_iter().zip(values) {
        metrics::gauge!(name).set(u32::try_from(value).unwrap_or(u32::MAX));
    }
    // Slots and zxids count from 0 in each cell: below 2^53 for as long as anyone will look.
    metrics::gauge!(GAUGES[5]).set(now.applied as f64);
    metrics::gauge!(GAUGES[6]).set(now.zxid as f64);
}

/// Something kept on the disk can't be read any more.
pub(crate) fn damage() {
    metrics::counter!(DAMAGE).increment(1);
}

/// Damage was written anew.
pub(crate) fn mended() {
    metrics::counter!(MENDED).increment(1);
}

/// Full servers' states differ after a slot, and no majority agrees.
pub(crate) fn states_differ() {
    metrics::counter!(STATES_DIFFER).increment(1);
}

/// The process stood still.
pub(crate) fn stalled(span: Duration) {
    metrics::histogram!(STALL_SECONDS).record(span.as_secs_f64());
}

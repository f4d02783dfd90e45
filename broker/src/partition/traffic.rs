//! A partition's traffic counters. The Produce and Fetch handlers add to the counters, and the broker's
//! statistics drain them.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use loggos_metrics::{Counter, Metric};

loggos_metrics::declare! {
    RECORDS_IN_TOTAL: Counter(Count) = "loggos_records_in_total",
        "Records that were appended to partitions led here";
    BYTES_IN_TOTAL: Counter(Bytes) = "loggos_bytes_in_total",
        "Bytes of the batches that producers wrote to a topic";
    BYTES_OUT_TOTAL: Counter(Bytes) = "loggos_bytes_out_total",
        "Bytes of the batches that consumers fetched from a topic";
}

/// Traffic since the counters were last drained.
#[derive(Debug, Default)]
pub struct TrafficCounters {
    records_in: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    replication_bytes_out: AtomicU64,
}

/// A partition's traffic between two drains of its counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficDelta {
    pub records_in: u64,
    pub bytes_in: u64,
    /// Bytes sent to consumers.
    pub bytes_out: u64,
    /// Bytes sent to followers.
    pub replication_bytes_out: u64,
}

impl TrafficDelta {
    /// The counts that `/metrics` has for each topic.
    pub fn topic_metrics(self) -> impl IntoIterator<Item = (&'static Metric<Counter>, u64)> {
        [
            (&RECORDS_IN_TOTAL, self.records_in),
            (&BYTES_IN_TOTAL, self.bytes_in),
            (&BYTES_OUT_TOTAL, self.bytes_out),
        ]
    }
}

impl std::ops::AddAssign for TrafficDelta {
    fn add_assign(&mut self, more: Self) {
        let Self { records_in, bytes_in, bytes_out, replication_bytes_out } = more;
        self.records_in += records_in;
        self.bytes_in += bytes_in;
        self.bytes_out += bytes_out;
        self.replication_bytes_out += replication_bytes_out;
    }
}

impl TrafficCounters {
    #[inline]
    pub fn produced(&self, records: i32, bytes: usize) {
        self.records_in.fetch_add(records.unsigned_abs().into(), Relaxed);
        self.bytes_in.fetch_add(bytes as u64, Relaxed);
    }

    /// Counts the record bytes of a fetch response.
    pub fn fetched(&self, bytes: usize, by_follower: bool) {
        let counter = if by_follower { &self.replication_bytes_out } else { &self.bytes_out };
        counter.fetch_add(bytes as u64, Relaxed);
    }

    pub fn drain(&self) -> TrafficDelta {
        TrafficDelta {
            records_in: self.records_in.swap(0, Relaxed),
            bytes_in: self.bytes_in.swap(0, Relaxed),
            bytes_out: self.bytes_out.swap(0, Relaxed),
            replication_bytes_out: self.replication_bytes_out.swap(0, Relaxed),
        }
    }
}

//! The agent's metrics: JSON at `/status`, Prometheus at `/metrics`.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::faults::Faults;
use crate::file_identity::GenerationId;
use crate::unread::Unread;

/// How many lost files are remembered, so that a reload doesn't count them again.
const LOST_IDS_LIMIT: usize = 4_096;

loggos_metrics::declare! {
    FAULTS: Gauge(Count) = "loggos_agent_faults", "Current problems, which /status lists";
}

/// The end of a metric's name, which the key in `/status` lacks.
macro_rules! suffix {
    (Counter) => {
        "_total"
    };
    (Gauge) => {
        ""
    };
}

macro_rules! numbers {
    ($($name:ident: $kind:ident($unit:ident) = $help:literal;)*) => {
        /// Counters since the start, and gauges.
        #[derive(Debug, Default)]
        pub struct Status {
            $(#[doc = $help] pub $name: AtomicU64,)*
            pub faults: Faults,
            pub unread: Unread,
            /// The last files that `files_lost` has counted.
            lost_ids: Mutex<VecDeque<GenerationId>>,
        }

        impl Status {
            /// The status after a reload. Only the counters go on, so that no loss is hidden.
            pub fn after_reload(&self) -> Self {
                let next = Self { lost_ids: Mutex::new(self.lost_ids.lock().clone()), ..Self::default() };
                $(if stringify!($kind) == "Counter" {
                    set(&next.$name, self.$name.load(Ordering::Relaxed));
                })*
                next
            }

            pub fn to_json(&self) -> Value {
                json!({
                    $(stringify!($name): self.$name.load(Ordering::Relaxed),)*
                    "faults": self.faults.current(),
                    "unread_files": self.unread.to_json(),
                })
            }

            /// Publishes the values as metrics.
            pub fn record(&self) {
                FAULTS.set(self.faults.current().len() as f64);
                $({
                    loggos_metrics::declare! {
                        METRIC: $kind($unit) =
                            concat!("loggos_agent_", stringify!($name), suffix!($kind)), $help;
                    }
                    METRIC.set(self.$name.load(Ordering::Relaxed) as _);
                })*
            }
        }
    };
}

numbers! {
    records_read: Counter(Count) = "Records read from inputs";
    bytes_read: Counter(Bytes) = "Bytes read from inputs";
    records_acknowledged: Counter(Count) = "Records that brokers have acknowledged";
    records_sent_again: Counter(Count) =
        "Records sent again because it wasn't known whether they had arrived";
    records_refused: Counter(Count) = "Records dropped because brokers reject them";
    records_spooled: Counter(Count) = "Records that went through the spool";
    records_dropped: Counter(Count) = "Records lost to a full or corrupt spool, a full socket buffer, a masked stream that was cut off, or a vacuumed journal";
    records_filtered: Counter(Count) = "Records left out by a drop pattern, or by unit or priority";
    timestamps_replaced: Counter(Count) = "Times that a record was sent with another timestamp than its own";
    spool_full: Gauge(Number) = "1 while some topic's spool is full, so that records wait or are dropped";
    disk_full: Gauge(Number) = "1 while the state directory has no space";
    in_flight_records: Gauge(Count) = "Records sent and not yet acknowledged";
    spool_bytes: Gauge(Bytes) = "Bytes in the spools";
    spool_used_percent: Gauge(Number) = "How much of its limit the fullest topic's spool takes";
    open_files: Gauge(Count) = "Files that are open";
    files_followed: Gauge(Count) = "Paths that have a position";
    files_failing: Gauge(Count) = "Paths and patterns that should be read and can't be";
    files_skipped: Gauge(Count) = "Files that are left out on purpose";
    lines_too_long: Counter(Count) = "Lines of files that were longer than max-record-bytes";
    files_lost: Counter(Count) = "Files that disappeared or were skipped, and may have had unread lines";
    files_truncated: Counter(Count) = "Files that were truncated while they were read";
    brokers_away: Gauge(Number) = "1 while brokers acknowledge nothing for some topic";
    unclean_start: Gauge(Number) = "1 when the run before this one was killed";
}

impl Status {
    /// Counts a lost file, and returns whether it is new. The cursor that forgets a file waits behind its
    /// topic's records, so until then each reload finds the loss again.
    pub fn count_lost_file(&self, id: Option<GenerationId>) -> bool {
        let mut lost_ids = self.lost_ids.lock();
        if id.is_some_and(|id| lost_ids.contains(&id)) {
            return false;
        }

        if lost_ids.len() == LOST_IDS_LIMIT {
            lost_ids.pop_front();
        }
        lost_ids.extend(id);
        add(&self.files_lost, 1);
        true
    }

    /// Counts a message of this length that was read and is left out on purpose.
    pub fn count_filtered(&self, bytes: usize) {
        add(&self.records_read, 1);
        add(&self.records_filtered, 1);
        add(&self.bytes_read, bytes as u64);
    }
}

pub fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

pub fn set(gauge: &AtomicU64, value: u64) {
    gauge.store(value, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_keeps_the_counters_and_counts_no_lost_file_again() {
        let id = |number: u64| Some(serde_json::from_value(json!(number)).unwrap());
        let status = Status::default();
        assert!(status.count_lost_file(id(1)));
        set(&status.spool_full, 1);

        let status = status.after_reload();
        assert!(!status.count_lost_file(id(1)) && status.count_lost_file(id(2)));
        assert_eq!([&status.to_json()["files_lost"], &status.to_json()["spool_full"]], [2, 0]);
    }
}

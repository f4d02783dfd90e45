//! The promise of the order by key, as the members of one partition see it.

use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_broker::share_delivery::ShareDelivery;
use loggos_protocol::batch::{Record, records, split};
use loggos_protocol::kafka::fetch_response::Part;

use crate::invariant::ensure;

/// A record on which a member works, even after it has lost its connection or its leader.
struct Job {
    offset: i64,
    key: Bytes,
    /// The end of its lock.
    deadline: i64,
}

#[derive(Default)]
pub struct Order {
    jobs: Vec<Job>,
    /// The highest offset of each key that a member has got.
    last: BTreeMap<Bytes, i64>,
}

impl Order {
    /// A member gets a record at the time `now`. Those before `deleted_end` count as finished.
    pub fn begin_job(&mut self, record: &Record, now: i64, deadline: i64, deleted_end: i64) {
        let offset = record.offset.raw();
        let Some(key) = record.key.clone() else { return };
        self.jobs.retain(|job| job.deadline > now && job.offset >= deleted_end);
        if offset < deleted_end {
            return;
        }

        let running = self.jobs.iter().find(|job| job.key == key).map(|job| job.offset);
        ensure!(OneJobOfAKey, running.is_none(), "{offset} runs beside {running:?}");
        let last = self.last.insert(key.clone(), offset).unwrap_or(0);
        ensure!(KeysKeepTheirOrder, last <= offset, "{offset} runs after {last}");
        self.jobs.push(Job { offset, key, deadline });
    }

    /// The member that got the record with this `deadline` acknowledges it.
    pub fn end_job(&mut self, offset: i64, deadline: i64) {
        self.jobs.retain(|job| (job.offset, job.deadline) != (offset, deadline));
    }
}

/// All records of a response; `None` if the disk fails.
pub fn records_of(delivery: &ShareDelivery) -> Option<Vec<Record>> {
    let mut all = Vec::new();
    for part in &delivery.records {
        let bytes = match part {
            Part::Bytes(bytes) => bytes.clone(),
            Part::Records(slice) => slice.read().ok()?,
        };
        for batch in split(bytes) {
            all.extend(records(&batch.ok()?).ok()?.flatten());
        }
    }
    Some(all)
}

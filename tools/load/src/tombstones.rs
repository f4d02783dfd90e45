//! Notices when compaction may have removed a tombstone before it was loaded. Pure.
//!
//! A tombstone stays for `delete.retention.ms`. So one can be missing only in a gap, and only if unloaded
//! records can have been waiting for that long.

use loggos_protocol::ids::{Offset, Timestamp};

/// The watch over one compacted partition.
#[derive(Clone, Copy, Debug)]
pub struct Tombstones {
    retention_ms: i64,
    /// No record is loaded yet, so none can outlast its tombstone.
    is_empty: bool,
    /// A time at which the partition ended at an offset that has been fetched since.
    fetched: Option<(Offset, Timestamp)>,
    /// A later end of the partition with its time, which fetching has not reached yet.
    ahead: Option<(Offset, Timestamp)>,
}

impl Tombstones {
    /// All records from `position` on were written after `since`, if that is known.
    pub fn new(retention_ms: i64, position: Offset, since: Option<Timestamp>, is_empty: bool) -> Self {
        Self { retention_ms, is_empty, fetched: since.map(|since| (position, since)), ahead: None }
    }

    /// Whether a gap that is found `now` can have held a tombstone. `first` is a record's time there, which
    /// stands in for what manifests of version 0.1.0 don't say.
    pub fn may_have_expired(&self, first: Timestamp, now: Timestamp) -> bool {
        let since = self.fetched.map_or(first, |(_, since)| since);
        !self.is_empty && now.raw().saturating_sub(since.raw()) >= self.retention_ms
    }

    /// Notes a fetch at `position`. The tombstones of the first records can't expire sooner than a retention
    /// after it.
    pub fn read(&mut self, position: Offset, sent: Timestamp, has_records: bool) {
        if self.is_empty {
            self.fetched = Some((position, sent));
            self.is_empty = !has_records;
        }
    }

    /// Notes that all before `position` is fetched, and that the partition ended at `end` at some time.
    pub fn advance(&mut self, position: Offset, end: Offset, at: Timestamp) {
        let reached = |(end, _): &mut (Offset, Timestamp)| position >= *end;
        if let Some(passed) = self.ahead.take_if(reached) {
            self.fetched = Some(passed);
        }

        if position >= end {
            self.fetched = Some((end, at));
        } else {
            self.ahead.get_or_insert((end, at));
        }
    }

    /// The time after which all records from `next` on were written.
    pub fn since(&self, next: Offset) -> Option<Timestamp> {
        self.fetched.filter(|(end, _)| next >= *end).map(|(_, at)| at)
    }

    /// Whether a manifest that says `stored` is old enough to be rewritten for this alone.
    pub fn is_due(&self, next: Offset, stored: Option<Timestamp>) -> bool {
        let interval = (self.retention_ms / 10).max(10_000);
        self.since(next)
            .is_some_and(|since| stored.is_none_or(|stored| since.raw() - stored.raw() >= interval))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_counts_from_the_last_end_that_was_reached() {
        let offset = Offset::new;
        let time = Timestamp::new;
        let mut watch = Tombstones::new(100, offset(0), None, true);
        assert!(!watch.may_have_expired(time(0), time(500)));
        watch.read(offset(0), time(0), true);
        watch.advance(offset(5), offset(10), time(50));
        assert!(watch.may_have_expired(time(99), time(100)) && !watch.may_have_expired(time(0), time(99)));
        watch.advance(offset(12), offset(20), time(90));
        assert!(watch.may_have_expired(time(0), time(150)) && !watch.may_have_expired(time(0), time(149)));
        assert_eq!((watch.since(offset(9)), watch.since(offset(10))), (None, Some(time(50))));
    }
}

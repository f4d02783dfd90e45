//! Everything that was ever appended, and the invariants that a compacted replica must keep against it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use loggos_log::Log;
use loggos_protocol::batch::{Batch, Marker, Record, records, split};
use loggos_protocol::ids::{Offset, ProducerId, Timestamp};

pub const DELETE_RETENTION_MS: i64 = 100;

/// A broken invariant or an unexpected error.
pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

pub fn ensure(holds: bool, violation: &str) -> Outcome {
    if holds { Ok(()) } else { Err(violation.into()) }
}

#[derive(Clone, Default)]
pub struct Model {
    /// The records outside transactions, and those of committed ones.
    committed: BTreeMap<Offset, Record>,
    pub open: BTreeMap<ProducerId, Vec<Record>>,
    pub end: Offset,
}

impl Model {
    pub fn appended(&mut self, mut batch: Batch) -> Outcome {
        batch.header.base_offset = self.end;
        self.end = batch.header.next_offset();
        let mut added: Vec<Record> = records(&batch)?.collect::<Result<_, _>>()?;
        if let Some(marker) = Marker::of(&batch) {
            added = self.open.remove(&marker.producer_id).filter(|_| marker.committed).unwrap_or_default();
        } else if batch.header.is_transactional() {
            self.open.entry(batch.header.producer_id).or_default().append(&mut added);
        }
        self.committed.extend(added.into_iter().map(|record| (record.offset, record)));
        Ok(())
    }

    /// Checks a replica that has caught up; returns what a consumer reads.
    pub fn check(&self, log: &Log, now: Timestamp) -> Outcome<Vec<Record>> {
        ensure(log.log_end() == self.end, "the log end moved")?;
        check_contiguous(log)?;
        let stable = self.open.values().map(|records| records[0].offset).min().unwrap_or(self.end);
        let read = read_committed(log, stable)?;
        let is_committed = |record: &Record| self.committed.get(&record.offset) == Some(record);
        ensure(read.iter().all(is_committed), "a record is aborted or changed")?;
        let found = latest(read.iter());
        for (key, expected) in latest(self.committed.range(..stable).map(|(_, record)| record)) {
            match (found.get(&key), &expected.value) {
                (Some(record), _) if *record == expected => {}
                (_, Some(_)) => return Err("the latest value is lost".into()),
                (Some(_), None) => return Err("a deleted key is back".into()),
                (None, None) => {
                    ensure(
                        now.raw() - expected.timestamp.raw() >= DELETE_RETENTION_MS,
                        "a tombstone went early",
                    )?;
                }
            }
        }
        ensure(
            log.producer_store().last_stable_offset(self.end) == stable,
            "the last stable offset is wrong",
        )?;
        for record in read.iter().rev().skip(1).step_by(3) {
            let after =
                log.read_records(record.offset.next(), self.end, (1, true))?.ok_or("no next batch")?;
            let last = records(&Batch::from_bytes(&after.read()?)?)?.last().transpose()?;
            ensure(last.is_some_and(|last| last.offset > record.offset), "a response has no new record")?;
            let by_time = log.segments().offset_at(record.timestamp, self.end)?;
            ensure(by_time.is_some_and(|at| at.offset <= record.offset), "a search by time misses a record")?;
        }
        Ok(read)
    }
}

/// The latest record of each key. A record without a key is its own.
pub fn latest<'a>(records: impl Iterator<Item = &'a Record>) -> BTreeMap<Result<Bytes, Offset>, &'a Record> {
    records.map(|record| (record.key.clone().ok_or(record.offset), record)).collect()
}

/// The batches that a follower gets.
pub fn fetch(log: &Log, from: Offset, bytes: usize) -> Outcome<Vec<Batch>> {
    let slice = log.read(from, log.log_end(), (bytes, true))?.ok_or("offsets are missing")?;
    Ok(split(slice.read()?).collect::<Result<_, _>>()?)
}

fn check_contiguous(log: &Log) -> Outcome {
    let mut next = log.log_start();
    while next < log.log_end() {
        for Batch { header, .. } in fetch(log, next, 4096)? {
            ensure(header.base_offset == next, "offsets are missing")?;
            ensure(
                log.epoch_of(header.last_offset()) == Some(header.leader_epoch),
                "a leader epoch is wrong",
            )?;
            next = header.next_offset();
        }
    }
    Ok(())
}

/// Reads as Kafka's consumers do, and checks what the less tolerant ones need of a response.
fn read_committed(log: &Log, stable: Offset) -> Outcome<Vec<Record>> {
    let (mut read, mut next) = (Vec::new(), log.log_start());
    while let (Some(mut slice), mut aborted) = log.read_committed(next, stable, (700, true))? {
        slice.avoid_empty_pairs();
        if !slice.is_checked() {
            slice.check()?;
        }
        let (mut hidden, mut follows_empty) = (BTreeSet::new(), true);
        for batch in split(slice.read()?) {
            let batch = batch?;
            let (header, is_empty) = (batch.header, batch.header.record_count == 0);
            batch.check_crc()?;
            let is_at_end =
                || fetch(log, stable.plus(-1), 1).is_ok_and(|last| last[0].header.record_count == 0);
            ensure(
                !(is_empty && follows_empty) || is_at_end(),
                "an empty batch is first, or follows another",
            )?;
            let begun = aborted.extract_if(.., |one| one.first_offset <= header.last_offset());
            hidden.extend(begun.map(|one| one.producer_id));
            if let Some(marker) = Marker::of(&batch) {
                hidden.retain(|producer| marker.committed || *producer != marker.producer_id);
            } else if !hidden.contains(&header.producer_id) {
                read.extend(records(&batch)?.collect::<Result<Vec<_>, _>>()?);
            }
            (next, follows_empty) = (header.next_offset(), is_empty);
        }
    }
    Ok(read)
}

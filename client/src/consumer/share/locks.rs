//! The records that a member holds at one broker, and the acknowledgements that it has yet to send. Pure.
//!
//! The broker decides who holds a record; the deadlines here are estimates. To forget a lock or an
//! acknowledgement finishes no record: the broker's lock expires, which counts as a failed delivery.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use uuid::Uuid;

use crate::consumer::error::ConsumerError;

/// A partition as share requests name it.
pub type PartitionKey = (Uuid, i32);
pub type Reply = oneshot::Sender<Result<(), ConsumerError>>;

/// Kafka's acknowledge types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckType {
    Gap = 0,
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
}

/// One acquisition of a record. The member may acquire the same offset again after it has lost the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockId {
    pub partition: PartitionKey,
    pub offset: i64,
    pub acquired: Instant,
}

#[derive(Debug)]
struct Lock {
    acquired: Instant,
    expires: Instant,
}

/// The acknowledgements of one partition in one request, which succeed or fail together.
#[derive(Debug, Default)]
pub struct Acks {
    /// The last offset and the type, by the first offset.
    ranges: BTreeMap<i64, (i64, AckType)>,
    pub replies: Vec<Reply>,
}

pub type AcksByPartition = BTreeMap<PartitionKey, Acks>;

impl Acks {
    pub fn add(&mut self, offsets: RangeInclusive<i64>, kind: AckType) {
        self.ranges.insert(*offsets.start(), (*offsets.end(), kind));
    }

    fn contains(&self, offset: i64) -> bool {
        self.ranges.range(..=offset).next_back().is_some_and(|(_, (last, _))| offset <= *last)
    }

    /// First offset, last offset and type, ascending, with neighbours of one type merged.
    pub fn batches(&self) -> Vec<(i64, i64, AckType)> {
        let mut batches: Vec<(i64, i64, AckType)> = Vec::new();
        for (&first, &(last, kind)) in &self.ranges {
            match batches.last_mut() {
                Some((_, end, same)) if *same == kind && end.saturating_add(1) == first => *end = last,
                _ => batches.push((first, last, kind)),
            }
        }
        batches
    }
}

#[derive(Debug, Default)]
pub struct Locks {
    held: BTreeMap<(PartitionKey, i64), Lock>,
    pub pending: AcksByPartition,
    renew_at: Option<Instant>,
}

impl Locks {
    /// Notes an acquired record. False if the program has just finished it under an earlier lock: then that
    /// acknowledgement serves for this one.
    pub fn acquire(&mut self, id: LockId, duration: Duration) -> bool {
        if self.pending.get(&id.partition).is_some_and(|acks| acks.contains(id.offset)) {
            return false;
        }

        let due = id.acquired + duration / 3;
        self.renew_at = Some(self.renew_at().map_or(due, |at| at.min(due)));
        let lock = Lock { acquired: id.acquired, expires: id.acquired + duration };
        self.held.insert((id.partition, id.offset), lock);
        true
    }

    pub fn holds(&self, id: LockId, now: Instant) -> bool {
        let lock = self.held.get(&(id.partition, id.offset));
        lock.is_some_and(|lock| lock.acquired == id.acquired && now < lock.expires)
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty() && self.pending.is_empty()
    }

    /// Queues an acknowledgement. `None` if the lock is lost: the broker would reject its neighbours with it.
    pub fn acknowledge(&mut self, id: LockId, kind: AckType, now: Instant) -> Option<&mut Acks> {
        if !self.holds(id, now) {
            return None;
        }

        self.held.remove(&(id.partition, id.offset));
        let acks = self.pending.entry(id.partition).or_default();
        acks.add(id.offset..=id.offset, kind);
        Some(acks)
    }

    pub fn renew_at(&self) -> Option<Instant> {
        if self.held.is_empty() { None } else { self.renew_at }
    }

    /// The renewals, if they are due. All locks are renewed together, after a third of their `duration`.
    pub fn renewals(&mut self, now: Instant, duration: Duration, max_hold: Duration) -> AcksByPartition {
        let mut renewals = AcksByPartition::new();
        if self.renew_at().is_some_and(|at| at <= now) {
            self.renew_at = Some(now + duration / 3);
            self.held.retain(|_, lock| now < lock.expires);
            for (&(partition, offset), lock) in &self.held {
                if now.duration_since(lock.acquired) < max_hold {
                    renewals.entry(partition).or_default().add(offset..=offset, AckType::Renew);
                }
            }
        }
        renewals
    }

    pub fn renewed(&mut self, partition: PartitionKey, renewals: &Acks, expires: Instant) {
        for offset in renewals.ranges.keys() {
            self.held.entry((partition, *offset)).and_modify(|lock| lock.expires = expires);
        }
    }

    /// Forgets the locks of the partitions that are `lost`, and returns their unsent acknowledgements.
    pub fn lose(&mut self, lost: impl Fn(PartitionKey) -> bool) -> AcksByPartition {
        self.held.retain(|(partition, _), _| !lost(*partition));
        let (lost, kept) = std::mem::take(&mut self.pending).into_iter().partition(|(key, _)| lost(*key));
        self.pending = kept;
        lost
    }

    pub fn release_all(&mut self, now: Instant) {
        for ((partition, offset), lock) in std::mem::take(&mut self.held) {
            if now < lock.expires {
                self.pending.entry(partition).or_default().add(offset..=offset, AckType::Release);
            }
        }
    }
}

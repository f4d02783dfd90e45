//! Fetch sessions (KIP-227): a client names its partitions once, and afterwards only those that changed.
//!
//! Partitions notify their sessions of new data, so a request's cost depends only on the partitions that
//! changed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};

use super::replicas::Topic;
use crate::partition::Partition;
use crate::partition::pipelining::Cursor;
use crate::partition::waiters::FetchWatch;

/// How often a follower's last fetch offsets are applied again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The most partitions per request for which that is done.
const RECHECK_BATCH: usize = 500;

#[derive(Clone, Debug)]
pub(super) struct FetchPartition {
    pub topic: TopicName,
    pub topic_id: TopicId,
    /// Whether the request names the topic by its id.
    pub by_id: bool,
    pub partition: PartitionId,
    pub offset: Offset,
    pub max_bytes: usize,
    pub current_leader_epoch: LeaderEpoch,
    pub last_fetched_epoch: LeaderEpoch,
    pub log_start: Offset,
}

impl FetchPartition {
    /// The topic as the client names it.
    pub(super) fn topic(&self) -> Topic<'_> {
        if self.by_id { Topic::Id(self.topic_id) } else { Topic::Name(&self.topic) }
    }
}

pub(super) struct CachedPartition {
    pub requested: FetchPartition,
    pub partition: Option<Arc<Partition>>,
    /// The high watermark and log start offset that were sent last.
    pub last_sent: Option<(Offset, Offset)>,
    /// Where a pipelined follower gets its next records.
    pub cursor: Cursor,
    /// Identifies this entry in the partition's notifications.
    token: u32,
    is_deferred: bool,
}

/// A partition's key, with the topic by name or by id as the client gave it.
pub(super) type PartitionKey = (TopicName, TopicId, PartitionId);

/// One session, or a fetch without one.
pub(super) struct Session {
    pub id: i32,
    pub epoch: i32,
    pub partitions: BTreeMap<PartitionKey, CachedPartition>,
    by_token: BTreeMap<u32, PartitionKey>,
    next_token: u32,
    /// The partitions to read next.
    pub due: BTreeSet<PartitionKey>,
    /// Partitions that are behind and got no records, the longest waiting first.
    deferred: VecDeque<PartitionKey>,
    /// The partition after which the next round of reads starts. It wraps around.
    round_after: Option<PartitionKey>,
    /// The partition whose records made the current response large enough.
    pub filled_by: Option<PartitionKey>,
    /// Partitions without a local replica.
    absent: BTreeSet<PartitionKey>,
    pub watch: Arc<FetchWatch>,
    pub is_follower: bool,
    /// When the last recheck of all partitions ended.
    rechecked_at: Instant,
    /// Where the current recheck continues.
    recheck_from: Bound<PartitionKey>,
}

impl Session {
    pub(super) fn new(id: i32) -> Self {
        Self {
            id,
            epoch: 1,
            partitions: BTreeMap::new(),
            by_token: BTreeMap::new(),
            next_token: 0,
            due: BTreeSet::new(),
            deferred: VecDeque::new(),
            round_after: None,
            filled_by: None,
            absent: BTreeSet::new(),
            watch: Arc::default(),
            is_follower: false,
            rechecked_at: Instant::now(),
            recheck_from: Bound::Unbounded,
        }
    }

    /// Adds or updates a partition, and makes it due.
    pub(super) fn set(&mut self, requested: FetchPartition, partition: Option<Arc<Partition>>) {
        let key = (requested.topic.clone(), requested.topic_id, requested.partition);
        self.due.insert(key.clone());
        if partition.is_some() {
            self.absent.remove(&key);
        } else {
            self.absent.insert(key.clone());
        }

        if let Some(cached) = self.partitions.get_mut(&key) {
            cached.requested = requested;
            if cached.partition.as_ref().map(Arc::as_ptr) != partition.as_ref().map(Arc::as_ptr) {
                if let Some(partition) = &partition {
                    partition.watch(&self.watch, cached.token, self.is_follower);
                }
                cached.partition = partition;
                cached.last_sent = None;
            }
            return;
        }

        let token = self.next_token;
        self.next_token += 1;
        if let Some(partition) = &partition {
            partition.watch(&self.watch, token, self.is_follower);
        }
        self.by_token.insert(token, key.clone());
        self.partitions.insert(
            key,
            CachedPartition {
                requested,
                partition,
                last_sent: None,
                cursor: Cursor::default(),
                token,
                is_deferred: false,
            },
        );
    }

    pub(super) fn remove(&mut self, key: &PartitionKey) {
        self.due.remove(key);
        self.absent.remove(key);
        if let Some(cached) = self.partitions.remove(key) {
            self.by_token.remove(&cached.token);
            if let Some(partition) = cached.partition {
                partition.unwatch(&self.watch, cached.token);
            }
        }
    }

    /// The requested partitions that had no replica here.
    pub(super) fn absent(&self) -> Vec<FetchPartition> {
        let partitions = self.absent.iter().filter_map(|key| self.partitions.get(key));
        partitions.map(|cached| cached.requested.clone()).collect()
    }

    /// Periodically makes the partitions due in which `follower` seems to lag.
    ///
    /// A follower names a partition only when its position changes, yet the leader's record of it can be
    /// stale: a request on a broken connection can arrive after those on the next one. On an idle partition,
    /// nothing else would correct that.
    pub(super) fn recheck(&mut self, follower: BrokerId, now: Instant) {
        if now.duration_since(self.rechecked_at) < RECHECK_INTERVAL {
            return;
        }

        let from = std::mem::replace(&mut self.recheck_from, Bound::Unbounded);
        let mut partitions = self.partitions.range((from, Bound::Unbounded));
        for (key, cached) in partitions.by_ref().take(RECHECK_BATCH) {
            if cached.partition.as_ref().is_none_or(|partition| !partition.leader.is_replicated_to(follower))
            {
                self.due.insert(key.clone());
            }
        }

        match partitions.next() {
            Some((key, _)) => self.recheck_from = Bound::Included(key.clone()),
            None => self.rechecked_at = now,
        }
    }

    /// The partitions in the order in which the client has named them.
    pub(super) fn in_request_order(&self) -> impl Iterator<Item = &PartitionKey> {
        self.by_token.values()
    }

    /// Starts the next round after the first partition with data, so that it can't fill every response.
    pub(super) fn served_first(&mut self, first: PartitionKey) {
        self.round_after = Some(first);
    }

    /// The fetch offsets of the due partitions, which include all that the last request named.
    pub(super) fn due_positions(&self) -> impl Iterator<Item = ((TopicId, PartitionId), Offset)> {
        self.due.iter().filter_map(|key| {
            let CachedPartition { partition, requested, .. } = self.partitions.get(key)?;
            Some(((partition.as_ref()?.topic_id(), requested.partition), requested.offset))
        })
    }

    /// Takes the due partitions, in the order of this round.
    pub(super) fn take_due(&mut self) -> impl Iterator<Item = PartitionKey> + use<> {
        let mut due = std::mem::take(&mut self.due);
        let mut requested = Vec::new();
        let mut first = BTreeSet::new();
        match &self.round_after {
            _ if due.len() <= 1 => {}
            Some(last) => {
                first = due.split_off(last);
                due.extend(first.take(last));
            }
            // Clients without a session rotate the order themselves (KIP-74).
            None if due.len() == self.partitions.len() => {
                requested.extend(self.in_request_order().cloned());
                due.clear();
            }
            None => {}
        }
        requested.into_iter().chain(first).chain(due)
    }

    /// Queues a partition for a later response.
    pub(super) fn defer(&mut self, key: &PartitionKey) {
        if let Some(cached) = self.partitions.get_mut(key)
            && !cached.is_deferred
        {
            cached.is_deferred = true;
            self.deferred.push_back(key.clone());
        }
    }

    /// Defers partitions ahead of all others, because an oversized batch is sent only as a response's first.
    pub(super) fn defer_first(&mut self, keys: &[PartitionKey]) {
        let others = self.deferred.len();
        keys.iter().for_each(|key| self.defer(key));
        self.deferred.rotate_left(others);
    }

    pub(super) fn next_deferred(&mut self) -> Option<PartitionKey> {
        let key = self.deferred.pop_front()?;
        if let Some(cached) = self.partitions.get_mut(&key) {
            cached.is_deferred = false;
        }
        Some(key)
    }

    /// Makes the changed partitions due. Returns whether there are any.
    pub(super) fn take_moved(&mut self) -> bool {
        let moved = self.watch.take_moved();
        let any = !moved.is_empty();
        self.due.extend(moved.iter().filter_map(|token| self.by_token.get(token)).cloned());
        any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(partition: i32) -> PartitionKey {
        (TopicName::new("t"), TopicId::NONE, PartitionId::new(partition))
    }

    #[test]
    fn a_followers_partitions_are_rechecked_periodically() {
        let requested = FetchPartition {
            topic: TopicName::new("t"),
            topic_id: TopicId::NONE,
            by_id: false,
            partition: PartitionId::new(0),
            offset: Offset::new(7),
            max_bytes: 1,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            log_start: Offset::ZERO,
        };
        let mut session = Session::new(1);
        let began = Instant::now();
        for partition in (0..=RECHECK_BATCH as i32).map(PartitionId::new) {
            session.set(FetchPartition { partition, ..requested.clone() }, None);
        }
        let mut due_after = |after| {
            session.take_due().for_each(drop);
            session.recheck(BrokerId::new(2), began + after);
            session.take_due().count()
        };
        assert_eq!(due_after(RECHECK_INTERVAL / 2), 0);
        assert_eq!([RECHECK_INTERVAL * 2; 3].map(&mut due_after), [RECHECK_BATCH, 1, 0]);
        assert_eq!(due_after(RECHECK_INTERVAL * 3), RECHECK_BATCH);
    }

    #[test]
    fn each_partition_comes_first_in_turn() {
        let mut session = Session::new(1);
        let order = |session: &mut Session| {
            session.due.extend((0..4).map(key));
            let due: Vec<i32> = session.take_due().map(|(_, _, partition)| partition.raw()).collect();
            session.served_first(key(due[0]));
            due
        };
        assert_eq!(order(&mut session), [0, 1, 2, 3]);
        assert_eq!(order(&mut session), [1, 2, 3, 0]);
        session.served_first(key(2));
        assert_eq!(order(&mut session), [3, 0, 1, 2]);
        assert_eq!(order(&mut session), [0, 1, 2, 3], "after the last comes the first");
    }
}

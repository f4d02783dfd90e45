//! Fetch sessions (KIP-227): a client names its partitions once, and afterwards only those that changed.
//!
//! Partitions notify their sessions of new data, so a request's cost depends only on the partitions that
//! changed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::messages::FetchRequest;

use crate::api::names;
use crate::api::replicas::RequestedTopicRef;
use crate::partition::pipelining::FetchCursor;
use crate::partition::purgatory::FetchWatch;
use crate::partition::{FetchOrigin, Partition, ReadRequest};
use crate::planted::Bug;

/// The first version that names topics by their ids.
pub(super) const TOPIC_IDS: i16 = 13;
/// How often the leader looks for partitions in which its record of a follower's offset may be stale, and
/// applies the session's last fetch offset again; see `CachedFetchSession::recheck`.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The most partitions that one call of `CachedFetchSession::recheck` examines.
const RECHECK_BATCH: usize = 500;
/// The most partitions without a local replica that a consumer's session keeps between requests.
const ABSENT_MAX: usize = 2_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchPartition {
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
    pub(in crate::api) fn topic(&self) -> RequestedTopicRef<'_> {
        if self.by_id { RequestedTopicRef::Id(self.topic_id) } else { RequestedTopicRef::Name(&self.topic) }
    }
}

pub struct CachedPartition {
    pub key: FetchPartitionKey,
    pub requested: FetchPartition,
    pub partition: Option<Arc<Partition>>,
    /// The high watermark and log start offset that were sent last.
    pub last_sent: Option<(Offset, Offset)>,
    /// Where the next response to a follower continues in this partition. A follower has several fetches in
    /// flight, so this can be ahead of its fetch offset.
    pub cursor: FetchCursor,
    /// The partition's offsets, if the last read was for a consumer's full fetch and found the consumer
    /// caught up.
    pub idle: Option<IdleOffsets>,
    is_due: bool,
    is_deferred: bool,
}

impl CachedPartition {
    /// The next read of this partition, for a response with `left` bytes of room.
    #[inline]
    pub fn read_request(
        &self,
        origin: FetchOrigin,
        read_committed: bool,
        left: usize,
        at_least_one: bool,
    ) -> ReadRequest {
        ReadRequest {
            offset: self.requested.offset,
            last_epoch: self.requested.last_fetched_epoch,
            is_ahead: false,
            log_start: self.requested.log_start,
            max_bytes: self.requested.max_bytes.min(left),
            at_least_one: at_least_one && !Bug::WithholdsLargeBatches.is_planted(),
            origin,
            read_committed,
        }
        .at(self.cursor)
    }
}

/// The offsets that a response reports for a partition in which the consumer has caught up.
#[derive(Clone, Copy)]
pub struct IdleOffsets {
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    pub log_start: Offset,
}

/// The index of a partition's slot in its fetch session, which also identifies the partition in
/// notifications. Slots are reused, so a late notification may cause a needless read of another partition.
pub type FetchSlotIndex = u32;

/// A partition's key, with the topic by name or by id as the client gave it.
pub type FetchPartitionKey = (TopicName, TopicId, PartitionId);

/// A fetch session (KIP-227): the partitions that a client fetches, and which of them are due to be read. A
/// sessionless fetch uses a session with id 0.
pub struct CachedFetchSession {
    pub id: i32,
    pub epoch: i32,
    slots: Vec<Option<CachedPartition>>,
    free_slots: Vec<FetchSlotIndex>,
    tokens: BTreeMap<FetchPartitionKey, FetchSlotIndex>,
    /// The partitions of the last full request, in its order.
    request_order: Vec<FetchSlotIndex>,
    /// The index in `slots` at which the request's next partition is expected: one past the partition that
    /// was set last. Clients repeat their order of partitions, so trying this index first usually saves a
    /// look-up.
    expected: FetchSlotIndex,
    /// The partitions to read for the next response. An index in this list is ignored unless its partition
    /// still has `is_due` set.
    due: Vec<FetchSlotIndex>,
    /// Partitions that have records for the fetcher but didn't fit into a response, the longest waiting
    /// first.
    deferred: VecDeque<FetchSlotIndex>,
    /// The next pass over the partitions starts after this partition, in key order, and wraps around. That
    /// gives each partition a chance to come first in a response.
    round_after: Option<FetchPartitionKey>,
    /// The partition whose records brought the current response to the size at which no further partition is
    /// added.
    pub filled_by: Option<FetchPartitionKey>,
    /// Partitions without a local replica.
    absent: BTreeSet<FetchPartitionKey>,
    pub watch: Arc<FetchWatch>,
    pub is_follower: bool,
    /// When `recheck` last finished a pass over all partitions, looking for stale follower offsets.
    rechecked_at: Instant,
    /// The partition at which the next call of `recheck` continues its search for stale follower offsets.
    /// Each call examines only some of the partitions.
    recheck_from: Bound<FetchPartitionKey>,
}

impl CachedFetchSession {
    pub fn new(id: i32) -> Self {
        Self {
            id,
            epoch: 1,
            slots: Vec::new(),
            free_slots: Vec::new(),
            tokens: BTreeMap::new(),
            request_order: Vec::new(),
            expected: 0,
            due: Vec::new(),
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

    pub fn slot(&self, token: FetchSlotIndex) -> Option<&CachedPartition> {
        self.slots.get(token as usize)?.as_ref()
    }

    pub(super) fn slot_mut(&mut self, token: FetchSlotIndex) -> Option<&mut CachedPartition> {
        self.slots.get_mut(token as usize)?.as_mut()
    }

    pub(in crate::api) fn get(&self, key: &FetchPartitionKey) -> Option<&CachedPartition> {
        self.slot(*self.tokens.get(key)?)
    }

    pub(in crate::api) fn get_mut(&mut self, key: &FetchPartitionKey) -> Option<&mut CachedPartition> {
        self.slot_mut(*self.tokens.get(key)?)
    }

    /// The partition with the lowest key.
    pub(in crate::api) fn first(&self) -> Option<(&FetchPartitionKey, FetchSlotIndex)> {
        self.tokens.first_key_value().map(|(key, token)| (key, *token))
    }

    pub fn partitions(&self) -> impl Iterator<Item = &CachedPartition> {
        self.slots.iter().flatten()
    }

    pub(super) fn partition_count(&self) -> usize {
        self.tokens.len()
    }

    /// Applies the partitions that a request adds, changes and forgets.
    pub fn update(
        &mut self,
        version: i16,
        body: &FetchRequest,
        origin: FetchOrigin,
        find_replica: impl Fn(&FetchPartition) -> Option<Arc<Partition>> + Copy,
    ) {
        self.is_follower = matches!(origin, FetchOrigin::Follower(..));
        if is_full(body) {
            self.begin_full_request();
            set_partitions(version, body, self, find_replica);
            self.end_full_request();
        } else {
            forget_partitions(version, body, self);
            set_partitions(version, body, self, find_replica);
            // Look up again the partitions that had no replica on this broker, since a replica may have been
            // created since the last request.
            for requested in self.absent() {
                self.set(requested, find_replica);
            }
        }
    }

    /// Begins a full fetch: forgets which partitions earlier requests have left to be read, and in which
    /// order. The caller must then call `set` for every partition of the request.
    pub(super) fn begin_full_request(&mut self) {
        // Discard the pending notifications of changed partitions, since a full fetch reads every partition
        // anyway.
        self.watch.take_moved();
        self.round_after = None;
        self.filled_by = None;
        self.take_due();
        while self.next_deferred().is_some() {}
    }

    /// Removes the partitions that were not set since [`CachedFetchSession::begin_full_request`].
    pub(super) fn end_full_request(&mut self) {
        self.request_order.clone_from(&self.due);
        if self.due.len() < self.partition_count() {
            let unnamed = self.partitions().filter(|cached| !cached.is_due).map(|cached| cached.key.clone());
            for key in Vec::from_iter(unnamed) {
                self.remove(&key);
            }
        }
    }

    /// Adds or updates a partition, marks it to be read for the next response, and returns its index in the
    /// session. `find_replica` looks up the local replica. That look-up is skipped if the consumer has caught
    /// up in the partition and `requested` is unchanged.
    pub fn set(
        &mut self,
        requested: FetchPartition,
        find_replica: impl FnOnce(&FetchPartition) -> Option<Arc<Partition>>,
    ) -> FetchSlotIndex {
        let token = self.find_or_add(&requested);
        self.expected = token + 1;
        self.make_due(token);

        let cached = self.slots[token as usize].as_mut().expect("a partition's slot is filled");
        let is_open = cached.partition.as_ref().is_some_and(|partition| !partition.is_closed());
        if cached.idle.is_some() && is_open && cached.requested == requested {
            return token;
        }

        let partition = find_replica(&requested);
        if partition.is_some() {
            self.absent.remove(&cached.key);
        } else {
            self.absent.insert(cached.key.clone());
        }

        cached.requested = requested;
        cached.idle = None;
        if cached.partition.as_ref().map(Arc::as_ptr) != partition.as_ref().map(Arc::as_ptr) {
            if let Some(partition) = &partition {
                partition.watch(&self.watch, token, self.is_follower);
            }
            cached.partition = partition;
            cached.last_sent = None;
        }
        token
    }

    fn find_or_add(&mut self, requested: &FetchPartition) -> FetchSlotIndex {
        if self.slot(self.expected).is_some_and(|cached| cached.requested == *requested) {
            return self.expected;
        }

        let key = (requested.topic.clone(), requested.topic_id, requested.partition);
        *self.tokens.entry(key).or_insert_with_key(|key| {
            let token = self.free_slots.pop().unwrap_or(self.slots.len() as FetchSlotIndex);
            if token as usize == self.slots.len() {
                self.slots.push(None);
            }

            self.slots[token as usize] = Some(CachedPartition {
                key: key.clone(),
                requested: requested.clone(),
                partition: None,
                last_sent: None,
                cursor: FetchCursor::default(),
                idle: None,
                is_due: false,
                is_deferred: false,
            });
            token
        })
    }

    pub(in crate::api) fn remove(&mut self, key: &FetchPartitionKey) {
        let Some(token) = self.tokens.remove(key) else { return };
        self.absent.remove(key);
        self.free_slots.push(token);
        if let Some(CachedPartition { partition: Some(partition), .. }) = self.slots[token as usize].take() {
            partition.unwatch(&self.watch, token);
        }
    }

    pub(super) fn make_due(&mut self, token: FetchSlotIndex) {
        if let Some(cached) = self.slot_mut(token)
            && !cached.is_due
        {
            cached.is_due = true;
            self.due.push(token);
        }
    }

    pub(super) fn due_count(&self) -> usize {
        self.due.len()
    }

    /// The requested partitions that had no replica here.
    pub(in crate::api) fn absent(&self) -> Vec<FetchPartition> {
        let partitions = self.absent.iter().filter_map(|key| self.get(key));
        partitions.map(|cached| cached.requested.clone()).collect()
    }

    /// Empties the session if it has too many partitions without a replica on this broker, since nothing else
    /// bounds the memory for such partitions. The session's epoch becomes 0, which no incremental fetch has.
    /// So the client's next request fails, and the client starts over with a full fetch.
    pub(super) fn evict_if_many_are_absent(&mut self) {
        if self.absent.len() > ABSENT_MAX {
            *self = Self { epoch: 0, ..Self::new(self.id) };
        }
    }

    /// Periodically marks the partitions in which `follower` seems to lag to be read again, which applies the
    /// session's fetch offset to the leader's record of that follower.
    ///
    /// A follower names a partition only when its fetch offset changes, yet the leader's record of that
    /// offset can be stale: a request on a broken connection can arrive after the requests on the next
    /// connection. On an idle partition, nothing else would correct the record.
    pub(super) fn recheck(&mut self, follower: BrokerId, now: Instant) {
        if now.duration_since(self.rechecked_at) < RECHECK_INTERVAL {
            return;
        }

        let from = std::mem::replace(&mut self.recheck_from, Bound::Unbounded);
        let mut partitions = self.tokens.range((from, Bound::Unbounded));
        let seems_to_lag = |token: &FetchSlotIndex| {
            let partition = self.slot(*token).and_then(|cached| cached.partition.as_ref());
            partition.is_none_or(|partition| !partition.leader.is_replicated_to(follower))
        };
        let batch = partitions.by_ref().take(RECHECK_BATCH).map(|(_, token)| *token);
        let lagging = Vec::from_iter(batch.filter(seems_to_lag));

        match partitions.next() {
            Some((key, _)) => self.recheck_from = Bound::Included(key.clone()),
            None => self.rechecked_at = now,
        }
        for token in lagging {
            self.make_due(token);
        }
    }

    /// The partitions in the order in which the last full request has named them.
    pub(super) fn in_request_order(&self) -> impl Iterator<Item = &CachedPartition> {
        self.request_order.iter().filter_map(|token| self.slot(*token))
    }

    /// Makes the next pass over the partitions start after partition `first`, so that one partition can't
    /// fill every response.
    pub(super) fn served_first(&mut self, first: FetchPartitionKey) {
        self.round_after = Some(first);
    }

    /// The fetch offsets of the partitions that are marked to be read, except those in which the consumer is
    /// known to have caught up. These include every offset that the last request has changed.
    pub(super) fn due_positions(&self) -> impl Iterator<Item = ((TopicId, PartitionId), Offset)> {
        self.due.iter().filter_map(|token| {
            let CachedPartition { partition, requested, .. } =
                self.slot(*token).filter(|cached| cached.idle.is_none())?;
            Some(((partition.as_ref()?.topic_id(), requested.partition), requested.offset))
        })
    }

    /// Returns the partitions that are marked to be read, in the order in which to read them, and clears
    /// their marks.
    pub(super) fn take_due(&mut self) -> Vec<FetchSlotIndex> {
        let mut due = std::mem::take(&mut self.due);
        due.retain(|token| self.slot_mut(*token).is_some_and(|cached| std::mem::take(&mut cached.is_due)));

        // Start after `round_after`, the partition that was served first last time. If there is none, keep
        // the request's order, because clients without a session rotate their partitions themselves (KIP-74).
        if let Some(last) = &self.round_after {
            let key = |token: &FetchSlotIndex| self.slot(*token).map(|cached| &cached.key);
            due.sort_by_key(key);
            let served = due.partition_point(|token| key(token) <= Some(last));
            due.rotate_left(served);
        }
        due
    }

    /// Queues a partition whose records didn't fit into this response, so that a later response reads it
    /// first.
    pub(super) fn defer(&mut self, token: FetchSlotIndex) {
        if let Some(cached) = self.slot_mut(token)
            && !cached.is_deferred
        {
            cached.is_deferred = true;
            self.deferred.push_back(token);
        }
    }

    /// Queues the partitions `tokens` for a later response, ahead of all partitions that are already queued.
    /// Their next batch was too large for this response, and an oversized batch is sent only as the first
    /// batch of a response.
    pub(super) fn defer_first(&mut self, tokens: &[FetchSlotIndex]) {
        let others = self.deferred.len();
        tokens.iter().for_each(|token| self.defer(*token));
        self.deferred.rotate_left(others);
    }

    /// Whether any partition has records that were left for a later response, for example because of a
    /// replication throttle. Those records are already in the log, so waiting for the next append would miss
    /// them.
    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    pub(super) fn next_deferred(&mut self) -> Option<FetchSlotIndex> {
        let token = self.deferred.pop_front()?;
        if let Some(cached) = self.slot_mut(token) {
            cached.is_deferred = false;
        }
        Some(token)
    }

    /// Marks for reading the partitions that have notified this session of a change, such as new records.
    pub(in crate::api) fn take_moved(&mut self) {
        for token in self.watch.take_moved() {
            self.make_due(token);
        }
    }
}

/// Whether a request is a full fetch: epoch 0 creates a session, and epoch -1 uses none. Any later epoch is
/// an incremental fetch.
pub const fn is_full(body: &FetchRequest) -> bool {
    body.session_epoch <= 0
}

/// Removes the partitions in the request's `forgotten_topics_data` from the session.
fn forget_partitions(version: i16, body: &FetchRequest, session: &mut CachedFetchSession) {
    for topic in &body.forgotten_topics_data {
        let (name, id) = if version >= TOPIC_IDS {
            (TopicName::new(""), TopicId::new(topic.topic_id))
        } else {
            (names::topic(&topic.topic), TopicId::NONE)
        };
        for partition in &topic.partitions {
            session.remove(&(name.clone(), id, PartitionId::new(*partition)));
        }
    }
}

/// Applies the request's added and changed partitions to the session.
fn set_partitions(
    version: i16,
    body: &FetchRequest,
    session: &mut CachedFetchSession,
    find_replica: impl Fn(&FetchPartition) -> Option<Arc<Partition>> + Copy,
) {
    let by_id = version >= TOPIC_IDS;
    let no_name = TopicName::new("");
    for topic in &body.topics {
        let topic_id = if by_id { TopicId::new(topic.topic_id) } else { TopicId::NONE };
        let name = if by_id { no_name.clone() } else { names::topic(&topic.topic) };
        for data in &topic.partitions {
            let id = PartitionId::new(data.partition);
            let requested = FetchPartition {
                topic: name.clone(),
                topic_id,
                by_id,
                partition: id,
                offset: Offset::new(data.fetch_offset),
                max_bytes: usize::try_from(data.partition_max_bytes).unwrap_or(0),
                current_leader_epoch: LeaderEpoch::new(data.current_leader_epoch),
                last_fetched_epoch: LeaderEpoch::new(data.last_fetched_epoch),
                log_start: Offset::new(data.log_start_offset),
            };
            let token = session.set(requested, find_replica);
            if session.is_follower
                && let Some(cached) = session.slot_mut(token)
            {
                cached.cursor.update(data);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(partition: i32) -> FetchPartitionKey {
        (TopicName::new("t"), TopicId::NONE, PartitionId::new(partition))
    }

    fn set(session: &mut CachedFetchSession, partition: i32) {
        let requested = FetchPartition {
            topic: TopicName::new("t"),
            topic_id: TopicId::NONE,
            by_id: false,
            partition: PartitionId::new(partition),
            offset: Offset::new(7),
            max_bytes: 1,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            log_start: Offset::ZERO,
        };
        session.set(requested, |_| None);
    }

    fn take_due(session: &mut CachedFetchSession) -> Vec<i32> {
        let due = session.take_due();
        due.into_iter().map(|token| session.slot(token).unwrap().requested.partition.raw()).collect()
    }

    proptest! {
        #[test]
        fn a_reused_session_has_exactly_the_partitions_of_its_last_request(
            requests in prop::collection::vec(prop::collection::vec(0..8i32, 0..10), 1..6)
        ) {
            let mut session = CachedFetchSession::new(0);
            for mut named in requests {
                session.begin_full_request();
                named.iter().for_each(|partition| set(&mut session, *partition));
                session.end_full_request();

                let mut seen = BTreeSet::new();
                named.retain(|partition| seen.insert(*partition));
                let order = session.in_request_order().map(|cached| cached.requested.partition.raw());
                prop_assert_eq!(&Vec::from_iter(order), &named);
                prop_assert_eq!(&take_due(&mut session), &named);
                prop_assert_eq!(session.partitions().count(), named.len());
                prop_assert_eq!(session.absent().len(), named.len());
                prop_assert_eq!(session.next_deferred(), None);

                // Leave state behind as a response would; the next full request must clear it.
                session.make_due(0);
                session.defer(1);
                session.served_first(key(3));
            }
        }
    }

    #[test]
    fn a_followers_partitions_are_rechecked_periodically() {
        let mut session = CachedFetchSession::new(1);
        let began = Instant::now();
        for partition in 0..=RECHECK_BATCH as i32 {
            set(&mut session, partition);
        }
        let mut due_after = |after| {
            session.take_due();
            session.recheck(BrokerId::new(2), began + after);
            session.take_due().len()
        };
        assert_eq!(due_after(RECHECK_INTERVAL / 2), 0);
        assert_eq!([RECHECK_INTERVAL * 2; 3].map(&mut due_after), [RECHECK_BATCH, 1, 0]);
        assert_eq!(due_after(RECHECK_INTERVAL * 3), RECHECK_BATCH);
    }

    #[test]
    fn each_partition_comes_first_in_turn() {
        let mut session = CachedFetchSession::new(1);
        let order = |session: &mut CachedFetchSession| {
            (0..4).for_each(|partition| set(session, partition));
            let due = take_due(session);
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

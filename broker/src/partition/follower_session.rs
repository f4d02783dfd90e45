//! A follower's side of an incremental fetch session (KIP-227). A request names only the partitions whose
//! position has changed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId, TopicId};
use loggos_protocol::kafka::messages::fetch_request::{
    FetchPartition, FetchTopic, ForgottenTopic, ReplicaState,
};
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};

use super::changes::PartitionSet;
use super::divergence::Asked;
use super::{Partition, Table};

/// The fetch's maximum wait. It is short because partitions that the leader takes over meanwhile join only
/// the next fetch, and their acknowledgements wait for it.
pub(super) const FETCH_WAIT: Duration = Duration::from_millis(50);
/// The maximum wait while a partition is held back for a flush or by the throttle.
const HELD_WAIT: Duration = Duration::from_millis(20);
/// The backoff of a partition whose fetch failed, perhaps because its leader doesn't know yet that it leads.
/// It doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(320);
/// The maximum bytes of one partition in a fetch, and of all.
const PARTITION_BYTES: i32 = 1 << 20;
const FETCH_BYTES: i32 = 16 << 20;
/// The maximum bytes of a throttled partition, small enough for an even rate.
const THROTTLED_BYTES: i32 = 256 << 10;
/// The most partitions that one fetch adds, so that it blocks neither broker's thread for long.
const JOINS_MAX: usize = 1000;

type Key = (TopicId, PartitionId);

/// A partition in the session.
#[derive(Clone)]
pub struct Member {
    /// The replica.
    pub partition: Arc<Partition>,
    /// Its leader epoch.
    pub epoch: LeaderEpoch,
    /// The position last sent to the leader, while it is in the session.
    told: Option<FetchPosition>,
}

impl Member {
    fn key(&self) -> Key {
        (self.partition.topic_id(), self.partition.id())
    }

    /// The position of the last fetch.
    pub(super) fn asked(&self) -> Asked {
        let none = Asked { offset: Offset::new(-1), last_epoch: LeaderEpoch::NONE };
        self.told.map_or(none, |told| Asked { offset: told.offset, last_epoch: told.last_epoch })
    }
}

/// A partition's fields in a fetch request.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FetchPosition {
    offset: Offset,
    last_epoch: LeaderEpoch,
    start: Offset,
    epoch: LeaderEpoch,
    /// The partition's maximum bytes in one response.
    most: i32,
}

/// A partition's back-off after a failure.
#[derive(Clone, Copy)]
struct Backoff {
    until: Instant,
    pause: Duration,
}

/// A follower's side of a session.
pub struct FollowerSession {
    me: BrokerId,
    life: BrokerEpoch,
    leader: BrokerId,
    session: i32,
    turn: i32,
    members: BTreeMap<Key, Member>,
    /// Members whose position may have changed.
    due: BTreeSet<Key>,
    /// New members that are not due yet.
    joining: VecDeque<Key>,
    /// Members whose last fetch failed.
    backoffs: BTreeMap<Key, Backoff>,
    /// Former members that the leader has yet to forget.
    left: Vec<Key>,
}

impl FollowerSession {
    /// A session of broker `me` with `leader`, on a new connection.
    pub fn new(me: BrokerId, leader: BrokerId) -> Self {
        Self {
            me,
            life: BrokerEpoch::new(-1),
            leader,
            session: 0,
            turn: 0,
            members: BTreeMap::new(),
            due: BTreeSet::new(),
            joining: VecDeque::new(),
            backoffs: BTreeMap::new(),
            left: Vec::new(),
        }
    }

    /// Adds those of the `changed` partitions that follow this leader now, and removes the others.
    pub fn take_up(&mut self, table: &Table, changed: PartitionSet) {
        let life = table.epoch();
        if std::mem::replace(&mut self.life, life) != life {
            // Positions sent in an earlier broker epoch don't count in this one.
            let told = self.members.iter_mut().filter_map(|(key, member)| member.told.take().map(|_| *key));
            self.left.extend(told);
            self.joining = self.members.keys().copied().collect();
        }
        for (key, partition) in changed {
            // The change may have removed the cause of a back-off.
            self.backoffs.remove(&key);
            let told = self.members.remove(&key).and_then(|known| known.told);
            let (leader, epoch) = partition.leader();
            let can_not = || partition.log().failure().is_some() || !partition.may_fetch_in(epoch);
            if leader != self.leader || !table.follows(&partition) || can_not() {
                self.left.extend(told.map(|_| key));
                continue;
            }
            if told.is_some() {
                self.due.insert(key);
            } else {
                self.joining.push_back(key);
            }
            self.members.insert(key, Member { partition, epoch, told });
        }
    }

    /// Whether there is nothing to request.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty() && self.left.is_empty()
    }

    /// The next request. It omits partitions that are backing off, not fully flushed, or throttled by
    /// `may_copy`.
    pub fn request(&mut self, now: Instant, may_copy: impl Fn() -> bool) -> FetchRequest {
        let (mut topics, mut forgotten) = (Vec::new(), Vec::new());
        for (topic, partition) in std::mem::take(&mut self.left) {
            forget(&mut forgotten, (topic, partition));
        }
        self.due.extend(self.joining.drain(..self.joining.len().min(JOINS_MAX)));
        let mut wait = if self.joining.is_empty() { FETCH_WAIT } else { Duration::ZERO };
        let mut held = BTreeSet::new();
        for key in std::mem::take(&mut self.due) {
            let Some(member) = self.members.get_mut(&key) else { continue };
            let log = member.partition.log();
            let rests = self.backoffs.get(&key).map(|rest| rest.until.saturating_duration_since(now));
            let rests = rests.filter(|left| !left.is_zero());
            let is_throttled = member.partition.is_throttled_here(self.me);
            let is_held_back = rests.is_some() || is_throttled && !may_copy();
            let Some(offset) = member.partition.asks_from().filter(|_| !is_held_back) else {
                wait = wait.min(rests.unwrap_or(HELD_WAIT));
                // While it is in the session, the leader would resend the same records.
                if member.told.take().is_some() {
                    forget(&mut forgotten, key);
                }
                held.insert(key);
                continue;
            };
            let told = FetchPosition {
                offset,
                last_epoch: log.latest_epoch().unwrap_or(LeaderEpoch::NONE),
                start: log.log_start(),
                epoch: member.epoch,
                most: if is_throttled { THROTTLED_BYTES } else { PARTITION_BYTES },
            };
            if member.told != Some(told) {
                member.told = Some(told);
                ask(&mut topics, key, told);
            }
        }
        self.due = held;
        let state =
            ReplicaState::default().with_replica_id(self.me.raw().into()).with_replica_epoch(self.life.raw());
        let request = FetchRequest::default()
            .with_replica_state(state)
            .with_max_wait_ms(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX).max(1))
            .with_min_bytes(1)
            .with_max_bytes(FETCH_BYTES)
            .with_session_id(self.session)
            .with_session_epoch(self.turn)
            .with_topics(topics)
            .with_forgotten_topics_data(forgotten);
        self.turn = if self.turn == i32::MAX { 1 } else { self.turn + 1 };
        request
    }

    /// Backs off the members that failed in the last response.
    pub fn rest(&mut self, failed: &[Member], now: Instant) {
        let before = std::mem::take(&mut self.backoffs);
        for member in failed {
            let pause =
                before.get(&member.key()).map_or(BACKOFF_MIN, |rest| (rest.pause * 2).min(BACKOFF_MAX));
            self.backoffs.insert(member.key(), Backoff { until: now + pause, pause });
        }
        // A member whose back-off has ended without a new failure has recovered.
        self.backoffs.extend(before.into_iter().filter(|(_, rest)| rest.until > now));
    }

    /// Pairs the partitions of a response with their members.
    pub fn answered(&mut self, answer: FetchResponse) -> Vec<(Member, PartitionData)> {
        self.session = answer.session_id;
        let mut parts = Vec::new();
        for topic in answer.responses {
            for data in topic.partitions {
                let key = (TopicId::new(topic.topic_id), PartitionId::new(data.partition_index));
                let Some(member) = self.members.get(&key) else { continue };
                self.due.insert(key);
                parts.push((member.clone(), data));
            }
        }
        parts
    }
}

fn ask(topics: &mut Vec<FetchTopic>, (topic, partition): Key, told: FetchPosition) {
    let asked = FetchPartition::default()
        .with_partition(partition.raw())
        .with_current_leader_epoch(told.epoch.raw())
        .with_fetch_offset(told.offset.raw())
        .with_last_fetched_epoch(told.last_epoch.raw())
        .with_log_start_offset(told.start.raw())
        .with_partition_max_bytes(told.most);
    match topics.last_mut().filter(|last| last.topic_id == topic.raw()) {
        Some(last) => last.partitions.push(asked),
        None => {
            topics.push(FetchTopic::default().with_topic_id(topic.raw()).with_partitions(vec![asked]));
        }
    }
}

fn forget(topics: &mut Vec<ForgottenTopic>, (topic, partition): Key) {
    match topics.last_mut().filter(|last| last.topic_id == topic.raw()) {
        Some(last) => last.partitions.push(partition.raw()),
        None => topics.push(
            ForgottenTopic::default().with_topic_id(topic.raw()).with_partitions(vec![partition.raw()]),
        ),
    }
}

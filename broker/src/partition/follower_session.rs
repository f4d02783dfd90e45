//! A follower's side of a fetch session with one leader (KIP-227). A partition is named again only when there
//! is something new to say of it, so that a fetch costs what moved and not what there is.
//!
//! Called by `follower`.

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

/// How long a leader may hold a fetch that has nothing to give. Partitions that it begins to lead meanwhile
/// join the next fetch: after a failover their acknowledgements wait for it.
pub(super) const FETCH_WAIT: Duration = Duration::from_millis(50);
/// The same while something waits here, to be flushed or for its turn.
const HELD_WAIT: Duration = Duration::from_millis(20);
/// How long a partition rests that could not be copied: its leader may not know yet that it leads, and has others that
/// are copied meanwhile. Twice as long each time, up to the most.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(320);
/// The most that one fetch takes of a partition, and of all.
const PARTITION_BYTES: i32 = 1 << 20;
const FETCH_BYTES: i32 = 16 << 20;
/// The most that one fetch takes of a throttled partition: a rate in small steps.
const THROTTLED_BYTES: i32 = 256 << 10;
/// The most new members that one fetch names, so that it keeps neither broker's thread for long.
const JOINS_MAX: usize = 1000;

type Key = (TopicId, PartitionId);

/// A partition that is copied.
#[derive(Clone)]
pub struct Member {
    /// The replica.
    pub partition: Arc<Partition>,
    /// In which epoch of its leader.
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
    /// Bytes of it that one answer may have.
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
    /// Members of which there may be something new to say.
    due: BTreeSet<Key>,
    /// New members that are not due yet.
    joining: VecDeque<Key>,
    /// Members that could not be copied the last time.
    backoffs: BTreeMap<Key, Backoff>,
    /// Members that left, and are still in the session.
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

    /// The next request. Left out are partitions that rest, those of which not everything is flushed, and throttled ones
    /// when `may_copy` says so.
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
                // In the session it would be sent again and again what it has already.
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

    /// Leaves out, for a while, the members whose parts of the last answer could not be taken.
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

    /// The parts of an answer with the partitions that they are for.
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

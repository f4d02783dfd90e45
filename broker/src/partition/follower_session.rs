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
use super::divergence::FetchOffset;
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

#[derive(Clone)]
pub struct Member {
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    /// The position last sent to the leader, while it is in the session.
    sent: Option<FetchPosition>,
}

impl Member {
    fn key(&self) -> Key {
        (self.partition.topic_id(), self.partition.id())
    }

    /// The position of the last fetch.
    pub(super) fn requested(&self) -> FetchOffset {
        let none = FetchOffset { offset: Offset::new(-1), last_epoch: LeaderEpoch::NONE };
        self.sent.map_or(none, |sent| FetchOffset { offset: sent.offset, last_epoch: sent.last_epoch })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct FetchPosition {
    offset: Offset,
    last_epoch: LeaderEpoch,
    start: Offset,
    epoch: LeaderEpoch,
    /// The partition's maximum bytes in one response.
    max_bytes: i32,
}

#[derive(Clone, Copy)]
struct Backoff {
    until: Instant,
    pause: Duration,
}

/// A follower's side of a session.
pub struct FollowerSession {
    me: BrokerId,
    broker_epoch: BrokerEpoch,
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
            broker_epoch: BrokerEpoch::new(-1),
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
    pub fn update_members(&mut self, table: &Table, changed: PartitionSet) {
        let broker_epoch = table.epoch();
        if std::mem::replace(&mut self.broker_epoch, broker_epoch) != broker_epoch {
            // Positions sent in an earlier broker epoch don't count in this one.
            let sent = self.members.iter_mut().filter_map(|(key, member)| member.sent.take().map(|_| *key));
            self.left.extend(sent);
            self.joining = self.members.keys().copied().collect();
        }
        for (key, partition) in changed {
            // The change may have removed the cause of a back-off.
            self.backoffs.remove(&key);
            let sent = self.members.remove(&key).and_then(|known| known.sent);
            let (leader, epoch) = partition.leader();
            let is_blocked = || partition.log().failure().is_some() || !partition.may_fetch_in(epoch);
            if leader != self.leader || !table.follows(&partition) || is_blocked() {
                self.left.extend(sent.map(|_| key));
                continue;
            }
            if sent.is_some() {
                self.due.insert(key);
            } else {
                self.joining.push_back(key);
            }
            self.members.insert(key, Member { partition, epoch, sent });
        }
    }

    /// Whether there is nothing to request.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty() && self.left.is_empty()
    }

    /// The next request. It omits partitions that are backing off, not fully flushed, or throttled by
    /// `may_fetch_throttled`.
    pub fn request(&mut self, now: Instant, may_fetch_throttled: impl Fn() -> bool) -> FetchRequest {
        let (mut topics, mut forgotten) = (Vec::new(), Vec::new());
        for (topic, partition) in std::mem::take(&mut self.left) {
            add_forgotten(&mut forgotten, (topic, partition));
        }
        self.due.extend(self.joining.drain(..self.joining.len().min(JOINS_MAX)));
        let mut wait = if self.joining.is_empty() { FETCH_WAIT } else { Duration::ZERO };
        let mut held = BTreeSet::new();
        for key in std::mem::take(&mut self.due) {
            let Some(member) = self.members.get_mut(&key) else { continue };
            let log = member.partition.log();
            let backoff_left = self.backoffs.get(&key).map(|rest| rest.until.saturating_duration_since(now));
            let backoff_left = backoff_left.filter(|left| !left.is_zero());
            let is_throttled = member.partition.is_throttled_here(self.me);
            let is_held_back = backoff_left.is_some() || is_throttled && !may_fetch_throttled();
            let Some(offset) = member.partition.fetch_offset().filter(|_| !is_held_back) else {
                wait = wait.min(backoff_left.unwrap_or(HELD_WAIT));
                // While it is in the session, the leader would resend the same records.
                if member.sent.take().is_some() {
                    add_forgotten(&mut forgotten, key);
                }
                held.insert(key);
                continue;
            };
            let sent = FetchPosition {
                offset,
                last_epoch: log.latest_epoch().unwrap_or(LeaderEpoch::NONE),
                start: log.log_start(),
                epoch: member.epoch,
                max_bytes: if is_throttled { THROTTLED_BYTES } else { PARTITION_BYTES },
            };
            if member.sent != Some(sent) {
                member.sent = Some(sent);
                add_partition(&mut topics, key, sent);
            }
        }
        self.due = held;
        let state = ReplicaState::default()
            .with_replica_id(self.me.raw().into())
            .with_replica_epoch(self.broker_epoch.raw());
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
    pub fn partitions_of(&mut self, response: FetchResponse) -> Vec<(Member, PartitionData)> {
        self.session = response.session_id;
        let mut parts = Vec::new();
        for topic in response.responses {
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

fn add_partition(topics: &mut Vec<FetchTopic>, (topic, partition): Key, sent: FetchPosition) {
    let requested = FetchPartition::default()
        .with_partition(partition.raw())
        .with_current_leader_epoch(sent.epoch.raw())
        .with_fetch_offset(sent.offset.raw())
        .with_last_fetched_epoch(sent.last_epoch.raw())
        .with_log_start_offset(sent.start.raw())
        .with_partition_max_bytes(sent.max_bytes);
    match topics.last_mut().filter(|last| last.topic_id == topic.raw()) {
        Some(last) => last.partitions.push(requested),
        None => {
            topics.push(FetchTopic::default().with_topic_id(topic.raw()).with_partitions(vec![requested]));
        }
    }
}

fn add_forgotten(topics: &mut Vec<ForgottenTopic>, (topic, partition): Key) {
    match topics.last_mut().filter(|last| last.topic_id == topic.raw()) {
        Some(last) => last.partitions.push(partition.raw()),
        None => topics.push(
            ForgottenTopic::default().with_topic_id(topic.raw()).with_partitions(vec![partition.raw()]),
        ),
    }
}

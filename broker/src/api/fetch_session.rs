//! Fetch sessions (KIP-227): a client names its partitions once, and afterwards only those that changed. A
//! session ends with its connection, and a client that reconnects creates another, as after any error.
//!
//! Partitions notify their sessions of new data, so a request's cost depends only on the partitions that
//! changed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use tokio::sync::Mutex;

use super::replicas::Topic;
use crate::partition::Partition;
use crate::partition::waiters::FetchWatch;

/// The most sessions per connection. Clients use one.
const SESSIONS_MAX: usize = 4;

/// How often a follower's last fetch offsets are applied again.
const REPEAT: Duration = Duration::from_secs(2);
/// The most partitions per request for which that is done.
const REPEATED_AT_ONCE: usize = 500;

/// A partition and the position to fetch it from.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub topic: TopicName,
    pub topic_id: TopicId,
    pub partition: PartitionId,
    pub offset: Offset,
    pub max_bytes: usize,
    pub believed: LeaderEpoch,
    pub last_fetched: LeaderEpoch,
    pub log_start: Offset,
}

impl Wanted {
    /// The topic as the client names it.
    pub(super) fn topic(&self) -> Topic<'_> {
        if self.topic_id == TopicId::NONE { Topic::Name(&self.topic) } else { Topic::Id(self.topic_id) }
    }
}

/// A partition of a session.
pub(super) struct Member {
    pub wanted: Wanted,
    pub partition: Option<Arc<Partition>>,
    /// The high watermark and log start offset that were sent last.
    pub told: Option<(Offset, Offset)>,
    /// Identifies this entry in the partition's notifications.
    token: u32,
    is_deferred: bool,
}

/// A partition's key, with the topic by name or by id as the client gave it.
pub(super) type MemberKey = (TopicName, TopicId, PartitionId);

/// One session, or a fetch without one.
pub(super) struct Session {
    pub id: i32,
    pub epoch: i32,
    pub members: BTreeMap<MemberKey, Member>,
    by_token: BTreeMap<u32, MemberKey>,
    next_token: u32,
    /// The partitions to read next.
    pub due: BTreeSet<MemberKey>,
    /// Partitions that didn't fit into a response, the longest waiting first.
    deferred: VecDeque<MemberKey>,
    /// Where the next round of reads starts. It wraps around.
    begins: Bound<MemberKey>,
    /// Partitions without a local replica.
    absent: BTreeSet<MemberKey>,
    pub watch: Arc<FetchWatch>,
    /// Whether the session is a follower's.
    pub follows: bool,
    /// When the last recheck of all partitions ended.
    repeated: Instant,
    /// Where the current recheck continues.
    repeats_from: Bound<MemberKey>,
}

impl Session {
    pub(super) fn new(id: i32) -> Self {
        Self {
            id,
            epoch: 1,
            members: BTreeMap::new(),
            by_token: BTreeMap::new(),
            next_token: 0,
            due: BTreeSet::new(),
            deferred: VecDeque::new(),
            begins: Bound::Unbounded,
            absent: BTreeSet::new(),
            watch: Arc::default(),
            follows: false,
            repeated: Instant::now(),
            repeats_from: Bound::Unbounded,
        }
    }

    /// Adds or updates a partition, and makes it due.
    pub(super) fn set(&mut self, wanted: Wanted, partition: Option<Arc<Partition>>) {
        let key = (wanted.topic.clone(), wanted.topic_id, wanted.partition);
        self.due.insert(key.clone());
        if partition.is_some() {
            self.absent.remove(&key);
        } else {
            self.absent.insert(key.clone());
        }
        if let Some(member) = self.members.get_mut(&key) {
            member.wanted = wanted;
            let same = match (&member.partition, &partition) {
                (Some(a), Some(b)) => Arc::ptr_eq(a, b),
                (None, None) => true,
                _ => false,
            };
            if !same {
                if let Some(partition) = &partition {
                    partition.watch(&self.watch, member.token, self.follows);
                }
                (member.partition, member.told) = (partition, None);
            }
            return;
        }
        let token = self.next_token;
        self.next_token += 1;
        if let Some(partition) = &partition {
            partition.watch(&self.watch, token, self.follows);
        }
        self.by_token.insert(token, key.clone());
        self.members.insert(key, Member { wanted, partition, told: None, token, is_deferred: false });
    }

    pub(super) fn forget(&mut self, key: &MemberKey) {
        self.due.remove(key);
        self.absent.remove(key);
        if let Some(member) = self.members.remove(key) {
            self.by_token.remove(&member.token);
            if let Some(partition) = member.partition {
                partition.unwatch(&self.watch, member.token);
            }
        }
    }

    /// The requested partitions that had no replica here.
    pub(super) fn absent(&self) -> Vec<Wanted> {
        let members = self.absent.iter().filter_map(|key| self.members.get(key));
        members.map(|member| member.wanted.clone()).collect()
    }

    /// Periodically makes the partitions due in which `follower` seems to lag.
    ///
    /// A follower names a partition only when its position changes, yet the leader's record of it can be
    /// stale: a request on a broken connection can arrive after those on the next one. On an idle partition,
    /// nothing else would correct that.
    pub(super) fn repeat(&mut self, follower: BrokerId, now: Instant) {
        if now.duration_since(self.repeated) < REPEAT {
            return;
        }
        let from = std::mem::replace(&mut self.repeats_from, Bound::Unbounded);
        let mut members = self.members.range((from, Bound::Unbounded));
        for (key, member) in members.by_ref().take(REPEATED_AT_ONCE) {
            if member.partition.as_ref().is_none_or(|partition| !partition.is_replicated_to(follower)) {
                self.due.insert(key.clone());
            }
        }
        match members.next() {
            Some((key, _)) => self.repeats_from = Bound::Included(key.clone()),
            None => self.repeated = now,
        }
    }

    /// Starts the next round at the first partition of the request, because some clients rotate their order.
    pub(super) fn begin_with(&mut self, first: MemberKey) {
        self.begins = Bound::Included(first);
    }

    /// Starts the next round after the first partition that had data, so that a busy one can't fill every
    /// response.
    pub(super) fn served_first(&mut self, first: MemberKey) {
        self.begins = Bound::Excluded(first);
    }

    /// The fetch offsets of the due partitions, which include all that the last request named.
    pub(super) fn due_positions(&self) -> impl Iterator<Item = ((TopicId, PartitionId), Offset)> {
        self.due.iter().filter_map(|key| {
            let Member { partition, wanted, .. } = self.members.get(key)?;
            Some(((partition.as_ref()?.topic_id(), wanted.partition), wanted.offset))
        })
    }

    /// Takes the due partitions, in the order of this round.
    pub(super) fn take_due(&mut self) -> impl Iterator<Item = MemberKey> + use<> {
        let mut due = std::mem::take(&mut self.due);
        let mut first = match &self.begins {
            Bound::Unbounded => BTreeSet::new(),
            Bound::Included(at) | Bound::Excluded(at) => due.split_off(at),
        };
        if let Bound::Excluded(at) = &self.begins
            && let Some(last) = first.take(at)
        {
            due.insert(last);
        }
        first.into_iter().chain(due)
    }

    /// Queues a partition for a later response.
    pub(super) fn defer(&mut self, key: &MemberKey) {
        if self.members.get_mut(key).is_some_and(|member| !std::mem::replace(&mut member.is_deferred, true)) {
            self.deferred.push_back(key.clone());
        }
    }

    pub(super) fn next_deferred(&mut self) -> Option<MemberKey> {
        let key = self.deferred.pop_front()?;
        if let Some(member) = self.members.get_mut(&key) {
            member.is_deferred = false;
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

/// The fetch sessions of one connection.
#[derive(Default)]
pub(super) struct FetchSessions {
    open: Mutex<Vec<Arc<Mutex<Session>>>>,
}

impl FetchSessions {
    /// Creates a session, and evicts the oldest if there are too many.
    pub(super) async fn begin(&self, id: i32) -> Arc<Mutex<Session>> {
        let session = Arc::new(Mutex::new(Session::new(id)));
        let mut open = self.open.lock().await;
        if open.len() == SESSIONS_MAX {
            open.remove(0);
        }
        open.push(Arc::clone(&session));
        session
    }

    /// Finds the session of an incremental fetch, and advances its epoch.
    pub(super) async fn resume(&self, id: i32, epoch: i32) -> Result<Arc<Mutex<Session>>, ErrorCode> {
        let open = self.open.lock().await.clone();
        for session in open {
            let mut held = session.lock().await;
            if held.id != id {
                continue;
            }
            if held.epoch != epoch {
                return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
            }
            held.epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
            drop(held);
            return Ok(session);
        }
        Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)
    }

    pub(super) async fn end(&self, id: i32) {
        let mut open = self.open.lock().await;
        let mut kept = Vec::with_capacity(open.len());
        for session in open.drain(..) {
            if session.lock().await.id != id {
                kept.push(session);
            }
        }
        *open = kept;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(partition: i32) -> MemberKey {
        (TopicName::new("t"), TopicId::NONE, PartitionId::new(partition))
    }

    #[test]
    fn what_a_follower_said_is_taken_again_now_and_then() {
        let wanted = Wanted {
            topic: TopicName::new("t"),
            topic_id: TopicId::NONE,
            partition: PartitionId::new(0),
            offset: Offset::new(7),
            max_bytes: 1,
            believed: LeaderEpoch::NONE,
            last_fetched: LeaderEpoch::NONE,
            log_start: Offset::ZERO,
        };
        let (mut session, began) = (Session::new(1), Instant::now());
        for partition in (0..=REPEATED_AT_ONCE as i32).map(PartitionId::new) {
            session.set(Wanted { partition, ..wanted.clone() }, None);
        }
        let mut looked_at = |after| {
            session.take_due().for_each(drop);
            session.repeat(BrokerId::new(2), began + after);
            session.take_due().count()
        };
        assert_eq!(looked_at(REPEAT / 2), 0);
        assert_eq!([REPEAT * 2; 3].map(&mut looked_at), [REPEATED_AT_ONCE, 1, 0]);
        assert_eq!(looked_at(REPEAT * 3), REPEATED_AT_ONCE);
    }

    #[test]
    fn everybody_is_first_in_turn() {
        let mut session = Session::new(1);
        let order = |session: &mut Session| {
            session.due.extend((0..4).map(key));
            let due: Vec<i32> = session.take_due().map(|(_, _, partition)| partition.raw()).collect();
            session.served_first(key(due[0]));
            due
        };
        assert_eq!(order(&mut session), [0, 1, 2, 3]);
        assert_eq!(order(&mut session), [1, 2, 3, 0]);
        session.begin_with(key(3));
        assert_eq!(order(&mut session), [3, 0, 1, 2]);
        assert_eq!(order(&mut session), [0, 1, 2, 3], "after the last comes the first");
    }
}

//! Fetch sessions (KIP-227): a client names its partitions once, and afterwards only what changed. A session
//! belongs to its connection and goes with it; a client that reconnects begins another, as it does after any error.
//!
//! The session stays registered with its partitions, which tell it when there is more to see: a request costs what
//! moved, not what there is. Called by `fetch`.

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

/// Sessions of one connection: clients have one.
const SESSIONS_MAX: usize = 4;

/// How often a follower's last fetch offsets are applied again.
const REPEAT: Duration = Duration::from_secs(2);
/// For so many partitions per request.
const REPEATED_AT_ONCE: usize = 500;

/// A partition that a fetch wants.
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
    /// The high watermark and the log start that were told last.
    pub told: Option<(Offset, Offset)>,
    /// The number that the partition knows this member by.
    token: u32,
    is_deferred: bool,
}

/// A member's key, with the topic by name or by id as the client gave it.
pub(super) type MemberKey = (TopicName, TopicId, PartitionId);

/// One session, or a fetch without one.
pub(super) struct Session {
    pub id: i32,
    pub epoch: i32,
    pub members: BTreeMap<MemberKey, Member>,
    by_token: BTreeMap<u32, MemberKey>,
    next_token: u32,
    /// Members that are to be looked at.
    pub due: BTreeSet<MemberKey>,
    /// Members that found no place in a response, the longest waiting first.
    deferred: VecDeque<MemberKey>,
    /// Where the next look begins, and goes round.
    begins: Bound<MemberKey>,
    /// Members whose partition isn't here.
    absent: BTreeSet<MemberKey>,
    pub watch: Arc<FetchWatch>,
    /// Whether a broker asks, that copies what is appended.
    pub follows: bool,
    /// When all of its members were looked at last.
    repeated: Instant,
    /// Where that goes on.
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

    /// Takes up what a request says of a partition. It is looked at in this request.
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

    /// Forgets a partition.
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

    /// Has the members looked at now and then in which `follower` seems to lag. It names a partition only when it has something new to
    /// say of it, and what its leader knows may be older all the same: a request on a connection that was cut off can
    /// arrive after those on the next one. Where nothing is written any more, nothing else would put that right.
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

    /// Begins with this member at the next look: the first that the client named, for some take turns in their requests.
    pub(super) fn begin_with(&mut self, first: MemberKey) {
        self.begins = Bound::Included(first);
    }

    /// Records the first member that had data. The next read starts after it: a response is limited in size,
    /// and a member that always has more would leave none to the others.
    pub(super) fn served_first(&mut self, first: MemberKey) {
        self.begins = Bound::Excluded(first);
    }

    /// The fetch offsets of the members that are due, which include all that the last request named.
    pub(super) fn due_positions(&self) -> impl Iterator<Item = ((TopicId, PartitionId), Offset)> {
        self.due.iter().filter_map(|key| {
            let Member { partition, wanted, .. } = self.members.get(key)?;
            Some(((partition.as_ref()?.topic_id(), wanted.partition), wanted.offset))
        })
    }

    /// The members that are to be looked at, in their turn.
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

    /// Queues a member for a later response.
    pub(super) fn defer(&mut self, key: &MemberKey) {
        if self.members.get_mut(key).is_some_and(|member| !std::mem::replace(&mut member.is_deferred, true)) {
            self.deferred.push_back(key.clone());
        }
    }

    /// The member that has waited longest for a place.
    pub(super) fn next_deferred(&mut self) -> Option<MemberKey> {
        let key = self.deferred.pop_front()?;
        if let Some(member) = self.members.get_mut(&key) {
            member.is_deferred = false;
        }
        Some(key)
    }

    /// Notes which partitions have moved; whether any has.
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
    /// Begins a session, whose id is the caller's draw; the oldest gives way.
    pub(super) async fn begin(&self, id: i32) -> Arc<Mutex<Session>> {
        let session = Arc::new(Mutex::new(Session::new(id)));
        let mut open = self.open.lock().await;
        if open.len() == SESSIONS_MAX {
            open.remove(0);
        }
        open.push(Arc::clone(&session));
        session
    }

    /// The session that a request goes on with.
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

    /// Ends a session.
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

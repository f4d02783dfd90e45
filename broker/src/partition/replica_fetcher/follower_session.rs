//! A follower's side of an incremental fetch session (KIP-227) with one leader (decision 0044).
//!
//! Each partition that follows this leader is a *member* of the session, and cycles through these steps:
//!
//! 1. The member waits until its whole log is flushed, and until any backoff or throttle has passed.
//! 2. A request *starts* the member's *stream* at the log end. The leader validates that position.
//! 3. Each response continues where the previous response ended. Later requests only *report* the flushed
//!    end.
//! 4. Anything else ends the stream, such as an error, a truncation or a new epoch. The next request tells
//!    the leader to forget the partition, which returns to step 1.
//!
//! # Why this is safe
//!
//! **The leader counts only records that are on this disk.** The leader acknowledges records by the
//! follower's fetch offset. That offset never exceeds the flushed end, which is read from the log for each
//! start and each report. (In a topic that exposes appended records, appended counts as flushed.)
//!
//! **A response is applied only to the log that it continues.** Several requests are in flight, so responses
//! still arrive after their stream has ended. Responses arrive in the order of the requests, and a stream
//! ignores the responses to requests before its start. Besides, `FollowerLog::reconcile` checks the leader
//! epoch and the log end before each append or truncation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use loggos_limits::Backoff;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId, TopicId};
use loggos_protocol::kafka::messages::fetch_request::{
    FetchPartition, FetchTopic, ForgottenTopic, ReplicaState,
};
use loggos_protocol::kafka::messages::fetch_response::PartitionData;
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};

use super::assignment::FetcherAssignment;
use super::catch_up::{CatchUp, CatchUpPosition};
use super::follower_window::{FetchUpdate, FetchWindow};
use crate::partition::changes::ReplicaMap;
use crate::partition::divergence::FetchOffset;
use crate::partition::{Partition, ReplicaManager, pipelining};
use crate::planted::Bug;

/// The retry interval of a partition that waits for a flush or for the replication throttle.
const HELD_WAIT: Duration = Duration::from_millis(20);
/// The backoff after a partition's failed fetch, for example from a broker that has yet to learn of its
/// election.
const BACKOFF: Backoff = Backoff::from_millis(5, 320);
/// The fetch's `partition_max_bytes`: large enough for a response to make up for the bytes that the previous
/// response left unused.
const PARTITION_BYTES: i32 = 2 << 20;
/// The maximum bytes of a throttled partition, small enough for an even rate.
const THROTTLED_BYTES: i32 = 256 << 10;
/// The most streams that one fetch starts, so that the request blocks neither broker's thread for long.
const STARTS_MAX: usize = 1000;

type Key = (TopicId, PartitionId);

/// A partition that follows this session's leader.
struct SessionPartition {
    partition: Arc<Partition>,
    /// The leader epoch in which the partition became a member. A new epoch replaces the member.
    epoch: LeaderEpoch,
    /// `None` while the partition waits to start.
    stream: Option<FetchStream>,
    /// Delays the next start after a failed fetch, or after a step of a catch-up.
    backoff: Option<Retry>,
    /// The time under which [`FollowerSession`] lists this member in `held`.
    held_until: Option<Instant>,
    catch_up: CatchUp,
}

/// A partition's uninterrupted sequence of responses, from the request that adds the partition to the
/// leader's session until the request that removes it.
#[derive(Clone, Copy)]
struct FetchStream {
    /// The number of the request that started this stream. Earlier responses are about an earlier stream.
    first_request: u64,
    started_at: Instant,
    /// The log end when the stream started.
    start: FetchOffset,
    /// Where the records of the next response belong.
    next: FetchOffset,
    pace: FetchPace,
    /// The fetch offset and log start offset that were sent last.
    reported: (Offset, Offset),
}

/// How much the leader sends after a stream's start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FetchPace {
    /// Responses continue until the stream ends.
    ReadAhead,
    /// One small response and then a pause, for a replica that catches up on a busy broker.
    Yielding,
    /// One small response, whenever the replication throttle allows a start.
    Throttled,
}

#[derive(Clone, Copy)]
struct Retry {
    until: Instant,
    /// The length of this backoff, from which the next backoff grows.
    pause: Duration,
}

/// One partition's data in a fetch response, with the positions of the partition's stream.
pub struct ReplicaFetchData {
    pub partition: Arc<Partition>,
    pub(crate) epoch: LeaderEpoch,
    /// The position that the leader has compared with its log.
    pub(crate) start: FetchOffset,
    /// The position at which the response's records are appended.
    pub(crate) next: FetchOffset,
    pub(crate) data: PartitionData,
}

/// The result of applying a [`ReplicaFetchData`] to the follower's log.
pub enum FollowerAppendResult {
    /// The response had no records for the partition.
    Empty,
    Appended {
        bytes: usize,
        high_watermark: Offset,
    },
    /// The stream must start again: the log was truncated, or doesn't end where the leader assumes.
    Restart,
    Failed,
}

/// The follower's side of an incremental fetch session.
pub struct FollowerSession {
    me: BrokerId,
    broker_epoch: BrokerEpoch,
    leader: BrokerId,
    /// 0 until the leader's first response assigns an id.
    session_id: i32,
    /// The session epoch of the next request.
    session_epoch: i32,
    share: FetcherAssignment,
    window: FetchWindow,
    members: BTreeMap<Key, SessionPartition>,
    /// Members whose flushed end may have changed.
    to_report: BTreeSet<Key>,
    /// Members that may be able to start. `start` skips keys that have a stream or are no members any more.
    starting: VecDeque<Key>,
    /// Members that can't start yet, ordered by the time of their next attempt.
    held: BTreeSet<(Instant, Key)>,
    /// Partitions to remove from the leader's session with the next request.
    to_forget: Vec<Key>,
    /// The pending flushes. Each yields the partition, and the bytes to release from the window.
    flushes: FuturesUnordered<BoxFuture<'static, (Key, usize)>>,
}

impl FollowerSession {
    /// A session of broker `me` with `leader`, on a new connection. An idle session fetches once per
    /// `idle_interval`.
    pub fn new(me: BrokerId, leader: BrokerId, idle_interval: Duration) -> Self {
        Self::of_share(me, leader, idle_interval, FetcherAssignment::ALL)
    }

    pub(super) fn of_share(
        me: BrokerId,
        leader: BrokerId,
        idle_interval: Duration,
        share: FetcherAssignment,
    ) -> Self {
        Self {
            me,
            broker_epoch: BrokerEpoch::new(-1),
            leader,
            session_id: 0,
            session_epoch: 0,
            share,
            window: FetchWindow::new(idle_interval, share.window_bytes),
            members: BTreeMap::new(),
            to_report: BTreeSet::new(),
            starting: VecDeque::new(),
            held: BTreeSet::new(),
            to_forget: Vec::new(),
            flushes: FuturesUnordered::new(),
        }
    }

    /// Adds the `changed` partitions that now follow this leader, and removes the other changed partitions.
    pub fn update_members(&mut self, table: &ReplicaManager, changed: ReplicaMap) {
        let broker_epoch = table.epoch();
        if self.broker_epoch != broker_epoch {
            self.broker_epoch = broker_epoch;

            // Positions sent in an earlier broker epoch don't count in this one, so all streams start again.
            for (key, member) in &mut self.members {
                if member.stream.is_some() {
                    member.stream = None;
                    self.to_forget.push(*key);
                }
            }
            self.starting = self.members.keys().copied().collect();
        }

        for (key, partition) in changed {
            let (leader, epoch) = partition.replica.leader();
            let is_blocked =
                || partition.log().failure().is_some() || !partition.follower.may_fetch_in(epoch);
            let is_ours =
                leader == self.leader && self.share.contains(table.dirs().of(partition.log()).index, key);
            let follows = is_ours && table.follows(&partition) && !is_blocked();

            // A stream continues only for the same replica, in the same leader epoch and at the same pace.
            let known = self.members.remove(&key);
            let catch_up = known.as_ref().map(|known| known.catch_up).unwrap_or_default();
            if let Some(known) = known
                && let Some(stream) = known.stream
            {
                let is_same = Arc::ptr_eq(&known.partition, &partition) && known.epoch == epoch;
                if follows && is_same && stream.pace == self.pace_of(&known) {
                    // A new config may ask for a flush that nobody waited for so far.
                    self.await_flush(&partition, 0);
                    self.members.insert(key, known);
                    self.to_report.insert(key);
                    continue;
                }
                self.to_forget.push(key);
            }

            if follows {
                // The change may have removed the cause of a backoff.
                self.members.insert(
                    key,
                    SessionPartition {
                        partition,
                        epoch,
                        stream: None,
                        backoff: None,
                        held_until: None,
                        catch_up,
                    },
                );
                self.starting.push_back(key);
            }
        }
    }

    fn pace_of(&self, SessionPartition { partition, catch_up, .. }: &SessionPartition) -> FetchPace {
        if partition.follower.is_throttled(self.me) {
            FetchPace::Throttled
        } else if catch_up.is_yielding() {
            FetchPace::Yielding
        } else {
            FetchPace::ReadAhead
        }
    }

    /// The next request, if one is due. After `None`, one can become due by a response, a
    /// [flush](Self::flushed), a change of the members, or [with time](Self::retry_at).
    pub fn request(&mut self, now: Instant, may_fetch_throttled: impl Fn() -> bool) -> Option<FetchRequest> {
        // Collect the flushes that have completed, without waiting for others.
        self.flushed().now_or_never();

        while let Some((until, key)) = self.held.first().copied()
            && until <= now
        {
            self.held.pop_first();
            self.starting.push_back(key);
        }

        if !self.window.is_open() || (self.members.is_empty() && self.to_forget.is_empty()) {
            return None;
        }

        let mut topics = Vec::new();
        for key in std::mem::take(&mut self.to_report) {
            if let Some(report) = self.members.get_mut(&key).and_then(SessionPartition::report) {
                add_partition(&mut topics, key, report);
            }
        }
        let mut news = if topics.is_empty() && self.to_forget.is_empty() {
            FetchUpdate::None
        } else {
            FetchUpdate::Reports
        };

        let mut room = if self.starting.is_empty() || !self.window.may_start() { 0 } else { STARTS_MAX };
        while room > 0
            && let Some(key) = self.starting.pop_front()
        {
            if let Some(start) = self.start(key, now, &may_fetch_throttled) {
                add_partition(&mut topics, key, start);
                news = FetchUpdate::Starts;
                room -= 1;
            }
        }

        // The window declines only requests that report and start nothing, so no report or start is lost
        // here.
        let terms = self.window.send(news, now);
        debug_assert!(terms.is_some() || news == FetchUpdate::None, "a report or a start is never sent");
        let terms = terms?;

        // The leader removes forgotten partitions first, so one request can end a stream and start the next.
        let mut forgotten = Vec::new();
        for key in self.to_forget.drain(..) {
            add_forgotten(&mut forgotten, key);
        }

        let state = ReplicaState::default()
            .with_replica_id(self.me.raw().into())
            .with_replica_epoch(self.broker_epoch.raw());
        let mut request = FetchRequest::default()
            .with_replica_state(state)
            .with_max_wait_ms(i32::try_from(terms.max_wait.as_millis()).unwrap_or(i32::MAX))
            .with_min_bytes(terms.min_bytes)
            .with_max_bytes(terms.max_bytes)
            .with_session_id(self.session_id)
            .with_session_epoch(self.session_epoch)
            .with_topics(topics)
            .with_forgotten_topics_data(forgotten);
        terms.header.add_to(&mut request);

        self.session_epoch = if self.session_epoch == i32::MAX { 1 } else { self.session_epoch + 1 };
        Some(request)
    }

    /// Starts a member's stream, unless the member is backing off, throttled or not fully flushed.
    fn start(
        &mut self,
        key: Key,
        now: Instant,
        may_fetch_throttled: impl Fn() -> bool,
    ) -> Option<FetchPartition> {
        let member = self.members.get(&key)?;
        if member.stream.is_some() {
            return None;
        }
        let pace = self.pace_of(member);

        let member = self.members.get_mut(&key)?;
        if let Some(until) = member.held_until.take() {
            self.held.remove(&(until, key));
        }

        let backoff_end = member.backoff.map(|backoff| backoff.until).filter(|until| *until > now);
        let is_held = backoff_end.is_some() || (pace == FetchPace::Throttled && !may_fetch_throttled());
        let start = match member.partition.follower.start_position() {
            Some(start) if !is_held => start,
            _ => {
                let until = backoff_end.unwrap_or(now + HELD_WAIT);
                member.held_until = Some(until);
                self.held.insert((until, key));
                return None;
            }
        };

        let reported = (start.offset, member.partition.log().log_start());
        let stream = FetchStream {
            first_request: self.window.next_request(),
            started_at: now,
            start,
            next: start,
            pace,
            reported,
        };
        member.stream = Some(stream);

        let mut entry = member.entry(&stream, start.last_epoch);
        pipelining::mark_start(&mut entry, pace == FetchPace::ReadAhead);
        Some(entry)
    }

    /// Waits until a log has flushed records of this session. Cancel-safe.
    pub async fn flushed(&mut self) {
        let flushed = poll_fn(|task| {
            let mut any = Poll::Pending;
            while let Poll::Ready(Some((key, bytes))) = self.flushes.poll_next_unpin(task) {
                self.window.flushed(bytes);
                if self.members.get(&key).is_some_and(|member| member.stream.is_none()) {
                    self.starting.push_back(key);
                } else {
                    self.to_report.insert(key);
                }
                any = Poll::Ready(());
            }
            any
        });
        // Bypass Tokio's yield budget, so that all partitions of one flush are reported in one request.
        tokio::task::unconstrained(flushed).await;
    }

    /// For how long the leader may hold an empty response back; zero unless this follower is idle.
    pub fn idle_wait(&self) -> Duration {
        self.window.idle_wait()
    }

    /// When a request may become due without any event.
    pub fn retry_at(&self) -> Option<Instant> {
        self.held.first().map(|(until, _)| *until)
    }

    /// The response's partitions that belong to current streams. The caller must pass their outcomes to
    /// [`applied`](Self::applied) before any other call.
    pub fn parts_of(&mut self, response: FetchResponse, now: Instant) -> Vec<ReplicaFetchData> {
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let record_bytes =
            partitions.filter_map(|data| data.records.as_ref()).map(|records| records.len()).sum();
        let request = self.window.receive(!response.responses.is_empty(), record_bytes, now);
        self.session_id = response.session_id;

        let mut parts = Vec::new();
        for topic in response.responses {
            for data in topic.partitions {
                let key = (TopicId::new(topic.topic_id), PartitionId::new(data.partition_index));
                if let Some(SessionPartition { partition, epoch, stream: Some(stream), .. }) =
                    self.members.get(&key)
                    && stream.first_request <= request
                {
                    let FetchStream { start, next, .. } = *stream;
                    parts.push(ReplicaFetchData {
                        partition: Arc::clone(partition),
                        epoch: *epoch,
                        start,
                        next,
                        data,
                    });
                }
            }
        }
        parts
    }

    /// Records the outcome of each partition of a response. `is_busy` tells whether background work on a
    /// device has to yield.
    pub fn applied(
        &mut self,
        outcomes: Vec<(Arc<Partition>, FollowerAppendResult)>,
        now: Instant,
        is_busy: impl Fn(loggos_scheduler::Device) -> bool,
    ) {
        for (partition, outcome) in outcomes {
            let key = (partition.topic_id(), partition.id());
            if let FollowerAppendResult::Appended { bytes, .. } = outcome {
                let unflushed = self.await_flush(&partition, bytes);
                self.window.appended(unflushed);
            }

            let Some(member) = self.members.get_mut(&key) else { continue };
            let Some(stream) = &mut member.stream else { continue };
            // Only consecutive failures make the backoff grow.
            let last_backoff = member.backoff.take();
            let pause = last_backoff.map_or(BACKOFF.first, |last| BACKOFF.after(last.pause));

            if stream.pace == FetchPace::Throttled {
                member.catch_up = CatchUp::default();
            } else if let FollowerAppendResult::Appended { high_watermark, .. } = outcome {
                // Each step of a yielding catch-up takes a round trip, which is too slow on a high-latency
                // link.
                let should_yield = || {
                    !self.window.is_far()
                        && !partition.replica.is_in_sync()
                        && is_busy(partition.log().device())
                };
                let position = CatchUpPosition { log_end: partition.log().log_end(), high_watermark };
                member.catch_up = member.catch_up.after(position, should_yield);
            }

            // Only an empty response, or records at the pace `ReadAhead`, let the stream continue.
            match outcome {
                FollowerAppendResult::Empty => {}
                FollowerAppendResult::Appended { bytes, .. } if member.catch_up.is_yielding() => {
                    let device = partition.log().device();
                    let until =
                        now + loggos_scheduler::pause_after(device, now - stream.started_at, bytes, None);
                    member.stream = None;
                    member.backoff = Some(Retry { until, pause: BACKOFF.first });
                }
                FollowerAppendResult::Appended { .. } if stream.pace == FetchPace::ReadAhead => {
                    stream.next = partition.follower.end_position();
                }
                FollowerAppendResult::Appended { .. } | FollowerAppendResult::Restart => member.stream = None,
                FollowerAppendResult::Failed => {
                    member.stream = None;
                    member.backoff = Some(Retry { until: now + pause, pause });
                }
            }

            if member.stream.is_some() {
                self.to_report.insert(key);
            } else {
                self.to_forget.push(key);
                self.starting.push_back(key);
            }
        }
    }

    /// Requests a flush up to the partition's log end, after which [`Self::flushed`] completes. Returns how
    /// many of `bytes` count against the window meanwhile.
    fn await_flush(&self, partition: &Partition, bytes: usize) -> usize {
        let is_flushed = partition.follower.reportable_end() >= partition.log().log_end();
        if is_flushed {
            return 0;
        }
        let Some(flushed) = partition.replica.flushed() else { return 0 };

        let key = (partition.topic_id(), partition.id());
        // The flush's result is ignored, because the reported offset is read from the log.
        self.flushes.push(flushed.map(move |_| (key, bytes)).boxed());
        bytes
    }
}

impl SessionPartition {
    /// The fetch entry that reports a new flushed end or log start to the leader, if either has changed.
    fn report(&mut self) -> Option<FetchPartition> {
        let mut stream = self.stream?;
        let flushed = self.partition.follower.reportable_end();
        let log_start = self.partition.log().log_start();
        // Only the records that this stream has reached are known to match the leader's.
        let fetch_offset = flushed.min(stream.next.offset);
        if stream.reported == (fetch_offset, log_start) {
            return None;
        }
        stream.reported = (fetch_offset, log_start);

        let last_epoch = if fetch_offset == stream.next.offset {
            stream.next.last_epoch
        } else {
            self.partition.log().epoch_of(fetch_offset.plus(-1)).unwrap_or(LeaderEpoch::NONE)
        };

        // Check the epoch last: only a later leader can have replaced the records that were read above.
        if self.partition.replica.leader().1 != self.epoch {
            return None;
        }

        self.stream = Some(stream);
        Some(self.entry(&stream, last_epoch))
    }

    fn entry(&self, stream: &FetchStream, last_epoch: LeaderEpoch) -> FetchPartition {
        let (offset, log_start) = stream.reported;
        let FetchOffset { offset, last_epoch } = if Bug::ReportsUnflushedRecords.is_planted() {
            self.partition.follower.end_position()
        } else {
            FetchOffset { offset, last_epoch }
        };

        FetchPartition::default()
            .with_partition(self.partition.id().raw())
            .with_current_leader_epoch(self.epoch.raw())
            .with_fetch_offset(offset.raw())
            .with_last_fetched_epoch(last_epoch.raw())
            .with_log_start_offset(log_start.raw())
            .with_partition_max_bytes(match stream.pace {
                FetchPace::ReadAhead => PARTITION_BYTES,
                FetchPace::Yielding | FetchPace::Throttled => THROTTLED_BYTES,
            })
    }
}

fn add_partition(topics: &mut Vec<FetchTopic>, (topic, _): Key, entry: FetchPartition) {
    match topics.last_mut().filter(|last| last.topic_id == topic.raw()) {
        Some(last) => last.partitions.push(entry),
        None => topics.push(FetchTopic::default().with_topic_id(topic.raw()).with_partitions(vec![entry])),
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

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
/// The fetch's `partition_max_bytes`. The leader adds the bytes that one response leaves unused to the next
/// response's limit, so this limit is large enough for such a response.
const PARTITION_BYTES: i32 = 2 << 20;
/// The `partition_max_bytes` of a throttled partition, or of a partition that catches up with pauses. Small,
/// so that the rate is even.
const THROTTLED_BYTES: i32 = 256 << 10;
/// The most partitions that one request adds to the fetch session, so that the request blocks neither
/// broker's thread for long.
const STARTS_MAX: usize = 1000;

type Key = (TopicId, PartitionId);

/// A partition that follows this session's leader.
struct SessionPartition {
    partition: Arc<Partition>,
    /// The leader epoch in which the partition joined this fetch session. A new epoch replaces this entry.
    epoch: LeaderEpoch,
    /// The state of the ongoing fetch; `None` while the partition waits to be added to the leader's session.
    stream: Option<FetchStream>,
    /// Delays adding the partition to the leader's session again, after a failed fetch, or as the pause
    /// between two fetches of a slow catch-up.
    backoff: Option<Retry>,
    /// While the partition has to wait before fetching: the time of its next attempt, which is also its key
    /// in the `held` set of [`FollowerSession`].
    held_until: Option<Instant>,
    catch_up: CatchUp,
}

/// A partition's uninterrupted sequence of responses, from the request that adds the partition to the
/// leader's session until the request that removes it.
#[derive(Clone, Copy)]
struct FetchStream {
    /// The number of the request that added the partition to the leader's session. Responses to earlier
    /// requests are outdated for this partition, and are ignored.
    first_request: u64,
    started_at: Instant,
    /// The log end, with its leader epoch, when the partition was added to the leader's session.
    start: FetchOffset,
    /// Where the records of the next response belong.
    next: FetchOffset,
    pace: FetchPace,
    /// The fetch offset and log start offset that were sent last.
    reported: (Offset, Offset),
}

/// How much the leader sends after a request has added a partition to the fetch session.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FetchPace {
    /// Each response continues where the previous response ended, until the partition leaves the session.
    ReadAhead,
    /// One small response and then a pause, for a replica that catches up on a busy broker.
    Yielding,
    /// One small response each time that the replication throttle allows a fetch.
    Throttled,
}

#[derive(Clone, Copy)]
struct Retry {
    until: Instant,
    /// The length of this backoff, from which the next backoff grows.
    pause: Duration,
}

/// One partition's data in a fetch response, with the log positions that the follower needs to apply the
/// data.
pub struct ReplicaFetchData {
    pub partition: Arc<Partition>,
    pub(crate) epoch: LeaderEpoch,
    /// The fetch offset with which the partition was added to the session. The leader has checked only this
    /// position for divergence.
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
    /// The partition must be fetched anew from its log end: the log was truncated, or doesn't end where the
    /// leader assumes.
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
    /// The partitions whose flushed end may have changed, and so may have to be reported in the next request.
    to_report: BTreeSet<Key>,
    /// The partitions to add to the leader's session as soon as they may fetch. Entries can be outdated:
    /// `start` skips partitions that are already being fetched, or no longer follow this leader.
    starting: VecDeque<Key>,
    /// The partitions that must wait for a backoff, the throttle or a flush before fetching, ordered by the
    /// time of their next attempt.
    held: BTreeSet<(Instant, Key)>,
    /// Partitions to remove from the leader's session with the next request.
    to_forget: Vec<Key>,
    /// The pending flushes of appended records. Each yields the partition, and the bytes to subtract from the
    /// unflushed bytes in `window`.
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

            // This broker has registered again. The leader doesn't count fetch offsets from the earlier
            // broker epoch, so remove every partition from the leader's session, and add it again.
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

            // Keep the partition in the leader's session only if its replica object, leader epoch and
            // `FetchPace` (throttled or not) are unchanged. Otherwise remove the partition, and add it again
            // below.
            let known = self.members.remove(&key);
            let catch_up = known.as_ref().map(|known| known.catch_up).unwrap_or_default();
            if let Some(known) = known
                && let Some(stream) = known.stream
            {
                let is_same = Arc::ptr_eq(&known.partition, &partition) && known.epoch == epoch;
                if follows && is_same && stream.pace == self.pace_of(&known) {
                    // Wait for the flush of any unflushed records. A config change may have made the flush
                    // necessary before they can be reported to the leader.
                    self.await_flush(&partition, 0);
                    self.members.insert(key, known);
                    self.to_report.insert(key);
                    continue;
                }
                self.to_forget.push(key);
            }

            if follows {
                // Begin without a backoff, since the partition's change may have removed the cause of earlier
                // failures.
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

    /// The next fetch request, if one is due. After `None`, a request can become due by a response, a
    /// [flush](Self::flushed), a change of the partitions, or [with time](Self::retry_at).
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

        // Flow control refuses a request only if the request has no news: no fetch offset to report, and no
        // partition to add or remove. So returning here loses nothing that was collected above.
        let terms = self.window.send(news, now);
        debug_assert!(terms.is_some() || news == FetchUpdate::None, "a report or a start is never sent");
        let terms = terms?;

        // The leader removes the forgotten partitions before it adds any, so one request can remove a
        // partition and add it again.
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

    /// Returns the request entry that adds a partition to the leader's session, at the partition's log end.
    /// If the partition is backing off, throttled or not fully flushed, schedules another attempt instead.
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

    /// For how long the leader may delay an empty response; zero unless this follower has had nothing to copy
    /// for a while.
    pub fn idle_wait(&self) -> Duration {
        self.window.idle_wait()
    }

    /// The earliest time at which a waiting partition may try to fetch again, which may make a request due.
    pub fn retry_at(&self) -> Option<Instant> {
        self.held.first().map(|(until, _)| *until)
    }

    /// Splits a response by partition, dropping the data of partitions that have left the session or were
    /// added again since the request. The caller applies the data to the logs, and must pass the outcomes to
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

    /// Records the outcome of each partition of a response. `is_busy` tells whether a disk is so busy that a
    /// lagging replica on it should pause between fetches.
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
                // A lagging replica on a busy disk fetches in small steps with pauses. But each step takes a
                // round trip, which is too slow on a high-latency link.
                let should_yield = || {
                    !self.window.is_far()
                        && !partition.replica.is_in_sync()
                        && is_busy(partition.log().device())
                };
                let position = CatchUpPosition { log_end: partition.log().log_end(), high_watermark };
                member.catch_up = member.catch_up.after(position, should_yield);
            }

            // The partition stays in the leader's session after an empty response, or after records with
            // `FetchPace::ReadAhead`. Otherwise `stream` is cleared, so that the partition is removed and
            // later added again.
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

    /// Requests a flush up to the partition's log end, after which [`Self::flushed`] completes. `bytes` were
    /// just appended. Returns how many of them count as unflushed for flow control: all, or 0 if no flush is
    /// needed.
    fn await_flush(&self, partition: &Partition, bytes: usize) -> usize {
        let is_flushed = partition.follower.reportable_end() >= partition.log().log_end();
        if is_flushed {
            return 0;
        }
        let Some(flushed) = partition.replica.flushed() else { return 0 };

        let key = (partition.topic_id(), partition.id());
        // The flush's result is ignored, because the offset that is reported to the leader is read from the
        // log, and so stays behind if the flush fails.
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
        // Report no offset beyond the records that this session has fetched, because only those are known to
        // match the leader's log.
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

        // Check the leader epoch after reading the offsets above. Only under a later leader can those records
        // have been truncated, so an unchanged epoch proves the report valid.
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

//! Members of groups as bare requests: no client's threads or timers are measured, and thousands fit into a
//! process. The same for every broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use futures::StreamExt;
use loggos_client::{ClientError, Connection};
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::kafka::messages::consumer_group_heartbeat_request::TopicPartitions;
use loggos_protocol::kafka::messages::join_group_request::JoinGroupRequestProtocol;
use loggos_protocol::kafka::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use loggos_protocol::kafka::messages::sync_group_request::SyncGroupRequestAssignment;
use loggos_protocol::kafka::messages::{
    self, ConsumerGroupHeartbeatRequest, FindCoordinatorRequest, HeartbeatRequest, JoinGroupRequest,
    JoinGroupResponse, MetadataRequest, OffsetCommitRequest, SyncGroupRequest,
};
use loggos_protocol::kafka::{ErrorCode, StrBytes, consumer_protocol};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::load::{Latencies, latencies};

/// No request waits longer.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The session timeout, long enough for a JVM broker.
const SESSION_MS: i32 = 45_000;
/// The rebalance timeout.
const REBALANCE_MS: i32 = 120_000;
/// The one protocol that members offer.
const PROTOCOL: &str = "range";
/// The back-off before a retry.
const BACKOFF: Duration = Duration::from_millis(20);

/// Committed offsets grow across loads, as a consumer's do.
static NEXT_OFFSET: AtomicI64 = AtomicI64::new(1);

/// Why a load ended early.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn group_id(group: &str) -> messages::GroupId {
    messages::GroupId(text(group))
}

/// A connection to the one broker.
pub async fn open(bootstrap: &str) -> Result<Connection, ClientError> {
    Connection::open(bootstrap, "bench", tokio::time::Instant::now() + TIMEOUT).await
}

/// Waits until the broker coordinates the group, by committing an offset.
pub async fn ready(connection: &Connection, group: &str, topic: &str) -> Result<(), Failure> {
    let began = Instant::now();
    let mut output = ErrorCode::NONE;
    while began.elapsed() < TIMEOUT {
        let request =
            FindCoordinatorRequest::default().with_key_type(0).with_coordinator_keys(vec![text(group)]);
        let found = connection.call_at(&request, 4, TIMEOUT).await?;
        if found.coordinators.first().is_some_and(|one| one.error_code == 0) {
            output = commit(connection, group, topic, 0).await?;
            if output == ErrorCode::NONE {
                return Ok(());
            }
        }
        tokio::time::sleep(BACKOFF).await;
    }
    Err(format!("nobody runs group '{group}': {output}").into())
}

/// Commits one offset without being a member, and returns the error code.
async fn commit(
    connection: &Connection,
    group: &str,
    topic: &str,
    partition: i32,
) -> Result<ErrorCode, ClientError> {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_offset(NEXT_OFFSET.fetch_add(1, Ordering::Relaxed))
        .with_committed_metadata(Some(StrBytes::default()));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(messages::TopicName(text(topic)))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(group_id(group))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    let response = connection.call_at(&request, 8, TIMEOUT).await?;
    let code = response.topics.first().and_then(|topic| topic.partitions.first());
    Ok(ErrorCode::new(code.map_or(0, |partition| partition.error_code)))
}

/// A load of offset commits.
#[derive(Clone, Copy, Debug)]
pub struct CommitLoad {
    /// The groups that take turns.
    pub groups: usize,
    /// Commits in flight, each for its own partition.
    pub in_flight: usize,
    /// The connections that they share.
    pub connections: usize,
}

/// Runs a load for `time`.
pub async fn commits(
    bootstrap: &str,
    topic: &str,
    load: CommitLoad,
    time: Duration,
) -> Result<Latencies, Failure> {
    let CommitLoad { groups, in_flight, .. } = load;
    let mut connections = Vec::new();
    for _ in 0..load.connections {
        connections.push(Arc::new(open(bootstrap).await?));
    }
    // Each group commits once beforehand, so that the common case is measured.
    let each = (0..groups).map(|group| {
        let connection = Arc::clone(&connections[group % connections.len()]);
        async move { ready(&connection, &format!("commits-{group}"), topic).await }
    });
    let all: Vec<_> = futures::stream::iter(each).buffer_unordered(64).collect().await;
    all.into_iter().collect::<Result<(), Failure>>()?;
    let end = Instant::now() + time;
    let mut running = Vec::new();
    for (task, connection) in connections.into_iter().cycle().take(in_flight).enumerate() {
        let topic = topic.to_owned();
        running.push(tokio::spawn(async move {
            let (mut all, mut turn) = (latencies(), task);
            while Instant::now() < end {
                let (group, partition) = (format!("commits-{}", turn % groups), task as i32);
                let began = Instant::now();
                commit(&connection, &group, &topic, partition)
                    .await?
                    .ok()
                    .map_err(|code| code.to_string())?;
                all.saturating_record(began.elapsed().as_micros() as u64);
                turn += in_flight;
            }
            Ok::<_, Failure>(all)
        }));
    }
    let mut all = latencies();
    for one in running {
        all.add(&one.await??)?;
    }
    Ok(all)
}

/// State shared by the members, which shows when the group is stable.
#[derive(Debug)]
struct Board {
    members: usize,
    state: Mutex<Seen>,
    stable: Notify,
}

#[derive(Debug, Default)]
struct Seen {
    /// Each member's generation or epoch, and how many partitions it has.
    at: BTreeMap<usize, (i32, usize)>,
    stable_at: Option<Instant>,
}

impl Board {
    /// All are in one generation, each with a partition.
    fn report(&self, member: usize, generation: i32, partitions: usize) {
        let mut seen = self.state.lock();
        seen.at.insert(member, (generation, partitions));
        let all = seen.at.len() == self.members && seen.stable_at.is_none();
        if all && seen.at.values().all(|at| *at == (generation, 1)) {
            seen.stable_at = Some(Instant::now());
            self.stable.notify_one();
        }
    }
}

/// Which protocol members speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// JoinGroup and SyncGroup; the leader assigns.
    Classic,
    /// KIP-848; the broker assigns.
    Consumer,
}

impl Protocol {
    /// The name in tables.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "KIP-848",
        }
    }
}

/// All members join at once, one for each partition. Returns the time from the first request until the group
/// is stable, or how far it got.
pub async fn settle(
    bootstrap: &str,
    topic: &str,
    members: usize,
    protocol: Protocol,
    interval: Duration,
) -> Result<Duration, Failure> {
    let group = format!("settle-{}-{}", protocol.name(), rand::random::<u32>());
    let first = open(bootstrap).await?;
    ready(&first, &group, topic).await?;
    let mut connections = Vec::new();
    for _ in 0..members {
        connections.push(open(bootstrap).await?);
    }
    let board = Arc::new(Board { members, state: Mutex::default(), stable: Notify::new() });
    let mut running = tokio::task::JoinSet::new();
    let began = Instant::now();
    for (number, connection) in connections.into_iter().enumerate() {
        let member = Member {
            connection,
            group: group.clone(),
            topic: topic.to_owned(),
            number,
            interval,
            board: Arc::clone(&board),
        };
        running.spawn(async move {
            match protocol {
                Protocol::Classic => member.classic().await,
                Protocol::Consumer => member.consumer().await,
            }
        });
    }
    tokio::select! {
        () = board.stable.notified() => {}
        () = tokio::time::sleep(4 * TIMEOUT) => {}
        Some(ended) = running.join_next() => {
            ended??;
        }
    }
    let seen = board.state.lock();
    let stable = seen.stable_at.map(|at| at - began);
    let newest = seen.at.values().map(|(generation, _)| *generation).max().unwrap_or_default();
    let there = seen.at.values().filter(|(generation, _)| *generation == newest).count();
    stable.ok_or_else(|| format!("{there} of {members} are in generation {newest}").into())
}

struct Member {
    connection: Connection,
    group: String,
    topic: String,
    number: usize,
    interval: Duration,
    board: Arc<Board>,
}

impl Member {
    /// Joins, syncs and heartbeats until the task is aborted.
    async fn classic(self) -> Result<(), Failure> {
        let mut id = String::new();
        loop {
            let joined = self.connection.call_at(&self.join(&id), 9, TIMEOUT).await?;
            match ErrorCode::new(joined.error_code) {
                ErrorCode::NONE => {}
                ErrorCode::MEMBER_ID_REQUIRED => {
                    id = joined.member_id.to_string();
                    continue;
                }
                ErrorCode::UNKNOWN_MEMBER_ID => {
                    id.clear();
                    continue;
                }
                _ => {
                    tokio::time::sleep(BACKOFF).await;
                    continue;
                }
            }
            id = joined.member_id.to_string();
            let sync = SyncGroupRequest::default()
                .with_group_id(group_id(&self.group))
                .with_member_id(joined.member_id.clone())
                .with_generation_id(joined.generation_id)
                .with_protocol_type(Some(text("consumer")))
                .with_protocol_name(Some(text(PROTOCOL)))
                .with_assignments(if joined.leader == joined.member_id {
                    self.assign(&joined)
                } else {
                    Vec::new()
                });
            let synced = self.connection.call_at(&sync, 5, TIMEOUT).await?;
            if synced.error_code != 0 {
                continue;
            }
            let given = consumer_protocol::assignment(&synced.assignment).unwrap_or_default();
            let partitions = given.values().map(Vec::len).sum();
            self.board.report(self.number, joined.generation_id, partitions);
            while self.is_heard(&id, joined.generation_id).await? {
                tokio::time::sleep(self.interval).await;
            }
        }
    }

    fn join(&self, id: &str) -> JoinGroupRequest {
        let offered = JoinGroupRequestProtocol::default()
            .with_name(text(PROTOCOL))
            .with_metadata(subscription(&self.topic));
        JoinGroupRequest::default()
            .with_group_id(group_id(&self.group))
            .with_member_id(text(id))
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(REBALANCE_MS)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![offered])
    }

    /// The leader's assignment: a partition for each member.
    fn assign(&self, joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
        let each = joined.members.iter().zip(0..).map(|(member, partition)| {
            let given = [(TopicName::from(self.topic.as_str()), [PartitionId::new(partition)].into())];
            SyncGroupRequestAssignment::default()
                .with_member_id(member.member_id.clone())
                .with_assignment(consumer_protocol::write_assignment(&given.into()))
        });
        each.collect()
    }

    async fn is_heard(&self, id: &str, generation: i32) -> Result<bool, Failure> {
        let request = HeartbeatRequest::default()
            .with_group_id(group_id(&self.group))
            .with_member_id(text(id))
            .with_generation_id(generation);
        Ok(self.connection.call_at(&request, 4, TIMEOUT).await?.error_code == 0)
    }

    /// Heartbeats, and acknowledges each assignment at once.
    async fn consumer(self) -> Result<(), Failure> {
        let id = format!("member-{}", self.number);
        let request = MetadataRequest::default().with_topics(None);
        let known = self.connection.call_at(&request, 12, TIMEOUT).await?;
        let is_ours = |topic: &&messages::metadata_response::MetadataResponseTopic| {
            topic.name.as_ref().is_some_and(|name| name.as_str() == self.topic)
        };
        let topic_id = known.topics.iter().find(is_ours).ok_or("no such topic")?.topic_id;
        let (mut epoch, mut held): (i32, Vec<i32>) = (0, Vec::new());
        loop {
            let partitions = TopicPartitions::default().with_topic_id(topic_id).with_partitions(held.clone());
            let request = ConsumerGroupHeartbeatRequest::default()
                .with_group_id(group_id(&self.group))
                .with_member_id(text(&id))
                .with_member_epoch(epoch)
                .with_rebalance_timeout_ms(if epoch == 0 { REBALANCE_MS } else { -1 })
                .with_subscribed_topic_names(
                    (epoch == 0).then(|| vec![messages::TopicName(text(&self.topic))]),
                )
                .with_topic_partitions(Some(if held.is_empty() { Vec::new() } else { vec![partitions] }));
            let response = self.connection.call_at(&request, 0, TIMEOUT).await?;
            match ErrorCode::new(response.error_code) {
                ErrorCode::NONE => {}
                ErrorCode::FENCED_MEMBER_EPOCH | ErrorCode::UNKNOWN_MEMBER_ID => {
                    (epoch, held) = (0, Vec::new());
                    continue;
                }
                code if code.retriable() => {
                    tokio::time::sleep(BACKOFF).await;
                    continue;
                }
                code => return Err(code.to_string().into()),
            }
            epoch = response.member_epoch;
            let mut changed = false;
            if let Some(given) = response.assignment {
                let mut given: Vec<i32> =
                    given.topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect();
                given.sort_unstable();
                changed = given != held;
                held = given;
            }
            self.board.report(self.number, epoch, held.len());
            if !changed {
                tokio::time::sleep(self.interval).await;
            }
        }
    }
}

/// A subscription of the classic protocol: one topic and nothing else.
fn subscription(topic: &str) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    bytes.put_i32(1);
    bytes.put_i16(i16::try_from(topic.len()).expect("a topic's name is short"));
    bytes.put_slice(topic.as_bytes());
    bytes.put_i32(-1);
    bytes.freeze()
}

//! Waits for the next records of a reader that has caught up, in a fetch session with each leader.
//!
//! A waiting fetch blocks its connection, so these connections serve one reader at a time. No fetch is
//! cancelled: it outlasts the wait, and the poll, that began it.

use std::collections::BTreeMap;
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use loggos_client::metadata::Metadata;
use loggos_client::simple::FetchFrom;
use loggos_client::{
    BrokerId, ClientError, Cluster, ConsumerConfig, FetchedPartition, Isolation, LeaderSession, Offset,
    SimpleConsumer, TopicName, TopicPartition,
};
use loggos_protocol::batch::Batch;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::memory::Memory;

/// The longest wait of a fetch, and so the delay with which an idle reader notices new partitions.
pub const MAX_WAIT: Duration = Duration::from_secs(5);
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The size of a response, which a single batch may exceed. It is small, because no page counts its memory.
const MAX_BYTES: usize = 64 << 10;

pub type ByLeader = BTreeMap<BrokerId, Vec<FetchFrom>>;
/// `None` if the response was discarded for lack of memory.
type Response = Result<Option<UnreadRecords>, ClientError>;

/// A response that counts against the budget until a reader takes it, which may be never.
struct UnreadRecords {
    partitions: Vec<FetchedPartition>,
    _memory: OwnedSemaphorePermit,
}

impl UnreadRecords {
    /// `None` if the budget has no room. That loses no record, because a response moves no position.
    fn within(memory: &Memory, partitions: Vec<FetchedPartition>) -> Option<Self> {
        let batches = partitions.iter().flat_map(|partition| &partition.fetched.batches);
        let permit = memory.take(batches.map(Batch::len).sum())?;
        Some(Self { partitions, _memory: permit })
    }
}

pub fn consumer(cluster: &Cluster, max_bytes: usize) -> SimpleConsumer {
    let config =
        ConsumerConfig { isolation: Isolation::ReadCommitted, max_bytes, ..ConsumerConfig::default() };
    SimpleConsumer::with_cluster(cluster.clone(), config)
}

pub struct WaitingFetcher {
    cluster: Cluster,
    topic: TopicName,
    memory: Memory,
    leaders: BTreeMap<BrokerId, LeaderState>,
    in_flight: JoinSet<(BrokerId, Box<LeaderSession>, Response)>,
    has_failed: bool,
}

enum LeaderState {
    Idle(Box<LeaderSession>),
    /// The fetch in flight has the session. An assignment that came meanwhile waits for its end.
    Fetching(Option<(Arc<Metadata>, Vec<FetchFrom>)>),
}

impl WaitingFetcher {
    /// Nothing else may use `cluster`.
    pub fn new(cluster: Cluster, topic: TopicName, memory: Memory) -> Self {
        Self {
            cluster,
            topic,
            memory,
            leaders: BTreeMap::new(),
            in_flight: JoinSet::new(),
            has_failed: false,
        }
    }

    pub const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Replaces the partitions and their offsets.
    pub fn assign(&mut self, metadata: &Arc<Metadata>, mut by_leader: ByLeader) {
        for &leader in by_leader.keys() {
            let session = || Box::new(LeaderSession::new(consumer(&self.cluster, MAX_BYTES), leader));
            self.leaders.entry(leader).or_insert_with(|| LeaderState::Idle(session()));
        }

        for (leader, state) in &mut self.leaders {
            let partitions = by_leader.remove(leader).unwrap_or_default();
            match state {
                LeaderState::Idle(session) => session.assign(metadata, &partitions),
                LeaderState::Fetching(pending) => *pending = Some((Arc::clone(metadata), partitions)),
            }
        }
    }

    /// Moves a partition of the last response.
    pub fn seek(&mut self, partition: &TopicPartition, offset: Offset) {
        for state in self.leaders.values_mut() {
            if let LeaderState::Idle(session) = state {
                session.seek(partition, offset);
            }
        }
    }

    /// The next response of any leader. It may be that of a fetch from before the last assignment.
    /// `None` if the response was discarded for lack of memory. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Vec<FetchedPartition>>, ClientError> {
        self.send();

        let (leader, mut session, response) = match self.in_flight.join_next().await {
            Some(Ok(ended)) => ended,
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // Only a runtime that shuts down cancels a fetch, and that runtime drops the caller too.
            Some(Err(_)) | None => return std::future::pending().await,
        };
        if let Some(LeaderState::Fetching(Some((metadata, partitions)))) = self.leaders.remove(&leader) {
            session.assign(&metadata, &partitions);
        }
        self.leaders.insert(leader, LeaderState::Idle(session));

        self.has_failed |= response.is_err();
        Ok(response?.map(|unread| unread.partitions))
    }

    /// Begins a fetch at each leader that has partitions and no fetch.
    fn send(&mut self) {
        for (&leader, state) in &mut self.leaders {
            *state = match std::mem::replace(state, LeaderState::Fetching(None)) {
                LeaderState::Idle(session) if !session.is_empty() => {
                    self.in_flight.spawn(fetch(
                        self.cluster.clone(),
                        self.topic.clone(),
                        self.memory.clone(),
                        leader,
                        session,
                    ));
                    LeaderState::Fetching(None)
                }
                unchanged => unchanged,
            };
        }
    }
}

async fn fetch(
    cluster: Cluster,
    topic: TopicName,
    memory: Memory,
    leader: BrokerId,
    mut session: Box<LeaderSession>,
) -> (BrokerId, Box<LeaderSession>, Response) {
    // If a refresh fails, the next fetch says why.
    if !cluster.known().brokers.contains_key(&leader) {
        let _ = cluster.refresh(from_ref(&topic)).await;
    }

    let response = session.fetch(MAX_WAIT).await;
    if response.is_err() {
        sleep(RETRY_PAUSE).await;
        let _ = cluster.refresh(from_ref(&topic)).await;
    }
    (leader, session, response.map(|partitions| UnreadRecords::within(&memory, partitions)))
}

//! Cursors, and the fetcher that fills their queues. [`Prefetch`] holds those of a member of either kind of
//! group; a [`Reader`](crate::Reader) holds its own, and so does each reader of a `SharedFetcher`.
//!
//! | file | job |
//! |---|---|
//! | `progress`, `cursor` | one partition's positions and state |
//! | `fetcher`, `session`, `request` | fetch sessions with the partitions' leaders |
//! | `leader_session` | one such session, for a caller with positions of its own |
//! | `queue`, `receiver` | fetched batches, and the delivery of their records |
//! | `lease` | until when a member may deliver |
//! | `baseline` | which partitions were added under a group |

mod baseline;
mod cursor;
mod fetcher;
mod leader_session;
mod lease;
mod progress;
mod queue;
mod receiver;
mod request;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{Offset, TopicId, TopicPartition};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::lease::Lease;
use super::error::ConsumerError;
use super::metrics::ConsumerMetrics;
use super::planted::Bug;
use crate::Security;
use crate::config::{GroupConfig, OffsetReset};
use crate::error::ClientError;
use crate::simple::{OffsetSpec, SimpleConsumer};

pub use baseline::Baseline;
pub use cursor::{Chunk, Chunks, Cursor};
pub use fetcher::{Fetcher, Link, Policy};
pub use leader_session::{FetchedPartition, LeaderSession};
pub use progress::{CursorState, Position, Progress};
pub use queue::{Queue, SharedBudget};
pub use receiver::Receiver;

/// Offsets by partition.
pub type Offsets = BTreeMap<TopicPartition, Offset>;
pub type Positions = BTreeMap<TopicPartition, Position>;
/// Partitions with the ids of their topics.
pub type Assignment = BTreeMap<TopicPartition, TopicId>;

/// A member's partitions. Dropping it stops the fetch task.
#[derive(Debug)]
pub struct Prefetch {
    pub consumer: SimpleConsumer,
    pub config: GroupConfig,
    /// Notified when the application has finished with the records of a revoked partition.
    pub finished: Arc<Notify>,
    cursors: Mutex<BTreeMap<TopicPartition, Arc<Cursor>>>,
    /// Lost partitions that the next commit reports.
    lost: Mutex<BTreeMap<TopicPartition, Arc<Cursor>>>,
    queues: Mutex<Vec<Chunks>>,
    lease: Arc<Lease>,
    link: Link,
    _task: JoinSet<()>,
}

impl Prefetch {
    pub fn start(mut config: GroupConfig, security: Security, follows_recreation: bool) -> Arc<Self> {
        config.fetch.partition_max_bytes = config.fetch.partition_max_bytes.min(config.prefetch_bytes);
        let consumer = SimpleConsumer::with_security(config.fetch.clone(), security);
        let policy = Policy { reset: Some(config.reset), follows_recreation, is_strict: false };
        let fetcher = Fetcher::new(consumer.clone(), policy);
        let link = fetcher.link.clone();
        let lease = Arc::new(Lease::expired());

        let mut task = JoinSet::new();
        task.spawn(fetcher.run());

        Arc::new(Self {
            consumer,
            config,
            finished: Arc::default(),
            cursors: Mutex::default(),
            lost: Mutex::default(),
            queues: Mutex::default(),
            lease,
            link,
            _task: task,
        })
    }

    /// Creates a queue, and returns its reading end.
    pub fn receiver(&self) -> Receiver {
        let queue = Queue::new(self.config.prefetch_bytes, Arc::clone(&self.link.drained));
        self.queues.lock().push(Arc::clone(&queue));
        Receiver::new(queue, Arc::clone(&self.lease), Arc::clone(&self.finished))
    }

    /// Allows delivery until then.
    pub fn renew_lease(&self, until: Instant) {
        let had_expired = self.lease.renew(until);
        if had_expired {
            self.queues.lock().iter().for_each(|queue| queue.wake());
        }
    }

    /// Finds where partitions start: at the committed offset, or by the reset policy. A partition whose
    /// leader does not respond within `timeout` is omitted, so that the others can start.
    pub async fn start_positions(
        &self,
        partitions: &Assignment,
        committed: &Positions,
        baseline: &Baseline,
        timeout: Duration,
    ) -> Result<Positions, ClientError> {
        let mut starts = Positions::new();
        let mut earliest = Vec::new();
        let mut latest = Vec::new();
        for (partition, &topic) in partitions {
            let is_added =
                baseline.is_added(partition, topic) && !Bug::AddedPartitionStartsAtItsEnd.is_planted();
            match (committed.get(partition), self.config.reset) {
                (Some(position), _) => {
                    starts.insert(partition.clone(), Position { topic, ..*position });
                }
                (None, OffsetReset::Fail) => {
                    starts.insert(partition.clone(), Position::unset(topic));
                }
                (None, OffsetReset::Latest) if !is_added => latest.push(partition.clone()),
                (None, _) => earliest.push(partition.clone()),
            }
        }

        let (earliest, latest) = tokio::join!(
            self.consumer.offsets_of(earliest, OffsetSpec::Earliest, timeout),
            self.consumer.offsets_of(latest, OffsetSpec::Latest, timeout),
        );
        for (partition, outcome) in earliest.into_iter().chain(latest) {
            match outcome {
                Ok(offset) => {
                    starts.insert(partition.clone(), Position::at(partitions[&partition], offset));
                }
                Err(error)
                    if error.retriable_read() || matches!(error, ClientError::UnknownPartition { .. }) =>
                {
                    self.consumer.cluster().warn("finding a start offset", &error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(starts)
    }

    /// Adds a partition in the state `Starting`.
    pub fn assign(
        &self,
        partition: TopicPartition,
        queue: &Chunks,
        start: Position,
        is_committed: bool,
    ) -> Arc<Cursor> {
        let progress = Progress::new(start, is_committed.then_some(start), self.config.auto_commit.is_some());
        let cursor = Cursor::new(partition.clone(), Arc::clone(queue), self.link.changes.clone(), progress);
        if let Some(replaced) = self.cursors.lock().insert(partition, Arc::clone(&cursor)) {
            replaced.enter(CursorState::Closed);
        }
        cursor
    }

    /// Ends the cursors of these partitions as `Closed` or `Lost`.
    pub fn remove<'a>(&self, partitions: impl IntoIterator<Item = &'a TopicPartition>, state: CursorState) {
        for partition in partitions {
            let Some(cursor) = self.cursors.lock().remove(partition) else { continue };
            cursor.enter(state);
            if state == CursorState::Lost && cursor.progress().expects_commit() {
                self.lost.lock().insert(cursor.partition.clone(), cursor);
            }
            match state {
                CursorState::Lost => self.counters().partitions_lost += 1,
                _ => self.counters().partitions_revoked += 1,
            }
        }
    }

    /// Fails a commit, once, if it has missed delivered records because their partitions were lost.
    pub fn report_lost(&self, commit: Result<(), ConsumerError>) -> Result<(), ConsumerError> {
        if !matches!(commit, Ok(()) | Err(ConsumerError::Fenced { .. })) {
            return commit;
        }

        let lost = std::mem::take(&mut *self.lost.lock());
        match lost.values().any(|cursor| cursor.progress().expects_commit()) {
            true => Err(ConsumerError::Fenced { group: self.config.group.clone() }),
            false => commit,
        }
    }

    /// Ends all delivery, because the member has ended.
    pub fn close(&self) {
        self.remove(self.assignment().keys(), CursorState::Lost);
        self.queues.lock().iter().for_each(|queue| queue.close());
    }

    pub fn assignment(&self) -> Assignment {
        self.cursors
            .lock()
            .iter()
            .map(|(at, cursor)| (at.clone(), cursor.progress().delivered.topic))
            .collect()
    }

    pub fn cursors(&self) -> Vec<Arc<Cursor>> {
        self.cursors.lock().values().cloned().collect()
    }

    pub fn cursor(&self, partition: &TopicPartition) -> Result<Arc<Cursor>, ConsumerError> {
        let cursor = self.cursors.lock().get(partition).cloned();
        cursor.ok_or_else(|| ConsumerError::NotAssigned { partition: partition.clone() })
    }

    /// Declares each partition processed up to a position, which the next commit writes.
    pub fn store(&self, position: fn(&Progress) -> Position) {
        for cursor in self.cursors.lock().values() {
            let mut progress = cursor.progress();
            progress.stored = position(&progress);
            progress.processed = progress.stored;
        }
    }

    /// Stores offsets that the application has chosen, so that a revocation commits the same ones.
    pub fn store_offsets(&self, chosen: &Offsets) -> Result<Vec<Arc<Cursor>>, ConsumerError> {
        if let Some((partition, offset)) = chosen.iter().find(|(_, offset)| offset.raw() < 0) {
            return Err(ConsumerError::Invalid(format!("cannot commit offset {offset} for {partition}")));
        }

        let cursors = chosen.keys().map(|partition| self.cursor(partition)).collect::<Result<Vec<_>, _>>()?;
        for (cursor, offset) in cursors.iter().zip(chosen.values()) {
            let mut progress = cursor.progress();
            progress.stored = progress.position_at(*offset);
            // Makes the commit write this offset even if it was the last one committed.
            progress.committed = None;
        }
        Ok(cursors)
    }

    /// Records the outcome of a commit request. After a failure, the group may have either offset.
    pub fn record_commit(&self, positions: &Positions, has_succeeded: bool) {
        for (partition, position) in positions {
            if let Ok(cursor) = self.cursor(partition) {
                // The member's one task both commits and assigns, so this is still the commit's cursor.
                cursor.progress().committed = has_succeeded.then_some(*position);
            }
        }

        match has_succeeded {
            true => self.counters().commits += u64::from(!positions.is_empty()),
            false => self.counters().commit_errors += 1,
        }
    }

    pub fn counters(&self) -> MutexGuard<'_, ConsumerMetrics> {
        self.link.counters.lock()
    }

    pub fn metrics(&self) -> ConsumerMetrics {
        let queues = self.queues.lock().clone();
        self.link.metrics(&queues, self.cursors().iter())
    }
}

/// The stored positions that are not committed yet, of the partitions that the member still owns.
pub fn uncommitted(cursors: &[Arc<Cursor>]) -> Positions {
    let owned = cursors.iter().filter(|cursor| cursor.progress().state < CursorState::Closed);
    owned.filter_map(|cursor| Some((cursor.partition.clone(), cursor.progress().uncommitted()?))).collect()
}

/// Fails if a partition was released before a commit could write its chosen offset.
pub fn check_committed(cursors: &[Arc<Cursor>]) -> Result<(), ConsumerError> {
    let mut closed = cursors.iter().filter(|cursor| cursor.progress().state >= CursorState::Closed);
    let missed = closed.find(|cursor| cursor.progress().uncommitted().is_some());
    match missed {
        Some(cursor) => Err(ConsumerError::NotAssigned { partition: cursor.partition.clone() }),
        None => Ok(()),
    }
}

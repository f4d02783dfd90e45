//! The partitions that a group member reads: where they start, the task that fetches them ahead, and which
//! offsets are left to commit. Both kinds of groups use it.
//!
//! | file | job |
//! |---|---|
//! | `cursor` | one partition's positions |
//! | `queue` | the queue between the fetch task and a reader |
//! | `receiver` | delivers a queue's records |

mod cursor;
mod queue;
mod receiver;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{LeaderEpoch, Offset, TopicPartition};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::error::ConsumerError;
use super::fetcher::{FetchTarget, Fetcher};
use crate::Security;
use crate::config::{GroupConfig, OffsetReset};
use crate::error::ClientError;
use crate::fetched::FetchedBatches;
use crate::simple::{FetchFrom, OffsetSpec, SimpleConsumer};

pub use cursor::{Chunks, Cursor};
pub use receiver::Receiver;

/// Offsets by partition.
pub type Offsets = BTreeMap<TopicPartition, Offset>;
/// Offsets to commit, with their leader epochs.
pub type Positions = BTreeMap<TopicPartition, cursor::Position>;

type Cursors = Arc<Mutex<BTreeMap<TopicPartition, Arc<Cursor>>>>;

/// The assigned partitions. Dropping it stops the fetch task.
#[derive(Debug)]
pub struct Prefetch {
    pub consumer: SimpleConsumer,
    config: GroupConfig,
    cursors: Cursors,
    wake: Arc<Notify>,
    _task: JoinSet<()>,
}

impl Prefetch {
    pub fn start(config: &GroupConfig, security: Security) -> Arc<Self> {
        let consumer = SimpleConsumer::with_security(config.fetch.clone(), security);
        let (cursors, wake, mut task) = (Cursors::default(), Arc::default(), JoinSet::new());
        task.spawn(fetch_ahead(consumer.clone(), config.clone(), Arc::clone(&cursors), Arc::clone(&wake)));
        Arc::new(Self { consumer, config: config.clone(), cursors, wake, _task: task })
    }

    /// Creates a queue, and returns its reading end.
    pub fn receiver(&self) -> Receiver {
        Receiver::new(&self.config, Arc::clone(&self.wake))
    }

    /// Wakes the fetch task, as there may be more to fetch.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    /// Finds where partitions start: at the committed offset, or by the reset policy, which may give `None`.
    /// A partition whose leader does not respond within `timeout` is omitted, so that the others can start.
    pub async fn start_offsets(
        &self,
        mut partitions: Vec<TopicPartition>,
        committed: &Offsets,
        timeout: Duration,
    ) -> Result<BTreeMap<TopicPartition, Option<Offset>>, ClientError> {
        let mut starts: BTreeMap<_, _> =
            partitions.iter().map(|at| (at.clone(), committed.get(at).copied())).collect();
        let spec = match self.config.reset {
            OffsetReset::Earliest => OffsetSpec::Earliest,
            OffsetReset::Latest => OffsetSpec::Latest,
            OffsetReset::Fail => return Ok(starts),
        };
        partitions.retain(|partition| !committed.contains_key(partition));
        for (partition, outcome) in self.consumer.offsets_of(partitions, spec, timeout).await {
            match outcome {
                Ok(offset) => starts.insert(partition, Some(offset)),
                Err(error)
                    if error.retriable_read() || matches!(error, ClientError::UnknownPartition { .. }) =>
                {
                    tracing::debug!(%error, %partition, "failed to find the start offset; retrying");
                    starts.remove(&partition)
                }
                Err(error) => return Err(error),
            };
        }
        Ok(starts)
    }

    pub fn assign(&self, cursor: Arc<Cursor>) {
        self.cursors.lock().insert(cursor.partition.clone(), cursor);
        self.wake();
    }

    /// Stops reading partitions, drops their queued records, and returns the positions that are left to
    /// commit.
    pub fn revoke<'a>(&self, partitions: impl IntoIterator<Item = &'a TopicPartition>) -> Positions {
        let removed = partitions.into_iter().filter_map(|partition| self.cursors.lock().remove(partition));
        let uncommitted =
            removed.filter_map(|cursor| Some((cursor.partition.clone(), cursor.close()?))).collect();
        self.wake();
        uncommitted
    }

    pub fn partitions(&self) -> Vec<TopicPartition> {
        self.cursors.lock().keys().cloned().collect()
    }

    pub fn cursor(&self, partition: &TopicPartition) -> Result<Arc<Cursor>, ConsumerError> {
        let cursor = self.cursors.lock().get(partition).cloned();
        cursor.ok_or_else(|| ConsumerError::NotAssigned { partition: partition.clone() })
    }

    /// Marks every delivered record as processed.
    pub fn mark_processed(&self) {
        for cursor in self.cursors.lock().values() {
            let mut progress = cursor.progress();
            progress.processed = progress.processed.and(Some(progress.position));
        }
    }

    /// The positions for a commit: the `chosen` ones, or else all that are processed and not committed.
    /// Chosen ones replace the processed ones, so that a later revocation does not undo them.
    pub fn to_commit(&self, chosen: Option<Offsets>) -> Result<Positions, ConsumerError> {
        let Some(chosen) = chosen else {
            let uncommitted = |at: &Arc<Cursor>| Some((at.partition.clone(), at.progress().uncommitted()?));
            return Ok(self.cursors.lock().values().filter_map(uncommitted).collect());
        };
        if let Some((partition, offset)) = chosen.iter().find(|(_, offset)| offset.raw() < 0) {
            return Err(ConsumerError::Invalid(format!("cannot commit offset {offset} for {partition}")));
        }
        let cursors = chosen.keys().map(|partition| self.cursor(partition)).collect::<Result<Vec<_>, _>>()?;
        let positions: Positions =
            chosen.into_iter().map(|(at, offset)| (at, (offset, LeaderEpoch::NONE))).collect();
        for (cursor, position) in cursors.iter().zip(positions.values()) {
            cursor.progress().processed = Some(*position);
        }
        Ok(positions)
    }

    pub fn mark_committed(&self, positions: &Positions) {
        for (partition, (offset, _)) in positions {
            if let Ok(cursor) = self.cursor(partition) {
                cursor.progress().committed = Some(*offset);
            }
        }
    }
}

async fn fetch_ahead(consumer: SimpleConsumer, config: GroupConfig, cursors: Cursors, wake: Arc<Notify>) {
    let mut fetcher = Fetcher::new(consumer, Ok);
    let max_bytes = config.fetch.partition_max_bytes.min(config.prefetch_bytes);
    let target_of = |cursor: &Arc<Cursor>| {
        let full = cursor.queue.bytes() >= config.prefetch_bytes;
        let progress = cursor.progress();
        let from = FetchFrom { partition: cursor.partition.clone(), offset: progress.fetch, max_bytes };
        let tag = (Arc::clone(cursor), progress.generation);
        (!progress.paused && !progress.failed).then_some(FetchTarget { from, full, tag })
    };
    loop {
        let targets = cursors.lock().values().filter_map(target_of).collect();
        fetcher.send(targets);
        tokio::select! {
            outcomes = fetcher.receive() => for (target, outcome) in outcomes {
                enqueue(target, outcome, config.reset);
            },
            () = wake.notified() => {}
        }
    }
}

fn enqueue(
    target: FetchTarget<(Arc<Cursor>, u64)>,
    outcome: Result<FetchedBatches, ClientError>,
    reset: OffsetReset,
) {
    let (cursor, generation) = target.tag;
    let mut progress = cursor.progress();
    if progress.generation != generation || progress.fetch != target.from.offset {
        return;
    }
    match &outcome {
        Ok(batches) => {
            (progress.fetch, progress.end) = (batches.next, Some(batches.high_watermark));
            if batches.next == target.from.offset {
                return;
            }
        }
        Err(ClientError::OffsetOutOfRange { partition, offset, log_start, end })
            if reset != OffsetReset::Fail =>
        {
            drop(progress);
            // Records that retention deleted are skipped. The policy only decides about an offset past the
            // end.
            let reset_to = if offset < log_start || reset == OffsetReset::Earliest { log_start } else { end };
            tracing::warn!(%partition, %offset, %reset_to, "the fetch offset is out of range; resetting it");
            return cursor.seek(*reset_to);
        }
        Err(_) => progress.failed = true,
    }
    drop(progress);
    cursor.push(generation, outcome);
}

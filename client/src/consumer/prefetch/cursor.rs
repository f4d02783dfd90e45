//! How far one partition is fetched, delivered, processed and committed. The fetch task, the reader and the
//! member's task share it. A seek or a revocation starts a new generation, which makes all earlier chunks
//! stale.

use std::sync::Arc;

use loggos_protocol::ids::{LeaderEpoch, Offset, TopicPartition};
use parking_lot::{Mutex, MutexGuard};

use super::queue::Queue;
use crate::error::ClientError;
use crate::fetched::FetchedBatches;

/// An offset, and the leader epoch of the record before it.
pub type Position = (Offset, LeaderEpoch);

/// The queue of one stream or group consumer.
pub type Chunks = Arc<Queue<Chunk>>;

/// One partition's part of a fetch response, or the error that stops the partition.
#[derive(Debug)]
pub struct Chunk {
    pub cursor: Arc<Cursor>,
    pub generation: u64,
    pub content: Result<FetchedBatches, ClientError>,
    pub bytes: usize,
}

/// A partition that is read into a queue.
#[derive(Debug)]
pub struct Cursor {
    pub partition: TopicPartition,
    pub queue: Chunks,
    progress: Mutex<Progress>,
}

#[derive(Debug)]
pub struct Progress {
    pub generation: u64,
    /// The next offset to fetch.
    pub fetch: Offset,
    /// The next record to deliver.
    pub position: Position,
    /// The position to commit; `None` while the partition has no start offset.
    pub processed: Option<Position>,
    /// The committed offset, as far as this process knows.
    pub committed: Option<Offset>,
    /// The high watermark of the last response.
    pub end: Option<Offset>,
    pub paused: bool,
    /// An error has stopped the partition until the next seek.
    pub failed: bool,
    /// The chunks that the reader set aside during a pause.
    pub parked: Vec<Chunk>,
}

impl Cursor {
    /// Reads `partition` from `start`. Without one, the reader gets `NoOffset`.
    pub fn new(
        partition: TopicPartition,
        queue: Chunks,
        start: Option<Offset>,
        committed: Option<Offset>,
    ) -> Arc<Self> {
        let position = (start.unwrap_or_default(), LeaderEpoch::NONE);
        let progress = Progress {
            generation: 0,
            fetch: position.0,
            position,
            processed: start.map(|_| position),
            committed,
            end: None,
            paused: false,
            failed: start.is_none(),
            parked: Vec::new(),
        };
        let cursor = Arc::new(Self { partition: partition.clone(), queue, progress: Mutex::new(progress) });
        if start.is_none() {
            cursor.push(0, Err(ClientError::NoOffset { partition }));
        }
        cursor
    }

    /// Locks the progress. Release it before using the queue, whose lock comes first.
    pub fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    pub fn push(self: &Arc<Self>, generation: u64, content: Result<FetchedBatches, ClientError>) {
        let bytes = content.as_ref().map_or(0, |batches| batches.bytes);
        self.queue.push(Chunk { cursor: Arc::clone(self), generation, content, bytes }, bytes);
    }

    pub fn seek(&self, offset: Offset) {
        let mut progress = self.progress();
        (progress.fetch, progress.position, progress.failed) = (offset, (offset, LeaderEpoch::NONE), false);
        progress.processed = Some(progress.position);
        self.invalidate(progress);
    }

    /// Stops delivery for good, and returns the position that is left to commit.
    pub fn close(&self) -> Option<Position> {
        let mut progress = self.progress();
        progress.failed = true;
        let uncommitted = progress.uncommitted();
        self.invalidate(progress);
        uncommitted
    }

    fn invalidate(&self, mut progress: MutexGuard<'_, Progress>) {
        progress.generation += 1;
        let parked = std::mem::take(&mut progress.parked);
        drop(progress);
        self.queue.release(parked.iter().map(|chunk| chunk.bytes).sum());
        self.queue
            .purge(|chunk| (chunk.cursor.progress().generation != chunk.generation).then_some(chunk.bytes));
    }

    /// Ends a pause. The parked chunks are delivered first.
    pub fn resume(&self) {
        let mut progress = self.progress();
        progress.paused = false;
        let parked = std::mem::take(&mut progress.parked);
        drop(progress);
        self.queue.push_front(parked);
    }
}

impl Progress {
    pub fn uncommitted(&self) -> Option<Position> {
        self.processed.filter(|(offset, _)| self.committed != Some(*offset))
    }
}

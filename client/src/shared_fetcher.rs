//! One fetcher for many partitions, each of which a task of its own reads, as whole batches.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use loggos_protocol::ids::{Offset, TopicId, TopicPartition};
use tokio::task::JoinSet;

use crate::consumer::prefetch::{
    Chunk, Cursor, CursorState, Fetcher, Link, Policy, Position, Progress, Queue, SharedBudget,
};
use crate::epoch_history::EpochHistory;
use crate::error::ClientError;
use crate::fetched::FetchedRaw;
use crate::simple::SimpleConsumer;

/// Prefetches for its [`PartitionReader`]s, with one fetch session per leader. Dropping it stops them all.
#[derive(Debug)]
pub struct SharedFetcher {
    link: Link,
    partition_bytes: usize,
    budget: Arc<SharedBudget>,
    _task: JoinSet<()>,
}

impl SharedFetcher {
    /// Prefetches `partition_bytes` of each partition, and `total_bytes` of all; the responses in flight come
    /// on top. A reader that waits is served regardless. Must be called within a tokio runtime.
    pub fn start(consumer: SimpleConsumer, partition_bytes: usize, total_bytes: usize) -> Self {
        let fetcher =
            Fetcher::new(consumer, Policy { reset: None, follows_recreation: false, is_strict: true });
        let link = fetcher.link.clone();

        let mut task = JoinSet::new();
        task.spawn(fetcher.run());
        Self { link, partition_bytes, budget: SharedBudget::new(total_bytes), _task: task }
    }

    /// Reads a partition of the topic with the id `topic`, from `start` on, and up to `end` if there is one.
    /// A partition can have one reader at a time.
    pub fn read(
        &self,
        partition: TopicPartition,
        topic: TopicId,
        start: &EpochHistory,
        end: Option<Offset>,
    ) -> PartitionReader {
        let mut progress =
            Progress::new(Position { topic, epoch: start.last_epoch(), offset: start.end() }, None, false);
        progress.fetch_limit = end;

        let budget = Some(Arc::clone(&self.budget));
        let queue = Queue::with_budget(self.partition_bytes, budget, Arc::clone(&self.link.drained));
        let cursor = Cursor::new(partition, queue, self.link.changes.clone(), progress);
        cursor.enter(CursorState::Reading);
        PartitionReader { cursor }
    }
}

/// The batches of one partition, in order. It never moves its position by itself.
#[derive(Debug)]
pub struct PartitionReader {
    cursor: Arc<Cursor>,
}

impl PartitionReader {
    /// Waits for the next batches. Retriable errors are retried for ever; see [`failure`](Self::failure).
    /// The caller must not decode the batches that the result lists as `corrupt`. Cancel-safe.
    ///
    /// # Errors
    /// `OffsetOutOfRange`, `Diverged`, `INCONSISTENT_TOPIC_ID` for a recreated topic, or another permanent
    /// error. The reader is of no use afterwards.
    pub async fn next(&mut self) -> Result<FetchedRaw, ClientError> {
        loop {
            let chunk = self.next_chunk().await;
            if chunk.generation == self.cursor.progress().generation
                && let Some(batches) = chunk.content?
            {
                return Ok(FetchedRaw::with_corrupt(batches));
            }
        }
    }

    /// The last error that is being retried, and for how long fetches have failed.
    pub fn failure(&self) -> Option<(ClientError, Duration)> {
        self.cursor.failure().map(|(error, since)| (error, since.elapsed()))
    }

    async fn next_chunk(&self) -> Chunk {
        let queue = &*self.cursor.queue;
        let _waiting = UnparkOnDrop(queue);

        poll_fn(|context| {
            loop {
                if let Some(chunk) = queue.pop() {
                    queue.release(chunk.bytes);
                    return Poll::Ready(chunk);
                }
                if queue.park(context.waker(), |has_items| has_items) {
                    return Poll::Pending;
                }
            }
        })
        .await
    }
}

impl Drop for PartitionReader {
    fn drop(&mut self) {
        self.cursor.enter(CursorState::Closed);
        // Queued chunks hold their cursor, which holds the queue. Closing it breaks that cycle.
        self.cursor.queue.close();
    }
}

/// A cancelled wait must not count as a waiting reader, which may exceed the shared budget.
struct UnparkOnDrop<'a>(&'a Queue<Chunk>);

impl Drop for UnparkOnDrop<'_> {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

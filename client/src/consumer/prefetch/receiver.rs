//! Delivers the records of a queue one at a time, while the member's lease holds. A reader that polls has
//! processed the earlier records. Only then may their offsets be committed automatically, and their
//! partitions move.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::cursor::{Chunk, Chunks, Cursor};
use super::lease::Lease;
use super::progress::{CursorState, Progress};
use crate::consumer::planted::Bug;
use crate::consumer::received::Received;
use crate::error::ClientError;

/// How long a reader with a backlog keeps its thread. Tokio's budget counts calls, of which each may be
/// followed by seconds of computing.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// The reading end of a queue. An error that it returns has stopped one partition; the others go on.
#[derive(Debug)]
pub struct Receiver {
    pub queue: Chunks,
    lease: Arc<Lease>,
    /// Tells the member that the records of a revoked partition are processed.
    finished: Arc<Notify>,
    current: Option<Box<Chunk>>,
    /// The partitions that have delivered records since the last poll.
    processing: Vec<Arc<Cursor>>,
    /// For transactions, the cursors that have advanced since they were last taken, by address.
    pub advanced: Option<BTreeMap<usize, Arc<Cursor>>>,
    /// An error to return from the next call.
    pub deferred: Option<ClientError>,
    /// The end of the time slice.
    pub yield_at: Option<Instant>,
}

impl Receiver {
    pub(super) fn new(queue: Chunks, lease: Arc<Lease>, finished: Arc<Notify>) -> Self {
        Self {
            queue,
            lease,
            finished,
            current: None,
            processing: Vec::new(),
            advanced: None,
            deferred: None,
            yield_at: None,
        }
    }

    fn finish(&mut self, mark: impl Fn(&mut Progress)) {
        for cursor in self.processing.drain(..) {
            let mut progress = cursor.progress();
            mark(&mut progress);
            if progress.state == CursorState::Revoking {
                self.finished.notify_one();
            }
        }
    }

    /// Whether the reader has had its time slice. It must yield then.
    pub fn take_yield(&mut self, now: Instant) -> bool {
        self.yield_at.take_if(|at| *at <= now).is_some()
    }

    /// Marks the delivered records as processed, and returns the next one; `None` once the queue has ended.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Received, ClientError>>> {
        self.queue.note_poll();
        self.finish(Progress::acknowledge);

        loop {
            let now = Instant::now();
            // Unlike a plain wake, this lets the runtime poll its sockets and timers first.
            if self.take_yield(now) && pin!(tokio::task::yield_now()).poll(context).is_pending() {
                return Poll::Pending;
            }

            if self.lease.holds(now)
                && let Some(next) = self.try_next()
            {
                self.yield_at.get_or_insert_with(|| now + TIME_SLICE);
                return Poll::Ready(Some(next));
            }

            // `park` checks again under the queue's lock, so a push or a renewal since then isn't missed.
            let has_rest = self.current.is_some() || self.deferred.is_some();
            if self.queue.park(context.waker(), |has_items| (has_items || has_rest) && self.lease.holds(now))
            {
                self.yield_at = None;
                return Poll::Pending;
            }
            if self.queue.is_closed() {
                return Poll::Ready(None);
            }
        }
    }

    /// Another record for the same poll, if one is queued.
    pub fn try_next(&mut self) -> Option<Result<Received, ClientError>> {
        if let Some(error) = self.deferred.take() {
            return Some(Err(error));
        }

        loop {
            if let Some(next) = self.next_of_chunk() {
                return Some(next);
            }
            if let Some(chunk) = self.current.take() {
                self.queue.release(chunk.bytes);
            }
            self.current = Some(Box::new(self.queue.pop()?));
        }
    }

    fn next_of_chunk(&mut self) -> Option<Result<Received, ClientError>> {
        let Chunk { cursor, generation, content, next, bytes } = &mut **self.current.as_mut()?;
        let mut progress = cursor.progress();
        if progress.generation != *generation {
            return None;
        }
        if !progress.is_active() {
            if Bug::PausedRecordsFillTheQueue.is_planted() && progress.is_paused {
                *bytes = 0;
            }
            // Whatever makes the cursor active again tells the fetcher.
            progress.discard_prefetched();
            return None;
        }

        let record = match content {
            Ok(Some(batches)) => batches.next().map(|record| Ok((record?, batches.leader_epoch()))),
            Ok(None) => None,
            Err(error) => Some(Err(error.clone())),
        };
        if let Some(advanced) = &mut self.advanced
            && !matches!(record, Some(Err(_)))
        {
            advanced.entry(Arc::as_ptr(cursor).addr()).or_insert_with(|| Arc::clone(cursor));
        }

        match record {
            Some(Ok((record, epoch))) => {
                progress.delivered.offset = record.offset.next();
                progress.delivered.epoch = epoch;
                if !progress.is_processing {
                    progress.is_processing = true;
                    self.processing.push(Arc::clone(cursor));
                }
                self.queue.count_records(1);
                Some(Ok(Received { partition: cursor.partition.clone(), record }))
            }
            Some(Err(_)) if Bug::DeliveryContinuesAfterCorruption.is_planted() => None,
            Some(Err(error)) => {
                tracing::warn!(%error, partition = %cursor.partition, "the partition is stopped until a seek");
                // `delivered` stays before the error, so no commit passes the unread records.
                progress.state = CursorState::Failed;
                Some(Err(error))
            }
            // A gap or transaction markers may follow the last record.
            None => {
                progress.pass_to(*next);
                None
            }
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        // The partitions may move now, but the last records may not have been processed.
        self.finish(|progress| progress.is_processing = false);
        self.queue.close();
    }
}

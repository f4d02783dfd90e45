//! Delivers the records of a queue one at a time. With automatic commits, a reader that requests more has
//! processed the earlier records. Only then may their offsets be committed, which makes delivery
//! at-least-once.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::Notify;

use super::cursor::{Chunk, Chunks, Cursor, Position};
use super::queue::Queue;
use crate::config::GroupConfig;
use crate::consumer::received::Received;
use crate::error::ClientError;

/// The reading end of a queue. An error that it returns has stopped one partition; the others go on.
#[derive(Debug)]
pub struct Receiver {
    pub queue: Chunks,
    /// Wakes the fetch task when the queue has drained to `low_bytes`.
    drained: Arc<Notify>,
    low_bytes: usize,
    auto_commit: bool,
    /// Whether only [`Receiver::take_delivered`] acknowledges records.
    pub is_transactional: bool,
    current: Option<Box<Chunk>>,
    /// How far each partition was delivered since the last acknowledgement, and in which generation.
    delivered: Vec<(Arc<Cursor>, u64, Position)>,
    /// An error to return from the next call.
    pub deferred: Option<ClientError>,
}

impl Receiver {
    pub(super) fn new(config: &GroupConfig, drained: Arc<Notify>) -> Self {
        let (low_bytes, auto_commit) = (config.prefetch_bytes / 2, config.auto_commit.is_some());
        let queue = Arc::new(Queue::new());
        Self {
            queue,
            drained,
            low_bytes,
            auto_commit,
            is_transactional: false,
            current: None,
            delivered: Vec::new(),
            deferred: None,
        }
    }

    /// Marks the delivered records as processed, because the reader requests more.
    pub fn acknowledge(&mut self) {
        if self.is_transactional {
            return;
        }
        for (cursor, generation, position) in self.delivered.drain(..) {
            let mut progress = cursor.progress();
            if progress.generation == generation {
                progress.processed = Some(position);
            }
        }
    }

    /// How far each partition was delivered since the last call, and in which generation.
    pub fn take_delivered(&mut self) -> Vec<(Arc<Cursor>, u64, Position)> {
        std::mem::take(&mut self.delivered)
    }

    /// The next record, if one is queued.
    pub fn try_next(&mut self) -> Option<Result<Received, ClientError>> {
        if let Some(error) = self.deferred.take() {
            return Some(Err(error));
        }
        loop {
            if let Some(next) = self.next_of_chunk() {
                return Some(next);
            }
            self.current = Some(Box::new(self.queue.try_pop()?));
        }
    }

    /// The next record, or `None` once the queue has ended.
    pub fn poll_next(&mut self, context: &Context<'_>) -> Poll<Option<Result<Received, ClientError>>> {
        loop {
            if let Some(next) = self.try_next() {
                return Poll::Ready(Some(next));
            }
            let Some(chunk) = ready!(self.queue.poll_pop(context)) else { return Poll::Ready(None) };
            self.current = Some(Box::new(chunk));
        }
    }

    /// The same for a thread.
    pub fn next_blocking(&mut self) -> Option<Result<Received, ClientError>> {
        loop {
            if let Some(next) = self.try_next() {
                return Some(next);
            }
            self.current = Some(Box::new(self.queue.pop_blocking()?));
        }
    }

    /// The next record of the current chunk. After `None` there is no current chunk.
    fn next_of_chunk(&mut self) -> Option<Result<Received, ClientError>> {
        let chunk = self.current.as_mut()?;
        let (cursor, generation) = (Arc::clone(&chunk.cursor), chunk.generation);
        let mut progress = cursor.progress();
        if progress.generation != generation {
            drop(progress);
            self.release_chunk();
            return None;
        }
        if progress.paused {
            progress.parked.push(*self.current.take()?);
            return None;
        }
        let next = chunk.content.as_mut().map_err(|error| error.clone()).and_then(|batches| {
            let record = batches.next().transpose()?;
            match &record {
                Some(record) => progress.position = (record.offset.next(), batches.leader_epoch()),
                // A gap or transaction markers may follow the last record.
                None => progress.position.0 = progress.position.0.max(batches.next),
            }
            Ok(record)
        });
        progress.failed |= next.is_err();
        let position = progress.position;
        drop(progress);
        if (self.auto_commit || self.is_transactional) && next.is_ok() {
            match self.delivered.iter_mut().find(|(known, ..)| Arc::ptr_eq(known, &cursor)) {
                Some(entry) => (entry.1, entry.2) = (generation, position),
                None => self.delivered.push((Arc::clone(&cursor), generation, position)),
            }
        }
        if !matches!(next, Ok(Some(_))) {
            self.release_chunk();
        }
        Some(next.transpose()?.map(|record| Received { partition: cursor.partition.clone(), record }))
    }

    fn release_chunk(&mut self) {
        if self.current.take().is_some_and(|chunk| self.queue.release(chunk.bytes) <= self.low_bytes) {
            self.drained.notify_one();
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.release_chunk();
    }
}

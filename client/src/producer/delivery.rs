//! A record's outcome. The records of a batch share one, so that a record costs no allocation. Pure.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use loggos_protocol::ids::{Offset, PartitionId};
use parking_lot::Mutex;

use crate::error::ClientError;

/// Where a record was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMeta {
    /// The partition.
    pub partition: PartitionId,
    /// The offset; -1 if the broker didn't report it, as with `Acks::None`.
    pub offset: Offset,
}

/// What became of a batch.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The batch was written at this base offset.
    Written(RecordMeta),
    Failed(Box<ClientError>),
    /// It goes on as two batches, the second from offset delta `at`.
    Split {
        at: i32,
        front: Arc<Promise>,
        back: Arc<Promise>,
    },
}

/// A batch's outcome, and the tasks that wait for it.
#[derive(Debug, Default)]
pub(super) struct Promise {
    outcome: OnceLock<Outcome>,
    wakers: Mutex<Vec<Waker>>,
}

impl Promise {
    /// Returns the tasks to wake, which the caller does outside its lock.
    #[must_use]
    pub(super) fn resolve(&self, outcome: Outcome) -> Vec<Waker> {
        assert!(self.outcome.set(outcome).is_ok(), "a batch is resolved once");
        std::mem::take(&mut self.wakers.lock())
    }
}

/// The future of a queued record's partition and offset. Dropping it doesn't cancel the record.
///
/// After an error the record is not in the log, unless [`ClientError::outcome_unknown`] says that it may be.
#[derive(Debug)]
#[must_use = "a record may fail after it was queued"]
pub struct Delivery {
    batch: Arc<Promise>,
    offset_delta: i32,
    /// The index of this future's waker among the batch's wakers.
    waker: Option<u32>,
}

impl Delivery {
    pub(super) const fn new(batch: Arc<Promise>, offset_delta: i32) -> Self {
        Self { batch, offset_delta, waker: None }
    }

    /// The outcome, if it is ready.
    pub fn try_outcome(&mut self) -> Option<Result<RecordMeta, ClientError>> {
        loop {
            let delta = self.offset_delta;
            *self = match self.batch.outcome.get()? {
                Outcome::Written(base) if base.offset < Offset::ZERO => return Some(Ok(*base)),
                Outcome::Written(base) => {
                    return Some(Ok(RecordMeta { offset: base.offset.plus(delta.into()), ..*base }));
                }
                Outcome::Failed(error) => return Some(Err(ClientError::clone(error))),
                Outcome::Split { at, front, .. } if delta < *at => Self::new(Arc::clone(front), delta),
                Outcome::Split { at, back, .. } => Self::new(Arc::clone(back), delta - at),
            };
        }
    }
}

impl Future for Delivery {
    type Output = Result<RecordMeta, ClientError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        loop {
            if let Some(outcome) = this.try_outcome() {
                return Poll::Ready(outcome);
            }

            let mut wakers = this.batch.wakers.lock();
            // `resolve` may have taken the wakers meanwhile.
            if this.batch.outcome.get().is_none() {
                match this.waker {
                    Some(index) => wakers[index as usize].clone_from(context.waker()),
                    None => {
                        this.waker = Some(wakers.len() as u32);
                        wakers.push(context.waker().clone());
                    }
                }
                return Poll::Pending;
            }
        }
    }
}

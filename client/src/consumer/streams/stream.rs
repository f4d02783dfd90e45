//! A stream of messages that never ends: for a thread, `for message in stream`; for a task, a
//! `futures::Stream`.
//!
//! ```text
//! for message in stream {                          while let Some(message) = stream.next().await {
//!     let message = message?;                          let message = message?;
//!     work(message.payload());                         work(message.payload()).await;
//! }                                                }
//! ```
//!
//! With automatic commits, requesting the next message marks the previous one as processed, so that it may be
//! committed. Use manual commits with adapters that read ahead (`ready_chunks`, `buffered`).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures::Stream;

use crate::consumer::error::ConsumerError;
use crate::consumer::prefetch::Receiver;
use crate::consumer::received::Received;

/// The messages of this stream's current partitions of one topic, each partition in order.
///
/// It ends only when its connector is closed or dropped. An error stops one partition until it is rewound;
/// the others continue. A stream that is dropped, or not polled for `rebalance_timeout`, gives up its
/// partitions.
#[derive(Debug)]
pub struct MessageStream {
    receiver: Receiver,
}

impl MessageStream {
    pub(super) const fn new(receiver: Receiver) -> Self {
        Self { receiver }
    }

    /// Waits for the next message; blocks the thread. `None` when the connector is closed.
    fn next_blocking(&mut self) -> Option<Result<Received, ConsumerError>> {
        thread_local! {
            static UNPARK: Waker = Arc::new(Unpark(std::thread::current())).into();
        }
        loop {
            // A blocked thread has nothing to yield to.
            self.receiver.yield_at = None;
            match UNPARK.with(|waker| self.receiver.poll_next(&mut Context::from_waker(waker))) {
                Poll::Ready(next) => return Some(next?.map_err(ConsumerError::from)),
                Poll::Pending => std::thread::park(),
            }
        }
    }
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Stream for MessageStream {
    type Item = Result<Received, ConsumerError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.receiver.poll_next(context).map_err(ConsumerError::from)
    }
}

/// The messages of a stream, for a thread that waits for them. Must not be used by a task: it blocks.
#[derive(Debug)]
pub struct Messages<S>(S);

impl Iterator for Messages<MessageStream> {
    type Item = Result<Received, ConsumerError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next_blocking()
    }
}

impl Iterator for Messages<&mut MessageStream> {
    type Item = Result<Received, ConsumerError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next_blocking()
    }
}

impl IntoIterator for MessageStream {
    type Item = Result<Received, ConsumerError>;
    type IntoIter = Messages<Self>;

    fn into_iter(self) -> Self::IntoIter {
        Messages(self)
    }
}

impl<'a> IntoIterator for &'a mut MessageStream {
    type Item = Result<Received, ConsumerError>;
    type IntoIter = Messages<&'a mut MessageStream>;

    fn into_iter(self) -> Self::IntoIter {
        Messages(self)
    }
}

//! The bounded channel from a consumer's handle to its task.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::error::ConsumerError;
use crate::deadline::deadline_after;

/// Commands that may wait for the task.
const CAPACITY: usize = 16;

/// The channel for a command's result. The caller may have stopped waiting.
pub type Reply<T> = oneshot::Sender<Result<T, ConsumerError>>;

/// Sends commands. Every call fails with `Closed` once the task has ended.
#[derive(Debug)]
pub struct Mailbox<C>(mpsc::Sender<C>);

impl<C> Clone for Mailbox<C> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<C> Mailbox<C> {
    pub fn new() -> (Self, mpsc::Receiver<C>) {
        let (sender, receiver) = mpsc::channel(CAPACITY);
        (Self(sender), receiver)
    }

    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    pub async fn send(&self, command: C) -> Result<(), ConsumerError> {
        self.0.send(command).await.map_err(|_| ConsumerError::Closed)
    }

    /// Sends a command and waits for its result.
    pub async fn call<T>(&self, command: impl FnOnce(Reply<T>) -> C) -> Result<T, ConsumerError> {
        let (reply, result) = oneshot::channel();
        self.send(command(reply)).await?;
        result.await.map_err(|_| ConsumerError::Closed)?
    }
}

/// When the next automatic commit is due, which a task waits for beside its commands.
pub fn next_commit(auto_commit: Option<Duration>) -> Instant {
    deadline_after(auto_commit.unwrap_or(Duration::MAX).max(Duration::from_millis(1)))
}

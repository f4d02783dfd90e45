//! The bounded channel from a consumer's handle to its task.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::error::ConsumerError;

/// Commands that may wait for the task.
const CAPACITY: usize = 16;
/// The period of a timer that is switched off.
const NEVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// The channel for a command's result. The caller may have stopped waiting.
pub type Reply<T> = oneshot::Sender<Result<T, ConsumerError>>;

/// Sends commands. Every call fails with `Closed` once the task has ended.
#[derive(Debug)]
pub struct Mailbox<C>(mpsc::Sender<C>);

impl<C> Mailbox<C> {
    pub fn new() -> (Self, mpsc::Receiver<C>) {
        let (sender, receiver) = mpsc::channel(CAPACITY);
        (Self(sender), receiver)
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

/// The timer for automatic commits, which a task waits for beside its commands.
pub fn commit_timer(auto_commit: Option<Duration>) -> Interval {
    let period = auto_commit.unwrap_or(NEVER).min(NEVER);
    let mut timer = interval_at(Instant::now() + period, period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    timer
}

//! Pipelines a connection's offset commits without reordering its requests.
//!
//! A handler's future normally starts when all earlier requests have completed, which would cost each commit
//! a registry write of its own. A commit starts sooner: when the earlier commits are accepted and the other
//! earlier requests have completed. Produce and Fetch don't touch groups, so a commit doesn't wait for them.

use futures::FutureExt;
use loggos_protocol::kafka::ApiKey;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{PendingOutcome, Progress};

/// The chain of one connection's turns.
#[derive(Default)]
pub(super) struct RequestOrder {
    /// Receives a value when the newest turn has ended.
    newest: Mutex<Option<oneshot::Receiver<()>>>,
}

/// A request's position in the order.
pub(super) struct Turn {
    previous: Option<oneshot::Receiver<()>>,
    ended: oneshot::Sender<()>,
}

impl Turn {
    /// Runs `work` after the previous turn and before the next. `None` if an earlier request was cancelled.
    pub(super) async fn run<F: Future>(self, work: impl FnOnce() -> F) -> Option<F::Output> {
        if let Some(previous) = self.previous {
            previous.await.ok()?;
        }
        let result = work().await;
        // The connection may be gone.
        let _ = self.ended.send(());
        Some(result)
    }
}

impl RequestOrder {
    /// The turn after all that were taken before.
    pub(super) fn take_turn(&self) -> Turn {
        let (ended, newest) = oneshot::channel();
        Turn { previous: self.newest.lock().replace(newest), ended }
    }

    /// Polls a commit once, so that it takes its turn. Other requests get turns that later commits await.
    pub(super) fn schedule(&self, key: ApiKey, progress: Progress) -> Progress {
        match (key, progress) {
            (ApiKey::Produce | ApiKey::Fetch, progress) | (_, progress @ Progress::Complete(_)) => progress,
            (ApiKey::OffsetCommit, Progress::Pending(commit)) => self.start(commit),
            (_, Progress::Pending(request)) => {
                // The connection polls it only after all earlier requests, so it needn't await their turns.
                let Turn { ended, .. } = self.take_turn();
                Progress::pending(request.inspect(|_| ended.send(()).unwrap_or_default()))
            }
        }
    }

    /// Most commits are accepted at the first poll. The rest continue in a task that ends with the request.
    fn start(&self, mut commit: PendingOutcome) -> Progress {
        if let Some(outcome) = commit.as_mut().now_or_never() {
            return Progress::Complete(outcome);
        }
        // The newest turn is this commit's. If that has ended, no later commit waits for another poll.
        if self.newest.lock().as_ref().is_some_and(|ended| !ended.is_empty()) {
            return Progress::Pending(commit);
        }
        let (task, outcome) = commit.remote_handle();
        tokio::spawn(task);
        Progress::pending(outcome)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::api::Outcome;

    /// A commit that never becomes durable, and whether it was accepted.
    fn commit(order: &RequestOrder) -> (Progress, oneshot::Receiver<bool>) {
        let turn = order.take_turn();
        let (sender, accepted) = oneshot::channel();
        let progress = Progress::pending(async move {
            let _ = sender.send(turn.run(|| ready(())).await.is_some());
            pending().await
        });
        (order.schedule(ApiKey::OffsetCommit, progress), accepted)
    }

    #[tokio::test]
    async fn commits_wait_for_other_requests_but_not_for_earlier_writes() {
        let order = RequestOrder::default();
        let heartbeat = || order.schedule(ApiKey::Heartbeat, Progress::pending(ready(Outcome::NoResponse)));
        let mut first = commit(&order);
        let mut second = commit(&order);
        assert_eq!((first.1.try_recv(), second.1.try_recv()), (Ok(true), Ok(true)));

        let (Progress::Pending(between), third) = (heartbeat(), commit(&order)) else { panic!("a future") };
        tokio::task::yield_now().await;
        assert!(third.1.is_empty());
        between.await;
        assert_eq!(third.1.await, Ok(true));

        drop(heartbeat());
        assert_eq!(commit(&order).1.await, Ok(false));
    }
}

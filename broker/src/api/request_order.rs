//! Pipelines a connection's offset commits without reordering its requests.
//!
//! A handler's future normally starts only when all earlier requests have completed, so consecutive commits
//! could never share a write to the registry. So a commit starts sooner: once the earlier commits are
//! accepted, though not yet durable, and the other earlier requests have completed. Produce and Fetch don't
//! touch groups, so a commit doesn't wait for them.

use futures::FutureExt;
use loggos_protocol::kafka::ApiKey;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{HandlerResult, PendingResponse};

/// Orders a connection's offset commits relative to its other requests. Each request takes a *turn*, its
/// place in the order, and a commit starts only when the previous turn has ended.
#[derive(Default)]
pub(super) struct RequestOrder {
    /// Receives a value when the request that most recently took its place in the order no longer blocks
    /// later commits.
    newest: Mutex<Option<oneshot::Receiver<()>>>,
}

/// A request's place in the order of its connection's requests. `previous` signals that the preceding request
/// lets this request start, and `ended` passes that signal to the next request.
pub(super) struct RequestTurn {
    previous: Option<oneshot::Receiver<()>>,
    ended: oneshot::Sender<()>,
}

impl RequestTurn {
    /// Waits until the connection's previous request lets this request start, runs `work`, and then lets the
    /// next request start. Returns `None` without running `work` if an earlier request was cancelled.
    pub(super) async fn run<F: Future>(self, work: impl FnOnce() -> F) -> Option<F::Output> {
        if let Some(previous) = self.previous {
            previous.await.ok()?;
        }
        let result = work().await;
        // Sending fails only if the connection is gone, which needs no handling.
        let _ = self.ended.send(());
        Some(result)
    }
}

impl RequestOrder {
    /// Takes the next place in the order of the connection's requests, behind all requests that have taken
    /// theirs.
    pub(super) fn take_turn(&self) -> RequestTurn {
        let (ended, newest) = oneshot::channel();
        RequestTurn { previous: self.newest.lock().replace(newest), ended }
    }

    /// Gives a request its place in the connection's order. An OffsetCommit takes its place itself when first
    /// polled, so it is polled once here. Any other unfinished request, except Produce and Fetch, gets a
    /// place that makes later commits wait until it has completed.
    #[inline]
    pub(super) fn schedule(&self, key: ApiKey, progress: HandlerResult) -> HandlerResult {
        match (key, progress) {
            (ApiKey::Produce | ApiKey::Fetch, progress) | (_, progress @ HandlerResult::Complete(_)) => {
                progress
            }
            (ApiKey::OffsetCommit, HandlerResult::Pending(commit)) => self.start(commit),
            (_, HandlerResult::Pending(request)) => {
                // This request needn't wait for the earlier requests here, because the connection polls it
                // only after they have completed. It only has to signal its own completion to later commits.
                let RequestTurn { ended, .. } = self.take_turn();
                HandlerResult::pending(request.inspect(|_| ended.send(()).unwrap_or_default()))
            }
        }
    }

    /// Polls an OffsetCommit for the first time. In this poll the group usually accepts the commit, which
    /// then only has to become durable. A commit that isn't accepted yet continues in a task, which is
    /// cancelled if the request is dropped.
    fn start(&self, mut commit: PendingResponse) -> HandlerResult {
        if let Some(outcome) = commit.as_mut().now_or_never() {
            return HandlerResult::Complete(outcome);
        }
        // `newest` now belongs to this commit, and has a value if the commit has already been accepted or
        // refused. Later commits then don't wait for this commit, so it needs no task to drive it.
        if self.newest.lock().as_ref().is_some_and(|ended| !ended.is_empty()) {
            return HandlerResult::Pending(commit);
        }
        let (task, outcome) = commit.remote_handle();
        tokio::spawn(task);
        HandlerResult::pending(outcome)
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::api::ResponseAction;

    /// Schedules a commit that never becomes durable. The receiver reports whether the commit was accepted.
    fn commit(order: &RequestOrder) -> (HandlerResult, oneshot::Receiver<bool>) {
        let turn = order.take_turn();
        let (sender, accepted) = oneshot::channel();
        let progress = HandlerResult::pending(async move {
            let _ = sender.send(turn.run(|| ready(())).await.is_some());
            pending().await
        });
        (order.schedule(ApiKey::OffsetCommit, progress), accepted)
    }

    #[tokio::test]
    async fn commits_wait_for_other_requests_but_not_for_earlier_writes() {
        let order = RequestOrder::default();
        let heartbeat =
            || order.schedule(ApiKey::Heartbeat, HandlerResult::pending(ready(ResponseAction::NoResponse)));
        let mut first = commit(&order);
        let mut second = commit(&order);
        assert_eq!((first.1.try_recv(), second.1.try_recv()), (Ok(true), Ok(true)));

        let (HandlerResult::Pending(between), third) = (heartbeat(), commit(&order)) else {
            panic!("a future")
        };
        tokio::task::yield_now().await;
        assert!(third.1.is_empty());
        between.await;
        assert_eq!(third.1.await, Ok(true));

        drop(heartbeat());
        assert_eq!(commit(&order).1.await, Ok(false));
    }
}

//! Pipelines a connection's offset commits without reordering its requests.
//!
//! A handler's future normally starts only when all earlier requests have completed, which would cost each
//! commit its own write to the registry. So a commit starts sooner: once the earlier commits are accepted,
//! though not yet durable, and the other earlier requests have completed. Produce and Fetch don't touch
//! groups, so a commit doesn't wait for them.

use futures::FutureExt;
use loggos_protocol::kafka::ApiKey;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{HandlerResult, PendingResponse};

/// Orders a connection's offset commits relative to its other requests, as a chain of turns.
#[derive(Default)]
pub(super) struct RequestOrder {
    /// Receives a value when the newest turn has ended.
    newest: Mutex<Option<oneshot::Receiver<()>>>,
}

/// A request's place in its connection's order: it starts after the previous request's turn has ended.
pub(super) struct RequestTurn {
    previous: Option<oneshot::Receiver<()>>,
    ended: oneshot::Sender<()>,
}

impl RequestTurn {
    /// Runs `work` after the previous turn and before the next. `None` if an earlier request was cancelled.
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
    /// Takes the next turn, which follows all turns taken so far.
    pub(super) fn take_turn(&self) -> RequestTurn {
        let (ended, newest) = oneshot::channel();
        RequestTurn { previous: self.newest.lock().replace(newest), ended }
    }

    /// Gives a request its place in the order. A commit is polled once, which makes it take its turn. Any
    /// other pending request gets a turn that later commits wait for.
    pub(super) fn schedule(&self, key: ApiKey, progress: HandlerResult) -> HandlerResult {
        match (key, progress) {
            (ApiKey::Produce | ApiKey::Fetch, progress) | (_, progress @ HandlerResult::Complete(_)) => {
                progress
            }
            (ApiKey::OffsetCommit, HandlerResult::Pending(commit)) => self.start(commit),
            (_, HandlerResult::Pending(request)) => {
                // The connection polls this request only after all earlier requests, so it needn't await
                // their turns.
                let RequestTurn { ended, .. } = self.take_turn();
                HandlerResult::pending(request.inspect(|_| ended.send(()).unwrap_or_default()))
            }
        }
    }

    /// Polls a commit for the first time. Most commits are accepted in this poll. The others continue in a
    /// task, which is cancelled if the request is dropped.
    fn start(&self, mut commit: PendingResponse) -> HandlerResult {
        if let Some(outcome) = commit.as_mut().now_or_never() {
            return HandlerResult::Complete(outcome);
        }
        // The newest turn belongs to this commit. If the turn has ended, no later commit depends on polling
        // this commit again, so no task is needed.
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

//! The application's hooks for partitions that a member gets or gives up. They run in tasks of their own, so
//! that heartbeats and commits go on meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use loggos_protocol::ids::TopicPartition;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Partitions that a member stops reading.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Revocation {
    /// The partitions. No more of their records are delivered.
    pub partitions: BTreeSet<TopicPartition>,
    /// Whether the membership has ended. Others may then read the partitions already, and no commit is
    /// possible.
    pub is_lost: bool,
}

pub struct Callback<T>(Box<dyn FnMut(T) -> BoxFuture<'static, ()> + Send + Sync>);

impl<T> Callback<T> {
    pub fn new<F: Future<Output = ()> + Send + 'static>(
        mut hook: impl FnMut(T) -> F + Send + Sync + 'static,
    ) -> Self {
        Self(Box::new(move |argument| Box::pin(hook(argument))))
    }
}

impl<T> std::fmt::Debug for Callback<T> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Callback")
    }
}

pub struct Hooks {
    pub on_assign: Option<Callback<BTreeSet<TopicPartition>>>,
    pub on_revoke: Option<Callback<Revocation>>,
    limit: Duration,
    running: JoinSet<()>,
}

impl Hooks {
    pub fn new(limit: Duration) -> Self {
        Self { on_assign: None, on_revoke: None, limit, running: JoinSet::new() }
    }

    pub fn are_running(&self) -> bool {
        !self.running.is_empty()
    }

    pub fn assigned(&mut self, partitions: BTreeSet<TopicPartition>) {
        if !partitions.is_empty()
            && let Some(callback) = &mut self.on_assign
        {
            let hook = callback.0(partitions);
            self.spawn(hook);
        }
    }

    pub fn revoked(&mut self, partitions: BTreeSet<TopicPartition>, is_lost: bool) {
        if !partitions.is_empty()
            && let Some(callback) = &mut self.on_revoke
        {
            let hook = callback.0(Revocation { partitions, is_lost });
            self.spawn(hook);
        }
    }

    fn spawn(&mut self, hook: BoxFuture<'static, ()>) {
        let limit = self.limit;
        self.running.spawn(async move {
            if timeout(limit, hook).await.is_err() {
                tracing::error!(?limit, "a rebalance hook exceeded the rebalance timeout; cancelling it");
            }
        });
    }

    /// Waits until no hook runs. Cancel-safe.
    pub async fn finish(&mut self) {
        while let Some(result) = self.running.join_next().await {
            if let Err(error) = result {
                tracing::error!(%error, "a rebalance hook panicked; continuing the rebalance");
            }
        }
    }
}

//! The application's hook for partitions that a member is about to give up. It runs in its own task, so that
//! heartbeats and commits go on meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use loggos_protocol::ids::TopicPartition;
use tokio::task::JoinSet;

/// Partitions that a member stops reading.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Revocation {
    /// The partitions. No more of their records are delivered.
    pub partitions: BTreeSet<TopicPartition>,
    /// Whether the group has removed the member. Others may then read the partitions already, and no commit
    /// is possible.
    pub is_lost: bool,
}

pub struct Callback(pub Box<dyn FnMut(Revocation) -> BoxFuture<'static, ()> + Send + Sync>);

impl std::fmt::Debug for Callback {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Callback")
    }
}

#[derive(Default)]
pub struct RevokeHook {
    pub callback: Option<Callback>,
    running: JoinSet<()>,
    /// The partitions that wait for it.
    waiting: BTreeSet<TopicPartition>,
}

impl RevokeHook {
    pub fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    pub fn start(&mut self, partitions: BTreeSet<TopicPartition>, is_lost: bool) {
        self.waiting.extend(partitions.iter().cloned());
        if let Some(Callback(callback)) = self.callback.as_mut().filter(|_| !partitions.is_empty()) {
            self.running.spawn(callback(Revocation { partitions, is_lost }));
        }
    }

    /// The partitions that may be released; `None` if the hook is still running after `max_wait`.
    pub async fn finish(&mut self, max_wait: Duration) -> Option<BTreeSet<TopicPartition>> {
        let finished = async {
            while let Some(result) = self.running.join_next().await {
                if let Err(error) = result {
                    tracing::error!(%error, "the revoke hook panicked; releasing its partitions");
                }
            }
        };
        tokio::time::timeout(max_wait, finished).await.ok()?;
        Some(std::mem::take(&mut self.waiting))
    }
}

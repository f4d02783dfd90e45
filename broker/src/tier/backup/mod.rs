//! Makes the bucket a backup of the cluster, and keeps it free of garbage.
//!
//! | file | job |
//! |---|---|
//! | `mod` | [`Backup`]: what the tasks share, and the nodes that they follow |
//! | `ownership` | checks that the bucket is this cluster's, and claims an empty one |

mod ownership;

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::BrokerId;
use loggos_registry::RegistryError;
use loggos_tier::TierError;
use loggos_tier::catalog::{self, CATALOG, Catalog};
use loggos_tier::ownership::Refusal;
use loggos_tier::store::Store;
use loggos_trust::Trust;
use tokio::sync::watch;

use super::{TaskError, Tier, blocking};
use crate::config::keys::topic::remote_storage_enable;
use crate::metadata::{Metadata, TopicView};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    Task(#[from] TaskError),
    #[error("a request to the registry failed: {0}")]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the controller claims the store once all brokers support tiered storage")]
    Unclaimed,
}

/// The registry's nodes as they were last read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Seen {
    catalog: Catalog,
}

pub struct Backup {
    tier: Arc<Tier>,
    me: BrokerId,
    metadata: Metadata,
    trust: Trust,
    seen: watch::Sender<Seen>,
    /// Held during a check of the ownership, so that an earlier verdict never replaces a later one.
    checked: tokio::sync::Mutex<ownership::Checked>,
}

impl Backup {
    pub fn new(tier: Arc<Tier>, me: BrokerId, metadata: Metadata, trust: Trust) -> Self {
        Self { tier, me, metadata, trust, seen: watch::Sender::default(), checked: Default::default() }
    }

    /// Runs until it is aborted. Without `--tier` it sleeps until a topic is tiered, unless one once was.
    pub async fn run(self, has_option: bool) {
        if !has_option && !matches!(self.tier.registry.session().get(CATALOG).await, Ok(Some(_))) {
            let mut views = self.metadata.changes();
            if views.wait_for(|view| view.topics.values().any(|topic| is_tiered(topic))).await.is_err() {
                return;
            }
        }
        let _ = &self.trust;
        tokio::join!(self.follow(), self.guard_ownership());
    }

    async fn follow(&self) {
        loop {
            match self.read().await {
                Ok(seen) => drop(self.seen.send_replace(seen)),
                Err(error) => tracing::debug!(%error, "can't read the catalog of snapshots"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn read(&self) -> Result<Seen, RegistryError> {
        let node = self.tier.registry.session().get(CATALOG).await?;
        Ok(Seen { catalog: catalog::decode(node.as_ref())?.0 })
    }

    fn is_controller(&self) -> bool {
        self.metadata.view().controller == Some(self.me)
    }

    fn interval(&self) -> Duration {
        self.tier.table.configs().loggos_tier_snapshot_interval
    }

    /// Runs work that waits for the store.
    async fn on_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Store) -> Result<T, TierError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let store = Arc::clone(self.tier.history.store());
        Ok(blocking(move || work(store.as_ref())).await?)
    }
}

fn is_tiered(topic: &TopicView) -> bool {
    topic.configs.get(remote_storage_enable.name).is_some_and(|value| value == "true")
}

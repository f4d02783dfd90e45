//! Detects the operations that the ensemble's servers do not support.
//!
//! ZooKeeper rejects an unknown operation and then closes the connection, which leaves the outcome of the
//! requests after it unknown. So a rejected operation is never sent again, and a session probes before it is
//! used.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_boxed::boxed;

use super::{call, zk};
use crate::RegistryError;

/// How long to wait for the reconnect after a server has rejected an operation.
const NEXT_CONNECTION: Duration = Duration::from_secs(5);

/// Operations that some ZooKeepers don't have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capability {
    /// multiRead and persistent watches: since 3.6.
    ReadMany,
    /// Containers: since 3.5.1.
    Containers,
}

/// The operations that were rejected.
#[derive(Debug, Default)]
pub(super) struct Capabilities {
    no_read_many: AtomicBool,
    no_containers: AtomicBool,
}

impl Capabilities {
    fn lacks(&self, ability: Capability) -> &AtomicBool {
        match ability {
            Capability::ReadMany => &self.no_read_many,
            Capability::Containers => &self.no_containers,
        }
    }

    pub fn has(&self, ability: Capability) -> bool {
        !self.lacks(ability).load(Ordering::Acquire)
    }

    /// Runs `work`, which needs a capability; `None` if a server has rejected it, now or before.
    pub async fn if_supported<T, F: Future<Output = Result<T, zk::Error>>>(
        &self,
        ability: Capability,
        client: &zk::Client,
        work: impl FnMut() -> F,
    ) -> Result<Option<T>, RegistryError> {
        if !self.has(ability) {
            return Ok(None);
        }
        let states = client.state_watcher();
        match call(work).await {
            Err(RegistryError::Unsupported) => {
                if !self.lacks(ability).swap(true, Ordering::AcqRel) {
                    tracing::info!(?ability, "this coordinator is an older ZooKeeper: using a fallback");
                }
                next_connection(states).await;
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// Probes the capabilities that need no write.
    #[boxed]
    pub async fn learn(&self, client: &zk::Client) {
        let read = || async {
            let mut reader = client.new_multi_reader();
            reader.add_get_data("/")?;
            reader.commit().await
        };
        // Any other error says nothing about the operation, and the next call reports it.
        let _ = self.if_supported(Capability::ReadMany, client, read).await;
    }
}

/// Waits until the client has reconnected.
async fn next_connection(mut states: zk::StateWatcher) {
    let connected = async {
        // Any state change means that it was disconnected, however briefly.
        while states.changed().await == zk::SessionState::Disconnected {}
    };
    // The next call reports the missing connection.
    let _ = tokio::time::timeout(NEXT_CONNECTION, connected).await;
}

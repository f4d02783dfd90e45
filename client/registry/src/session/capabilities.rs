//! Detects the operations that the ensemble's servers do not support.
//!
//! A ZooKeeper answers an operation that it doesn't know with an error, and then closes the connection: what was sent
//! right behind it is lost, and whether a write among it was made stays open. So nobody asks twice, and a session begins
//! with the question, before anybody uses it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{call, zk};
use crate::RegistryError;

/// A server that has refused an operation closes the connection at once; the client library has another one soon.
const NEXT_CONNECTION: Duration = Duration::from_secs(5);

/// Operations that some ZooKeepers don't have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Capability {
    /// multiRead and persistent watches: since 3.6.
    ReadMany,
    /// Containers: since 3.5.1.
    Containers,
}

/// The operations that were refused.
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

    /// Does `work`, which needs an ability; `None` where a server has refused it, now or before.
    pub async fn unless_refused<T, F: Future<Output = Result<T, zk::Error>>>(
        &self,
        ability: Capability,
        client: &zk::Client,
        work: impl FnMut() -> F,
    ) -> Result<Option<T>, RegistryError> {
        if self.lacks(ability).load(Ordering::Acquire) {
            return Ok(None);
        }
        let states = client.state_watcher();
        match call(work).await {
            Err(RegistryError::Unsupported) => {
                if !self.lacks(ability).swap(true, Ordering::AcqRel) {
                    tracing::info!(
                        ?ability,
                        "this ensemble is an older ZooKeeper: it is asked in other ways"
                    );
                }
                next_connection(states).await;
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// Asks what can be asked without changing anything.
    pub async fn learn(&self, client: &zk::Client) {
        let read = || async {
            let mut reader = client.new_multi_reader();
            reader.add_get_data("/")?;
            reader.commit().await
        };
        // Any other error says nothing of the operation, and will be met again.
        let _ = self.unless_refused(Capability::ReadMany, client, read).await;
    }
}

/// Waits until the client is connected anew.
async fn next_connection(mut states: zk::StateWatcher) {
    let connected = async {
        // Told of a change: it has been away, however shortly.
        while states.changed().await == zk::SessionState::Disconnected {}
    };
    // The next call reports the missing connection.
    let _ = tokio::time::timeout(NEXT_CONNECTION, connected).await;
}

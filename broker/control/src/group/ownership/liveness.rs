//! Checks that this broker may still act as a group coordinator.
//!
//! The broker may have been replaced if the ensemble no longer hears from it, or after its process was
//! paused. An open connection proves nothing: a coordination server that is partitioned from the others keeps
//! responding to a broker on its side for seconds.
//!
//! Writes are safe without this check, because they are conditional on the version of the group's node. The
//! check protects the responses that write nothing.

use std::time::{Duration, Instant};

use loggos_protocol::kafka::ErrorCode;
use loggos_registry::GroupStore;

/// How long a request waits for the lease to be renewed.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// How often a waiting request checks the lease.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns whether the broker's lease is valid, which proves that no other broker has replaced it.
pub type HasLease = Box<dyn Fn() -> bool + Send + Sync>;

/// The state of this broker's session and lease.
pub(crate) struct CoordinatorLeaseCheck {
    store: GroupStore,
    has_lease: HasLease,
}

impl CoordinatorLeaseCheck {
    pub fn new(store: GroupStore, has_lease: HasLease) -> Self {
        Self { store, has_lease }
    }

    /// Waits briefly for a valid lease. Fails if the registry is disconnected, or the wait times out.
    pub(crate) async fn ensure(&self) -> Result<(), ErrorCode> {
        let deadline = Instant::now() + MAX_WAIT;
        while !(self.has_lease)() {
            if !self.store.session().is_connected() || Instant::now() > deadline {
                return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

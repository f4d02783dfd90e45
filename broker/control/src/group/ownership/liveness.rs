//! Checks that this broker may still act as a group coordinator.
//!
//! The broker may have been replaced if the ZooKeeper ensemble no longer hears from it, or after its process
//! was paused. An open connection proves nothing: a ZooKeeper server that is partitioned from the others
//! keeps responding to a broker on its side for seconds. So the broker needs a lease: a recent confirmation
//! of its session by the ensemble.
//!
//! Writes are safe without this check, because they are conditional on the version of the group's znode. The
//! check protects the responses that write nothing.

use std::time::{Duration, Instant};

use loggos_protocol::kafka::ErrorCode;
use loggos_registry::GroupStore;

/// How long a request waits for the ZooKeeper ensemble to confirm this broker's session again, which renews
/// the broker's lease.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// How often a waiting request checks whether the broker's lease (a recent confirmation of its ZooKeeper
/// session) is valid again.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns whether the broker has a lease: its ZooKeeper session was confirmed so recently that it can't have
/// expired. So no other broker has replaced this broker.
pub type HasLease = Box<dyn Fn() -> bool + Send + Sync>;

/// Checks that this broker's ZooKeeper session was confirmed recently (its lease), so that no other broker
/// can have taken its groups over.
pub(crate) struct CoordinatorLeaseCheck {
    store: GroupStore,
    has_lease: HasLease,
}

impl CoordinatorLeaseCheck {
    pub fn new(store: GroupStore, has_lease: HasLease) -> Self {
        Self { store, has_lease }
    }

    /// Waits briefly until this broker has a lease (a recent confirmation of its ZooKeeper session). Fails if
    /// the registry is disconnected, or the wait times out.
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

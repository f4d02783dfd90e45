//! Whether this broker may speak for its groups. One that the ensemble doesn't hear any more may have been replaced
//! already; so may one that stood still for a while, whatever its connection says: a coordination server that is cut off
//! from the others, with a broker at its side, goes on answering that broker for seconds.
//!
//! Writes are safe without this, as they name the version of the group's node; this keeps answers right that write
//! nothing. Called by `table`.

use std::time::{Duration, Instant};

use loggos_protocol::kafka::ErrorCode;
use loggos_registry::GroupStore;

/// How long a broker waits for the ensemble's word.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// Between two looks at whether it has come.
const PAUSE: Duration = Duration::from_millis(5);

/// Says whether nobody can have taken this broker's place yet.
pub type LeaseInForce = Box<dyn Fn() -> bool + Send + Sync>;

/// The state of this broker's session and lease.
pub(crate) struct Liveness {
    store: GroupStore,
    holds: LeaseInForce,
}

impl Liveness {
    pub(crate) fn new(store: GroupStore, holds: LeaseInForce) -> Self {
        Self { store, holds }
    }

    /// Whether this broker may answer for its groups.
    pub(crate) async fn ensure(&self) -> Result<(), ErrorCode> {
        let deadline = Instant::now() + MAX_WAIT;
        while !(self.holds)() {
            if !self.store.session().is_connected() || Instant::now() > deadline {
                return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }
}

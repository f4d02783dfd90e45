//! Detects offset commits that their client has abandoned.
//!
//! A client whose request times out closes the connection and retries on a new connection. The abandoned
//! request may arrive seconds later, and only the close that follows shows that the request is stale.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::group::usage_by_user::GroupCreator;

/// The user and the connection that sent an offset commit.
#[derive(Clone, Debug, Default)]
pub struct CommittingClient {
    pub user: GroupCreator,
    pub connection: ClientConnection,
}

#[derive(Clone, Debug, Default)]
pub struct ClientConnection {
    is_closed: Arc<AtomicBool>,
}

impl PartialEq for ClientConnection {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.is_closed, &other.is_closed)
    }
}

impl ClientConnection {
    /// How long the broker delays a request that its client may have abandoned, to see whether the connection
    /// closes. The close may arrive as much as one network round trip after the request.
    pub const HOLD: Duration = Duration::from_millis(100);

    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Whether the broker has not yet seen the connection close.
    pub fn is_open(&self) -> bool {
        !self.is_closed.load(Ordering::Relaxed)
    }

    /// Delays a request by [`Self::HOLD`], and returns whether its connection is still open.
    pub async fn stays_open(&self) -> bool {
        if self.is_open() {
            tokio::time::sleep(Self::HOLD).await;
        }
        self.is_open()
    }
}

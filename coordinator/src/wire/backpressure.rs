//! The memory budget for outstanding requests, per client and in total.
//!
//! A request takes a permit before it is decoded, and returns it with its response. Small frames are exempt:
//! [`super::outbox`] and the driver's channel bound their number. This is like ZooKeeper's
//! `largeRequestThreshold`, except that a client waits instead of being rejected.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Frames up to this length don't count.
const SMALL: usize = 4 << 10;
/// Bytes of one client's requests.
const CONNECTION_BYTES: usize = 4 << 20;
/// Bytes of all clients' requests.
const TOTAL_BYTES: usize = 128 << 20;

/// The budget of one connection, and that of all.
#[derive(Clone, Debug)]
pub(crate) struct RequestBudget {
    all: Arc<Semaphore>,
    one: Arc<Semaphore>,
}

/// A request's share.
#[derive(Debug)]
pub(crate) struct Permit {
    _one: OwnedSemaphorePermit,
    _all: OwnedSemaphorePermit,
}

impl Default for RequestBudget {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(TOTAL_BYTES)), one: Arc::new(Semaphore::new(CONNECTION_BYTES)) }
    }
}

impl RequestBudget {
    /// A new connection's budget, which shares the total.
    pub fn for_connection(&self) -> Self {
        Self { all: Arc::clone(&self.all), one: Arc::new(Semaphore::new(CONNECTION_BYTES)) }
    }

    /// Waits until the budget allows a frame of this size.
    pub async fn acquire(&self, bytes: usize) -> Option<Permit> {
        if bytes <= SMALL {
            return None;
        }
        // A frame larger than a connection's budget takes all of it.
        let share = u32::try_from(bytes.min(CONNECTION_BYTES)).unwrap_or(u32::MAX);
        // Neither is ever closed.
        let one = Arc::clone(&self.one).acquire_many_owned(share).await.ok()?;
        let all = Arc::clone(&self.all).acquire_many_owned(share).await.ok()?;
        Some(Permit { _one: one, _all: all })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// The permit, if it is available without waiting.
    fn try_acquire(budget: &RequestBudget, bytes: usize) -> Option<Option<Permit>> {
        budget.acquire(bytes).now_or_never()
    }

    #[test]
    fn only_a_client_that_sends_too_much_waits() {
        let budget = RequestBudget::default();
        let (greedy, other) = (budget.for_connection(), budget.for_connection());
        let mut held = Vec::new();
        while let Some(permit) = try_acquire(&greedy, 1 << 20) {
            held.push(permit.expect("a large frame"));
        }
        assert_eq!(held.len(), CONNECTION_BYTES >> 20);
        assert!(try_acquire(&greedy, SMALL).is_some_and(|permit| permit.is_none()), "small ones pass");
        let theirs = try_acquire(&other, 1 << 20).expect("others have their own");
        held.pop();
        assert!(try_acquire(&greedy, 1 << 20).is_some());
        drop((held, theirs));
        let mut all = Vec::new();
        for _ in 0..TOTAL_BYTES / CONNECTION_BYTES {
            let one = budget.for_connection();
            all.push(try_acquire(&one, usize::MAX).expect("within the total"));
        }
        assert!(try_acquire(&other, 1 << 20).is_none(), "all is taken");
        all.pop();
        assert!(try_acquire(&other, 1 << 20).is_some());
    }
}

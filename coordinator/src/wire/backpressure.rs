//! The memory budget for unanswered requests, per client and in total.
//!
//! A request takes a permit before it is decoded, and returns it when it is answered. Small frames are exempt:
//! [`super::outbox`] and the driver's channel bound their number. This is like ZooKeeper's `largeRequestThreshold`,
//! except that a client waits instead of being refused.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Frames up to this length don't count.
const SMALL: usize = 4 << 10;
/// Bytes of one client's requests.
const OF_ONE: usize = 4 << 20;
/// Bytes of all clients' requests.
const OF_ALL: usize = 128 << 20;

/// Holds requests back.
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
        Self { all: Arc::new(Semaphore::new(OF_ALL)), one: Arc::new(Semaphore::new(OF_ONE)) }
    }
}

impl RequestBudget {
    /// The same for all, another one's own share.
    pub fn for_connection(&self) -> Self {
        Self { all: Arc::clone(&self.all), one: Arc::new(Semaphore::new(OF_ONE)) }
    }

    /// Waits until there is room for a frame of so many bytes.
    pub async fn acquire(&self, bytes: usize) -> Option<Permit> {
        if bytes <= SMALL {
            return None;
        }
        // A frame that is longer than all that one may have comes alone.
        let share = u32::try_from(bytes.min(OF_ONE)).unwrap_or(u32::MAX);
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
    fn soon(budget: &RequestBudget, bytes: usize) -> Option<Option<Permit>> {
        budget.acquire(bytes).now_or_never()
    }

    #[test]
    fn whoever_sends_too_much_waits_and_nobody_else_does() {
        let budget = RequestBudget::default();
        let (greedy, other) = (budget.for_connection(), budget.for_connection());
        let mut held = Vec::new();
        while let Some(room) = soon(&greedy, 1 << 20) {
            held.push(room.expect("a large frame"));
        }
        assert_eq!(held.len(), OF_ONE >> 20);
        assert!(soon(&greedy, SMALL).is_some_and(|room| room.is_none()), "small ones pass");
        let theirs = soon(&other, 1 << 20).expect("others have their own");
        held.pop();
        assert!(soon(&greedy, 1 << 20).is_some());
        drop((held, theirs));
        let mut all = Vec::new();
        for _ in 0..OF_ALL / OF_ONE {
            let one = budget.for_connection();
            all.push(soon(&one, usize::MAX).expect("room for it"));
        }
        assert!(soon(&other, 1 << 20).is_none(), "all is taken");
        all.pop();
        assert!(soon(&other, 1 << 20).is_some());
    }
}

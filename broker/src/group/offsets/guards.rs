//! Verification guards for transactional offset commits (KIP-890). A commit takes a guard, verifies its transaction, and is stored only
//! if no marker of its producer has arrived meanwhile. Pure.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use loggos_protocol::ids::ProducerId;

/// Held by a commit while its transaction is being verified.
#[derive(Clone, Debug)]
pub struct CommitGuard(Arc<ProducerId>);

/// The valid guards of one group. A group that is loaded again has none.
#[derive(Debug, Default)]
pub struct CommitGuards(BTreeMap<ProducerId, Weak<ProducerId>>);

impl CommitGuards {
    /// A guard that is valid until the producer's next marker.
    pub fn take(&mut self, producer: ProducerId) -> CommitGuard {
        self.0.retain(|_, guard| guard.strong_count() > 0);
        let guard = self.0.get(&producer).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(producer));
        self.0.insert(producer, Arc::downgrade(&guard));
        CommitGuard(guard)
    }

    /// Invalidates a producer's guards.
    pub fn cancel(&mut self, producer: ProducerId) {
        self.0.remove(&producer);
    }

    /// Whether this guard was taken here and not cancelled.
    pub fn is_valid(&self, guard: &CommitGuard) -> bool {
        self.0.get(&*guard.0).is_some_and(|valid| valid.ptr_eq(&Arc::downgrade(&guard.0)))
    }
}

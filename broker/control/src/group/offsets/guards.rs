//! Protects against transactional offset commits that arrive after their transaction has ended. Pure.
//!
//! A commit takes a verification guard (KIP-890), verifies its transaction, and is stored only if no marker
//! of its producer has arrived meanwhile. In transaction protocol version 1 the guard is not enough, because
//! a request of an earlier transaction passes the verification too. So each producer's connection is
//! remembered as well (decision 0031).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use loggos_protocol::ids::ProducerId;
use loggos_protocol::registry::transaction::Outcome;

use super::connection::ClientConnection;

/// The verification guard that a TxnOffsetCommit holds while its transaction is being verified.
#[derive(Clone, Debug)]
pub struct CommitGuard(Arc<ProducerId>);

/// The valid verification guards of one group. Reloading the group invalidates them all.
#[derive(Debug, Default)]
pub struct CommitGuards {
    guards: BTreeMap<ProducerId, Weak<ProducerId>>,
    /// The connection of each producer's latest offset commit, unless the producer has aborted since.
    connections: BTreeMap<ProducerId, ClientConnection>,
}

impl CommitGuards {
    /// Returns a guard that is valid until the producer's next transaction marker.
    pub fn take(&mut self, producer: ProducerId) -> CommitGuard {
        self.guards.retain(|_, guard| guard.strong_count() > 0);
        let guard = self.guards.get(&producer).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(producer));
        self.guards.insert(producer, Arc::downgrade(&guard));
        CommitGuard(guard)
    }

    /// Handles a producer's transaction marker, which invalidates the producer's guards.
    pub fn cancel(&mut self, producer: ProducerId, outcome: Outcome) {
        self.guards.remove(&producer);
        if outcome == Outcome::Abort {
            self.connections.remove(&producer);
        }
    }

    /// Whether `guard` was issued by this instance, and no marker has cancelled it.
    pub fn is_valid(&self, guard: &CommitGuard) -> bool {
        self.guards.get(&*guard.0).is_some_and(|valid| valid.ptr_eq(&Arc::downgrade(&guard.0)))
    }

    /// Whether a commit's client may have abandoned the request. Such a client has either retried on another
    /// connection or aborted. With `epoch_per_transaction`, a commit of an aborted transaction is fenced
    /// anyway.
    pub fn may_be_late(
        &self,
        producer: ProducerId,
        connection: &ClientConnection,
        epoch_per_transaction: bool,
    ) -> bool {
        match self.connections.get(&producer) {
            Some(latest) => latest != connection,
            None => !epoch_per_transaction,
        }
    }

    /// Records the connection of an accepted commit.
    pub fn accepted(&mut self, producer: ProducerId, connection: ClientConnection) {
        if self.connections.insert(producer, connection).is_none() {
            self.connections.retain(|_, known| known.is_open());
        }
    }
}

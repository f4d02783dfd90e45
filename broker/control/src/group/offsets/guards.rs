//! The defences against late transactional offset commits. Pure.
//!
//! A commit takes a verification guard (KIP-890), verifies its transaction, and is stored only if no marker
//! of its producer has arrived meanwhile. In protocol version 1 that is not enough, because an earlier
//! transaction's request verifies as well. So each producer's connection is remembered too
//! (decision 0031).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use loggos_protocol::ids::ProducerId;
use loggos_protocol::registry::transaction::Outcome;

use super::connection::ClientConnection;

/// Held by a commit while its transaction is being verified.
#[derive(Clone, Debug)]
pub struct CommitGuard(Arc<ProducerId>);

/// The valid guards of one group. A group that is loaded again has none.
#[derive(Debug, Default)]
pub struct CommitGuards {
    guards: BTreeMap<ProducerId, Weak<ProducerId>>,
    /// The connection of each producer's latest commit, unless it has aborted since.
    connections: BTreeMap<ProducerId, ClientConnection>,
}

impl CommitGuards {
    /// A guard that is valid until the producer's next marker.
    pub fn take(&mut self, producer: ProducerId) -> CommitGuard {
        self.guards.retain(|_, guard| guard.strong_count() > 0);
        let guard = self.guards.get(&producer).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(producer));
        self.guards.insert(producer, Arc::downgrade(&guard));
        CommitGuard(guard)
    }

    /// Takes a producer's marker, which invalidates its guards.
    pub fn cancel(&mut self, producer: ProducerId, outcome: Outcome) {
        self.guards.remove(&producer);
        if outcome == Outcome::Abort {
            self.connections.remove(&producer);
        }
    }

    /// Whether this guard was taken here and not cancelled.
    pub fn is_valid(&self, guard: &CommitGuard) -> bool {
        self.guards.get(&*guard.0).is_some_and(|valid| valid.ptr_eq(&Arc::downgrade(&guard.0)))
    }

    /// Whether a commit may be one that its client has abandoned. Such a client has either retried on another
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

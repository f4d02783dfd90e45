//! Protects against transactional offset commits that arrive after their transaction has ended. Pure.
//!
//! A commit takes a verification guard (KIP-890), verifies its transaction, and is stored only if no marker
//! of its producer has arrived meanwhile. In transaction protocol version 1 the guard is not enough: the
//! epoch stays the same, so a delayed request of an earlier transaction passes the verification too. So the
//! connection of each producer's last commit is remembered as well, and a commit on another connection is
//! suspect (decision 0031).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use loggos_protocol::ids::ProducerId;
use loggos_protocol::registry::transaction::Outcome;

use super::connection::ClientConnection;

/// The verification guard that a TxnOffsetCommit holds while its transaction is being verified.
#[derive(Clone, Debug)]
pub struct CommitGuard(Arc<ProducerId>);

/// The valid verification guards (KIP-890) of one group's TxnOffsetCommit requests. Reloading the group from
/// the registry invalidates them all.
#[derive(Debug, Default)]
pub struct CommitGuards {
    guards: BTreeMap<ProducerId, Weak<ProducerId>>,
    /// The connection of each producer's latest offset commit, unless the producer has aborted since.
    connections: BTreeMap<ProducerId, ClientConnection>,
}

impl CommitGuards {
    /// Returns a verification guard (KIP-890) for a TxnOffsetCommit. The guard is valid until the producer's
    /// next transaction marker reaches this group.
    pub fn take(&mut self, producer: ProducerId) -> CommitGuard {
        self.guards.retain(|_, guard| guard.strong_count() > 0);
        let guard = self.guards.get(&producer).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(producer));
        self.guards.insert(producer, Arc::downgrade(&guard));
        CommitGuard(guard)
    }

    /// Whether a TxnOffsetCommit is being verified.
    pub fn is_any_held(&self) -> bool {
        self.guards.values().any(|guard| guard.strong_count() > 0)
    }

    /// Handles a producer's transaction marker, which invalidates the producer's guards.
    pub fn cancel(&mut self, producer: ProducerId, outcome: Outcome) {
        self.guards.remove(&producer);
        if outcome == Outcome::Abort {
            self.connections.remove(&producer);
        }
    }

    /// Whether `guard` was issued since the group was last loaded, and no transaction marker of its producer
    /// has arrived since.
    pub fn is_valid(&self, guard: &CommitGuard) -> bool {
        self.guards.get(&*guard.0).is_some_and(|valid| valid.ptr_eq(&Arc::downgrade(&guard.0)))
    }

    /// Whether a TxnOffsetCommit on `connection` may be a delayed request that its client has given up on.
    /// Such a client has retried on another connection, or has aborted. So a commit is suspect if the
    /// producer's last commit used another connection, or if none is known since its last abort. The second
    /// case doesn't apply with `epoch_per_transaction` (KIP-890), where the epoch fences an aborted
    /// transaction's commits.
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

    /// Remembers the connection on which the producer's latest TxnOffsetCommit was accepted.
    pub fn accepted(&mut self, producer: ProducerId, connection: ClientConnection) {
        if self.connections.insert(producer, connection).is_none() {
            self.connections.retain(|_, known| known.is_open());
        }
    }
}

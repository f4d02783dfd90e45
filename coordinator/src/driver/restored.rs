//! Restores the tree and the membership history from a snapshot, at startup and for
//! `loggos coordinator recover`.

use std::path::Path;

use loggos_protocol::ids::Zxid;

use super::membership::config_text;
use super::replica::RestoredState;
use crate::error::LedgerError;
use crate::ledger::{self, Snapshot};
use crate::paxos::ballot::Slot;
use crate::paxos::codec::decode_history;
use crate::paxos::membership::{ConfigHistory, EnsembleRole};
use crate::tree::Tree;

impl RestoredState {
    /// The state in the newest snapshot of `dir`, or else the ensemble's initial state.
    pub fn from_snapshot(
        snapshot: Option<&Snapshot>,
        identity: &ledger::StoredServerIdentity,
        dir: &Path,
        alpha: u64,
    ) -> Result<Self, LedgerError> {
        let Some(snapshot) = snapshot else {
            let mut tree = Tree::default();
            // Every server must replay the log from the same initial tree, so even a server that joined later
            // starts with the founders' membership in `/zookeeper/config`.
            if identity.entry.role(identity.server).is_none_or(EnsembleRole::holds_state) {
                tree.set_initial_config(config_text(&identity.founding, Zxid::new(0)));
            }
            let configs = ConfigHistory::founding(identity.entry.clone(), alpha);
            return Ok(Self { tree, applied: Slot::ZERO, configs });
        };

        let corrupt = |why: String| LedgerError::Corrupt { path: dir.to_owned(), why };
        let configs = decode_history(snapshot.head.clone(), alpha)
            .map_err(|_| corrupt("the head of a snapshot is of another version".to_owned()))?;
        let tree = Tree::restore(&snapshot.state).map_err(|error| corrupt(error.to_string()))?;
        Ok(Self { tree, applied: snapshot.meta.slot, configs })
    }
}

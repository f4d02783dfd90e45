//! The seed: an imported tree with which a new ensemble begins (decision 0040).
//!
//! The servers in `--servers` copy the newest seed from each other, and the ensemble forms only when all
//! servers except witnesses (which hold no tree) have the same seed. Each server stores the seed as its first
//! snapshot before it takes its id, so no voter is ever empty.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use loggos_storage::disk::FsDisk;
use loggos_trust::Trust;

use crate::driver::config_text;
use crate::error::LedgerError;
use crate::ledger::{self, Ledger};
use crate::paxos::ballot::Slot;
use crate::paxos::codec::encode_history;
use crate::paxos::event::PaxosOptions;
use crate::paxos::membership::{ConfigHistory, EnsembleConfig};
use crate::peer::exchange::request_data;
use crate::peer::handshake::{PeerRequest, SeedId};
use crate::tree::{Tree, TreeError};

/// An imported tree with which a new ensemble begins, as a snapshot that was checked to be readable.
#[derive(Clone, Debug)]
pub(crate) struct Seed {
    pub id: SeedId,
    pub state: Bytes,
}

impl Seed {
    fn verify(state: Bytes) -> Result<Self, TreeError> {
        let zxid = Tree::restore(&state)?.zxid().raw();
        // Identify the tree by the snapshot's length and the checksum in its last 4 bytes. Equal trees have
        // equal snapshots, and so get equal ids.
        let checksum = u32::from_be_bytes(*state.last_chunk().ok_or(TreeError::Malformed)?);
        let digest = ((state.len() as u64) << 32) | u64::from(checksum);
        Ok(Self { id: SeedId { zxid, digest }, state })
    }

    pub fn into_parts(self) -> (SeedId, Bytes) {
        (self.id, self.state)
    }

    /// Reads and verifies the imported tree in `dir`, if there is one. Blocks on the disk.
    pub fn read(dir: &Path) -> Result<Option<Self>, LedgerError> {
        let state = ledger::read_seed(&FsDisk, dir)?;
        state.map(Self::verify).transpose().map_err(|error| corrupt(dir, error))
    }

    /// Downloads the imported tree from the server at `address`. Fails unless that tree is the one that `id`
    /// identifies.
    pub async fn fetch(trust: &Trust, address: &str, id: SeedId) -> io::Result<Self> {
        let mut state = Vec::new();
        loop {
            let chunk =
                request_data(trust, address, &PeerRequest::Seed { offset: state.len() as u64 }).await?;
            if chunk.is_empty() {
                break;
            }
            state.extend_from_slice(&chunk);
        }

        let seed = tokio::task::spawn_blocking(|| Self::verify(state.into())).await?;
        seed.ok().filter(|seed| seed.id == id).ok_or_else(|| io::Error::other("it has changed meanwhile"))
    }

    /// Stores the imported tree as the first snapshot of an ensemble that was founded with `founding`. Blocks
    /// on the disk.
    pub fn install(&self, dir: &Path, founding: &EnsembleConfig) -> Result<(), LedgerError> {
        let mut tree = Tree::restore(&self.state).map_err(|error| corrupt(dir, error))?;
        tree.configure(0, |zxid| config_text(founding, zxid));
        let history = ConfigHistory::founding(founding.clone(), PaxosOptions::default().alpha);

        let (ledger, _) = Ledger::open(Arc::new(FsDisk), dir, 0, true)?;
        // Store the snapshot at slot 1 instead of 0. No server has a log entry for that slot, so a server
        // that joins later must fetch a snapshot, and thereby gets the imported tree.
        let stored = ledger.begin_with(Slot::FIRST, &encode_history(&history), &tree.snapshot());
        ledger.close();
        stored
    }
}

fn corrupt(dir: &Path, error: TreeError) -> LedgerError {
    LedgerError::Corrupt { path: ledger::seed_path(dir), why: error.to_string() }
}

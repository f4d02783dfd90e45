//! The seed: an imported tree with which a new ensemble begins (decision 0040).
//!
//! The servers in `--servers` copy the newest seed from each other, and the ensemble forms only when all full
//! servers have the same seed. Each server stores the seed as its first snapshot before it takes its id, so
//! no voter is ever empty.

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

/// A verified snapshot of a tree.
#[derive(Clone, Debug)]
pub(crate) struct Seed {
    pub id: SeedId,
    pub state: Bytes,
}

impl Seed {
    fn verify(state: Bytes) -> Result<Self, TreeError> {
        let zxid = Tree::restore(&state)?.zxid().raw();
        // Equal trees have equal snapshots, which end with their checksum.
        let checksum = u32::from_be_bytes(*state.last_chunk().ok_or(TreeError::Malformed)?);
        let digest = ((state.len() as u64) << 32) | u64::from(checksum);
        Ok(Self { id: SeedId { zxid, digest }, state })
    }

    pub fn into_parts(self) -> (SeedId, Bytes) {
        (self.id, self.state)
    }

    /// The seed of `dir`, if it has one. Blocks on the disk.
    pub fn read(dir: &Path) -> Result<Option<Self>, LedgerError> {
        let state = ledger::read_seed(&FsDisk, dir)?;
        state.map(Self::verify).transpose().map_err(|error| corrupt(dir, error))
    }

    /// Copies the seed `id` from another server.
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

    /// Stores the seed as the first snapshot of an ensemble that was founded with `founding`. Blocks on the
    /// disk.
    pub fn install(&self, dir: &Path, founding: &EnsembleConfig) -> Result<(), LedgerError> {
        let mut tree = Tree::restore(&self.state).map_err(|error| corrupt(dir, error))?;
        tree.configure(0, |zxid| config_text(founding, zxid));
        let history = ConfigHistory::founding(founding.clone(), PaxosOptions::default().alpha);

        let (ledger, _) = Ledger::open(Arc::new(FsDisk), dir, 0, true)?;
        // The snapshot takes slot 1, for which no server has a value, so a server that joins later must fetch
        // a snapshot.
        let stored = ledger.begin_with(Slot::FIRST, &encode_history(&history), &tree.snapshot());
        ledger.close();
        stored
    }
}

fn corrupt(dir: &Path, error: TreeError) -> LedgerError {
    LedgerError::Corrupt { path: ledger::seed_path(dir), why: error.to_string() }
}

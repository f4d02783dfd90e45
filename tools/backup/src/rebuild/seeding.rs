//! Gives the coordinator of a stopped combined server the rebuilt registry as its seed (decision 0040).
//!
//! A start that was refused for the lost registry has usually founded an empty ensemble, whose member would
//! ignore a seed. Its files are moved to `replaced-N` first. They move one by one, because the directory may
//! be a mount point, so `replacing` holds them until all have left.

use std::io;
use std::path::Path;
use std::sync::Arc;

use loggos_coordinator::ledger;
use loggos_coordinator::recovery::{RecoveryError, Survivor};
use loggos_coordinator::tree;
use loggos_protocol::registry::path;
use loggos_storage::disk::{Disk, FsDisk};

use super::error::RebuildError;
use super::nodes::{MARK, Tree};

const COORDINATOR_DIR: &str = "coordinator";
const SEED_FILE: &str = "imported-tree";
const REPLACING: &str = "replacing";
const REPLACED: &str = "replaced-";

/// What the coordinator's directory has.
#[derive(Default)]
pub struct Found {
    /// Whether it has a registry, other than the unused seed of an earlier rebuild.
    pub has_registry: bool,
    /// The size of the ensemble, if the server is a member of one.
    pub ensemble_members: Option<usize>,
}

/// Reads the coordinator's directory in `data_dir`. The caller holds the data directory's lock.
pub fn inspect(data_dir: &Path) -> Result<Found, RebuildError> {
    let dir = data_dir.join(COORDINATOR_DIR);
    if dir.join(REPLACING).exists() {
        // An interrupted rebuild has found none, and has moved a part of the files.
        return Ok(Found::default());
    }

    let disk: Arc<dyn Disk> = Arc::new(FsDisk);
    let seed = dir.join(SEED_FILE);
    match Survivor::open(&disk, &dir) {
        Ok(member) => Ok(Found {
            // Each cluster has more nodes than its roots from its founding on.
            has_registry: member.preview().nodes > path::ROOTS.len(),
            ensemble_members: Some(member.member_count()),
        }),
        Err(RecoveryError::NoMember(_)) if seed.exists() => {
            let bytes = std::fs::read(&seed).map_err(RebuildError::io("read", &seed))?;
            let is_rebuilt = tree::Tree::restore(&bytes).is_ok_and(|seed| seed.data(MARK).is_some());
            Ok(Found { has_registry: !is_rebuilt, ensemble_members: None })
        }
        Err(RecoveryError::NoMember(_)) if ledger::file_bytes(&FsDisk, &dir) == (0, 0) => {
            Ok(Found::default())
        }
        Err(error) => Err(RebuildError::UnreadableCoordinator(error)),
    }
}

/// Replaces the coordinator's state by the seed. The caller has checked that it [has no
/// registry](Found::has_registry), and no file is deleted.
pub fn write(data_dir: &Path, tree: &Tree) -> Result<(), RebuildError> {
    let dir = data_dir.join(COORDINATOR_DIR);
    move_files_aside(&FsDisk, &dir).map_err(RebuildError::io("set aside the files of", &dir))?;

    let versions = [(path::SEQID, tree.broker_id_version)];
    Ok(loggos_import::seed::write_nodes(data_dir, tree.nodes.clone(), &versions)?)
}

fn move_files_aside(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.create_dir_durably(dir)?;
    let stays =
        |name: &str| [SEED_FILE, REPLACING, "lost+found"].contains(&name) || name.starts_with(REPLACED);
    let mut entries = disk.list(dir)?;
    entries.retain(|entry| !stays(&entry.name));

    let replacing = dir.join(REPLACING);
    if entries.is_empty() && !disk.exists(&replacing)? {
        return Ok(());
    }

    disk.create_dir_durably(&replacing)?;
    for entry in entries {
        disk.rename(&dir.join(&entry.name), &replacing.join(&entry.name))?;
    }
    disk.sync_dir(&replacing)?;
    disk.sync_dir(dir)?;

    let mut number = 1;
    while disk.exists(&dir.join(format!("{REPLACED}{number}")))? {
        number += 1;
    }
    disk.rename(&replacing, &dir.join(format!("{REPLACED}{number}")))?;
    disk.sync_dir(dir)
}

//! The seed: an imported tree, in a directory that belongs to no ensemble yet.

use std::io::IoSlice;
use std::path::Path;

use loggos_storage::disk::{Disk, OpenMode};

use crate::error::LedgerError;

/// It holds a snapshot of the tree, which has its own version and checksum.
const SEED: &str = "imported-tree";

/// Stores a snapshot of a tree as the seed of `dir`, atomically. Blocks on the disk.
pub fn write_seed(disk: &dyn Disk, dir: &Path, state: &[u8]) -> Result<(), LedgerError> {
    let path = dir.join(SEED);
    let temporary = path.with_extension("tmp");
    let write = || {
        disk.create_dir_all(dir)?;
        let file = disk.open(&temporary, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
        file.write_all_at(&[IoSlice::new(state)], 0)?;
        file.sync_data()?;
        disk.rename(&temporary, &path)?;
        disk.sync_dir(dir)
    };
    write().map_err(|e| LedgerError::io("write", &path, &e))
}

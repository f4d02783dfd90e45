//! The seed: an imported tree, in a directory that belongs to no ensemble yet.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use loggos_storage::disk::{Disk, OpenMode, ReplaceOptions};

use crate::error::LedgerError;

/// The path of the seed file. The file holds a snapshot of an imported tree, with which a new ensemble
/// starts, with its own version and checksum.
pub(crate) fn seed_path(dir: &Path) -> PathBuf {
    dir.join("imported-tree")
}

/// Reads the seed file in `dir`, which holds an imported tree for a new ensemble; `None` if there is no such
/// file. Blocks on the disk.
pub(crate) fn read_seed(disk: &dyn Disk, dir: &Path) -> Result<Option<Bytes>, LedgerError> {
    let path = seed_path(dir);
    let read = || -> std::io::Result<Option<Bytes>> {
        if !disk.exists(&path)? {
            return Ok(None);
        }

        let file = disk.open(&path, OpenMode { read_only: true, ..OpenMode::default() })?;
        let mut state = vec![0; file.len()? as usize];
        file.read_exact_at(&mut state, 0)?;
        Ok(Some(state.into()))
    };
    read().map_err(|e| LedgerError::io("read", &path, &e))
}

/// Removes the seed file (an imported tree) from `dir`, after the server has become a member of an ensemble.
/// Blocks on the disk.
///
/// The removal is safe because the caller has made the imported tree the ledger's first snapshot, and has
/// stored the identity.
pub(crate) fn remove_seed(disk: &dyn Disk, dir: &Path) -> Result<(), LedgerError> {
    let path = seed_path(dir);
    disk.remove_file(&path)
        .and_then(|()| disk.sync_dir(dir))
        .map_err(|e| LedgerError::io("remove", &path, &e))
}

/// Stores a snapshot of a tree as the seed file of `dir`, atomically. A new ensemble that is formed on `dir`
/// starts with that tree. Blocks on the disk.
pub fn write_seed(disk: &dyn Disk, dir: &Path, state: &[u8]) -> Result<(), LedgerError> {
    let path = seed_path(dir);
    let temporary = path.with_extension("tmp");
    let options = ReplaceOptions { temporary: Some(&temporary), ..ReplaceOptions::default() };
    let write = || {
        disk.create_dir_all(dir)?;
        disk.replace_with(&path, options, &mut |file| file.write_all(state))
    };
    write().map_err(|e| LedgerError::io("write", &path, &e))
}

//! A sync of the whole simulated disk, and the faults that it meets.

use std::io;
use std::path::Path;

use loggos_storage::disk::{Disk, FileSystem};
use rand::RngExt;

use super::SimDisk;

#[derive(Debug)]
pub(super) struct SimFileSystem(pub SimDisk);

impl FileSystem for SimFileSystem {
    fn contains(&self, path: &Path) -> bool {
        self.0.exists(path).unwrap_or(false)
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.0.state.lock();
        let state = &mut *state;
        if state.step()? {
            return state.unless_crashed(());
        }
        let is_failed = state.faults.fail_sync_at == Some(state.steps);
        let is_full = state.happens(state.faults.full_sync_in);
        if !is_failed && !is_full {
            state.inodes.values_mut().for_each(super::Inode::sync);
            state.durable_names = state.names.clone();
            return Ok(());
        }
        let kind = if is_failed { io::ErrorKind::Other } else { io::ErrorKind::StorageFull };
        for inode in state.inodes.values_mut().filter(|inode| !inode.dirty.is_empty()) {
            if state.rng.random_bool(0.7) {
                inode.lose(state.rng.random_bool(0.5));
                inode.failure = Some((state.steps, kind));
            }
        }
        Err(kind.into())
    }
}

//! A marker that a snapshot has existed: an empty file with the snapshot's slot in its name. Without the
//! marker, a server whose snapshots were deleted would start from an empty tree, and deny the votes that the
//! snapshots had replaced.

use std::path::{Path, PathBuf};

use loggos_storage::disk::{Disk, OpenMode};

use crate::error::LedgerError;
use crate::paxos::ballot::Slot;

#[derive(Debug)]
pub(super) struct SnapshotMark {
    dir: PathBuf,
    prefix: &'static str,
    slot: Option<Slot>,
}

impl SnapshotMark {
    pub fn read(disk: &dyn Disk, dir: &Path, prefix: &'static str) -> Result<Self, LedgerError> {
        let entries = disk.list(dir).map_err(|e| LedgerError::io("list", dir, &e))?;
        let slot_in = |name: &str| u64::from_str_radix(name.strip_prefix(prefix)?, 16).ok().map(Slot::new);
        Ok(Self {
            dir: dir.to_owned(),
            prefix,
            slot: entries.iter().filter_map(|entry| slot_in(&entry.name)).max(),
        })
    }

    pub const fn slot(&self) -> Option<Slot> {
        self.slot
    }

    /// Creates the marker file for the durable snapshot of `slot`, and removes the previous marker file. Does
    /// nothing if the current marker has that slot or a later one.
    pub fn advance(&mut self, disk: &dyn Disk, slot: Slot) -> Result<(), LedgerError> {
        let path = self.path(slot);
        let io = |e| LedgerError::io("make", &path, &e);
        let previous = self.slot.map(|previous| self.path(previous));
        if self.slot < Some(slot) {
            disk.open(&path, OpenMode { create: true, ..OpenMode::default() }).map_err(io)?;
            disk.sync_dir(&self.dir).map_err(io)?;
            self.slot = Some(slot);

            // Ignore a failure to remove the previous marker file. It does no harm, since only the marker
            // with the highest slot counts.
            if let Some(previous) = previous {
                drop(disk.remove_file(&previous));
            }
        }
        Ok(())
    }

    fn path(&self, slot: Slot) -> PathBuf {
        self.dir.join(format!("{}{:016x}", self.prefix, slot.raw()))
    }
}

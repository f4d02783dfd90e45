//! Moves an unusable member's files to `aside/N` in its directory, so that the server can start empty.
//!
//! The directory itself stays, because it may be a mount point. So the files move one by one, into
//! `aside/moving`. If `aside/moving` exists, a start finishes the move before it reads anything.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_storage::disk::Disk;
use loggos_storage::reserve::{self, Reserve};

use super::identity::MEMBERS_FILE;
use crate::error::LedgerError;

const DIR: &str = "aside";
const MOVING: &str = "moving";
/// The entries of the data directory that stay in place when a former server id's files are moved to
/// `aside/`, because they belong to no particular id.
const STAYS: [&str; 4] = [DIR, MEMBERS_FILE, reserve::FILE, "lost+found"];
/// How many directories `aside/N` are kept. Each holds the files of one former server id.
const KEPT: usize = 3;

/// Moves the files in `dir`, except those in `STAYS`, to a new directory `aside/N`, and returns that
/// directory. No server reads the files there.
pub(crate) fn set_aside(disk: &Arc<dyn Disk>, dir: &Path) -> Result<PathBuf, LedgerError> {
    let moved = Reserve::new(Arc::clone(disk), dir).spend_on(|| move_files(&**disk, dir));
    moved.map_err(|e| LedgerError::io("set aside the files of", dir, &e))
}

/// Finishes moving a former server id's files to `aside/`, if a crash has interrupted that.
pub(crate) fn resume(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), LedgerError> {
    if disk.exists(&dir.join(DIR).join(MOVING)).map_err(|e| LedgerError::io("look into", dir, &e))? {
        set_aside(disk, dir)?;
    }
    Ok(())
}

fn move_files(disk: &dyn Disk, dir: &Path) -> io::Result<PathBuf> {
    let aside = dir.join(DIR);
    let moving = aside.join(MOVING);
    // `moving` is durable before the first file is moved, and is renamed only after the last move is durable.
    // So no start mistakes a part of the files for a whole ledger.
    disk.create_dir_all(&moving)?;
    disk.sync_dir(&aside)?;
    disk.sync_dir(dir)?;

    for entry in disk.list(dir)? {
        if !STAYS.contains(&entry.name.as_str()) {
            disk.rename(&dir.join(&entry.name), &moving.join(&entry.name))?;
        }
    }
    disk.sync_dir(&moving)?;
    disk.sync_dir(dir)?;

    let mut numbers: Vec<u32> =
        disk.list(&aside)?.iter().filter_map(|entry| entry.name.parse().ok()).collect();
    numbers.sort_unstable();
    let target = aside.join(numbers.last().map_or(1, |last| last.saturating_add(1)).to_string());
    disk.rename(&moving, &target)?;
    disk.sync_dir(&aside)?;

    // Delete the oldest `aside/N` directories. That is safe: a majority continued without these files, and no
    // server reads them again. They are kept only for operators.
    for old in numbers.iter().rev().skip(KEPT - 1) {
        if let Err(error) = disk.remove_dir_all(&aside.join(old.to_string())) {
            tracing::warn!(%error, path = %aside.display(), "can't delete files that were set aside earlier");
        }
    }
    Ok(target)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use loggos_storage::disk::FsDisk;

    use super::*;

    const FILES: [&str; 3] = ["identity", "promise", "votes"];

    fn names(dir: &Path) -> Vec<String> {
        FsDisk.list(dir).unwrap().into_iter().map(|entry| entry.name).collect()
    }

    #[test]
    fn a_move_is_finished_wherever_it_was_interrupted_and_three_are_kept() {
        let disk: Arc<dyn Disk> = Arc::new(FsDisk);
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::write(dir.join(MEMBERS_FILE), "").unwrap();

        // Try every state in which a crash can interrupt the move to `aside/`. Bit n of `moved` says whether
        // file n was moved already.
        for moved in 0..1 << FILES.len() {
            let moving = dir.join(DIR).join(MOVING);
            fs::create_dir_all(&moving).unwrap();
            for (bit, name) in FILES.iter().enumerate() {
                fs::write(if moved >> bit & 1 == 1 { moving.join(name) } else { dir.join(name) }, "")
                    .unwrap();
            }

            resume(&disk, dir).unwrap();
            resume(&disk, dir).unwrap();
            assert_eq!(names(dir), [DIR, MEMBERS_FILE]);
            assert_eq!(names(&dir.join(DIR).join((moved + 1).to_string())), FILES);
        }
        assert_eq!(names(&dir.join(DIR)), ["6", "7", "8"]);
    }
}

//! A file that holds back room in a directory store. Garbage is collected only after a snapshot has given it
//! up, so a full store frees itself only if it still takes snapshots.
//!
//! A snapshot takes from the reserve what it lacks. Records are written only while the reserve is whole, so
//! that no broker's upload takes that room. The file has no meaning beyond its size, and is never read.

use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};

use loggos_storage::disk::{Disk, OpenMode};

const NAME: &str = ".reserve";
/// Room for a day's snapshots of some thousand partitions.
const BYTES: u64 = 4 << 20;
const WRITE_BYTES: u64 = 1 << 20;
/// What a write needs beside its content: the rest of its last block, and directory entries.
const SLACK_BYTES: u64 = 16 << 10;

pub(super) struct Reserve<'a> {
    disk: &'a dyn Disk,
    path: PathBuf,
}

impl<'a> Reserve<'a> {
    pub(super) fn of(disk: &'a dyn Disk, root: &Path) -> Self {
        Self { disk, path: root.join(NAME) }
    }

    /// Makes the reserve whole, or as large as it can get. Unless it `creates` one, a store without a reserve
    /// stays so: only a cluster's backup needs one.
    pub(super) fn fill(&self, creates: bool) -> io::Result<()> {
        let file = match self.disk.open(&self.path, OpenMode { create: creates, ..OpenMode::default() }) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            opened => opened?,
        };

        let mut len = file.len()?;
        if len >= BYTES {
            return Ok(());
        }

        // A file system that compresses would keep no room for zeros.
        let mut filler = vec![0; (BYTES - len).min(WRITE_BYTES) as usize];
        while len < BYTES {
            let chunk = &mut filler[..(BYTES - len).min(WRITE_BYTES) as usize];
            rand::fill(chunk);
            file.write_all_at(&[IoSlice::new(chunk)], len)?;
            len += chunk.len() as u64;
        }
        // NFS reports a lack of space only now.
        file.sync_data()
    }

    /// Frees room for an object of so many `bytes`; returns whether the reserve had any left.
    pub(super) fn release(&self, bytes: u64) -> bool {
        let shorten = || {
            let file = self.disk.open(&self.path, OpenMode::default())?;
            let len = file.len()?;
            file.set_len(len.saturating_sub(bytes + SLACK_BYTES))?;
            // Some file systems reuse the blocks only after this.
            file.sync_data()?;
            io::Result::Ok(len > 0)
        };
        shorten().unwrap_or(false)
    }
}

//! Copy-on-write for a segment file with a second hard link, such as an imported segment that Kafka still
//! has. Such a file is opened read-only, and is replaced by a copy before the first write (decision 0036).

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_storage::disk::{DiskFile, OpenMode, read_lossy};
use loggos_storage::write_behind::WriteBehind;

use super::SegmentFile;
use crate::files::file_names::COPY_EXTENSION;
use crate::files::removal::{self, DeletionReason};

const COPY_BYTES: u64 = 1 << 20;

impl SegmentFile {
    /// Opens the file for writing. A file that is shared with Kafka (a second hard link, or another owner) is
    /// first replaced by a copy of its first `len` bytes.
    #[inline(always)]
    pub(super) fn open_unshared(self: &Arc<Self>, len: u64) -> io::Result<Arc<WriteBehind>> {
        let file = self.open()?;
        if self.is_shared() { self.files.blocking(|| self.unshare(&file, len)) } else { Ok(file) }
    }

    /// Whether the file had a second hard link or another owner when it was last opened, and so is open
    /// read-only.
    #[inline]
    pub(crate) fn is_shared(&self) -> bool {
        self.is_shared.load(Ordering::Acquire)
    }

    fn unshare(&self, shared: &WriteBehind, len: u64) -> io::Result<Arc<WriteBehind>> {
        let disk = self.disk();
        let temporary = self.path.with_extension(COPY_EXTENSION);
        let replace = || -> io::Result<Arc<dyn DiskFile>> {
            let copy =
                self.open_own(&temporary, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
            let len = len.min(shared.len()?);
            for position in (0..len).step_by(COPY_BYTES as usize) {
                let mut bytes = vec![0; COPY_BYTES.min(len - position) as usize];

                // Unreadable pages become zeros, so their batches fail their checksums like any corrupt ones.
                read_lossy(shared, &mut bytes, position)?;
                copy.write_all_at(&[IoSlice::new(&bytes)], position)?;
            }

            copy.sync_data()?;
            disk.rename(&temporary, &self.path)?;
            // Sync the directory now: later syncs of the copy's data would not make the rename durable.
            if let Some(dir) = self.path.parent() {
                disk.sync_dir(dir)?;
            }
            Ok(copy)
        };

        let replaced = replace();
        if replaced.is_err() {
            let _ = removal::remove_records(disk.as_ref(), &temporary, DeletionReason::UnfinishedCopy);
        }
        let copy = Arc::new(WriteBehind::new(replaced?));
        *self.slot.lock() = Some(Arc::clone(&copy));
        self.is_shared.store(false, Ordering::Release);
        Ok(copy)
    }

    /// Opens a file for writing, and fails if the file has a second hard link. Such a file that is to be
    /// truncated to zero is unlinked and created anew instead, so that its other link keeps the data.
    pub(super) fn open_own(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mode = OpenMode { unshared: true, ..mode };
        match self.files.open(path, mode) {
            Err(error) if mode.truncate && error.kind() == io::ErrorKind::TooManyLinks => {
                removal::remove_records(self.disk().as_ref(), path, DeletionReason::Truncated)?;
                self.files.open(path, mode)
            }
            opened => opened,
        }
    }
}

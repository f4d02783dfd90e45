//! Notices replaced files by their metadata. Links are followed: Kubernetes updates a secret by swapping one.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Watches some files. Create it before reading them, so that no change is missed.
#[derive(Clone, Debug, Default)]
pub struct FileWatch {
    files: Vec<(PathBuf, Option<Stamp>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    size: u64,
    /// The change time, which `cp -p` can't preserve.
    changed: (i64, i64),
}

impl FileWatch {
    /// Notes the present state of the files, which need not exist.
    pub fn new(files: Vec<PathBuf>) -> Self {
        let mut watch = Self { files: files.into_iter().map(|path| (path, None)).collect() };
        watch.changed();
        watch
    }

    /// Whether any file has changed since the last call.
    pub fn changed(&mut self) -> bool {
        let mut changed = false;
        for (path, seen) in &mut self.files {
            let current = stamp(path);
            if *seen != current {
                *seen = current;
                changed = true;
            }
        }
        changed
    }
}

/// `None` also for a pipe, which can't be read a second time.
fn stamp(path: &Path) -> Option<Stamp> {
    let file = path.metadata().ok().filter(|file| !file.file_type().is_fifo())?;
    Some(Stamp { inode: file.ino(), size: file.size(), changed: (file.ctime(), file.ctime_nsec()) })
}

//! One partition's directory: a lock decides its owner, and a rename makes a file visible.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{FlockOperation, flock};

use crate::store_types::{MANIFEST, StoreError, TempFile, is_data, is_time_dir};

/// The name prefix of incomplete files.
const HIDDEN: &str = "_tmp-";
/// Held by the run that loads.
const LOCK: &str = "_lock";

/// A directory that this run owns until it is dropped.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    begun: AtomicU64,
    _lock: File,
}

pub fn read_manifest(directory: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    let path = directory.join(MANIFEST);
    match fs::read(&path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::disk(path.display().to_string())(error)),
    }
}

impl Directory {
    /// Claims a partition's directory, and removes what a killed run left; `None` while another run has it.
    pub fn claim(path: PathBuf) -> Result<Option<Self>, StoreError> {
        let failed = || StoreError::disk(path.display().to_string());
        fs::create_dir_all(&path).map_err(failed())?;
        let lock = File::create(path.join(LOCK)).map_err(failed())?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => return Ok(None),
            Err(error) => return Err(StoreError::disk(format!("locking {}", path.display()))(error.into())),
        }

        // The lock shows that no run writes the hidden files any more. None of them was committed.
        let directory = Self { path, begun: AtomicU64::new(0), _lock: lock };
        for name in directory.entries("")?.iter().filter(|name| name.starts_with(HIDDEN)) {
            directory.remove(name)?;
        }
        Ok(Some(directory))
    }

    fn failed(&self, name: &str) -> impl FnOnce(io::Error) -> StoreError {
        StoreError::disk(self.path.join(name).display().to_string())
    }

    fn entries(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        let names = || -> io::Result<Vec<String>> {
            let mut names = Vec::new();
            for entry in fs::read_dir(self.path.join(dir))? {
                names.extend(entry?.file_name().into_string());
            }
            Ok(names)
        };
        names().map_err(self.failed(dir))
    }

    pub fn names(&self) -> Result<Vec<String>, StoreError> {
        let mut names = Vec::new();
        let mut dirs = vec![String::new()];
        while let Some(dir) = dirs.pop() {
            for entry in self.entries(&dir)? {
                let name = format!("{dir}{entry}");
                if is_time_dir(&entry) && self.path.join(&name).is_dir() {
                    dirs.push(name + "/");
                } else if is_data(&name) {
                    names.push(name);
                }
            }
        }
        Ok(names)
    }

    pub fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        read_manifest(&self.path)
    }

    /// Writes the manifest. The lock excludes other writers.
    pub fn swap(&self, manifest: &[u8]) -> Result<(), StoreError> {
        let mut hidden = self.begin()?;
        hidden.file.write_all(manifest).map_err(self.failed(MANIFEST))?;
        self.publish(&hidden, MANIFEST)
    }

    pub fn begin(&self) -> Result<TempFile, StoreError> {
        let name = format!("{HIDDEN}{}", self.begun.fetch_add(1, Ordering::Relaxed));
        let path = self.path.join(&name);
        let file = File::create(&path).map_err(self.failed(&name))?;
        Ok(TempFile { path: Some(path), file })
    }

    /// Syncs a file and renames it. The directory is synced too, so that later steps can rely on the name.
    pub fn publish(&self, hidden: &TempFile, name: &str) -> Result<(), StoreError> {
        let shown = || -> io::Result<()> {
            hidden.file.sync_all()?;
            let path = hidden.path.as_ref().ok_or(io::ErrorKind::InvalidInput)?;
            if let Some((dir, _)) = name.rsplit_once('/') {
                fs::create_dir_all(self.path.join(dir))?;
            }
            fs::rename(path, self.path.join(name))?;
            self.sync_dirs(name)
        };
        shown().map_err(self.failed(name))
    }

    /// Syncs each directory from the file's up to the partition's.
    fn sync_dirs(&self, name: &str) -> io::Result<()> {
        Path::new(name).ancestors().skip(1).try_for_each(|dir| File::open(self.path.join(dir))?.sync_all())
    }

    /// Renames a file within its directory, if it exists.
    pub fn rename(&self, from: &str, to: &str) -> Result<(), StoreError> {
        match fs::rename(self.path.join(from), self.path.join(to)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome.and_then(|()| self.sync_dirs(to)).map_err(self.failed(from)),
        }
    }

    /// Removes a file, if it exists.
    pub fn remove(&self, name: &str) -> Result<(), StoreError> {
        match fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome.and_then(|()| self.sync_dirs(name)).map_err(self.failed(name)),
        }
    }
}

//! A server's data directory, as far as both servers and tools use it.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use loggos_storage::disk::{Disk, FsDisk};

/// The file in which a running server records its addresses.
pub const ADDRESSES_FILE: &str = "addresses.json";
/// A subdirectory that exists until `loggos import` has finished.
pub const IMPORT_IN_PROGRESS: &str = "import-in-progress";

#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("--data-dir: can't make {}: {}", .0.display(), .1)]
    Create(PathBuf, #[source] io::Error),
    #[error("--data-dir: the import into {} has not finished; run `loggos import` again", .0.display())]
    UnfinishedImport(PathBuf),
    /// Another process holds its lock.
    #[error("--data-dir: {} is in use by another process; stop it, or name another directory", .0.display())]
    InUse(PathBuf),
    #[error("--data-dir: {} is not writable: {}", .0.display(), .1)]
    NotWritable(PathBuf, #[source] io::Error),
}

/// Creates the data directory and locks it against a second process.
pub fn claim(dir: &Path) -> Result<Box<dyn fmt::Debug + Send + Sync>, ClaimError> {
    if dir.join(IMPORT_IN_PROGRESS).exists() {
        return Err(ClaimError::UnfinishedImport(dir.to_owned()));
    }
    FsDisk.create_dir_all(dir).map_err(|error| ClaimError::Create(dir.to_owned(), error))?;
    FsDisk.lock(&dir.join("lock")).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => ClaimError::InUse(dir.to_owned()),
        _ => ClaimError::NotWritable(dir.to_owned(), error),
    })
}

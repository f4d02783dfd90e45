//! The names, errors and temporary files that `store`, `local` and `object` share.

use std::fs::File;
use std::io;
use std::path::PathBuf;

/// The manifest's name.
pub const MANIFEST: &str = "_manifest.json";

/// Whether a name in a partition's directory may be a file of a load. Other directories and hidden files are
/// not.
pub fn is_data(name: &str) -> bool {
    let mut parts = name.rsplit('/');
    parts.next().is_some_and(|file| !file.starts_with(['_', '.'])) && parts.all(is_time_dir)
}

/// Whether a directory is one of `--partition-by`.
pub fn is_time_dir(name: &str) -> bool {
    name.starts_with("date=") || name.starts_with("hour=")
}

/// An error of a store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// `--to` is a URL, which needs the feature `cloud`.
    #[cfg(not(feature = "cloud"))]
    #[error("--to {0}: this program was built without object stores (cargo build --features cloud)")]
    CloudUnsupported(String),
    /// `--to` is not a URL.
    #[cfg(feature = "cloud")]
    #[error("--to {0}: {1}")]
    InvalidUrl(String, #[source] url::ParseError),
    /// The URL and the environment don't describe a store.
    #[cfg(feature = "cloud")]
    #[error("--to {0}: {1}")]
    InvalidStore(String, #[source] ::object_store::Error),
    /// A local file or directory.
    #[error("{what}: {source}")]
    Disk {
        /// The operation.
        what: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// An object store, after its client's own retries.
    #[cfg(feature = "cloud")]
    #[error("{what}: {source}")]
    Object {
        /// The operation.
        what: String,
        /// The store's error.
        source: ::object_store::Error,
    },
}

impl StoreError {
    /// An error of a file.
    pub fn disk(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Disk { what, source }
    }
}

/// A file that is not visible yet.
#[derive(Debug)]
pub struct TempFile {
    /// Where it is; files of an object store have no name.
    pub path: Option<PathBuf>,
    /// To write to.
    pub file: File,
}

impl TempFile {
    /// Removes the file.
    pub fn discard(self) -> io::Result<()> {
        self.path.map_or(Ok(()), std::fs::remove_file)
    }
}

/// Runs blocking disk I/O without stalling the other tasks.
pub fn blocking<R>(work: impl FnOnce() -> R) -> R {
    tokio::task::block_in_place(work)
}

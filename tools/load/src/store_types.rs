//! The names, errors and temporary files that `store`, `local` and `object` share.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use crate::set_aside::visible_name;

pub const MANIFEST: &str = "_manifest.json";

/// Whether a name in a partition's directory may be a file with records, visible or set aside. Other
/// directories and other hidden files are not.
pub fn is_data(name: &str) -> bool {
    let visible = visible_name(name);
    let mut parts = visible.as_deref().unwrap_or(name).rsplit('/');
    parts.next().is_some_and(|file| !file.starts_with(['_', '.'])) && parts.all(is_time_dir)
}

/// Whether a directory is one of `--partition-by`.
pub fn is_time_dir(name: &str) -> bool {
    name.starts_with("date=") || name.starts_with("hour=")
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// `--to` is a URL, which needs the feature `cloud`.
    #[cfg(not(feature = "cloud"))]
    #[error("--to {0}: this program was built without object stores (cargo build --features cloud)")]
    CloudUnsupported(String),
    #[cfg(feature = "cloud")]
    #[error("--to: {0}")]
    InvalidUrl(#[source] loggos_tier::store::StoreError),
    #[error("{what}: {source}")]
    Disk { what: String, source: io::Error },
    /// An object store, after its client's own retries.
    #[cfg(feature = "cloud")]
    #[error("{what}: {source}")]
    Object { what: String, source: loggos_tier::store::cloud::UploadError },
}

impl StoreError {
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
    pub file: File,
}

impl TempFile {
    pub fn discard(self) -> io::Result<()> {
        self.path.map_or(Ok(()), std::fs::remove_file)
    }
}

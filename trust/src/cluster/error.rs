//! Errors of the cluster secret and its certificates.

use std::path::{Path, PathBuf};

/// Why a secret can't be read, stored or used. No message contains a part of the secret.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TrustError {
    /// A file can't be read or written, or has the wrong content.
    #[error("{}: {why}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The problem.
        why: String,
    },
    /// A certificate can't be issued.
    #[error("can't issue a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// The TLS library refuses a configuration.
    #[error("can't configure TLS: {0}")]
    Tls(#[from] rustls::Error),
}

impl TrustError {
    pub(super) fn file(path: &Path, why: impl ToString) -> Self {
        Self::File { path: path.to_owned(), why: why.to_string() }
    }
}

//! Errors of the cluster secret and its certificates.

use std::io;
use std::path::{Path, PathBuf};

use crate::text::TextError;

/// Why a secret can't be read, stored or used. No message contains a part of the secret.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TrustError {
    /// A file can't be read or written.
    #[error("{}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The problem.
        error: io::Error,
    },
    /// A file doesn't hold a secret.
    #[error("{}: {error}", path.display())]
    Secret {
        /// The file.
        path: PathBuf,
        /// The problem.
        error: SecretError,
    },
    /// The file with the server's mode is corrupt.
    #[error("{}: {error}; copy this file from another server", path.display())]
    State {
        /// The file.
        path: PathBuf,
        /// The problem.
        error: serde_json::Error,
    },
    /// A certificate can't be issued.
    #[error("can't issue a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// The TLS library rejects a configuration.
    #[error("can't configure TLS: {0}")]
    Tls(#[from] rustls::Error),
}

impl TrustError {
    pub(super) fn file(path: &Path, error: io::Error) -> Self {
        Self::File { path: path.to_owned(), error }
    }
}

/// The refusal to start a server with `--secure` in a cluster that is open by default.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "--secure: the cluster is open, and this flag doesn't secure a cluster that exists. First remove the flag \
     (or LOGGOS_SECURE, or `secure` in the config file), and start the server again. Then take the steps of \
     \"Securing a running cluster\" in docs/guides/securing-a-cluster.md: give servers that listen only on \
     loopback `--names localhost`, create users, and run `loggos security required`"
)]
pub struct OpenClusterError;

/// Why a text is not a cluster secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The file is no text.
    #[error(transparent)]
    Text(#[from] TextError),
    /// The line with this number fails its checksum.
    #[error("line {0} is corrupt; copy the secret again")]
    Corrupt(usize),
    /// The line with this number is something else.
    #[error("line {0} is not a cluster secret; `loggos secret new` makes one")]
    UnknownLine(usize),
    /// There is no secret.
    #[error("the file holds no secret; `loggos secret new` makes one")]
    Empty,
    /// There are more secrets than a rotation has, or of different kinds.
    #[error("the file mixes several secrets; copy it from a server again")]
    Mixed,
}

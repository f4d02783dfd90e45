//! The security files of a data directory.
//!
//! Operators copy and overwrite the secret's file, so it holds nothing else, and the epoch is in the state
//! file. Yet a server must never announce an epoch whose secret it lacks. So a new secret is first written
//! into the state file, in one write with its epoch and mode. From there it moves to its own file. A start
//! completes a move that a crash has interrupted.

use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, Zeroizing};

use super::authority::Authority;
use super::error::TrustError;
use super::policy::Mode;
use super::secret::ClusterSecret;
use super::state::Stored;

/// The cluster secret's file in a data directory.
pub const SECRET_FILE: &str = "secret";
/// The certificate authority's file in a data directory.
pub const AUTHORITY_FILE: &str = "ca.pem";
/// The last known mode, which applies from startup until the cluster's policy is read.
const STATE_FILE: &str = "security.json";

const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// Replaces a file atomically and durably, by one with these bytes and permissions. A server supplies it,
/// because applications link this crate, and not the storage.
pub type ReplaceFile = fn(&Path, &[u8], u32) -> io::Result<()>;

/// The security files of one data directory.
#[derive(Clone, Debug)]
pub struct SecurityFiles {
    dir: PathBuf,
    replace: ReplaceFile,
}

/// The content of the state file.
#[derive(Default, Serialize, Deserialize)]
struct StateFile {
    #[serde(flatten)]
    stored: Stored,
    /// Versions up to 0.4.0 ignore this field, and drop it when they write the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    new_secret: Option<NewSecret>,
}

/// A secret that may not be in its own file yet.
#[derive(Serialize, Deserialize)]
struct NewSecret {
    text: String,
    /// The ids of the secret that it replaces in that file; empty if there is no file.
    replaces: Vec<String>,
}

impl Drop for NewSecret {
    fn drop(&mut self) {
        self.text.zeroize();
    }
}

/// What a start finds.
#[derive(Default)]
pub(super) struct Found {
    pub stored: Stored,
    pub secret: Option<ClusterSecret>,
    /// Whether the secret is only in the state file. Each write must then include it.
    pub is_secret_moving: bool,
}

impl SecurityFiles {
    /// The files in the data directory `dir`, which are written with `replace`.
    pub fn new(dir: PathBuf, replace: ReplaceFile) -> Self {
        Self { dir, replace }
    }

    /// The mode that the server has last known; `None` if its file can't be read. Changes no file.
    pub fn mode(&self) -> Option<Mode> {
        Some(self.read_state().ok()?.stored.mode)
    }

    /// Reads the state and the secret, and completes an interrupted move of the secret.
    pub(super) fn open(&self) -> Result<Found, TrustError> {
        let StateFile { stored, new_secret } = self.read_state()?;
        let mut secret = self.read_secret()?;
        let Some(new_secret) = new_secret else {
            return Ok(Found { stored, secret, is_secret_moving: false });
        };

        // Any other secret in the file is the new one already, or the operator has put it there since.
        let is_outdated = ids_of(secret.as_ref()) == new_secret.replaces;
        let completed = if is_outdated {
            let new = ClusterSecret::parse(new_secret.text.as_bytes())
                .map_err(|error| TrustError::Secret { path: self.dir.join(STATE_FILE), error })?;
            self.move_secret(stored, secret.insert(new))
        } else {
            self.write_state(stored)
        };

        // A server must start on a full disk.
        if let Err(error) = &completed {
            tracing::warn!(%error, "can't complete the change of the cluster secret's file; the next start tries again");
        }
        Ok(Found { stored, secret, is_secret_moving: is_outdated && completed.is_err() })
    }

    /// Stores a state that goes with the secret in the secret's file.
    pub(super) fn write_state(&self, stored: Stored) -> Result<(), TrustError> {
        self.write_state_file(&StateFile { stored, new_secret: None })
    }

    /// Stores a state and its secret. After a crash or an error, a start finds both or neither.
    ///
    /// The first write is the commit, so no later error is returned: the caller must go on with what a start
    /// would find. Returns whether the secret [is still moving](Found::is_secret_moving).
    pub(super) fn write_state_and_secret(
        &self,
        stored: Stored,
        secret: &ClusterSecret,
    ) -> Result<bool, TrustError> {
        // A start fails on a file that can't be read, so such a file is just overwritten.
        let replaces = ids_of(self.read_secret().ok().flatten().as_ref());
        let new_secret = NewSecret { text: secret.to_text().as_str().to_owned(), replaces };
        self.write_state_file(&StateFile { stored, new_secret: Some(new_secret) })?;

        let moved = self.move_secret(stored, secret);
        if let Err(error) = &moved {
            tracing::warn!(%error, "can't complete the change of the cluster secret's file; the next start tries again");
        }
        Ok(moved.is_err())
    }

    /// The server doesn't need this file, so a full disk doesn't stop its start. An equivalent file is kept,
    /// for tools that watch it.
    pub(super) fn write_authority(&self, authority: &Authority) {
        if std::fs::read(self.dir.join(AUTHORITY_FILE)).is_ok_and(|pem| authority.is_in(&pem)) {
            return;
        }

        if let Err(error) = self.write(AUTHORITY_FILE, authority.pem().as_bytes(), PUBLIC) {
            tracing::warn!(%error, "can't write {AUTHORITY_FILE} in the data directory; the next start tries again");
        }
    }

    /// The state file gives up the secret only once that is durable in its own file.
    fn move_secret(&self, stored: Stored, secret: &ClusterSecret) -> Result<(), TrustError> {
        self.write(SECRET_FILE, secret.to_text().as_bytes(), PRIVATE)?;
        self.write_state(stored)
    }

    fn write_state_file(&self, state: &StateFile) -> Result<(), TrustError> {
        let bytes = Zeroizing::new(serde_json::to_vec(state).expect("the state is valid JSON"));
        self.write(STATE_FILE, &bytes, PRIVATE)
    }

    fn write(&self, name: &str, bytes: &[u8], permissions: u32) -> Result<(), TrustError> {
        let path = self.dir.join(name);
        (self.replace)(&path, bytes, permissions).map_err(|error| TrustError::file(&path, error))
    }

    fn read_state(&self) -> Result<StateFile, TrustError> {
        let path = self.dir.join(STATE_FILE);
        match std::fs::read(&path).map(Zeroizing::new) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| TrustError::State { path, error }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(StateFile::default()),
            Err(error) => Err(TrustError::file(&path, error)),
        }
    }

    fn read_secret(&self) -> Result<Option<ClusterSecret>, TrustError> {
        let path = self.dir.join(SECRET_FILE);
        match path.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Ok(metadata) if metadata.permissions().mode() & 0o004 != 0 => {
                tracing::warn!("every user can read the cluster secret; run: chmod 600 {}", path.display());
            }
            _ => {}
        }
        ClusterSecret::read(&path).map(Some)
    }
}

fn ids_of(secret: Option<&ClusterSecret>) -> Vec<String> {
    secret.map(ClusterSecret::ids).unwrap_or_default()
}

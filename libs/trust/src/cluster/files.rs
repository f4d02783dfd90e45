//! The security files of a data directory, and their atomic replacement.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The cluster secret's file in a data directory.
pub const SECRET_FILE: &str = "secret";
/// The certificate authority's file in a data directory.
pub const AUTHORITY_FILE: &str = "ca.pem";
/// The last known mode, which applies from startup until the cluster's policy is read.
pub(super) const STATE_FILE: &str = "security.json";

/// Replaces a file atomically and durably. Only its owner can read it.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(path, bytes, 0o600)
}

pub(super) fn write_public(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(path, bytes, 0o644)
}

fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let temporary = path.with_added_extension("new");
    // A leftover of a crash may have other permissions.
    let _ = fs::remove_file(&temporary);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;

    fs::rename(&temporary, path)?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

//! Writes the files that hold secrets and keys.

use std::io;
use std::path::Path;

use loggos_storage::disk::{Disk, FsDisk, ReplaceOptions};
use loggos_trust::SecurityFiles;

/// Replaces a file atomically and durably. Only its owner can read it.
pub fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(path, bytes, 0o600)
}

/// The security files of a data directory.
pub fn security_files(data_dir: &Path) -> SecurityFiles {
    SecurityFiles::new(data_dir.to_owned(), replace)
}

fn replace(path: &Path, bytes: &[u8], permissions: u32) -> io::Result<()> {
    let options = ReplaceOptions { permissions: Some(permissions), ..ReplaceOptions::default() };
    FsDisk.replace_with(path, options, &mut |file| file.write_all(bytes))
}

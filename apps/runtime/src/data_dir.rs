//! A server's data directory, as far as both servers and tools use it.

use std::fmt;
use std::path::Path;

use loggos_storage::disk::{Disk, FsDisk};

/// The file in which a running server records its addresses.
pub const ADDRESSES_FILE: &str = "addresses.json";

/// Makes the data directory and locks it against a second process.
pub fn claim(dir: &Path) -> Result<Box<dyn fmt::Debug + Send + Sync>, String> {
    let disk = FsDisk;
    disk.create_dir_all(dir).map_err(|error| format!("--data-dir: can't make {}: {error}", dir.display()))?;
    disk.lock(&dir.join("lock")).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => format!(
            "--data-dir: {} is in use by another process; stop it, or name another directory",
            dir.display()
        ),
        _ => format!("--data-dir: {} is not writable: {error}", dir.display()),
    })
}

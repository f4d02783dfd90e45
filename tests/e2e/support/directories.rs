//! Copies of data directories.

use std::path::Path;
use std::process::Command;

use loggos_harness::eventually;

/// Replaces `to`. It starts again if a running server has renamed or removed a file meanwhile.
pub fn copy(from: &Path, to: &Path) {
    eventually("the directory is copied", || {
        let _ = std::fs::remove_dir_all(to);
        Command::new("cp").arg("-a").args([from, to]).status().expect("cp").success()
    });
}

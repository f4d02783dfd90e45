//! Lists the files of a load, and finds the Python that reads them back.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use loggos_harness::{peer_path, skip};

/// Visible files, those that a pattern like `*.jsonl` finds.
pub fn visible(root: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            found.extend(visible(&path, extension));
        } else if path.extension().is_some_and(|ending| ending == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

pub fn python() -> PathBuf {
    peer_path("python/bin/python")
}

pub fn has_module(module: &str) -> bool {
    let found = Command::new(python())
        .args(["-c", &format!("import {module}")])
        .output()
        .is_ok_and(|output| output.status.success());
    if !found {
        skip!("no {module} for Python (make setup or make interop fetches it)");
    }
    found
}

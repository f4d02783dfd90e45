//! Every release's data directories open whole and are written on, and its commands, flags, keys, routes and
//! metrics are still served. Each directory here is one release; README.md says how to add one.

use std::path::PathBuf;
use std::process::Command;

use loggos_harness::{python, root};

/// The directories of the releases that have the file `expected`.
fn releases_with(expected: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root().join("tests/released")).expect("this directory");
    let dirs = entries.flatten().map(|entry| entry.path());
    let releases: Vec<PathBuf> = dirs.filter(|dir| dir.join(expected).exists()).collect();
    assert!(!releases.is_empty());
    releases
}

/// Runs a script of this directory once, with these releases as its arguments.
fn run_script(script: &str, releases: &[PathBuf]) {
    let Some(python) = python() else { return };
    let mut command = Command::new(&python);
    command.arg("-B").arg(root().join("tests/released").join(script));
    command.arg(env!("CARGO_BIN_EXE_loggos")).args(releases);

    let output = command.output().expect("Python starts");
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{releases:?}:\n{}", String::from_utf8_lossy(&said));
}

/// Runs a script of this directory for each release that has the file `expected`.
fn for_each_release(script: &str, expected: &str) {
    for release in releases_with(expected) {
        run_script(script, &[release]);
    }
}

mod with_peers {
    use super::*;

    #[test]
    fn released_data_opens_whole_and_is_written_on() {
        for_each_release("check.py", "expected.json");
    }

    #[test]
    fn released_commands_flags_keys_routes_and_metrics_are_served() {
        run_script("commands.py", &releases_with("commands.json"));
    }

    #[test]
    fn released_tiers_schemas_and_queues_open_whole_and_are_restored() {
        for_each_release("services.py", "services.json");
    }

    #[test]
    fn released_log_directories_and_journals_open_whole_and_are_written_on() {
        for_each_release("disks.py", "disks.json");
    }
}

//! Every release's stored data opens whole and is written on. The last release's commands, flags, keys,
//! routes and metrics are still served. Each directory here is one release; README.md says how to add one.

use std::path::{Path, PathBuf};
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

/// Runs a script of this directory for one release.
fn run_script(script: &str, release: &Path) {
    let Some(python) = python() else { return };
    let mut command = Command::new(&python);
    command.arg("-B").arg(root().join("tests/released").join(script));
    command.arg(env!("CARGO_BIN_EXE_loggos")).arg(release);

    let output = command.output().expect("Python starts");
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{release:?}:\n{}", String::from_utf8_lossy(&said));
}

/// Runs a script of this directory for each release that has the file `expected`.
fn for_each_release(script: &str, expected: &str) {
    for release in releases_with(expected) {
        run_script(script, &release);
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
        for_each_release("commands.py", "commands.json");
    }

    #[test]
    fn released_tiers_schemas_and_queues_open_whole_and_are_restored() {
        for_each_release("services.py", "services.json");
    }

    #[test]
    fn released_log_directories_and_journals_open_whole_and_are_written_on() {
        for_each_release("disks.py", "disks.json");
    }

    #[test]
    fn released_clusters_open_whole_and_a_lagging_server_catches_up() {
        for_each_release("cluster.py", "cluster.tar.zst");
    }

    #[test]
    fn released_agents_batches_are_read_and_their_spools_are_sent_once() {
        for_each_release("agent.py", "agent.tar.zst");
    }

    #[test]
    fn released_loads_resume_without_gaps_or_duplicates() {
        for_each_release("loader.py", "loader.tar.zst");
    }

    #[test]
    fn released_mirrors_resume_without_gaps_or_duplicates() {
        for_each_release("mirror.py", "mirror.tar.zst");
    }
}

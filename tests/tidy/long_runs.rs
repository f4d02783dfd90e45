//! `make long-runs` runs every step, and hides no failure.

use std::process::Command;

use crate::sources::root;

const TARGETS: [&str; 8] = [
    "portable",
    "semver",
    "conformance",
    "older-clients",
    "upgrades",
    "planted",
    "soak-with-release",
    "chaos",
];

/// Runs the script with a `make` that fails only for `failing`. Returns its success, and each step's result.
fn run_with_failure(failing: &str) -> (bool, Vec<(String, String)>) {
    let script = r#"make() { [ "$2" != "$FAILING" ]; }; export -f make; tests/long-runs"#;
    let mut command = Command::new("bash");
    command.args(["-c", script]).env("FAILING", failing).current_dir(root());
    let output = command.output().expect("bash runs");

    let printed = String::from_utf8_lossy(&output.stdout);
    let step = |line: &str| {
        let (result, _) = line.split_once(" in ")?;
        let (_, target) = line.split_once(": make ")?;
        Some((result.to_owned(), target.to_owned()))
    };
    (output.status.success(), printed.lines().filter_map(step).collect())
}

#[test]
fn each_step_has_a_line_and_any_failure_fails_the_run() {
    for failing in ["", "portable", "chaos"] {
        let result = |target| if target == failing { "FAILED" } else { "passed" };
        let steps = TARGETS.map(|target| (result(target).to_owned(), target.to_owned()));
        assert_eq!(run_with_failure(failing), (failing.is_empty(), steps.to_vec()));
    }
}

#[test]
fn each_step_is_a_target_of_the_makefile() {
    let makefile = std::fs::read_to_string(root().join("Makefile")).expect("the Makefile");
    for target in TARGETS {
        assert!(makefile.contains(&format!("\n{target}:")), "{target}");
    }
}

//! Runs the programs in `tests/procedures`: the guide of procedures, and a careless operator. Needs root.

use std::process::Command;

use loggos_harness::{Release, binary, have, is_root, python, released_binary, root};

fn run(program: &str, arguments: &[&str]) {
    if !is_root() || !have("ip") || !have("unshare") {
        return;
    }
    let Some(python) = python() else { return };

    let mut command = Command::new(python);
    command.arg("-B").arg(root().join("tests/procedures").join(program)).arg(binary()).args(arguments);
    let output = command.output().expect("it starts");
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&printed));
}

#[test]
fn the_guide_works_as_it_is_printed() {
    run("guide.py", &[]);
}

#[test]
fn a_careless_operator_loses_nothing_in_a_few_steps() {
    run("careless.py", &["--steps", "5"]);
}

#[test]
#[ignore = "make interop"]
fn interop_one_server_becomes_five_and_loses_two() {
    run("self_care.py", &[]);
}

#[test]
#[ignore = "make interop"]
fn interop_a_disk_that_fills_is_relieved_and_avoided() {
    run("balanced.py", &[]);
}

#[test]
#[ignore = "make interop"]
fn interop_a_rolling_restart_and_steady_traffic_move_nothing() {
    run("balanced.py", &["--rest", "1"]);
}

#[test]
#[ignore = "make interop"]
fn interop_the_guide_works_with_ip_addresses() {
    run("guide.py", &["--addresses"]);
}

#[test]
#[ignore = "make interop"]
fn interop_the_guide_works_in_a_secured_cluster() {
    run("guide.py", &["--secure"]);
}

#[test]
#[ignore = "make interop"]
fn interop_the_guide_works_after_a_rolling_upgrade() {
    let Some(released) = released_binary(Release::Last) else { return };
    run("guide.py", &["--released", released.to_str().expect("a path")]);
}

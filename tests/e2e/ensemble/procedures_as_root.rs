//! Runs the programs in `tests/procedures`, which follow the guides on named hosts. Needs root.

use std::process::Command;

use loggos_harness::{Java, binary, fetched, have, is_root, python, released_binary, root, zookeeper};

fn run(program: &str, arguments: &[&str]) {
    if !is_root() || !have("ip") || !have("unshare") || !have("mkfs.ext4") {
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
    run("run.py", &["procedures"]);
}

#[test]
fn the_path_to_production_works_as_it_is_printed() {
    if !have("curl") || !have("setpriv") {
        return;
    }
    if fetched("minio/bin/minio").is_some() && fetched("prometheus/usr/bin/prometheus").is_some() {
        run("run.py", &["production"]);
    }
}

#[test]
fn backups_are_made_and_restored_as_the_guide_prints_it() {
    if Java::fetched(zookeeper::PEER).is_some() {
        run("run.py", &["backups"]);
    }
}

#[test]
#[ignore = "make interop"]
fn interop_one_server_becomes_five_and_loses_two() {
    run("self_care.py", &[]);
}

#[test]
#[ignore = "make interop"]
fn interop_the_balancer_relieves_a_full_disk_under_traffic() {
    run("balanced.py", &[]);
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_the_guide_works_after_a_rolling_upgrade() {
    // The story takes that binary from the same variable.
    if released_binary().is_some() {
        run("run.py", &["upgraded"]);
    }
}

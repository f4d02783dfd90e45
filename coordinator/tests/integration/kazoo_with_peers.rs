//! kazoo's nodes, watches, recipes, transactions and ACLs against a server of ours. Skipped where `make
//! setup` has not installed kazoo.

use std::process::Stdio;
use std::time::Duration;

use loggos_harness::{python, root};
use tokio::process::Command;

use crate::support::Server;

/// All recipes in turn, on a busy machine.
const DEADLINE: Duration = Duration::from_secs(240);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kazoo_s_recipes_work() {
    let Some(python) = python() else { return };
    let server = Server::start().await;
    let mut kazoo = Command::new(python);
    kazoo
        .arg(root().join("tests/interop/python/kazoo_recipes.py"))
        .arg(server.address())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(DEADLINE, kazoo.output()).await;
    let output = output.expect("it ends in time").expect("python runs");
    let (text, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{text}\n{errors}");
    assert_eq!(text.lines().last(), Some("kazoo: ok"), "{errors}");
}

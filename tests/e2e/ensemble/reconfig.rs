//! ZooKeeper's clients reconfigure an ensemble: kazoo's `reconfig` and zkCli, both unmodified. A removed
//! server reports that, and serves no more clients.

use std::io::Write;
use std::process::{Command, Stdio};

use loggos_harness::{Ensemble, Java, eventually, loggos_ok, python, root, zookeeper};
use zookeeper_client::EnsembleUpdate;

use crate::support::tree_client::{OPEN, connect};

const CHANGEABLE: [&str; 3] = ["--reconfig-enabled", "--super-digest", zookeeper::SUPER_DIGEST];

/// Founding servers of an ensemble.
const FOUNDERS: usize = 3;

fn kazoo(ensemble: &Ensemble, what: &str) {
    let Some(interpreter) = python() else { return };
    // Leave out the server that joined: it drops its clients when it is removed.
    let founders: Vec<_> = ensemble.nodes[..FOUNDERS].iter().map(|node| node.client.as_str()).collect();
    let output = Command::new(interpreter)
        .arg(root().join("tests/interop/python/kazoo_reconfig.py"))
        .args([founders.join(",").as_str(), what])
        .stdin(Stdio::null())
        .output()
        .expect("python runs");
    let (printed, errors) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert_eq!(printed.trim_end(), "kazoo: ok", "{errors}");
}

/// Runs a zkCli script, and returns its output without the log.
fn command_line(address: &str, script: &str) -> Option<String> {
    let mut child = Java::fetched(zookeeper::PEER)?
        .heap("200m")
        .quick_compiler()
        .log_level("warn")
        .merged_command()
        .args(["org.apache.zookeeper.ZooKeeperMain", "-waitforconnection", "-server", address])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("java starts");
    child.stdin.take().expect("a pipe").write_all(script.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

mod with_peers {
    use super::*;

    #[test]
    fn kazoo_changes_the_voters_one_by_one_and_all_at_once() {
        let mut ensemble = Ensemble::form(&CHANGEABLE);
        // It rejects the same changes as a ZooKeeper of three.
        kazoo(&ensemble, "refusals");
        let joined = ensemble.join(&CHANGEABLE);
        eventually("it stands by", || ensemble.nodes[joined].mode() == "observer");
        ensemble.wait_for_membership();
        kazoo(&ensemble, "changes");
        eventually("the one that was taken out says so", || ensemble.nodes[joined].mode() == "removed");
    }

    #[test]
    fn zkcli_removes_a_server_and_adds_it_again() {
        let mut ensemble = Ensemble::form(&CHANGEABLE);
        let joined = ensemble.join(&CHANGEABLE);
        eventually("it stands by", || ensemble.nodes[joined].mode() == "observer");
        ensemble.wait_for_membership();
        let conf = ensemble.nodes[0].four_letter("conf");
        assert!(conf.contains("reconfigEnabled=true"), "{conf}");
        let line = |printed: &str| {
            let found = printed.lines().find(|line| line.starts_with("server.4=")).map(str::to_owned);
            found.expect("the config node names it")
        };
        let address = ensemble.nodes[0].client.clone();
        let Some(printed) = command_line(&address, "config\n") else { return };
        let observer = line(&printed);
        let voter = observer.replace(":observer", ":participant");
        let script = format!(
            "reconfig -remove 4\naddauth digest super:test\nreconfig -add {voter}\nreconfig -add some=thing=else\n\
             config\nreconfig -add {observer}\nreconfig -remove 4\nreconfig -remove 4 -v 1\nconfig\n"
        );
        let printed = command_line(&address, &script).expect("it is there");
        let mut rest = printed.as_str();
        for expected in [
            // No rights to it at first.
            "Insufficient permission",
            "Committed new configuration:",
            voter.as_str(),
            "Arguments are not valid",
            voter.as_str(),
            "Committed new configuration:",
            observer.as_str(),
            "Committed new configuration:",
            "server.3=",
            "version No is not valid",
            "server.3=",
        ] {
            let at = rest
                .find(expected)
                .unwrap_or_else(|| panic!("no {expected:?} in what follows:\n{rest}\nof\n{printed}"));
            rest = &rest[at + expected.len()..];
        }
        assert!(!rest.contains("server.4="), "{rest}");
        eventually("it says that it was removed", || ensemble.nodes[joined].mode() == "removed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_was_removed_while_down_joins_anew_without_a_vote() {
    let mut ensemble = Ensemble::form(&CHANGEABLE);
    let leader = ensemble.wait_for_leader();
    let (away, number) = ((leader + 1) % 3, (leader + 1) % 3 + 1);
    ensemble.nodes[away].kill();
    let operator = connect(&ensemble.addresses()).await;
    operator.auth("digest", b"super:test").await.expect("the super user");
    let number_text = number.to_string();
    let leaving: &[&str] = &[&number_text];
    let none: &[&str] = &[];
    let update =
        EnsembleUpdate::Incremental { joinings: none.iter().copied(), leavings: leaving[..].iter().copied() };
    let (data, stat) = operator.update_ensemble(update, None).await.expect("two voters are left");
    let text = String::from_utf8(data).expect("text");
    assert!(!text.contains(&format!("server.{number}=")), "{text}");
    assert!(text.ends_with(&format!("version={:x}", stat.mzxid)), "{text}");
    for _ in 0..2 {
        ensemble.nodes[away].start();
        eventually("it joins anew", || ensemble.nodes[away].mode() == "observer");
        assert_eq!(ensemble.nodes[away].status()["server"], 4);
        let members = || loggos_ok(&["coordinator", "members", "--http", &ensemble.nodes[away].http]);
        eventually("its record says why", || members().contains("removed by an operator"));
        ensemble.nodes[away].stop();
    }
    operator.create("/on", b"", &OPEN).await.expect("the ensemble goes on");
}

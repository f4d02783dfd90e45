//! Third-party clients while an ensemble of three loses servers: go-zookeeper keeps its session and its lock
//! when the leader is killed; kazoo keeps reading without a quorum, and writes again when there is one.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use loggos_harness::{Ensemble, Process, fetched, python, root};

use crate::support::tree_client::{OPEN, connect};

/// A client that says nothing for this long has hung.
const CLIENT_DEADLINE: Duration = Duration::from_secs(120);

/// A client program that is driven through stdin, and reports on stdout.
struct ClientProgram {
    child: Process,
    lines: mpsc::Receiver<String>,
}

impl ClientProgram {
    fn start(command: &mut Command) -> Self {
        let mut child = Process::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).take_while(|line| sender.send(line.clone()).is_ok()).count()
        });
        Self { child, lines }
    }

    fn prints(&self, word: &str) {
        let line = self.lines.recv_timeout(CLIENT_DEADLINE).expect("the client goes on");
        assert_eq!(line, word);
    }

    fn write_line(&mut self, word: &str) {
        let input = self.child.stdin.as_mut().expect("a pipe");
        writeln!(input, "{word}").expect("the client listens");
    }

    /// Closes its stdin.
    fn close_stdin(&mut self) {
        drop(self.child.stdin.take());
    }
}

/// Writes and `sync`s in flight together on one connection: either may complete first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_writes_and_syncs_all_get_responses() {
    const CLIENTS: usize = 6;
    const ROUNDS: usize = 300;
    let ensemble = Ensemble::form(&[]);
    let all = (0..CLIENTS).map(|number| {
        let address = ensemble.nodes[number % 3].client.clone();
        tokio::spawn(async move {
            let (client, path) = (connect(&address).await, format!("/pipelined-{number}"));
            client.create(&path, b"", &OPEN).await.expect("a new node");
            for round in 0..ROUNDS {
                let several = async {
                    let (first, set, second, got) = tokio::join!(
                        client.sync("/"),
                        client.set_data(&path, b"x", None),
                        client.sync("/"),
                        client.get_data(&path)
                    );
                    [first, second].into_iter().for_each(|synced| synced.expect("a majority"));
                    let version = set.expect("a majority").version;
                    assert_eq!(got.expect("its own node").1.version, version);
                };
                let responded = tokio::time::timeout(CLIENT_DEADLINE / 6, several).await;
                assert!(responded.is_ok(), "round {round}: a request got no response");
            }
        })
    });
    for client in all.collect::<Vec<_>>() {
        client.await.expect("a client ends well");
    }
}

mod with_peers {
    use super::*;

    #[test]
    fn go_zookeeper_keeps_its_session_and_its_lock_when_the_leader_is_killed() {
        let Some(program) = fetched("go/interop") else { return };
        let mut ensemble = Ensemble::form(&[]);
        let mut client = ClientProgram::start(Command::new(program).args(["zk", &ensemble.addresses()]));
        client.prints("held");
        // go-zookeeper gives up a lock if it loses its connection before it has set its watch.
        loggos_harness::eventually("the contender waits", || {
            ensemble.nodes.iter().any(|node| node.four_letter("wchs").contains("Total watches:1"))
        });
        for _ in 0..2 {
            let leader = ensemble.wait_for_leader();
            ensemble.nodes[leader].kill();
            ensemble.wait_for_leader();
            ensemble.nodes[leader].start();
        }
        ensemble.wait_for_leader();
        client.close_stdin();
        client.prints("go: ok");
    }

    #[test]
    fn kazoo_reads_without_a_majority_and_writes_when_there_is_one() {
        let Some(interpreter) = python() else { return };
        let mut ensemble = Ensemble::form(&["--read-only-mode"]);
        let script = root().join("tests/interop/python/kazoo_read_only.py");
        let mut client =
            ClientProgram::start(Command::new(interpreter).arg(script).arg(ensemble.addresses()));
        client.prints("written");
        // The remaining server must have everything that the client has seen.
        ensemble.wait_for_agreement();
        let leader = ensemble.wait_for_leader();
        let (left, other) = ((leader + 1) % 3, (leader + 2) % 3);
        ensemble.nodes[leader].kill();
        ensemble.nodes[other].kill();
        client.write_line("lost");
        client.prints("read");
        assert_eq!(
            (ensemble.nodes[left].mode().as_str(), ensemble.nodes[left].four_letter("isro").as_str()),
            ("read-only", "ro")
        );
        ensemble.nodes[other].start();
        client.write_line("back");
        client.prints("kazoo: ok");
    }
}

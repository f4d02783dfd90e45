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
struct Talker {
    child: Process,
    lines: mpsc::Receiver<String>,
}

impl Talker {
    fn start(command: &mut Command) -> Self {
        let mut child = Process::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).take_while(|line| sender.send(line.clone()).is_ok()).count()
        });
        Self { child, lines }
    }

    fn says(&self, word: &str) {
        let line = self.lines.recv_timeout(CLIENT_DEADLINE).expect("the client goes on");
        assert_eq!(line, word);
    }

    fn tell(&mut self, word: &str) {
        let input = self.child.stdin.as_mut().expect("a pipe");
        writeln!(input, "{word}").expect("the client listens");
    }

    /// Closes its stdin.
    fn hush(&mut self) {
        drop(self.child.stdin.take());
    }
}

/// Writes and `sync`s in flight together on one connection: either may complete first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_is_ready_first_each_request_is_answered() {
    const CLIENTS: usize = 6;
    const ROUNDS: usize = 300;
    let cell = Ensemble::form(&[]);
    let all = (0..CLIENTS).map(|number| {
        let address = cell.nodes[number % 3].client.clone();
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
                let answered = tokio::time::timeout(CLIENT_DEADLINE / 6, several).await;
                assert!(answered.is_ok(), "round {round}: a request was forgotten");
            }
        })
    });
    for client in all.collect::<Vec<_>>() {
        client.await.expect("a client ends well");
    }
}

#[test]
fn go_zookeeper_keeps_its_session_and_its_lock_when_the_leader_is_killed() {
    let Some(program) = fetched("go/interop") else { return };
    let mut cell = Ensemble::form(&[]);
    let mut client = Talker::start(Command::new(program).args(["zk", &cell.addresses()]));
    client.says("held");
    for _ in 0..2 {
        let leader = cell.wait_for_leader();
        cell.nodes[leader].kill();
        cell.wait_for_leader();
        cell.nodes[leader].start();
    }
    cell.wait_for_leader();
    client.hush();
    client.says("go: ok");
}

#[test]
fn kazoo_reads_without_a_majority_and_writes_when_there_is_one() {
    let Some(interpreter) = python() else { return };
    let mut cell = Ensemble::form(&["--read-only-mode"]);
    let script = root().join("tests/interop/python/kazoo_read_only.py");
    let mut client = Talker::start(Command::new(interpreter).arg(script).arg(cell.addresses()));
    client.says("written");
    // The remaining server must have everything that the client has seen.
    cell.wait_for_agreement();
    let leader = cell.wait_for_leader();
    let (left, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cell.nodes[leader].kill();
    cell.nodes[other].kill();
    client.tell("lost");
    client.says("read");
    assert_eq!(
        (cell.nodes[left].mode().as_str(), cell.nodes[left].four_letter("isro").as_str()),
        ("read-only", "ro")
    );
    cell.nodes[other].start();
    client.tell("back");
    client.says("kazoo: ok");
}

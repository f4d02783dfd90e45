//! `loggos agent` with two topics, of which the brokers refuse `debug` and take `audit`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::net::UnixDatagram;

use loggos_harness::{Server, eventually, root};
use rand::RngExt;

use crate::support::agent::Agent;
use crate::support::random::seeded;
use crate::support::scratch::{Scratch, records, values};

/// A server that has only the topic `audit`, and a directory for the agent.
fn start() -> (Server, Scratch) {
    let server = Server::start(&["--set", "auto.create.topics.enable=false"]);
    let dir = Scratch::new();
    dir.ok(&format!("topic create audit --bootstrap {}", server.bootstrap()));
    (server, dir)
}

/// The section that ships `TOPIC.log`.
fn file_input(dir: &Scratch, topic: &str) -> String {
    format!("[[files]]\npaths = ['{}']\ntopic = '{topic}'\n", dir.path(&format!("{topic}.log")).display())
}

/// Numbered lines that compress badly, and fill more than a spool of 1 MiB and all buffers.
fn long_lines() -> Vec<String> {
    let mut random = seeded("lines");
    let mut noise = || (0..250).map(|_| format!("{:016x}", random.random::<u64>())).collect::<String>();
    (0..500).map(|number| format!("{number:03} {}\n", noise())).collect()
}

#[test]
fn a_refused_topic_with_a_full_spool_pauses_only_its_own_files_and_loses_nothing() {
    let (server, dir) = start();
    let bootstrap = server.bootstrap();
    let lines = long_lines();
    dir.write("debug.log", lines[..400].concat());
    let more = format!(
        "[spool]\nmax-bytes = 1048576\nafter-ms = 100\n[[syslog]]\nlisten = 'unixgram:{}'\ntopic = 'audit'\n{}{}",
        dir.path("log.sock").display(),
        file_input(&dir, "debug"),
        file_input(&dir, "audit"),
    );
    let mut agent = Agent::start(&dir.path(""), &bootstrap, &more);
    eventually("the spool is full", || agent.faults().contains_key("spool"));

    dir.write("audit.log", "of the file\n");
    records(&bootstrap, "audit", 1);
    let socket = UnixDatagram::unbound().expect("a socket");
    socket.send_to(b"of the socket", dir.path("log.sock")).expect("the agent reads");
    assert_eq!(values(&records(&bootstrap, "audit", 2)), ["of the file", "of the socket"]);
    assert!(agent.status()["spool_bytes"] <= 1_048_576);

    fs::rename(dir.path("debug.log"), dir.path("debug.log.1")).expect("our file");
    dir.write("debug.log", lines[400..].concat());
    agent.kill();
    agent.launch();
    dir.ok(&format!("topic create debug --bootstrap {bootstrap}"));

    // The kill may repeat lines.
    let mut shipped = Vec::new();
    eventually("the last line arrives", || {
        let found = records(&bootstrap, "debug", lines.len());
        let mut seen = BTreeSet::new();
        shipped = values(&found).into_iter().map(|value| format!("{value}\n")).collect();
        shipped.retain(|line: &String| seen.insert(line.clone()));
        shipped.last() == lines.last()
    });
    assert!(shipped == lines, "{} lines arrived, or in another order", shipped.len());
    eventually("the faults end", || agent.faults().is_empty());
}

#[test]
fn once_ships_the_other_topics_before_it_fails() {
    let (server, dir) = start();
    let bootstrap = server.bootstrap();
    dir.write("debug.log", long_lines().concat());
    dir.write("audit.log", long_lines().concat());
    let more = format!("once-retry-ms = 0\n{}{}", file_input(&dir, "debug"), file_input(&dir, "audit"));
    Agent::configure(&dir.path(""), &bootstrap, &more, &[]);

    dir.run("agent --config agent.toml --once", 1, &["topic create debug"]);
    assert_eq!(records(&bootstrap, "audit", 500).len(), 500);
}

/// The agent of 0.4.0 wrote this state. It delivered `audit 0`, and the rest waited behind `debug 1`.
#[test]
fn the_spool_of_a_release_is_delivered_topic_by_topic_although_no_input_names_them() {
    let (server, dir) = start();
    let bootstrap = server.bootstrap();
    fs::create_dir_all(dir.path("state/spool")).expect("writable");
    for name in ["positions.json", "spool/00000000000000000001.spool"] {
        let released = root().join("tests/e2e/shipping/agent_state_0.4.0").join(name);
        fs::copy(released, dir.path("state").join(name)).expect("a copy");
    }

    let mut agent = Agent::start(&dir.path(""), &bootstrap, &file_input(&dir, "other"));
    eventually("one topic is delivered", || agent.status()["records_acknowledged"] == 2);
    agent.stop();

    agent.launch();
    dir.ok(&format!("topic create debug --bootstrap {bootstrap}"));
    assert_eq!(values(&records(&bootstrap, "debug", 2)), ["debug 1", "debug 2"]);
    assert_eq!(values(&records(&bootstrap, "audit", 2)), ["audit 1", "audit 2"]);
}

#[test]
fn a_topic_that_returns_with_fewer_partitions_gets_the_records_of_the_former_ones() {
    let (server, dir) = start();
    let bootstrap = server.bootstrap();
    dir.ok(&format!("topic create debug --partitions 16 --bootstrap {bootstrap}"));
    let write = |round: &str| (0..8).for_each(|number| dir.write(&format!("{round}{number}.log"), "line\n"));
    let more = format!("[[files]]\npaths = ['{}']\ntopic = 'debug'\n", dir.path("*.log").display());
    write("first");
    let agent = Agent::start(&dir.path(""), &bootstrap, &more);
    eventually("the first lines are acknowledged", || agent.status()["records_acknowledged"] == 8);

    dir.ok(&format!("topic delete debug --bootstrap {bootstrap}"));
    write("second");
    eventually("the next lines are read", || agent.status()["records_read"] == 16);
    dir.ok(&format!("topic create debug --partitions 1 --bootstrap {bootstrap}"));
    assert_eq!(records(&bootstrap, "debug", 8).len(), 8);
}

//! The state directory of the last release, and the way back to it.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use loggos_harness::{STEADY, Server, binary, eventually, released_binary, root};
use serde_json::{Value, json};

use super::{Site, header};
use crate::support::agent::Agent;
use crate::support::scratch::{Scratch, records, values};

fn numbers(last: u32) -> String {
    (1..=last).map(|number| format!("{number}\n")).collect()
}

/// The agent of 0.5.0 wrote this state, following `*.log` with `from = "end"`. Of `a.log`, it delivered the
/// lines up to 2000, and spooled 2001 and 2002. From stdin, it delivered one line and spooled another.
#[test]
fn the_spool_and_checkpoints_of_a_release_repeat_and_skip_nothing() {
    let server = Server::start(&STEADY);
    let bootstrap = server.bootstrap();
    let dir = Scratch::new();
    fs::create_dir_all(dir.path("state/spools/logs")).expect("writable");
    for name in ["positions.json", "files.checkpoints", "spools/logs/00000000000000000001.spool"] {
        let released = root().join("tests/e2e/shipping/agent_state_0.5.0").join(name);
        fs::copy(released, dir.path("state").join(name)).expect("a copy");
    }

    // Both files were written during the upgrade.
    dir.write("a.log", numbers(2_003));
    dir.write("b.log", "of a new file\n");
    dir.write("agent.toml", "state-dir = 'state'\n[[files]]\npaths = ['*.log']\nfrom = 'end'\n");
    dir.ok(&format!("topic create logs --partitions 1 --bootstrap {bootstrap}"));
    for _ in 0..2 {
        dir.ok(&format!(
            "agent --config agent.toml --once --http-listen 127.0.0.1:0 --bootstrap {bootstrap}"
        ));
    }

    let found = records(&bootstrap, "logs", 5);
    assert_eq!(values(&found), ["2001", "2002", "spooled from stdin", "2003", "of a new file"]);
    let has_id = Vec::from_iter(found.iter().map(|record| header(record, "file-id").is_some()));
    assert_eq!(has_id, [false, false, false, true, true]);
}

#[test]
fn a_file_that_a_release_has_taken_for_plain_is_examined_again() {
    let entry = r#"{"log":"text\n","stream":"stdout","time":"2025-06-01T10:00:03Z"}"#;
    let mut site = Site::new("*.log");
    site.sh(&format!("printf '%s\n' torn '{entry}' >docker.log; printf '%s\n' 1 2 >plain.log")).once();
    site.add("docker.log", ["torn", "text"]).add("plain.log", [1, 2]);

    // This is how 0.9.0 saved both files.
    let path = site.dir.path().join("state/files.checkpoints");
    let mut released = String::new();
    for line in fs::read_to_string(&path).expect("the state").lines().filter(|line| !line.is_empty()) {
        let (_checksum, json) = line.split_once(' ').expect("a checkpoint");
        let mut checkpoint: Value = serde_json::from_str(json).expect("JSON");
        if let Some(assembler) = checkpoint.pointer_mut("/2/cursor/assembler") {
            *assembler = json!({ "detected": "plain" });
        }
        let json = checkpoint.to_string();
        released += &format!("{:08x} {json}\n", crc32fast::hash(json.as_bytes()));
    }
    assert!(released.contains(r#""detected":"plain""#));
    fs::write(path, released).expect("our file");

    site.sh(&format!("printf '%s\n' '{entry}' | tee -a docker.log >>plain.log")).once();
    site.add("docker.log", ["text"]).gets("plain.log", [entry]);
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_of_an_agent_can_be_taken_back_with_its_spool_and_checkpoints() {
    let Some(released) = released_binary() else { return };
    let mut server = Server::start(&STEADY);
    let bootstrap = server.bootstrap();
    let dir = Scratch::new();
    dir.ok(&format!("topic create logs --partitions 1 --bootstrap {bootstrap}"));
    let files = format!("[spool]\nafter-ms = 100\n[[files]]\npaths = ['{}']\n", dir.path("*.log").display());
    let syslog = format!("[[syslog]]\nlisten = 'unixgram:{}'\n", dir.path("log.sock").display());

    dir.write("a.log", "delivered\n");
    let mut agent = Agent::start(&dir.path(""), &bootstrap, &format!("{files}{syslog}"));
    eventually("a line is delivered", || agent.status()["records_acknowledged"] == 1);

    // On a busy machine, the first line has gone through the spool too.
    let before = agent.status()["records_spooled"];
    assert_eq!(server.stop(), Some(0));
    fs::rename(dir.path("a.log"), dir.path("a.log.1")).expect("our file");
    dir.write("a.log", "spooled\n");
    eventually("the line is spooled", || agent.status()["records_spooled"] == before + 1);
    let socket = UnixDatagram::unbound().expect("a socket");
    socket.send_to(b"spooled from a socket", dir.path("log.sock")).expect("the agent reads");
    eventually("the message is spooled", || agent.status()["records_spooled"] == before + 2);
    agent.stop();
    server.restart();

    // The release resumes where this version has stopped, and this version where the release has.
    let agent = Agent::configure(&dir.path(""), &bootstrap, &files, &[]);
    let mut lines = vec!["spooled"];
    for (program, line) in [(&released, "after the downgrade"), (&released, "later"), (&binary(), "upgraded")]
    {
        lines.push(line);
        dir.write("a.log", lines.join("\n") + "\n");
        let output = Command::new(program).args(agent.command().get_args()).arg("--once").output();
        let output = output.expect("the agent starts");
        assert!(output.status.success(), "{output:?}");
    }

    // Only the lines of one file have an order.
    let expected = ["delivered", "spooled", "after the downgrade", "later", "upgraded"];
    let stored = records(&bootstrap, "logs", expected.len() + 1);
    let (of_socket, of_file): (Vec<_>, Vec<_>) =
        values(&stored).into_iter().partition(|value| value.contains("socket"));
    assert_eq!(of_file, expected);
    assert_eq!(of_socket, ["spooled from a socket"]);
}

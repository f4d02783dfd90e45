//! `loggos agent` where lines could go unnoticed: a stop, a full socket buffer, a vacuumed journal.

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::net::{TcpStream, UdpSocket};
use std::os::unix::fs::{PermissionsExt, symlink};

use loggos_harness::{STEADY, Server, eventually, free_port, http_get};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::agent::Addresses;
use crate::support::scratch::{Running, Scratch, records, values};

const AGENT: &str = "agent --config agent.toml";
const LEFT_BEHIND: &str = "the stop has left";

/// Plays the file `entries` as the journal, from the cursor on, and doesn't follow it.
const JOURNALCTL: &str = r#"#!/bin/sh
case "$*" in
*--lines=0*) cat hint >&2;;
*--field=_MACHINE_ID*) cat hosts;;
*--field=*) echo nginx.service;;
*--follow*) exec sleep 600;;
*--cursor=*) awk -F'i=|"' -v from="$(echo "$*" | sed 's/.*;i=//')" '$5 >= from' entries;;
*) cat entries;;
esac
"#;

fn configure(dir: &Scratch, bootstrap: &str, more: &str) {
    let base = "state-dir = 'state'\nhttp-listen = '127.0.0.1:0'";
    dir.write("agent.toml", format!("bootstrap = '{bootstrap}'\n{base}\n{more}"));
}

fn start(dir: &Scratch) -> (Running, Addresses) {
    let path = dir.path("state/addresses.json");
    let _ = fs::remove_file(&path);
    let agent = dir.start(AGENT);
    eventually("the agent is up", || path.exists());
    (agent, serde_json::from_slice(&fs::read(path).expect("readable")).expect("JSON"))
}

/// Stops the agent, and returns its log.
fn stop(mut agent: Running) -> String {
    agent.signal(Signal::TERM);
    assert_eq!(agent.wait(), Some(0));
    agent.log()
}

fn status(addresses: &Addresses) -> Value {
    serde_json::from_str(&http_get(addresses.http, "/status").1).expect("JSON")
}

fn listener(addresses: &Addresses, index: usize) -> &str {
    addresses.listeners[index].split_once(':').expect("a scheme").1
}

fn append(dir: &Scratch, name: &str, text: &str) {
    let mut file = File::options().create(true).append(true).open(dir.path(name)).expect("writable");
    file.write_all(text.as_bytes()).expect("written");
}

/// Makes the journal hold the entries with these numbers, which are below 10. The odd ones are errors.
fn set_journal(dir: &Scratch, numbers: impl Iterator<Item = u32>) {
    let entry = |number: u32| {
        let priority = if number % 2 == 1 { 3 } else { 6 };
        format!(
            "{{\"__CURSOR\":\"s=a;i={number}\",\"MESSAGE\":\"entry {number}\",\"PRIORITY\":\"{priority}\"}}\n"
        )
    };
    dir.write("entries", numbers.map(entry).collect::<String>());
}

fn with_journalctl(hint: &str) -> Scratch {
    let dir = Scratch::new();
    dir.write("hint", hint);
    dir.write("journalctl", JOURNALCTL);
    fs::set_permissions(dir.path("journalctl"), Permissions::from_mode(0o755)).expect("our file");
    dir
}

#[test]
fn a_stop_ships_what_was_written_before_it_and_reports_the_rest() {
    let server = Server::start(&STEADY);
    let bootstrap = server.bootstrap();
    let dir = Scratch::new();
    let inputs = "[[files]]\npaths = ['*.log']\nmultiline = '^[a-z]'\nmultiline-wait-ms = 100\nmask = ['\\d{4}']\n\
                  headers = { service = 'shop', env = 'test' }\n\
                  [[lines]]\nlisten = 'tcp:127.0.0.1:0'\n[[syslog]]\nlisten = 'udp:127.0.0.1:0'";
    configure(
        &dir,
        &bootstrap,
        &format!("poll-ms = 60000\nlinger-ms = 60000\nheaders.env = 'prod'\n{inputs}"),
    );
    dir.ok(&format!("topic create logs --bootstrap {bootstrap}"));
    dir.write("a.log", "");

    // The paused agent reads nothing before the signal.
    let (agent, addresses) = start(&dir);
    agent.signal(Signal::STOP);
    append(&dir, "a.log", "fatal\n at main\n");
    append(&dir, "b.log", "card 12");
    let mut stream = TcpStream::connect(listener(&addresses, 0)).expect("it listens");
    stream.write_all(b"of a stream\n").expect("sent");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    socket.send_to(b"of a datagram", listener(&addresses, 1)).expect("sent");
    agent.signal(Signal::TERM);
    agent.signal(Signal::CONT);
    agent.ends(0, &["the stop has left 7 bytes"]);

    let found = records(&bootstrap, "logs", 3);
    let mut shipped = values(&found);
    shipped.sort_unstable();
    assert_eq!(shipped, ["fatal\n at main", "of a datagram", "of a stream"]);
    for record in &found {
        let expected = match record["value"].as_str() {
            Some("fatal\n at main") => vec![json!(["env", "test"]), json!(["service", "shop"])],
            _ => vec![json!(["env", "prod"])],
        };
        assert!(record["headers"].as_array().expect("a list").ends_with(&expected), "{record}");
    }

    // The mask spans the restart, and a stop that leaves nothing says nothing.
    append(&dir, "b.log", "34\n");
    let log = stop(start(&dir).0);
    assert!(!log.contains("WARN"), "{log}");
    assert!(values(&records(&bootstrap, "logs", 4)).contains(&"card ****"));
}

#[test]
fn a_stop_sends_no_half_line_of_a_stream_with_a_mask() {
    let server = Server::start(&STEADY);
    let bootstrap = server.bootstrap();
    let dir = Scratch::new();
    let socket = "listen = 'tcp:127.0.0.1:0'";
    let masked = format!("{socket}\nmask = ['[0-9]{{4}}']");
    configure(&dir, &bootstrap, &format!("[[lines]]\n{socket}\n[[lines]]\n{masked}\n[[syslog]]\n{masked}"));
    dir.ok(&format!("topic create logs --bootstrap {bootstrap}"));

    let (agent, addresses) = start(&dir);
    let _streams = [0, 1, 2].map(|index| {
        let mut stream = TcpStream::connect(listener(&addresses, index)).expect("it listens");
        stream.write_all(format!("whole\nhalf {index}").as_bytes()).expect("sent");
        stream
    });
    eventually("the whole lines are read", || status(&addresses)["records_read"] == 3);
    let log = stop(agent);
    assert_eq!(log.matches("cut off within a line").count(), 2, "{log}");

    let found = records(&bootstrap, "logs", 4);
    assert_eq!(values(&found), ["whole", "whole", "whole", "half 0"]);
}

#[test]
fn a_stop_in_an_outage_reports_the_size_of_the_backlog() {
    let dir = Scratch::new();
    configure(
        &dir,
        &format!("127.0.0.1:{}", free_port()),
        "spool.after-ms = 600000\n[[files]]\npaths = ['a.log']",
    );
    // Each chunk of the file ends with a line.
    dir.write("a.log", "fifteen letters\n".repeat(100_000));

    let log = stop(start(&dir).0);
    assert!(log.contains(&format!("{LEFT_BEHIND} 1600000 bytes")), "{log}");
}

mod on_linux {
    use super::*;

    #[test]
    fn the_journal_is_selected_and_finished_at_a_stop_and_its_gaps_are_counted() {
        let server = Server::start(&STEADY);
        let bootstrap = server.bootstrap();
        let dir = with_journalctl("Hint: You are currently not seeing messages from other users.");
        configure(&dir, &bootstrap, "[[journal]]\npriority = 'err'");

        set_journal(&dir, 1..=2);
        let (agent, _) = start(&dir);
        records(&bootstrap, "logs", 1);
        set_journal(&dir, 1..=4);
        let log = stop(agent);
        assert!(log.contains("only a part of the journal") && !log.contains(LEFT_BEHIND), "{log}");

        // The first vacuum takes only entries that were read.
        dir.write("hint", "");
        set_journal(&dir, 5..=5);
        let log = stop(start(&dir).0);
        assert!(!log.contains("WARN"), "{log}");

        set_journal(&dir, 9..=9);
        let (agent, addresses) = start(&dir);
        eventually("the gap is counted", || status(&addresses)["records_dropped"] == 3);
        assert!(stop(agent).contains("SystemMaxUse"));

        let found = records(&bootstrap, "logs", 4);
        let message = |value: &str| serde_json::from_str::<Value>(value).expect("JSON")["MESSAGE"].clone();
        assert_eq!(
            Vec::from_iter(values(&found).into_iter().map(message)),
            ["entry 1", "entry 3", "entry 5", "entry 9"]
        );
    }

    #[test]
    fn a_misspelt_unit_gets_one_warning_and_several_hosts_get_one_at_each_start() {
        let server = Server::start(&STEADY);
        let dir = with_journalctl("");
        configure(&dir, &server.bootstrap(), "[[journal]]\ndirectory = '.'\nunits = ['nginx', 'ngnix']");
        set_journal(&dir, 1..=2);

        for (hosts, unit_warnings, host_warnings) in [("a\n", 1, 0), ("a\nb\n", 0, 1)] {
            dir.write("hosts", hosts);
            let mut agent = dir.start(&format!("{AGENT} --once"));
            assert_eq!(agent.wait(), Some(0));

            let log = agent.log();
            let warnings =
                ["nginx", "ngnix.service", "several hosts"].map(|words| log.matches(words).count());
            assert_eq!(warnings, [0, unit_warnings, host_warnings], "{log}");
        }
    }

    #[test]
    fn each_datagram_of_a_burst_is_read_or_counted() {
        const COUNT: u64 = 1_000;
        let dir = Scratch::new();
        let syslog = "[[syslog]]\nlisten = 'udp:127.0.0.1:0'\ndrop = ['^x']";
        configure(&dir, &format!("127.0.0.1:{}", free_port()), syslog);
        let (agent, addresses) = start(&dir);

        // The burst is larger than the buffer that the agent requests.
        agent.signal(Signal::STOP);
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        for _ in 0..COUNT {
            socket.send_to(&[b'x'; 30_000], listener(&addresses, 0)).expect("sent");
        }
        agent.signal(Signal::CONT);

        eventually("each datagram is counted", || {
            let status = status(&addresses);
            let count = |name: &str| status[name].as_u64().expect("a number");
            count("records_read") + count("records_dropped") == COUNT
        });
        assert!(stop(agent).contains("net.core.rmem_max"));
    }

    #[test]
    fn a_file_behind_a_switched_directory_link_is_still_followed() {
        let server = Server::start(&STEADY);
        let bootstrap = server.bootstrap();
        let dir = Scratch::new();
        configure(&dir, &bootstrap, "rotated-wait-ms = 50\n[[files]]\npaths = ['current/app.log']");
        for release in ["1", "2"] {
            fs::create_dir(dir.path(release)).expect("writable");
            dir.write(&format!("{release}/app.log"), format!("of {release}\n"));
        }
        symlink("1", dir.path("current")).expect("a link");

        let (_agent, addresses) = start(&dir);
        records(&bootstrap, "logs", 1);
        symlink("2", dir.path("next")).expect("a link");
        fs::rename(dir.path("next"), dir.path("current")).expect("renamed");
        records(&bootstrap, "logs", 2);
        eventually("the old file is closed", || status(&addresses)["open_files"] == 1);

        append(&dir, "1/app.log", "late\n");
        assert_eq!(values(&records(&bootstrap, "logs", 3)), ["of 1", "of 2", "late"]);
    }
}

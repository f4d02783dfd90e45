//! `loggos agent` when things go wrong around it: brokers, topics, sockets, `journalctl`, clocks, the disk.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::{UnixDatagram, UnixListener};

use loggos_harness::{DEADLINE, STEADY, Server, eventually, free_port, http_get};
use rand::RngExt;
use serde_json::{Value, json};

use crate::support::disk_image::Image;
use crate::support::random::seeded;
use crate::support::scratch::{Running, Scratch, records, values};

const AGENT: &str = "agent --config agent.toml";
const ONCE: &str = "agent --config agent.toml --once";
const UNIXGRAM: &str = "[[syslog]]\nlisten = 'unixgram:log.sock'\n";

fn configured(bootstrap: &str, more: &str) -> Scratch {
    let dir = Scratch::new();
    let base = "state-dir = 'state'\nhttp-listen = '127.0.0.1:0'\ncommit-ms = 50\nlinger-ms = 0";
    dir.write("agent.toml", format!("bootstrap = '{bootstrap}'\n{base}\n{more}"));
    dir
}

fn nowhere() -> String {
    format!("127.0.0.1:{}", free_port())
}

fn start(dir: &Scratch) -> Running {
    let agent = dir.start(AGENT);
    addresses(dir);
    agent
}

fn addresses(dir: &Scratch) -> Value {
    let path = dir.path("state/addresses.json");
    eventually("the agent is up", || path.exists());
    serde_json::from_slice(&fs::read(path).expect("readable")).expect("JSON")
}

fn status(dir: &Scratch) -> Value {
    let http = addresses(dir)["http"].as_str().expect("text").parse().expect("an address");
    serde_json::from_str(&http_get(http, "/status").1).expect("JSON")
}

fn await_fault(dir: &Scratch, subject: &str, words: &str) {
    eventually(subject, || {
        status(dir)["faults"][subject].as_str().is_some_and(|reason| reason.contains(words))
    });
}

fn await_no_fault(dir: &Scratch) {
    eventually("the faults end", || status(dir)["faults"] == json!({}));
}

fn header<'a>(record: &'a Value, name: &str) -> &'a str {
    let found = record["headers"].as_array().expect("a list").iter().find(|header| header[0] == name);
    found.and_then(|header| header[1].as_str()).unwrap_or_default()
}

fn send(dir: &Scratch, message: &str) {
    let socket = UnixDatagram::unbound().expect("a socket");
    socket.set_write_timeout(Some(DEADLINE)).expect("a timeout");
    socket.send_to(message.as_bytes(), dir.path("log.sock")).expect("the agent reads");
}

fn fake_journalctl(dir: &Scratch, script: &str) {
    dir.write("journalctl", format!("#!/bin/sh\n{script}\n"));
    fs::set_permissions(dir.path("journalctl"), Permissions::from_mode(0o755)).expect("our file");
}

fn entry(cursor: &str, seconds: u64) -> String {
    json!({"__CURSOR": cursor, "__REALTIME_TIMESTAMP": format!("{seconds}000000")}).to_string()
}

#[test]
fn syslog_keeps_its_framing_and_headers_across_packets() {
    let server = Server::start(&STEADY);
    let dir = configured(&server.bootstrap(), "[[syslog]]\nlisten = 'tcp:127.0.0.1:0'");
    let _agent = start(&dir);
    let listener = addresses(&dir)["listeners"][0].as_str().expect("text").replace("tcp:", "");
    let sent @ [counted, iso, cisco] = [
        "<165>1 2025-10-11T22:14:15.003Z web app 7 ID47 [x@1 a=\"b c\"] \u{feff}grüße\n  at a",
        "<30>2025-08-22T19:11:51.618207+09:00 db7 sshd[411]: ready",
        "<30>Aug 22 2025 19:11:51 fw1 : %ASA-6-1: built",
    ];
    let mut stream = TcpStream::connect(listener).expect("it listens");
    for packet in format!("{} {counted}{iso}\r\n{cisco}", counted.len()).as_bytes().chunks(7) {
        stream.write_all(packet).expect("sent");
    }
    drop(stream);
    let found = records(&server.bootstrap(), "logs", 3);
    assert_eq!(values(&found), sent);
    assert_eq!(
        found.iter().map(|record| header(record, "syslog-host")).collect::<Vec<_>>(),
        ["web", "db7", "fw1"]
    );
    assert_eq!(["app", "procid", "peer"].map(|name| header(&found[1], name)), ["sshd", "411", "127.0.0.1"]);
}

#[test]
fn an_unreachable_broker_is_logged_once_shown_and_fails_once() {
    let address = nowhere();
    let dir = configured(&address, "[metrics]");
    let agent = start(&dir);
    await_fault(&dir, "brokers", &address);
    configured(&address, "once-retry-ms = 0\n[metrics]").run(ONCE, 1, &[&address]);
    configured(&address, "[stdin]").run(ONCE, 1, &[&address]);
    assert_eq!(agent.log().matches("WARN").count(), 1);
}

#[test]
fn records_wait_for_a_topic_that_is_not_created() {
    let server = Server::start(&["--set", "auto.create.topics.enable=false"]);
    let dir = configured(&server.bootstrap(), "[metrics]");
    let agent = start(&dir);
    configured(&server.bootstrap(), "once-retry-ms = 0\n[metrics]").run(ONCE, 1, &["topic create logs"]);
    await_fault(&dir, "topic logs", "does not exist");
    dir.ok(&format!("topic create logs --bootstrap {}", server.bootstrap()));
    assert_eq!(header(&records(&server.bootstrap(), "logs", 1)[0], "offset"), "0");
    await_no_fault(&dir);
    assert_eq!(agent.log().matches("does not exist").count(), 1);
}

#[test]
fn a_rejected_record_fails_once() {
    let server = Server::start(&["--set", "message.max.bytes=100"]);
    configured(&server.bootstrap(), "[metrics]").run(ONCE, 1, &["records for logs", "MESSAGE_TOO_LARGE"]);
}

#[test]
fn a_full_spool_blocks_no_sender_of_datagrams() {
    let dir = configured(&nowhere(), &format!("spool.max-bytes = 1048576\n{UNIXGRAM}"));
    let _agent = start(&dir);
    let mut random = seeded("datagrams");
    for _ in 0..1_000 {
        send(&dir, &(0..250).map(|_| format!("{:x}", random.random::<u64>())).collect::<String>());
    }
    await_fault(&dir, "spool", "dropped");
    assert_ne!(status(&dir)["records_dropped"], 0);
}

#[test]
fn socket_files_get_their_mode_and_replace_stale_ones() {
    let dir = configured(&nowhere(), &format!("{UNIXGRAM}[[lines]]\nlisten = 'unix:app.sock'\nmode = 660"));
    drop(start(&dir));
    fs::remove_file(dir.path("state/addresses.json")).expect("there");
    let _agent = start(&dir);
    let mode = |name| fs::metadata(dir.path(name)).expect("there").permissions().mode() & 0o777;
    assert_eq!(["log.sock", "app.sock"].map(mode), [0o666, 0o660]);
}

#[test]
fn a_socket_in_use_is_not_taken_away() {
    let dir = configured(&nowhere(), UNIXGRAM);
    let _datagrams = UnixDatagram::bind(dir.path("log.sock")).expect("bound");
    dir.run(AGENT, 1, &["in use"]);
    fs::remove_file(dir.path("log.sock")).expect("there");
    let _streams = UnixListener::bind(dir.path("log.sock")).expect("bound");
    dir.run(AGENT, 1, &["in use"]);
}

#[test]
fn a_large_datagram_arrives_whole_in_pieces() {
    let server = Server::start(&STEADY);
    let dir = configured(&server.bootstrap(), &format!("max-record-bytes = 100000\n{UNIXGRAM}"));
    let _agent = start(&dir);
    let message = format!("<13>app: {}", "ü".repeat(75_000));
    send(&dir, &message);
    let found = records(&server.bootstrap(), "logs", 2);
    assert!(values(&found).concat() == message && found.iter().all(|record| header(record, "piece") == "1"));
}

#[test]
fn a_failed_journalctl_is_reported_and_started_again_after_its_cursor() {
    let server = Server::start(&STEADY);
    let dir = configured(&server.bootstrap(), "[[journal]]");
    let entries @ [first, second] = &[entry("a", 1), entry("b", 2)];
    let script = format!(
        "case \"$*\" in\n*cursor=b) exit 0;;\n*cursor=a) echo '{first}'; cat more && exit 0;;\n*) echo '{first}'; printf '{{\"__CU';;\nesac\n\
         echo 'Bad message' >&2; exit 1"
    );
    fake_journalctl(&dir, &script);
    let _agent = start(&dir);
    await_fault(&dir, "journal-0", "Bad message");
    dir.write("more", format!("{second}\n"));
    assert_eq!(values(&records(&server.bootstrap(), "logs", 2)), entries);
    await_no_fault(&dir);
    dir.run(&format!("{ONCE} --state-dir other"), 1, &["Bad message"]);
    let empty = configured(&server.bootstrap(), "[[journal]]");
    fake_journalctl(&empty, "exit 0");
    empty.run(ONCE, 1, &["finds no entry"]);
}

#[test]
fn a_journalctl_that_cannot_follow_all_boots_is_polled() {
    let server = Server::start(&STEADY);
    let dir = configured(&server.bootstrap(), "[[journal]]\ndirectory = '.'");
    let entries @ [first, second] = &[entry("a", 1), entry("b", 2)];
    let script = format!(
        "case \"$*\" in\n*--merge*) echo 'Using --boot or --list-boots with --merge is not supported.' >&2; exit 1;;\n\
         *cursor=b) ;;\n*cursor=a) echo '{first}'; echo '{second}';;\n*) echo '{first}';;\nesac"
    );
    fake_journalctl(&dir, &script);

    let agent = start(&dir);
    assert_eq!(values(&records(&server.bootstrap(), "logs", 2)), entries);
    assert!(!agent.log().contains("journalctl failed"));
}

#[test]
fn a_timestamp_that_brokers_reject_blocks_nothing() {
    let server = Server::start(&STEADY);
    let bootstrap = server.bootstrap();
    let dir = configured(&bootstrap, "[[journal]]");
    let entries = [entry("a", 1), entry("b", 9_000_000_000), entry("c", 2)];
    fake_journalctl(&dir, &format!("echo '{}'", entries.join("\n")));
    dir.ok(ONCE);
    let found = records(&bootstrap, "logs", 3);
    assert_eq!(values(&found), entries);
    assert_eq!((header(&found[1], "time"), &found[2]["timestamp"]), ("9000000000000", &json!(2_000)));
    // This topic rejects the agent's own clock too.
    dir.ok(&format!(
        "topic create strict --config message.timestamp.before.max.ms=0 --bootstrap {bootstrap}"
    ));
    dir.run(&format!("{ONCE} --topic strict --state-dir other"), 0, &["check the clocks"]);
    assert_eq!(records(&bootstrap, "strict", 3).len(), 3);
}

mod as_root {
    use super::*;

    #[test]
    fn shipping_goes_on_while_the_disk_is_full() {
        let Some(image) = Image::new(16) else { return };
        let server = Server::start(&STEADY);
        let dir = configured(&server.bootstrap(), &format!("{UNIXGRAM}[[files]]\npaths = ['*.log']"));
        symlink(image.path(), dir.path("state")).expect("a link");
        // The agent's own log can't be written either.
        let _agent = dir.start_with_stderr(AGENT, File::options().write(true).open("/dev/full").ok());
        status(&dir);
        image.fill();
        let mut rest = File::create(image.path().join("rest")).expect("an inode");
        let mut sent = 0;
        eventually("the agent notices", || {
            while rest.write_all(&[0; 512]).is_ok() {}
            sent += 1;
            send(&dir, &format!("message {sent}"));
            status(&dir)["disk_full"] == 1
        });
        // The agent frees blocks of its own, in which one save of its positions may still fit.
        let mut file = File::create(dir.path("a.log")).expect("a file");
        eventually("the positions can't be saved", || {
            while rest.write_all(&[0; 512]).is_ok() {}
            file.write_all(b"a line\n").expect("writable");
            sent += 1;
            records(&server.bootstrap(), "logs", sent);
            status(&dir)["faults"]["state-dir"].as_str().is_some_and(|reason| reason.contains("No space"))
        });
        image.free();
        send(&dir, "the last");
        await_no_fault(&dir);
        assert_eq!(records(&server.bootstrap(), "logs", sent + 1).len(), sent + 1);
    }
}

#[test]
fn sighup_applies_a_new_configuration_and_survives_a_bad_one() {
    let server = Server::start(&STEADY);
    let dir = configured(&server.bootstrap(), UNIXGRAM);
    let agent = start(&dir);
    let first = fs::read_to_string(dir.path("agent.toml")).expect("readable");
    let busy = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let busy = format!("[[lines]]\nlisten = 'tcp:{}'", busy.local_addr().expect("an address"));
    dir.write("app.log", "of the file\n");
    for (more, said, starts) in [
        ("", "unchanged", 1),
        ("topik = 'x'", "topik", 1),
        (&busy, "can't listen", 2),
        ("[[files]]\npaths = ['app.log']", "reloading", 3),
    ] {
        dir.write("agent.toml", format!("{first}{more}"));
        agent.signal(rustix::process::Signal::HUP);
        eventually(said, || {
            agent.log().contains(said) && agent.log().matches("agent started").count() == starts
        });
    }
    send(&dir, "of the socket");
    let shipped = records(&server.bootstrap(), "logs", 2);
    assert_eq!(
        values(&shipped).into_iter().collect::<BTreeSet<_>>(),
        ["of the file", "of the socket"].into()
    );
    assert_eq!(status(&dir)["records_read"], 2);
    dir.run(AGENT, 1, &["another agent"]);
    agent.signal(rustix::process::Signal::TERM);
    agent.ends(0, &[]);
}

#[test]
fn a_reload_in_an_outage_loses_no_message_and_keeps_connections_and_counters() {
    let mut server = Server::start(&STEADY);
    let bootstrap = server.bootstrap();
    let dir = configured(&bootstrap, &format!("[[lines]]\nlisten = 'tcp:127.0.0.1:0'\n{UNIXGRAM}"));
    let agent = start(&dir);
    let listener = addresses(&dir)["listeners"][0].as_str().expect("text").replace("tcp:", "");
    let mut stream = TcpStream::connect(listener).expect("it listens");
    let socket = UnixDatagram::unbound().expect("a socket");
    socket.connect(dir.path("log.sock")).expect("it listens");
    socket.set_write_timeout(Some(DEADLINE)).expect("a timeout");

    let mut sent = BTreeSet::new();
    let mut send_both = || {
        let [line, datagram] = ["line", "datagram"].map(|kind| format!("{kind} {}", sent.len()));
        stream.write_all(format!("{line}\n").as_bytes()).expect("the connection is open");
        socket.send(datagram.as_bytes()).expect("the socket is open");
        sent.extend([line, datagram]);
    };
    send_both();
    records(&bootstrap, "logs", 2);
    server.kill();
    send_both();

    let config = fs::read_to_string(dir.path("agent.toml")).expect("readable");
    dir.write("agent.toml", format!("poll-ms = 100\n{config}"));
    agent.signal(rustix::process::Signal::HUP);
    eventually("the agent has reloaded", || {
        send_both();
        agent.log().matches("agent started").count() == 2
    });
    send_both();

    server.restart();
    eventually("every message arrives", || {
        let found = records(&bootstrap, "logs", sent.len());
        values(&found).into_iter().collect::<BTreeSet<_>>().into_iter().eq(&sent)
    });
    assert_eq!(status(&dir)["records_read"], sent.len());
}

#[test]
fn sockets_and_the_journal_drop_and_mask_before_the_spool() {
    let server = Server::start(&STEADY);
    let filter = "drop = ['noise']\nmask = ['key=(?<secret>\\S+)']\n";
    let inputs =
        ["[[lines]]\nlisten = 'tcp:127.0.0.1:0'\n", "[[syslog]]\nlisten = 'tcp:127.0.0.1:0'\n", UNIXGRAM];
    let dir =
        configured(&server.bootstrap(), &format!("{}{filter}[[journal]]\n{filter}", inputs.join(filter)));
    let entries = [("a", "key=hunter2"), ("b", "noise")]
        .map(|(cursor, text)| json!({"MESSAGE": text, "__CURSOR": cursor}));
    fake_journalctl(
        &dir,
        &format!("case \"$*\" in\n*cursor=b) ;;\n*) echo '{}'; echo '{}';;\nesac", entries[0], entries[1]),
    );

    let _agent = start(&dir);
    let messages = ["<13>noise", "<13>1 - web key=hunter2 - - - hello"];
    for index in 0..2 {
        let listener = addresses(&dir)["listeners"][index].as_str().expect("text").replace("tcp:", "");
        writeln!(TcpStream::connect(listener).expect("it listens"), "{}", messages.join("\n")).expect("sent");
    }
    messages.iter().for_each(|message| send(&dir, message));

    let found = records(&server.bootstrap(), "logs", 4);
    eventually("the noise is counted", || status(&dir)["records_filtered"] == 4);
    assert_eq!((found.len(), &status(&dir)["records_dropped"]), (4, &json!(0)));
    assert!(values(&found).iter().all(|value| value.contains("key=*******")), "{found:?}");
    assert!(!json!(found).to_string().contains("hunter2"), "{found:?}");
}

#[test]
fn once_ships_beside_a_running_agent_of_the_same_config() {
    let (server, dir) = (Server::start(&STEADY), Scratch::new());
    let http = format!("127.0.0.1:{}", free_port());
    dir.write("agent.toml", format!("bootstrap = '{}'\nhttp-listen = '{http}'\n", server.bootstrap()));
    dir.write("old.log", "backlog\n");
    let _running = dir.start(&format!("{AGENT} --state-dir state current.log"));
    addresses(&dir);

    dir.ok(&format!("{ONCE} --state-dir once old.log"));
    assert_eq!(values(&records(&server.bootstrap(), "logs", 1)), ["backlog"]);

    dir.run(&format!("{ONCE} --state-dir once old.log --http-listen {http}"), 1, &["in use"]);
    dir.run(&format!("{AGENT} --state-dir second old.log"), 1, &["in use"]);
}

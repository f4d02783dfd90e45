//! The inputs of `loggos agent` other than rotated files: syslog from sockets and from a real rsyslog, the
//! journal, stdin, and more real lines than its buffers hold.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_harness::{DEADLINE, Server, binary, eventually, have, loggos_ok};
use rand::RngExt;
use rdkafka::Offset;
use rdkafka::message::{Headers, Message};
use tempfile::TempDir;

use crate::support::agent::{Agent, shipped};
use crate::support::librdkafka;
use crate::support::random::seeded;

#[path = "../../../benches/src/text.rs"]
mod text;

/// Real lines in the gate; `make interop` has two million.
const LINES: u64 = 60_000;
/// Files that they come in.
const FILES: u64 = 8;

#[test]
fn syslog_arrives_with_what_its_headers_say() {
    let dir = TempDir::with_prefix("loggos-agent-").expect("a directory");
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    let more = "[[syslog]]\nlisten = 'udp:127.0.0.1:0'\n[[syslog]]\nlisten = 'tcp:127.0.0.1:0'\n[metrics]\ntopic = 'numbers'\n";
    let mut agent = Agent::start(dir.path(), &bootstrap, more);
    let listeners = agent.addresses().listeners;
    let address = |kind: &str| {
        let found = listeners.iter().find_map(|listener| listener.strip_prefix(kind));
        found.expect("it listens").to_owned()
    };
    let udp = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    udp.send_to(b"<34>Oct 11 22:14:15 mymachine su: 'su root' failed", address("udp:")).expect("sent");
    let mut tcp = TcpStream::connect(address("tcp:")).expect("it listens");
    let counted = "<165>1 2003-10-11T22:14:15Z host app 7 ID1 - hello";
    writeln!(tcp, "{} {counted}<13>a line", counted.len()).expect("sent");
    drop(tcp);
    eventually("all three arrive", || agent.status()["records_acknowledged"] >= 4);
    let lines = shipped(&bootstrap);
    assert_eq!(lines.iter().filter(|line| line.contains("su root")).count(), 1, "{lines:?}");
    assert!(lines.iter().any(|line| line.ends_with("- hello")), "{lines:?}");
    assert!(lines.iter().any(|line| line == "<13>a line"), "{lines:?}");
    let numbers =
        loggos_ok(&["consume", "numbers", "--from", "beginning", "--stop-at-end", "--bootstrap", &bootstrap]);
    let sample: serde_json::Value = serde_json::from_str(numbers.lines().next().expect("one")).expect("JSON");
    assert!(sample["memory"]["total"].as_u64().expect("a number") > 0);
    agent.stop();
}

#[test]
fn once_ships_files_and_stdin_and_goes_on_where_it_stopped() {
    let dir = TempDir::with_prefix("loggos-agent-").expect("a directory");
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    let (log, state) = (dir.path().join("a.log"), dir.path().join("state"));
    let run = |input: &str| {
        let mut child = Command::new(binary())
            .args(["agent", "--once", "--stdin", "--topic", "logs", "--http-listen", "127.0.0.1:0"])
            .args(["--bootstrap", &bootstrap])
            .arg("--state-dir")
            .arg(&state)
            .arg(dir.path().join("*.log"))
            .stdin(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("the agent starts");
        child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("it reads");
        assert!(child.wait().expect("it ends").success());
    };
    fs::write(&log, "one\ntwo\n").expect("writable");
    run("from stdin\n");
    let mut lines = shipped(&bootstrap);
    lines.sort();
    assert_eq!(lines, ["from stdin", "one", "two"]);
    fs::write(&log, "one\ntwo\nthree\n").expect("writable");
    run("");
    let mut lines = shipped(&bootstrap);
    lines.sort();
    assert_eq!(lines, ["from stdin", "one", "three", "two"]);
}

/// Appends numbered entries of one boot to a journal file, with systemd's own program.
fn write_journal(file: &Path, boot: u8, numbers: std::ops::Range<u64>) {
    let entry = |n: u64| {
        format!(
            "__REALTIME_TIMESTAMP={}\n__MONOTONIC_TIMESTAMP={n}\n_BOOT_ID={boot:032x}\n\
             MESSAGE=entry {n}\nPRIORITY=6\n_SYSTEMD_UNIT=app.service\n\n",
            1_700_000_000_000_000 + n
        )
    };
    let mut child = Command::new(JOURNAL_REMOTE)
        .arg(format!("--output={}", file.display()))
        .arg("-")
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    let text: String = numbers.map(entry).collect();
    child.stdin.take().expect("piped").write_all(text.as_bytes()).expect("it reads");
    assert!(child.wait().expect("it ends").success());
}

const JOURNAL_REMOTE: &str = "/lib/systemd/systemd-journal-remote";

mod with_peers {
    use super::*;

    #[test]
    fn a_real_rsyslog_forwards_to_the_agent() {
        if !have("/usr/sbin/rsyslogd") {
            return;
        }
        let dir = TempDir::with_prefix("loggos-agent-").expect("a directory");
        let server = Server::start(&[]);
        let bootstrap = server.bootstrap();
        let mut agent = Agent::start(dir.path(), &bootstrap, "[[syslog]]\nlisten = 'tcp:127.0.0.1:0'\n");
        let listeners = agent.addresses().listeners;
        let port = listeners[0].rsplit_once(':').expect("a port").1;
        let input = dir.path().join("input.log");
        let lines: String = (0..5_000).map(|n| format!("line {n:05} through rsyslog\n")).collect();
        fs::write(&input, lines).expect("writable");
        let config = format!(
            "global(workDirectory=\"{0}\")\nmodule(load=\"imfile\")\n\
             input(type=\"imfile\" file=\"{1}\" tag=\"app:\")\n\
             action(type=\"omfwd\" target=\"127.0.0.1\" port=\"{port}\" protocol=\"tcp\" TCP_Framing=\"octet-counted\" \
             template=\"RSYSLOG_SyslogProtocol23Format\")\n",
            dir.path().display(),
            input.display()
        );
        let file = dir.path().join("rsyslog.conf");
        fs::write(&file, config).expect("writable");
        let mut rsyslog = Command::new("/usr/sbin/rsyslogd")
            .args(["-n", "-f"])
            .arg(&file)
            .arg("-i")
            .arg(dir.path().join("rsyslog.pid"))
            .stderr(Stdio::null())
            .spawn()
            .expect("rsyslog starts");
        let deadline = Instant::now() + DEADLINE;
        while agent.status()["records_acknowledged"] < 5_000 && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(100));
        }
        let _ = rsyslog.kill();
        let _ = rsyslog.wait();
        let shipped = shipped(&bootstrap);
        for n in 0..5_000 {
            let expected = format!("line {n:05} through rsyslog");
            assert_eq!(shipped.iter().filter(|line| line.ends_with(&expected)).count(), 1, "{expected}");
        }
        agent.stop();
    }

    #[test]
    fn a_journal_is_followed_from_its_file_and_goes_on_after_a_kill() {
        if !have(JOURNAL_REMOTE) || !have("journalctl") {
            return;
        }
        let dir = TempDir::with_prefix("loggos-agent-").expect("a directory");
        let server = Server::start(&[]);
        let bootstrap = server.bootstrap();
        loggos_ok(&["topic", "create", "logs", "--partitions", "1", "--bootstrap", &bootstrap]);
        let journal = dir.path().join("machine.journal");
        write_journal(&journal, 1, 0..1_000);
        let more = format!("[[journal]]\nfiles = ['{}']\n", journal.display());
        let mut agent = Agent::start(dir.path(), &bootstrap, &more);
        eventually("what was there arrives", || agent.status()["records_acknowledged"] == 1_000);
        write_journal(&journal, 1, 1_000..1_200);
        eventually("the boot's last entries arrive", || agent.status()["records_acknowledged"] == 1_200);
        write_journal(&journal, 2, 1_200..1_500);
        eventually("what comes arrives", || agent.status()["records_acknowledged"] == 1_500);
        agent.kill();
        // The machine logs its shutdown after the agent has ended, and boots again.
        write_journal(&journal, 2, 1_500..1_700);
        write_journal(&journal, 3, 1_700..2_000);
        agent.launch();
        let numbers = || -> Vec<u64> {
            let number = |line: &String| {
                let entry: serde_json::Value = serde_json::from_str(line).expect("JSON");
                entry["MESSAGE"]
                    .as_str()
                    .expect("text")
                    .strip_prefix("entry ")
                    .expect("ours")
                    .parse()
                    .expect("a number")
            };
            shipped(&bootstrap).iter().map(number).collect()
        };
        eventually("it goes on", || numbers().last() == Some(&1_999));
        agent.stop();
        // Entries that weren't yet counted as delivered at the kill come twice.
        let mut next = 0;
        for number in numbers() {
            assert!(number <= next, "{next} is missing");
            next = next.max(number + 1);
        }
        assert_eq!(next, 2_000);
    }
}

/// Appends a file's text to another one, in pieces that end anywhere.
fn write_along(from: &Path, to: &Path) {
    let text = fs::read(from).expect("readable");
    let mut file = OpenOptions::new().create(true).append(true).open(to).expect("writable");
    let (mut rest, mut random) = (text.as_slice(), seeded("pieces"));
    while !rest.is_empty() {
        let (now, later) = rest.split_at(random.random_range(1..200_000).min(rest.len()));
        file.write_all(now).expect("writable");
        rest = later;
    }
}

/// Millions of lines of this machine's own packages, written while the agent reads: all of them, once, in the
/// order of each file.
#[test]
fn real_lines_arrive_once_and_in_order() {
    let lines = loggos_seeds::number("LOGGOS_AGENT_LINES").unwrap_or(LINES);
    let dir = TempDir::with_prefix("loggos-agent-").expect("a directory");
    let (source, log) = (dir.path().join("source"), dir.path().join("log"));
    [&source, &log].into_iter().for_each(|dir| fs::create_dir(dir).expect("writable"));
    let bytes = text::write_lines(&source, FILES, lines).expect("text of installed packages");
    let server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", "logs", "--partitions", "3", "--bootstrap", &bootstrap]);
    let more = format!("[[files]]\npaths = ['{}/*.log']\n", log.display());
    let mut agent = Agent::start(dir.path(), &bootstrap, &more);
    let began = Instant::now();
    std::thread::scope(|scope| {
        for name in (0..FILES).map(|number| format!("{number}.log")) {
            let (from, to) = (source.join(&name), log.join(&name));
            scope.spawn(move || write_along(&from, &to));
        }
    });
    let mut arrived = (0, Instant::now());
    while arrived.0 < lines {
        let now = agent.status()["records_acknowledged"];
        if now > arrived.0 {
            arrived = (now, Instant::now());
        }
        assert!(arrived.1.elapsed() < DEADLINE, "{now} of {lines} lines have arrived, and no more come");
        std::thread::sleep(Duration::from_millis(50));
    }
    eprintln!("{lines} lines, {} MiB, in {:?}", bytes >> 20, began.elapsed());
    agent.stop();
    let consumer = librdkafka::consumer(&bootstrap, "lines", "");
    librdkafka::assign(&consumer, "logs", 0..3, Offset::Beginning);
    let mut files: BTreeMap<String, BufReader<File>> = BTreeMap::new();
    for number in 0..lines {
        // A poll may end with an event that is no record.
        let mut polls = std::iter::repeat_with(|| consumer.poll(Duration::from_secs(1))).take(60);
        let record = polls.find_map(|polled| polled).expect("a record in time").expect("a record");
        let headers = record.headers().expect("headers");
        let path = headers
            .iter()
            .find(|header| header.key == "path")
            .and_then(|header| header.value)
            .expect("a path");
        let path = std::str::from_utf8(path).expect("text");
        if !files.contains_key(path) {
            let name = Path::new(path).file_name().expect("a name");
            let file = File::open(source.join(name)).expect("its source");
            files.insert(path.to_owned(), BufReader::new(file));
        }
        let mut expected = Vec::new();
        files.get_mut(path).expect("opened").read_until(b'\n', &mut expected).expect("readable");
        let found = record.payload().unwrap_or_default();
        assert!(
            expected.strip_suffix(b"\n") == Some(found),
            "{path} differs at record {number}: {:?}",
            String::from_utf8_lossy(found)
        );
    }
    assert_eq!(files.len() as u64, FILES);
    let rest: usize =
        files.values_mut().map(|file| file.read_to_end(&mut Vec::new()).expect("readable")).sum();
    assert_eq!(rest, 0, "bytes that no record holds");
}

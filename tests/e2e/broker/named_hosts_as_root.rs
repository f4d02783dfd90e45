//! The main job on the cluster of docs/guides/start.md: three hosts with names, and librdkafka on its
//! defaults, as kcat on a fourth host. Needs root.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Command, Stdio};

use loggos_harness::{DEADLINE, Process, eventually, have, wrapped};
use tempfile::TempDir;

use super::advertised_addresses_as_root::advertised;
use crate::support::network::Network;

const NAMES: [&str; 3] = ["a", "b", "c"];
const CLIENT_HOST: usize = 3;
const LINES_PER_SERVER: usize = 2000;

#[test]
fn a_group_reads_each_line_of_three_log_files_exactly_once() {
    if !have("kcat") {
        return;
    }
    let Some(network) = Network::make(4) else { return };
    let dir = TempDir::with_prefix("loggos-named-").expect("a temporary directory");
    let names = dir.path().join("hosts");
    let entries = network.hosts.iter().zip(NAMES).map(|(address, name)| format!("{address} {name}\n"));
    fs::write(&names, entries.collect::<Vec<_>>().concat()).expect("a hosts file");
    let on_host = |host| network.wrapper_with_names(host, &names);

    let _servers = [0, 1, 2].map(|host| {
        let home = dir.path().join(NAMES[host]);
        fs::create_dir(&home).expect("a directory");
        let mut serve = wrapped(&on_host(host));
        serve.args(["serve", "--servers", "a:2888,b:2888,c:2888"]).current_dir(&home);
        // A busy machine must not cause a failover, after which this producer may repeat records.
        serve.args(loggos_harness::STEADY);
        serve.stdout(Stdio::null()).stderr(File::create(home.join("log")).expect("a log file"));
        Process::start(&mut serve).watching(File::open(home.join("log")).expect("a log file"))
    });
    let loggos =
        |host, line: &str| wrapped(&on_host(host)).args(line.split(' ')).output().expect("it starts");
    for host in 0..NAMES.len() {
        eventually("the server is ready", || loggos(host, "health").status.success());
    }
    let created = loggos(0, "topic create logs --partitions 6");
    assert!(created.status.success(), "{created:?}");
    for host in &network.hosts[..NAMES.len()] {
        let address = SocketAddr::new(host.parse().expect("an address"), 9092);
        assert_eq!(advertised(address), ["a:9092", "b:9092", "c:9092"]);
    }

    let kcat = |line: &str| {
        let mut command = Command::new("timeout");
        command.arg(DEADLINE.as_secs().to_string()).args(on_host(CLIENT_HOST));
        let output = command.arg("kcat").args(line.split(' ')).current_dir(&dir).output().expect("it starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    let mut sent = Vec::new();
    for name in NAMES {
        let log = fs::read_to_string(dir.path().join(name).join("log")).expect("the server's log");
        let numbered = log.lines().cycle().take(LINES_PER_SERVER).enumerate();
        let lines: Vec<_> = numbered.map(|(number, line)| format!("{name}{number}|{line}\n")).collect();
        fs::write(dir.path().join("lines"), lines.concat()).expect("a file");
        kcat(&format!("-b {name}:9092 -P -t logs -K | -l lines"));
        sent.extend(lines);
    }

    let output = kcat("-b a:9092 -X auto.offset.reset=earliest -e -K | -G readers logs");
    let mut read: Vec<_> = output.split_inclusive('\n').collect();
    read.sort_unstable();
    sent.sort_unstable();
    assert_eq!(read.len(), NAMES.len() * LINES_PER_SERVER);
    assert!(read == sent, "the group has read other lines than were sent");
}

//! Which partition the lines of a fleet get.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::producer::of_key;
use loggos_harness::{STEADY, Server, eventually};

use super::header;
use crate::support::agent::Agent;
use crate::support::scratch::{Scratch, records};

const PARTITIONS: i32 = 12;
const HOSTS: usize = 8;

#[test]
fn hosts_with_one_path_spread_unless_a_key_is_configured() {
    let server = Server::start(&STEADY);
    let bootstrap = server.bootstrap();
    let dir = Scratch::new();
    dir.ok(&format!("topic create logs --partitions {PARTITIONS} --bootstrap {bootstrap}"));
    dir.write("a.log", "spread\n");
    dir.write("b.log", "keyed\n");
    dir.write("fleet.toml", "[[files]]\npaths = ['a.log']\n[[files]]\npaths = ['b.log']\nkey = 'path'\n");
    for host in 0..HOSTS {
        let flags = format!("--host web-{host} --state-dir state-{host} --http-listen 127.0.0.1:0");
        dir.ok(&format!("agent --config fleet.toml --once --bootstrap {bootstrap} {flags}"));
    }

    let mut partitions = BTreeMap::<_, BTreeSet<_>>::new();
    for record in records(&bootstrap, "logs", 2 * HOSTS) {
        let path = header(&record, "path").expect("a path").to_owned();
        assert_eq!(record["key"], path);
        partitions.entry(path).or_default().insert(record["partition"].as_i64().expect("a number"));
    }
    assert!(partitions["a.log"].len() >= HOSTS / 2, "{partitions:?}");
    assert_eq!(partitions["b.log"], [of_key(b"b.log", PARTITIONS).raw().into()].into());
}

#[test]
fn a_line_gets_the_same_partition_after_the_spool_and_a_restart() {
    let server = Server::start(&["--set", "auto.create.topics.enable=false"]);
    let bootstrap = server.bootstrap();
    let dir = Scratch::new();
    let names = ["1.log", "2.log", "3.log", "1.txt", "2.txt", "3.txt"];
    names.iter().for_each(|name| dir.write(name, "spooled\n"));
    let more =
        "[spool]\nafter-ms = 100\n[[files]]\npaths = ['*.log']\n[[files]]\npaths = ['*.txt']\nkey = 'path'";
    let in_dir = ["env", "-C", &dir.path("").display().to_string()];
    let mut agent = Agent::configure(&dir.path(""), &bootstrap, more, &in_dir);
    agent.launch();
    eventually("the lines are spooled", || agent.status()["records_spooled"] == 6);
    agent.stop();

    dir.ok(&format!("topic create logs --partitions {PARTITIONS} --bootstrap {bootstrap}"));
    names.iter().for_each(|name| dir.write(name, "spooled\ndirect\n"));
    dir.ok("agent --config agent.toml --once");

    let found = records(&bootstrap, "logs", 12);
    assert_eq!(found.len(), 12);
    for record in &found {
        let path = header(record, "path").expect("a path");
        let hashed = if path.ends_with(".log") { format!("here\0{path}") } else { path.to_owned() };
        assert_eq!(record["partition"], of_key(hashed.as_bytes(), PARTITIONS).raw(), "{record}");
    }
}

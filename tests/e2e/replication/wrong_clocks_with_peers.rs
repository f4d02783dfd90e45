//! Servers and tools whose wall clock is wrong or steps, by libfaketime. Their monotonic clocks stay true.

use std::fs;

use loggos_harness::brokers::{Brokers, batch_of, now, produce_request};
use loggos_harness::wire::Client;
use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{Addresses, STEADY, Server, eventually, free_address, have, http_get, loggos, until};
use loggos_protocol::kafka::messages::ApiVersionsRequest;
use tempfile::TempDir;
use zookeeper_client::{Acls, CreateMode};

use crate::support::doctor::{Doctor, Kind, failed_checks};
use crate::support::faketime;
use crate::support::scratch::Scratch;
use crate::support::tree_client::{OPEN, connect, runtime};

const DAY: i64 = 86_400;
const OFTEN: [&str; 6] = [
    "--set",
    "log.retention.check.interval.ms=100",
    "--set",
    "offsets.retention.check.interval.ms=100",
    "--unused-check-ms",
    "100",
];

struct Machine {
    server: Server,
    dir: TempDir,
}

impl Machine {
    /// Its server is not started yet.
    fn new(extra: &[&str]) -> Self {
        let dir = TempDir::new().expect("a directory");
        let wrapper = faketime::wrapper(dir.path());
        let arguments = [&STEADY[..], &OFTEN, extra].concat();
        let server = Server::at(&dir.path().join("data"), Addresses::free(), wrapper.into(), &arguments);
        let machine = Self { server, dir };
        machine.set_clock(0);
        machine
    }

    fn set_clock(&self, ahead_seconds: i64) {
        let new = self.dir.path().join("clock.new");
        fs::write(&new, format!("{ahead_seconds:+}\n")).expect("written");
        fs::rename(new, self.dir.path().join("clock")).expect("renamed");
    }

    /// Sets the clock, and waits until the broker and the coordinator have noticed.
    fn step(&self, ahead_seconds: i64) {
        self.set_clock(ahead_seconds);
        let gauge = format!("_clock_unconfirmed {}", u8::from(ahead_seconds != 0));
        let parts = 1 + usize::from(self.server.addresses().coordinator.is_some());
        eventually("the gauges show the step", || {
            let metrics = http_get(self.server.addresses().http, "/metrics").1;
            metrics.lines().filter(|line| line.ends_with(&gauge)).count() == parts
        });
    }

    fn bytes(&self, topic: &str) -> u64 {
        let files = fs::read_dir(self.server.data_dir().join(format!("broker/{topic}-0")))
            .into_iter()
            .flatten()
            .flatten();
        let segments = files.filter(|file| file.file_name().to_string_lossy().ends_with(".log"));
        segments.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
    }

    fn coordinator(&self) -> String {
        self.server.addresses().coordinator.expect("a combined server").to_string()
    }

    /// Whether a new node gets the true time.
    fn stamps_nodes_right(&self) -> bool {
        runtime().block_on(async {
            let client = connect(&self.coordinator()).await;
            let created = client.create(&format!("/at-{}", now()), b"", &OPEN).await;
            created.is_ok_and(|(stat, _)| (stat.ctime - now().raw()).abs() < DAY * 100)
        })
    }
}

/// Three servers, each with the flags for its index.
fn three(flags: impl Fn(usize) -> String) -> Vec<Machine> {
    let machine = |at: usize| {
        let line = format!("--broker-id {} {}", at + 1, flags(at));
        Machine::new(&Vec::from_iter(line.split_whitespace()))
    };
    let mut machines: Vec<_> = (0..3).map(machine).collect();
    start_together(&mut machines);
    machines
}

/// No voter comes up before a majority runs.
fn start_together(machines: &mut [Machine]) {
    let logs: Vec<_> = machines.iter_mut().map(|machine| machine.server.spawn()).collect();
    machines.iter_mut().zip(logs).for_each(|(machine, log)| machine.server.wait_up(log));
}

fn ensemble(extra: &str) -> Vec<Machine> {
    let peers = [(); 3].map(|()| free_address().to_string());
    let servers = peers.join(",");
    three(|at| format!("--servers {servers} --peer-listen {} --bulk-listen 127.0.0.1:0 {extra}", peers[at]))
}

/// Waits for a whole retention check on the leader of a topic that keeps no bytes.
fn await_retention_check(brokers: &Brokers, topic: &str) {
    for _ in 0..3 {
        let offset = brokers.produce(topic, 0, &batch_of(["excess"]));
        eventually("retention by size goes on", || brokers.list_offset(topic, 0, -2) > offset);
    }
}

#[test]
fn one_wrong_clock_of_three_expires_nothing_and_is_reported() {
    if !have("faketime") {
        return;
    }
    let machines = ensemble("");
    machines.iter().for_each(|machine| machine.step(0));
    let bootstrap = machines[0].server.bootstrap();
    let (brokers, mut client) = (Brokers::new(&bootstrap), Client::connect(&machines[0].server));
    client.create(
        "shared",
        &[1, 2, 3],
        &[("retention.ms", "3600000"), ("message.timestamp.type", "LogAppendTime")],
    );
    brokers.produce("shared", 0, &batch_of(["first"]));
    until("an offset is committed", || {
        (brokers.try_coordinator("g")?.commit("g", &[0]) == [0]).then_some(())
    });
    for (id, machine) in (1..).zip(&machines) {
        let sized = format!("sized-{id}");
        client.create(&sized, &[id], &[("retention.bytes", "0")]);
        machine.step(30 * DAY);
        await_retention_check(&brokers, &sized);
        let doctor = loggos(&["doctor", "--bootstrap", &bootstrap]);
        let report = String::from_utf8_lossy(&doctor.stdout);
        assert!(report.contains(&format!("no majority confirms their clocks: {id}")), "{report}");
        assert!(!doctor.status.success() && machine.stamps_nodes_right());
        eventually("the replica has the record", || machine.bytes("shared") > 0);
        machine.step(0);
    }
    assert!(
        loggos_harness::loggos_ok(&["group", "list", "--bootstrap", &bootstrap])
            .split_whitespace()
            .any(|word| word == "g")
    );

    machines[0].step(-30 * DAY);
    brokers.produce("shared", 0, &batch_of(["second"]));
    let records = brokers.read("shared", 0);
    assert!(records.len() >= 2 && records.is_sorted_by_key(|record| record.timestamp), "{records:?}");

    // The follower whose clock is true takes its log start from the leader.
    machines[..2].iter().for_each(|machine| machine.set_clock(DAY));
    eventually("the majority's time counts", || machines.iter().all(|machine| machine.bytes("shared") == 0));
}

#[test]
fn brokers_on_zookeeper_outvote_their_leaders_clock() {
    let Some(zookeeper) = ZooKeeper::start().filter(|_| have("faketime")) else { return };
    let machines = three(|_| format!("--coordinator {}", zookeeper.address));
    machines.iter().for_each(|machine| machine.step(0));
    let leader = &machines[0];
    let (brokers, mut client) = (Brokers::new(&leader.server.bootstrap()), Client::connect(&leader.server));
    client.create("shared", &[1, 2, 3], &[("retention.ms", "3600000")]);
    client.create("sized", &[1], &[("retention.bytes", "0")]);
    brokers.produce("shared", 0, &batch_of(["first"]));
    leader.step(DAY);
    await_retention_check(&brokers, "sized");
    assert_eq!(brokers.list_offset("shared", 0, -2), 0);
    machines[1].set_clock(DAY);
    eventually("the majority's time counts", || brokers.list_offset("shared", 0, -2) > 0);
}

#[test]
fn a_secured_cluster_compares_its_clocks() {
    if !have("faketime") {
        return;
    }
    let machines = ensemble("--secure");
    let findings = || {
        let (code, findings) = failed_checks(&machines[0].server, "finding");
        println!("doctor: {findings:?}");
        assert!(findings.is_empty() || code != Some(0));
        findings
    };
    machines[1].set_clock(DAY);
    eventually("only that clock is reported", || {
        findings().iter().any(|finding| finding.ends_with("confirms their clocks: 2"))
    });
    for kind in [Kind::Clocks, Kind::Expiry] {
        assert!(Doctor::of(&machines[0].server).finds(kind).remedy.contains("NTP"));
    }
    machines[1].set_clock(0);
    eventually("all clocks are confirmed", || findings().is_empty());
}

#[test]
fn a_single_server_rides_out_short_steps() {
    if !have("faketime") {
        return;
    }
    let mut machine = Machine::new(&[]);
    machine.server.restart();
    let brokers = Brokers::new(&machine.server.bootstrap());
    brokers.create(
        "shared",
        1,
        1,
        &[("retention.ms", "3600000"), ("flush.messages", "10000"), ("flush.ms", "3000")],
    );
    brokers.create("sized", 1, 1, &[("retention.bytes", "0")]);
    let mut client = Client::connect(&machine.server);
    client.send(9, &produce_request("shared", 0, batch_of(["waits"])).with_acks(0)).expect("sent");
    // Requests are served in order, so the record is appended when this one is.
    client.call(3, &ApiVersionsRequest::default());
    machine.step(-DAY);
    eventually("the flush timer is monotonic", || brokers.list_offset("shared", 0, -1) == 1);
    machine.step(0);
    machine.step(DAY);
    await_retention_check(&brokers, "sized");
    assert_eq!(brokers.list_offset("shared", 0, -2), 0);
}

#[test]
fn a_clock_that_was_ahead_does_not_stay_in_the_tree() {
    if !have("faketime") {
        return;
    }
    let (mut machine, runtime) = (Machine::new(&[]), runtime());
    machine.set_clock(DAY);
    machine.server.restart();
    assert!(!machine.stamps_nodes_right());
    machine.server.stop();
    machine.set_clock(0);
    machine.server.restart();
    eventually("new nodes get the true time", || machine.stamps_nodes_right());
    runtime.block_on(async {
        let options =
            CreateMode::Persistent.with_acls(Acls::anyone_all()).with_ttl(std::time::Duration::from_secs(3));
        connect(&machine.coordinator()).await.create("/ttl", b"", &options).await.expect("created");
    });
    let client = runtime.block_on(connect(&machine.coordinator()));
    eventually("the node expires", || matches!(runtime.block_on(client.check_stat("/ttl")), Ok(None)));
}

#[test]
fn the_trees_time_goes_back_while_a_server_is_down() {
    if !have("faketime") {
        return;
    }
    let mut machines = ensemble("");
    let restart = |machines: &mut [Machine], ahead_seconds: i64| {
        machines.iter().for_each(|machine| machine.set_clock(ahead_seconds));
        start_together(machines);
    };

    // Without a kill, the last server's stop would wait for a quorum.
    machines.iter_mut().for_each(|machine| machine.server.kill());
    restart(&mut machines[..2], DAY);
    assert!(!machines[0].stamps_nodes_right());

    machines[..2].iter_mut().for_each(|machine| machine.server.kill());
    restart(&mut machines[..2], 0);
    eventually("new nodes get the true time", || machines[0].stamps_nodes_right());
}

#[test]
fn a_tool_whose_clock_is_ahead_deletes_and_skips_no_new_record() {
    if !have("faketime") {
        return;
    }
    let (server, dir) = (Server::start(&STEADY), Scratch::new());
    let at = format!("--bootstrap {}", server.bootstrap());
    dir.produce(&format!("t {at}"), "fresh");

    dir.write("clock", format!("+{}\n", 40 * DAY));
    let wrapper = faketime::wrapper(&dir.path(""));
    let variables = Vec::from_iter(wrapper.iter().filter_map(|word| word.split_once('=')));
    for command in ["topic delete-records t --before", "group reset-offsets g -t t --by-duration"] {
        let run = dir.start_with_variables(&format!("{command} 30d --execute {at}"), &variables);
        run.ends(0, &["30 days ago"]);
    }

    dir.run(&format!("consume t --group g -e {at}"), 0, &["fresh"]);
}

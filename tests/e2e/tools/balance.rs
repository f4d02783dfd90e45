//! `loggos balance`, and `loggos broker maintenance`, `retire` and `drain`: what they print and refuse.

use loggos_harness::cluster::Cluster;
use loggos_harness::combined::form_with;
use loggos_harness::wire::Client;
use loggos_harness::{STEADY, Server, eventually, http_get, loggos, loggos_ok};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::doctor::{Doctor, Kind};
use crate::support::scratch::Scratch;

const OFF: [&str; 2] = ["--set", "loggos.balance.mode=off"];

/// Runs a command on `server`, which must end with `code` and say each of `words`.
#[track_caller]
fn expect(server: &Server, line: &str, code: i32, words: &[&str]) {
    Scratch::new().run(&format!("{line} --bootstrap {}", server.bootstrap()), code, words);
}

fn json_of(server: &Server, line: &str) -> Value {
    let line = format!("{line} --json --bootstrap {}", server.bootstrap());
    serde_json::from_str(&loggos_ok(&Vec::from_iter(line.split(' ')))).expect("JSON")
}

/// The command that retires `broker` through the HTTP port of `server`.
fn retire(broker: impl std::fmt::Display, server: &Server) -> String {
    format!("broker retire {broker} --http {}", server.addresses().http)
}

fn wait_for_brokers(server: &Server, count: usize) {
    eventually("all brokers have reported", || {
        let status = json_of(server, "balance status");
        let brokers = status["brokers"].as_object().expect("a map");
        brokers.len() == count && brokers.values().all(|broker| broker["disk"].is_object())
    });
}

#[test]
fn unknown_brokers_and_impossible_retirements_are_refused() {
    let (first, second) = Server::pair(&STEADY);
    wait_for_brokers(&first, 2);
    Client::connect(&first).create("both", &[1, 2], &[]);

    let unknown =
        ["broker drain 7", "broker drain 7 --replicas", "broker maintenance 7", "broker maintenance 7 --end"];
    for line in unknown.into_iter().chain([&*retire(7, &first), "broker retire 7 --cancel"]) {
        expect(&first, line, 1, &["broker 7"]);
    }
    expect(&first, &retire(2, &first), 1, &["can't retire", "both-0"]);
    expect(&first, &retire(1, &first), 1, &["can't retire", "no spare"]);

    // Neither a broker's own port nor another cluster's can hand on the vote.
    let stranger = Server::start(&["--broker-id", "1"]);
    expect(&first, &retire(1, &second), 1, &["may have a vote"]);
    expect(&first, &retire(1, &stranger), 1, &["is not a server of this cluster"]);

    let brokers = json_of(&first, "broker list");
    assert_eq!([&brokers[0]["state"], &brokers[1]["state"]], ["active", "active"]);
}

#[test]
fn maintenance_moves_leaders_away_and_back_and_ends_no_other_state() {
    let cluster = Cluster::combined(&[OFF, STEADY].concat());
    let first = cluster.first.as_ref().expect("a combined server");
    wait_for_brokers(first, 3);
    cluster.create("kept", 3);
    Client::connect(first).create("lone", &[11], &[]);

    expect(first, "broker maintenance 11", 0, &["still leads 1 partition", "lone-0"]);
    eventually("others lead", || !cluster.leaders("kept").contains("11"));
    expect(first, "broker list", 0, &["maintenance"]);
    expect(first, "broker retire 11 --cancel", 1, &["is in maintenance"]);
    let found = Doctor::of(first).finds(Kind::Maintenance);
    assert!(http_get(first.addresses().http, "/ui/brokers").1.contains("maintenance"));

    let end = found.command("--end").trim_start_matches("loggos ");
    expect(first, end, 0, &["has its leaders back"]);
    found.goes();
    eventually("it leads again", || cluster.leaders("kept").contains("11"));

    expect(first, "broker drain 12", 0, &[]);
    expect(first, "broker maintenance 12 --end", 1, &["is drained"]);
}

#[test]
fn a_plan_is_shown_and_executed_and_a_broker_alone_retires() {
    let first = Server::start(&[&["--broker-id", "1"][..], &OFF, &STEADY].concat());
    expect(&first, "topic create spread --partitions 6 --replication-factor 1", 0, &[]);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let second =
        Server::start(&[&["--broker-id", "2", "--coordinator", &coordinator][..], &OFF, &STEADY].concat());
    wait_for_brokers(&first, 2);

    eventually("moves are planned", || json_of(&first, "balance")["plan"]["move_count"].as_u64() >= Some(2));
    expect(&first, "balance", 0, &["1 -> 2", "even out replicas", "--execute"]);
    expect(&first, "balance status", 0, &["The mode is off", "Nothing is moving"]);

    let executed = json_of(&first, "balance --execute");
    assert!(executed["brokers"]["2"]["load"]["replicas"].as_u64() >= Some(2), "{executed}");
    expect(&first, "balance", 0, &["No move is planned"]);

    // The second run finds all done.
    for _ in 0..2 {
        expect(&first, &retire(2, &second), 0, &["its machine may go"]);
    }
    assert_eq!(json_of(&first, "balance status")["brokers"]["2"]["load"]["replicas"], 0);
    expect(&first, "broker maintenance 2 --end", 1, &["is retiring"]);
    expect(&first, "broker retire 2 --cancel", 0, &["is active"]);

    expect(&first, "balance mode repair", 0, &[]);
    eventually("the mode has changed", || json_of(&first, "balance status")["mode"] == "repair");
}

#[test]
fn the_status_and_the_console_show_a_move_with_its_reason() {
    let (first, second) = Server::pair(&[&OFF[..], &["--session-timeout-ms", "60000"]].concat());
    wait_for_brokers(&first, 2);
    Client::connect(&first).create("slow", &[1], &[]);
    let scratch = Scratch::new();
    for _ in 0..3 {
        scratch.produce(&format!("slow --bootstrap {}", first.bootstrap()), "record\n".repeat(20_000));
    }

    let _moving = scratch
        .start(&format!("topic reassign slow --brokers 2 --throttle 1 --bootstrap {}", second.bootstrap()));
    eventually("it moves", || json_of(&first, "balance status")["moving_count"] == 1);
    expect(&first, "balance status", 0, &["slow-0", "1 -> 2", "requested"]);
    let page = http_get(first.addresses().http, "/ui/brokers").1;
    assert!(page.contains("slow-0") && page.contains("requested"), "{page}");

    // A higher throttle applies to the move that is running.
    expect(&first, "topic reassign slow --brokers 2 --throttle 50000000", 0, &["moving already"]);
}

#[test]
fn retiring_servers_hand_on_their_votes_until_three_are_left() {
    let dir = TempDir::with_prefix("loggos-e2e-").expect("a directory");
    let mut servers = form_with(&["a", "b", "c", "d", "e"].map(|name| dir.path().join(name)), &OFF);
    wait_for_brokers(&servers[0], 5);
    let status = |server: &Server| -> Value {
        let output =
            loggos(&["coordinator", "status", "--json", "--http", &server.addresses().http.to_string()]);
        serde_json::from_slice(&output.stdout).expect("JSON")
    };
    let members = |server: &Server| status(server)["members"].as_array().expect("a list").clone();
    let own = |server: &Server| {
        let number = status(server)["server"].clone();
        members(server).into_iter().find(|member| member["server"] == number).expect("itself")
    };
    eventually("each server knows its broker", || {
        servers.iter().all(|server| own(server)["broker"].is_number())
    });

    // A destroyed voter leaves four, so one of them becomes a spare.
    let mut destroyed = servers.remove(4);
    let broker = own(&destroyed)["broker"].clone();
    destroyed.kill();
    expect(&servers[0], &retire(broker, &servers[0]), 0, &["is now a spare", "may go"]);

    // The leader retires through its own port, and the spare gets its vote.
    let leader = servers.iter().position(|server| own(server)["leader"] == true).expect("a leader");
    let leaving = servers.remove(leader);
    expect(&leaving, &retire(&own(&leaving)["broker"], &leaving), 0, &["votes in its place", "may go"]);
    drop(leaving);

    eventually("three voters are left", || {
        let left = members(&servers[0]);
        left.len() == 3 && left.iter().all(|member| member["role"] == "voter")
    });
    expect(&servers[0], &retire(&own(&servers[0])["broker"], &servers[0]), 1, &["no spare"]);
}

#[test]
fn a_closed_stdout_does_not_stop_a_change() {
    let (first, _second) = Server::pair(&STEADY);
    wait_for_brokers(&first, 2);
    Client::connect(&first).create("moved", &[1], &[]);

    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let status = std::process::Command::new(loggos_harness::binary())
        .args(["topic", "reassign", "moved", "--brokers", "2", "--bootstrap", &first.bootstrap()])
        .stdout(writer)
        .status()
        .expect("the binary starts");

    assert!(status.success());
    eventually("the replica has moved", || {
        loggos_ok(&["broker", "describe", "2", "--bootstrap", &first.bootstrap()]).contains("moved-0")
    });
}

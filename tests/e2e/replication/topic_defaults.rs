//! A topic has one config among brokers whose defaults differ, and `doctor` names configs without effect.

use loggos_harness::cluster::brokers;
use loggos_harness::wire::{Client, text};
use loggos_harness::{STEADY, Server, eventually, until};
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::messages::{DescribeConfigsRequest, MetadataRequest};

use crate::support::doctor::{Doctor, Kind};
use crate::support::scratch::Scratch;

const HOUR: &str = "3600000";

fn first_broker_with(setting: &str) -> Vec<&str> {
    [&["--broker-id", "1", "--set", setting], &STEADY[..]].concat()
}

#[track_caller]
fn expect(server: &Server, line: &str, code: i32, words: &[&str]) {
    Scratch::new().run(&format!("{line} --bootstrap {}", server.bootstrap()), code, words);
}

/// The `retention.ms` that this server reports for the topic `ledger`, once it knows that topic.
fn retention(server: &Server) -> String {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text("ledger"))
        .with_configuration_keys(Some(vec![text("retention.ms")]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    until("the topic is known", || {
        let response = Client::connect(server).call(4, &request);
        Some(response.results[0].configs.first()?.value.as_ref()?.to_string())
    })
}

/// Runs the commands that `doctor` gives for differing defaults, and waits for the finding to go.
fn follow_doctor(server: &Server, expected: &str) {
    let found = Doctor::of(server).finds(Kind::TopicDefaults);
    assert_eq!(found.command("config set"), expected);
    found.run("config set");
    found.goes();
}

#[test]
fn a_lone_server_changes_a_default_at_once_and_a_second_one_does_not() {
    let mut first = Server::start(&first_broker_with("log.retention.hours=1"));
    Client::connect(&first).create("ledger", &[1], &[]);
    assert_eq!(retention(&first), HOUR);
    assert_eq!(first.stop(), Some(0));
    first.restart_with(&first_broker_with("log.retention.hours=-1"));
    assert_eq!(retention(&first), "-1");

    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let second = brokers(&coordinator, 1, &STEADY).remove(0);
    assert_eq!(retention(&second), "-1");
    follow_doctor(&first, "loggos config set log.retention.ms=-1");

    expect(&second, "config set log.retention.ms=1h --broker 11", 0, &["once all brokers"]);
    assert_eq!(retention(&second), "-1");
    follow_doctor(
        &first,
        "loggos config set log.retention.ms=-1 && loggos config reset log.retention.ms --broker 11",
    );

    expect(&first, "config set log.retention.ms=1h --allow-data-loss", 0, &[]);
    eventually("a value for all applies", || retention(&first) == HOUR && retention(&second) == HOUR);
}

#[test]
fn a_longer_retention_holds_while_no_majority_runs_and_does_not_outlast_that() {
    let mut first = Server::start(&first_broker_with("log.retention.hours=1"));
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let settings = [&STEADY[..], &["--set", "log.retention.hours=1"]].concat();
    let mut second = brokers(&coordinator, 1, &settings).remove(0);
    eventually("both are known", || {
        Client::connect(&first).call(12, &MetadataRequest::default()).brokers.len() == 2
    });
    Client::connect(&first).create("ledger", &[1, 11], &[]);

    assert_eq!(second.stop(), Some(0));
    assert_eq!(first.stop(), Some(0));
    first.restart_with(&first_broker_with("log.retention.hours=-1"));
    assert_eq!(retention(&first), "-1");

    second.restart();
    eventually("the agreed value holds again", || retention(&first) == HOUR && retention(&second) == HOUR);
}

#[test]
fn an_unknown_cordoned_directory_is_named_at_a_start_and_refused_later() {
    let server = Server::start(&first_broker_with("cordoned.log.dirs=/no/such/disk"));
    server.logs(&["cordoned.log.dirs", "/no/such/disk"]);
    let found = Doctor::of(&server).finds(Kind::CordonedLogDirs);

    expect(&server, "config set cordoned.log.dirs=/another --broker 1", 1, &["no log directory"]);
    expect(
        &server,
        &format!("config set cordoned.log.dirs={} --broker 1", server.data_dir().display()),
        0,
        &[],
    );
    found.goes();
}

#[test]
fn neither_a_departure_nor_a_replacement_shortens_the_retention() {
    let first = Server::start(&first_broker_with("log.retention.hours=-1"));
    Client::connect(&first).create("ledger", &[1], &[]);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let second_with = |setting| {
        [&["--broker-id", "2", "--coordinator", &coordinator, "--set", setting], &STEADY[..]].concat()
    };
    let mut second = Server::start(&second_with("log.retention.hours=-1"));
    let all_have_an_hour = || {
        let doctor = Doctor::of(&first);
        until("no broker dissents", || {
            Some(doctor.finds(Kind::TopicDefaults)).filter(|found| found.finding.contains("no broker has"))
        })
    };

    // The second broker is the last dissenter, and holds no replica.
    expect(&first, "config set log.retention.ms=1h --broker 1 --allow-data-loss", 0, &[]);
    assert_eq!(second.stop(), Some(0));
    assert!(all_have_an_hour().remedy.contains("deletes records"));
    assert_eq!(retention(&first), "-1");

    let mut replacement = Server::start(&second_with("log.retention.hours=1"));
    assert_eq!(replacement.stop(), Some(0));
    replacement.restart();
    all_have_an_hour();
    assert_eq!(retention(&replacement), "-1");

    for setting in ["log.retention.hours=2", "log.retention.hours=1"] {
        assert_eq!(retention(&first), "-1");
        assert_eq!(replacement.stop(), Some(0));
        replacement.restart_with(&second_with(setting));
    }
    eventually("the last dissenter's restart applies it", || retention(&first) == HOUR);
}

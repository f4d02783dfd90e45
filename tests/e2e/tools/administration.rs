//! The commands that replace Kafka's scripts: broker configs, log levels, elections, and several topics at
//! once.

use loggos_harness::wire::Client;
use loggos_harness::{STEADY, Server, eventually, loggos_ok};
use serde_json::{Value, json};

use crate::support::doctor::{Doctor, Kind};
use crate::support::scratch::Scratch;

/// Runs a command on `server`, which must end with `code` and say each of `words`.
#[track_caller]
fn expect(server: &Server, line: &str, code: i32, words: &[&str]) {
    Scratch::new().run(&format!("{line} --bootstrap {}", server.bootstrap()), code, words);
}

fn json_of(server: &Server, line: &str) -> Value {
    let line = format!("{line} --json --bootstrap {}", server.bootstrap());
    serde_json::from_str(&loggos_ok(&Vec::from_iter(line.split(' ')))).expect("JSON")
}

/// Waits until a config has these values, sources and brokers.
fn await_config(server: &Server, key: &str, expected: &Value) {
    eventually(&format!("{key} is {expected}"), || {
        let rows = json_of(server, &format!("config describe {key}"));
        let rows = rows.as_array().expect("a list").iter();
        Value::from_iter(rows.map(|row| json!([row["value"], row["source"], row["brokers"]]))) == *expected
    });
}

fn pair(extra: &[&str]) -> (Server, Server) {
    let (first, second) = Server::pair(&[&STEADY[..], extra].concat());
    eventually("both are live", || json_of(&first, "broker log-level")[0]["brokers"] == json!([1, 2]));
    (first, second)
}

#[test]
fn broker_configs_and_log_levels_are_set_for_all_brokers_or_for_one() {
    let (first, second) = pair(&["--set", "ssl.key.password=hunter2"]);
    let key = "message.max.bytes";

    expect(&first, &format!("config set {key}=2MB"), 0, &["=2000000 for all brokers"]);
    expect(&first, &format!("config set {key}=3MiB --broker 2"), 0, &[]);
    await_config(&first, key, &json!([["2000000", "cluster", [1]], ["3145728", "broker", [2]]]));
    expect(&first, &format!("config reset {key} --dry-run"), 0, &["On broker 2", "nothing was changed"]);
    expect(&first, &format!("config reset {key} --broker 2"), 0, &[]);
    await_config(&first, key, &json!([["2000000", "cluster", [1, 2]]]));
    expect(&first, &format!("config reset {key} --broker 2"), 0, &["stays set for all brokers"]);
    await_config(&first, "ssl.key.password", &json!([[null, "startup", [1, 2]]]));

    expect(&first, "config reset retention.ms", 1, &["log.retention.ms"]);
    expect(&first, "config set loggos.journal.bytes=1GiB", 1, &["--set loggos.journal.bytes=VALUE"]);
    expect(&first, &format!("config set {key}=2M"), 1, &["ambiguous"]);
    expect(&first, &format!("config set {key}=2MB --broker 7"), 1, &["broker 7"]);

    Scratch::new().produce(&format!("orders --bootstrap {}", first.bootstrap()), "a record\n");
    expect(&first, "config set log.retention.ms=1h", 2, &["nothing was changed", "at an age of 60 min"]);
    expect(&first, "config set log.retention.ms=1h --allow-data-loss", 0, &["=3600000"]);

    expect(&first, "config set interval.ms=5s --client-metrics all", 0, &[]);
    expect(&first, "config describe --client-metrics all", 0, &["5000"]);

    let level =
        |level: &str, brokers: Value| json!([{ "logger": "loggos_log", "level": level, "brokers": brokers }]);
    assert_eq!(json_of(&first, "broker log-level loggos_log=trace --broker 2"), level("trace", json!([2])));
    second.logs(&["changing a log level"]);
    assert_eq!(json_of(&first, "broker log-level --reset loggos_log"), level("info", json!([1, 2])));
    expect(&first, "broker log-level nobody=debug", 1, &["nobody does not exist"]);
}

#[test]
fn topics_that_a_user_may_not_describe_are_not_taken_for_absent() {
    let server = Server::start(&[&STEADY[..], &["--secure", "--broker-id", "1"]].concat());
    let dir = Scratch::new();
    let admin = format!("--data-dir {}", server.data_dir().display());
    dir.ok(&format!("topic create orders {admin}"));
    dir.ok(&format!("user create ops {admin}"));
    dir.ok(&format!("acl allow ops all cluster {admin}"));

    let as_ops = |line: &str, code: i32, words: &[&str]| {
        dir.run(&format!("{line} --client-config ops.properties"), code, words);
    };
    let hidden = "topics that this user may not describe";
    as_ops("broker drain 1", 1, &[hidden]);
    as_ops("broker list", 0, &[hidden]);
    as_ops("config set log.retention.ms=30", 2, &["nothing was changed", hidden]);
    as_ops("config set log.retention.ms=30d", 0, &[]);

    let doctor = Doctor::with(&["--client-config", &dir.path("ops.properties").to_string_lossy()]);
    let unseen = doctor.finds(Kind::Rights);
    assert!(unseen.finding.contains(hidden), "{}", unseen.finding);

    dir.ok(&format!("acl allow ops all topic * {admin}"));
    unseen.goes();
    as_ops("broker drain 1 --dry-run", 0, &[]);
}

#[test]
fn a_shorter_compaction_lag_is_reported_and_made() {
    let server = Server::start(&STEADY);
    expect(&server, "topic create t -c cleanup.policy=compact -c min.compaction.lag.ms=1h", 0, &[]);
    Scratch::new().produce(&format!("t --key-separator : --bootstrap {}", server.bootstrap()), "a:1\n");
    expect(&server, "topic alter t --delete-config min.compaction.lag.ms", 0, &["overwritten records"]);
}

#[test]
fn leaders_are_elected_and_uncleanly_only_with_execute() {
    let (mut first, mut second) = pair(&["--set", "auto.leader.rebalance.enable=false"]);
    Client::connect(&first).create("t", &[2, 1], &[]);
    let await_partition = |server: &Server, leader: Value, in_sync: usize| {
        eventually(&format!("{leader} leads, with {in_sync} in sync"), || {
            let partition = &json_of(server, "topic describe t")["partitions"][0];
            partition["leader"] == leader
                && partition["isr"].as_array().is_some_and(|isr| isr.len() == in_sync)
        });
    };
    await_partition(&first, json!(2), 2);

    second.stop();
    await_partition(&first, json!(1), 1);
    expect(&first, "topic elect-leaders", 1, &["t-0", "not alive"]);
    second.restart();
    await_partition(&first, json!(1), 2);
    expect(&first, "topic elect-leaders t --dry-run", 0, &["t-0: leader 1 -> 2", "nothing was changed"]);
    assert_eq!(json_of(&first, "topic elect-leaders t")[0]["elected"], true);
    await_partition(&first, json!(2), 2);

    // Broker 3 falls out of sync, and returns only after the leader has gone.
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let mut third =
        Server::start(&[&STEADY[..], &["--broker-id", "3", "--coordinator", &coordinator]].concat());
    eventually("it is live", || json_of(&first, "broker log-level")[0]["brokers"] == json!([1, 2, 3]));
    expect(&first, "topic reassign t --brokers 2,3", 0, &[]);
    third.stop();
    await_partition(&first, json!(2), 1);
    second.stop();
    third.restart();
    await_partition(&first, Value::Null, 1);
    eventually("it is a candidate", || {
        json_of(&first, "topic elect-leaders t --unclean")[0]["candidate"] == 3
    });

    expect(&first, "topic elect-leaders --unclean --execute", 2, &["NAME"]);
    expect(&first, "topic elect-leaders t --unclean", 0, &["lost for good", "add --execute"]);
    await_partition(&first, Value::Null, 1);
    expect(&first, "topic elect-leaders t --unclean --execute", 0, &["t-0: leader none -> 3"]);
    await_partition(&first, json!(3), 1);
    first.stop();
}

#[test]
fn several_topics_are_described_and_deleted_although_one_is_missing() {
    let server = Server::start(&STEADY);
    expect(&server, "topic create a --config retention.bytes=50MB --config segment.bytes=1GiB", 0, &[]);
    expect(&server, "topic create b --config retention.bytes=99999999TB", 1, &["retention.bytes"]);
    expect(&server, "topic create b", 0, &[]);

    assert_eq!(json_of(&server, "topic describe a")["configs"]["segment.bytes"], "1073741824");
    assert_eq!(json_of(&server, "topic describe b a")[1]["configs"]["retention.bytes"], "50000000");
    expect(&server, "topic describe a gone b", 1, &["topic a\n", "\n\ntopic b\n", "1 of 3 topics"]);

    expect(&server, "topic delete a gone b a", 1, &["1 of 3 topics could not be deleted", "'gone'"]);
    assert_eq!(json_of(&server, "topic list"), json!([]));
}

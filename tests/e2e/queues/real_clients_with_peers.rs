//! Share consumers of librdkafka, franz-go and Java, and Kafka's share tools.
//!
//! In a round, a client prints each delivery as `number count`. It releases the numbers that end in 1 once,
//! rejects those that end in 2, and accepts all others.

use std::process::{Command, Stdio};

use loggos_harness::brokers::batch_of;
use loggos_harness::{Java, binary, fetched, have, python, root};

use super::fixture::{Queue, values};

const RECORDS: i64 = 100;

fn run(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().expect("the client starts");
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?} failed with {}:\n{out}\n{err}", output.status);
    out.into_owned()
}

/// Runs the round of `client` on a new queue with two partitions.
fn round(name: &str, client: &mut Command, configs: &[&str]) {
    let queue = Queue::with_topic(name, 2, &[], &[]);
    let target = queue.add_dead_letter_topic(1, true);
    for first in (0..RECORDS).step_by(25) {
        let batch = batch_of((first..first + 25).map(|number| number.to_string()));
        queue.brokers.produce(name, (first / 50) as i32, &batch);
    }
    let mut expected: Vec<String> = (0..RECORDS).map(|number| format!("{number} 1")).collect();
    expected.extend((1..RECORDS).step_by(10).map(|number| format!("{number} 2")));
    let output = run(client.args([&queue.bootstrap, name, &expected.len().to_string()]).args(configs));
    let mut delivered: Vec<&str> = output.lines().collect();
    delivered.sort_unstable();
    expected.sort_unstable();
    assert_eq!(delivered, expected);
    queue.wait_until_finished(RECORDS / 2);
    loggos_harness::eventually("all letters are written", || queue.brokers.list_offset(&target, 0, -1) >= 10);
    let mut letters: Vec<i64> = values(&queue.brokers.read(&target, 0))
        .iter()
        .map(|value| value.parse().expect("a number"))
        .collect();
    letters.sort_unstable();
    assert_eq!(letters, Vec::from_iter((2..RECORDS).step_by(10)));
}

fn java() -> Option<Java> {
    Some(Java::fetched("java")?.heap("256m").lean().log_level("warn"))
}

#[test]
fn confluent_kafka_accepts_releases_and_rejects() {
    let Some(python) = python() else { return };
    round("confluent", Command::new(python).arg(root().join("tests/interop/python/share_round.py")), &[]);
}

#[test]
fn franz_go_also_renews_in_strict_mode() {
    let Some(program) = fetched("go/shares") else { return };
    round("franz", &mut Command::new(program), &[]);
}

#[test]
#[ignore = "starts JVMs: make interop"]
fn interop_java_s_share_consumer_makes_its_round_in_both_modes() {
    let Some(java) = java() else { return };
    for mode in ["batch_optimized", "record_limit"] {
        let mut client = java.command();
        client.arg(root().join("tests/interop/queues/ShareRound.java"));
        round(mode, &mut client, &[&format!("share.acquire.mode={mode}"), "max.poll.records=7"]);
    }
}

#[test]
#[ignore = "starts JVMs: make interop"]
fn interop_kafka_s_share_tools_consume_describe_reset_and_delete() {
    let Some(java) = java() else { return };
    let queue = Queue::new("share-tools", &[]);
    let tool = |main: &str, line: &str| {
        let mut command = java.command();
        command.args([&format!("org.apache.kafka.tools.{main}"), "--bootstrap-server", &queue.bootstrap]);
        let output = run(command.args(line.replace('Q', &queue.name).split(' ')));
        assert!(!output.contains("Error"), "{main} {line}: {output}");
        output
    };
    let groups = |line: &str| tool("consumer.group.ShareGroupCommand", line);
    (0..10).for_each(|batch| queue.produce(batch * 100..batch * 100 + 100));

    let events = tool(
        "VerifiableShareConsumer",
        "--topic Q --group-id Q --max-messages 1000 --acknowledgement-mode sync",
    );
    let events = events.lines().filter_map(|line| line.parse::<serde_json::Value>().ok());
    let acknowledged =
        events.filter(|event| event["name"] == "offsets_acknowledged" && event["success"] == true);
    assert_eq!(acknowledged.filter_map(|event| event["count"].as_i64()).sum::<i64>(), 1000);
    queue.wait_until_finished(1000);

    assert!(groups("--list").lines().any(|line| line == queue.name));
    groups("--reset-offsets --group Q --topic Q --to-earliest --execute");
    let described = groups("--describe --group Q");
    let row = described.lines().find(|line| line.starts_with(&queue.name)).expect("a row");
    let row: Vec<&str> = row.split_whitespace().collect();
    assert_eq!(row[row.len() - 2..], ["0", "1000"], "start offset and lag: {described}");

    let report = tool(
        "ShareConsumerPerformance",
        "--topic Q --group Q --num-records 1000 --threads 2 --timeout 60000",
    );
    assert!(report.lines().any(|line| line.split(", ").any(|cell| cell == "1000")), "{report}");
    queue.wait_until_finished(1000);

    groups("--delete-offsets --group Q --topic Q");
    groups("--delete --group Q");
    assert!(!queue.cli("group list").contains(&queue.name));
}

#[test]
#[ignore = "builds franz-go's tests: make interop"]
fn interop_franz_go_passes_its_own_tests_of_share_groups() {
    if !have("go") {
        return;
    }
    let mut script = Command::new(root().join("tests/interop/franz-etl"));
    let output = run(script.args(["20000", "^TestShareGroup"]).env("LOGGOS_BINARY", binary()));
    for test in ["ETL", "AckOnClose", "OffsetsAdmin"] {
        assert!(output.contains(&format!("--- PASS: TestShareGroup{test} ")), "{output}");
    }
}

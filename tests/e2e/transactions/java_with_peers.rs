//! Java's clients of three generations, Flink, and `kafka-transactions.sh`.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use loggos_harness::{Java, root};

use super::raw::{RawProducer, TOPIC, aborted_below, server};
use super::tools::plant_hanging;

/// A JVM with the jars that `tests/setup` has put into this directory.
fn java(dir: &str) -> Option<Command> {
    Some(Java::fetched(dir)?.heap("200m").lean().log_level("off").command())
}

/// Starts `Transactions.java` on the client in this directory.
pub fn start(dir: &str, arguments: &[&str]) -> Option<Child> {
    let mut command = java(dir)?;
    command.arg(root().join("tests/interop/transactions/Transactions.java")).args(arguments);
    Some(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("Java starts"))
}

fn check(dir: &str, protocol: u8) {
    let mut server = server(&["--set", "group.initial.rebalance.delay.ms=0"]);
    let Some(mut child) = start(dir, &[&server.bootstrap(), "check", TOPIC]) else { return };
    let lines = BufReader::new(child.stdout.as_mut().expect("a pipe")).lines();
    let printed: Vec<String> = lines.map_while(Result::ok).take_while(|line| line != "restart").collect();
    assert!(printed.contains(&format!("protocol {protocol}")), "{printed:?}");
    server.kill();
    server.restart();
    writeln!(child.stdin.as_mut().expect("a pipe")).expect("the program waits");
    assert!(child.wait().expect("it ends").success());
}

#[test]
fn java_4_uses_protocol_2_and_commits_as_flink_does() {
    check("java", 2);
}

#[test]
#[ignore = "needs older clients: make interop"]
fn apache_kafka_clients_2_8_and_3_9_use_protocol_1_and_commit_as_flink_does() {
    check("java-2.8", 1);
    check("kafka-on-zookeeper", 1);
}

#[test]
#[ignore = "needs Kafka's tools: make interop"]
fn apache_kafka_transactions_tool_works_with_all_subcommands() {
    let server = server(&[]);
    RawProducer::start(&server, "live").produce(&server);
    plant_hanging(&server);
    // The command, words of one line that it prints, and its number of lines.
    for (line, words, lines) in [
        ("list", vec!["live", "Ongoing"], 3),
        ("list --duration-filter 0 --transactional-id-pattern l.*", vec!["live"], 2),
        ("describe --transactional-id live", vec!["Ongoing", "600000", "shared-0"], 2),
        ("describe-producers --topic shared --partition 0", vec!["CurrentTransactionStartOffset"], 3),
        ("find-hanging --topic shared --max-transaction-timeout 0", vec![TOPIC, "1"], 2),
        ("abort --topic shared --partition 0 --start-offset 1", vec![], 0),
        ("forceTerminateTransaction --transactionalId live", vec![], 0),
    ] {
        let Some(mut tool) = java("kafka-tools") else { return };
        tool.args(["org.apache.kafka.tools.TransactionsCommand", "--bootstrap-server", &server.bootstrap()]);
        let output = tool.args(line.split(' ')).output().expect("Java starts");
        let printed = String::from_utf8_lossy(&output.stdout);
        let has_words =
            |row: &str| words.iter().all(|word| row.split_whitespace().any(|ensemble| ensemble == *word));
        assert!(output.status.success() && printed.lines().count() == lines, "{line}: {output:?}");
        assert!(words.is_empty() || printed.lines().any(has_words), "{line}: {printed}");
    }
    assert_eq!(aborted_below(&server, 4).len(), 2);
}

#[test]
#[ignore = "needs Flink: make interop"]
fn apache_kafka_sink_of_flink_writes_exactly_once_through_a_restore() {
    let Some(mut job) = java("flink") else { return };
    let server = server(&[]);
    let output = job.args(["loggos.Job", &server.bootstrap(), TOPIC]).output().expect("Java starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

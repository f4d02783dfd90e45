//! A compacted topic of one partition, as the tests here write and inspect it.

use loggos_harness::wire::Client;
use loggos_harness::{Server, eventually, loggos_ok};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use serde_json::Value;

use crate::support::scratch::records;

/// Options of a broker whose cleaner starts at once, and whose session survives a busy machine.
pub const EAGER: [&str; 4] = ["--session-timeout-ms", "4000", "--set", "log.cleaner.backoff.ms=100"];
/// Configs of a topic whose records are cleaned, and whose tombstones are removed, as soon as possible.
pub const COMPACT: [(&str, &str); 3] =
    [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1"), ("delete.retention.ms", "0")];
pub const TOPIC: &str = "table";

/// Sends one batch of words: `key=value`, `key=` for a tombstone, `=value` without a key.
pub fn try_write(server: &Server, words: &str, options: BatchOptions) -> ErrorCode {
    let mut builder = BatchBuilder::new(options);
    for (key, value) in words.split(' ').filter_map(|word| word.split_once('=')) {
        let [key, value] = [key, value].map(|text| (!text.is_empty()).then_some(text.as_bytes()));
        builder.push(&RecordView { timestamp: clock::now(), key, value, headers: &[] });
    }
    Client::connect(server).produce(TOPIC, builder.build().to_bytes())
}

pub fn write_with(server: &Server, words: &str, options: BatchOptions) {
    eventually("the batch is written", || try_write(server, words, options).is_none());
}

pub fn write(server: &Server, words: &str) {
    write_with(server, words, BatchOptions::default());
}

/// The topic's records as words `offset:key=value`.
pub fn read(server: &Server) -> String {
    let word = |record: &Value| {
        let [key, value] = ["key", "value"].map(|field| record[field].as_str().unwrap_or_default());
        format!("{}:{key}={value}", record["offset"])
    };
    records(&server.bootstrap(), TOPIC, 0).iter().map(word).collect::<Vec<_>>().join(" ")
}

pub fn alter(server: &Server, topic: &str, configs: &[(&str, &str)]) {
    cli(server, &format!("topic alter {topic}{}", flags(configs)));
}

pub fn create(server: &Server, configs: &[(&str, &str)]) {
    cli(server, &format!("topic create {TOPIC} --partitions 1{}", flags(configs)));
}

fn flags(configs: &[(&str, &str)]) -> String {
    configs.iter().map(|(name, value)| format!(" --config {name}={value}")).collect()
}

/// Runs `loggos` with the words of `line` against a server.
pub fn cli(server: &Server, line: &str) -> String {
    loggos_ok(&line.split(' ').chain(["--bootstrap", &server.bootstrap()]).collect::<Vec<_>>())
}

/// The compaction status of each live replica.
pub fn statuses(server: &Server, topic: &str) -> Vec<Value> {
    let described: Value =
        serde_json::from_str(&cli(server, &format!("topic describe {topic} --json"))).expect("JSON");
    described["compaction"].as_array().expect("a list").clone()
}

/// As `eventually`, for conditions that start a process.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    eventually(what, || {
        std::thread::sleep(std::time::Duration::from_millis(250));
        condition()
    });
}

pub fn wait_until_clean(server: &Server, topic: &str) {
    wait_until("every replica is clean", || {
        let statuses = statuses(server, topic);
        !statuses.is_empty() && statuses.iter().all(|status| status["dirty_bytes"] == 0)
    });
}

pub fn wait_for_records(server: &Server, expected: &str) {
    wait_until(expected, || read(server) == expected);
}
